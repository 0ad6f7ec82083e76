//! Queries on the agents of hosts.

use core::net::IpAddr;

use super::{Answer, Query};
use crate::{
    access::{Need, Reader},
    catalog::Node,
    command::Status,
    event::Topic,
    id::NodeName,
    state::State,
};

/// Notes of a lease whose agent is recognized by its credential.
const BY_CREDENTIAL: &str = "The agent sends its credential with the requests of its host.";
/// Beginning of the notes of a lease whose agent is recognized by its address, which follows.
const BY_ADDRESS: &str = "The agent is older than release 0.5.0, and is recognized by its address: ";

/// Proof that a request comes from the agent of a host.
///
/// It is stored in the notes of the host's lease. So every server knows it, also after a restart, and only a
/// credential that may write the node changes it. Servers of release 0.4.0 store notes too, and keep them
/// when they renew the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentProof {
    /// The agent adds its credential to each request.
    Credential,
    /// The agent is of release 0.4.0, and adds nothing. Its requests come from this address, if it has one.
    Address(Option<IpAddr>),
}

impl AgentProof {
    /// Notes of the host's lease that store this proof.
    pub fn notes(self) -> String {
        match self {
            Self::Credential => BY_CREDENTIAL.to_owned(),
            Self::Address(Some(address)) => format!("{BY_ADDRESS}{address}"),
            Self::Address(None) => format!("{BY_ADDRESS}none"),
        }
    }

    /// Proof of the agent on a node. `None` if there is no agent, or if its lease has ended: another machine
    /// may have its address by now.
    fn of(state: &State, node: &Node) -> Option<Self> {
        let lease = state.host_lease(&node.name)?;
        if lease.status == Status::Critical {
            return None;
        }
        let address = match &*lease.definition.notes {
            // A server of release 0.4.0 has registered the host, and no newer one has seen a renewal yet. By
            // default an agent registers the address from which it reaches the servers.
            "" => Some(&*node.definition.address),
            notes => notes.strip_prefix(BY_ADDRESS),
        };
        Some(address.map_or(Self::Credential, |address| Self::Address(address.parse().ok())))
    }
}

/// Proof of the living agent of a host.
#[derive(Clone, Debug)]
pub struct HostAgent(pub NodeName);

impl Query for HostAgent {
    type Value = Option<AgentProof>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let node = state.catalog().node_called(&self.0);
        let name = node.map_or(&self.0, |node| &node.name);
        let proof = node.and_then(|node| AgentProof::of(state, node));
        Answer::new(state, vec![Topic::Node(name.clone())], proof)
    }

    fn restrict(&self, proof: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(proof.filter(|_| reader.sees(reader.may_read_node(&self.0))))
    }
}

/// Hosts whose living agents are recognized by their address.
#[derive(Clone, Copy, Debug)]
pub struct OldHostAgents;

impl Query for OldHostAgents {
    type Value = Vec<NodeName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let nodes = state.catalog().nodes();
        let old = nodes.filter(|node| matches!(AgentProof::of(state, node), Some(AgentProof::Address(_))));
        let names = old.map(|node| node.name.clone()).collect();
        Answer::new(state, vec![Topic::Nodes, Topic::Checks], names)
    }

    fn restrict(&self, mut names: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        names.retain(|name| reader.sees(reader.may_read_node(name)));
        Ok(names)
    }
}
