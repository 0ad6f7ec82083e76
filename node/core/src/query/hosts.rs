//! Queries on the agents of hosts.

use std::{fmt::Write as _, sync::Arc};

use super::{Answer, Query, has_many_rows};
use crate::{
    access::{Access, Mode, Need, Reader, Resource, Secrecy},
    catalog::{HostRowId, Instance, Node},
    command::CheckDefinition,
    event::Topic,
    health::Check,
    id::NodeName,
    limits,
    state::State,
};

/// Notes of a host's lease. Entries of release 0.4.0's agents have others, and are replayed by other rules.
pub const HOST_LEASE_NOTES: &str = "The agent sends its credential with the requests of its host.";
/// End of the notes of a lease that comes from a snapshot.
const RESTORED: &str = " Restored from a snapshot.";
/// Output of a lease while the agent renews it.
const ALIVE: &str = "Agent alive and reachable";
/// Output of a lease after the last renewal of an agent that has stopped in order.
pub const AGENT_STOPPED: &str = "Agent stopped, and may be restarting";
/// Beginning of each further line of a living agent's output.
const PROBLEM: &str = "Problem: ";

impl CheckDefinition {
    /// Marks a host's lease as restored. The snapshot may have another id or address than the host has now,
    /// so such a lease keeps no agent from registering, and its renewal makes the agent register again.
    pub(crate) fn into_restored_lease(mut self) -> Self {
        if !self.is_restored_lease() {
            self.notes = format!("{}{RESTORED}", self.notes).into();
        }
        self
    }

    pub(crate) fn is_restored_lease(&self) -> bool {
        self.notes.ends_with(RESTORED)
    }
}

impl Check {
    /// True if this is the lease of a host whose agent hasn't registered since a restore or a recovery.
    pub fn is_restored_lease(&self) -> bool {
        self.details.host_lease && self.definition.is_restored_lease()
    }

    pub(crate) fn is_lease_of_stopped_agent(&self) -> bool {
        *self.output == *AGENT_STOPPED
    }
}

/// Output of the lease of a host whose agent reports these problems. Too many or too long ones are cut,
/// because a renewal must not fail for them.
pub fn host_lease_output(problems: &[String]) -> String {
    let mut output = ALIVE.to_owned();
    for problem in problems.iter().take(limits::HOST_PROBLEMS_MAX) {
        let cut = &problem[..problem.floor_char_boundary(limits::HOST_PROBLEM_BYTES_MAX)];
        let _ = write!(output, "\n{PROBLEM}{}", cut.replace(char::is_control, " "));
    }
    if problems.len() > limits::HOST_PROBLEMS_MAX {
        let _ = write!(output, "\n{PROBLEM}{} more", problems.len() - limits::HOST_PROBLEMS_MAX);
    }
    output
}

/// Problems that the living agents of hosts report, by host.
#[derive(Clone, Copy, Debug)]
pub struct HostProblems;

impl Query for HostProblems {
    type Value = Vec<(NodeName, String)>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let living = state.catalog().nodes().filter(|node| state.has_living_agent(&node.name));
        let problems = living.filter_map(|node| state.host_lease(&node.name)).flat_map(|lease| {
            let lines = lease.output.lines().filter_map(|line| line.strip_prefix(PROBLEM));
            lines.map(|problem| (lease.node.clone(), problem.to_owned()))
        });
        Answer::new(state, vec![Topic::Nodes, Topic::Checks], problems.collect())
    }

    fn restrict(&self, mut problems: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        problems.retain(|(name, _)| reader.sees(reader.may_read_node(name)));
        Ok(problems)
    }
}

/// Everything on the node of a host, for its agent. It needs the right to write the node, and no other. The
/// checks keep their secrets. So a node without a host's lease isn't found, nor that of a server.
#[derive(Clone, Debug)]
pub struct HostRows(pub NodeName);

/// Answer to [`HostRows`].
#[derive(Clone, Debug, PartialEq)]
pub struct HostView {
    /// Node.
    pub node: Arc<Node>,
    /// Its instances.
    pub instances: Vec<Arc<Instance>>,
    /// Its checks, and those of its instances.
    pub checks: Vec<Arc<Check>>,
    /// Rows that were removed on purpose, the oldest first.
    pub tombstones: Vec<HostRowId>,
}

impl Query for HostRows {
    type Value = Option<HostView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let is_server = |node: &Node| state.members().any(|member| member.name == node.name);
        let is_host = |node: &Node| state.host_lease(&node.name).is_some() && !is_server(node);
        let node = state.catalog().node_called(&self.0).filter(|node| is_host(node));
        self.head(state).with(node.map(|node| HostView {
            node: node.clone(),
            instances: state.catalog().on_node(&node.name).cloned().collect(),
            checks: state.health().on_node(&node.name).cloned().collect(),
            tombstones: state.tombstones_of(&node.name),
        }))
    }

    fn head(&self, state: &State) -> Answer<()> {
        let node = state.catalog().node_called(&self.0).map_or(&self.0, |node| &node.name);
        let mut interest = vec![Topic::Node(node.clone()), Topic::NodeServices(node.clone())];
        // In the other modes the reader's rights are part of the interest, and the mode with them.
        if state.governance().settings().content.mode == Mode::Open {
            interest.push(Topic::Governance);
        }
        Answer::new(state, interest, ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().on_node(&self.0)) || has_many_rows(state.health().on_node(&self.0))
    }

    fn restrict(&self, host: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::named(Access::Write, Resource::Node, self.0.as_str()))?;
        Ok(host)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}
