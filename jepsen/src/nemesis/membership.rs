//! Changes of the members and their addresses. Servers are replaced after they lost their disk, leave and
//! join again, are removed, join for a while, and move to other addresses. The leader may be killed while a
//! server joins.
//!
//! At the end of each change every server of the cluster must be a voter, and no other server may be a
//! member. Otherwise there is an incident.

use std::{
    fmt::Write as _,
    io, thread,
    time::{Duration, Instant},
};

use spine_client::{Client, Error, proto};
use spine_testbed::wait::until_true;

use super::{FaultEffect, Nemesis, list, names};
use crate::{
    net::Node,
    schedule::{MembershipChange, Target},
};

/// Time limit for a joining server to become a voter. It needs a snapshot, and an election or two on a loaded
/// machine.
const VOTES_WITHIN: Duration = Duration::from_mins(1);
/// Time limit for a server to end after it ceased to be a member.
const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// Deadline of a request.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Attempts for each change. The cluster may not have recovered from earlier faults.
const ATTEMPTS: u32 = 5;
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

impl Nemesis<'_> {
    /// Makes a change. With `kill`, the leader is killed and started again while a server joins.
    pub(super) fn change_members(
        &mut self,
        change: MembershipChange,
        kill: bool,
        lasts: Duration,
    ) -> io::Result<FaultEffect> {
        self.cluster.begin_changes();
        let effect = match change {
            MembershipChange::Replace(target) => self.replace(target, kill, lasts),
            MembershipChange::Leave(target) => self.leave(target, kill, lasts),
            MembershipChange::Remove(target) => self.remove(target, kill, lasts),
            MembershipChange::Visit => self.visit(kill, lasts),
            MembershipChange::Move(target) => {
                let node = self.resolve(target);
                self.move_to_other_addresses(&[node], lasts)
            }
            MembershipChange::MoveAll => self.move_to_other_addresses(&self.cluster.nodes(), lasts),
        }?;
        self.await_members()?;
        Ok(effect)
    }

    /// Removes the data of a server, and lets it join again under its name.
    fn replace(&mut self, target: Target, kill: bool, lasts: Duration) -> io::Result<FaultEffect> {
        let node = self.resolve(target);
        let before = self.status(node).map(|status| status.id);
        self.end(&[node])?;
        thread::sleep(lasts);
        let killed = self.join_empty(node, kill)?;
        Ok(self.replaced(format!("wipe {node} and let it join again"), node, killed, before))
    }

    /// Lets a server leave the cluster and end by itself. It joins again without data.
    fn leave(&mut self, target: Target, kill: bool, lasts: Duration) -> io::Result<FaultEffect> {
        let node = self.resolve(target);
        let before = self.status(node).map(|status| status.id);
        let left = self.ask(node, &async |client| client.members.leave().await);
        self.await_exit(node, left.is_some(), true)?;
        thread::sleep(lasts);
        let killed = self.join_empty(node, kill)?;
        let before = before.filter(|_| left.is_some());
        Ok(self.replaced(format!("let {node} leave, and join again"), node, killed, before))
    }

    /// Lets another server remove this one, which then ends. It joins again without data.
    fn remove(&mut self, target: Target, kill: bool, lasts: Duration) -> io::Result<FaultEffect> {
        let node = self.resolve(target);
        let mut others = self.cluster.nodes().into_iter().filter(|other| *other != node);
        let Some(other) = others.next_back() else {
            return Ok(FaultEffect::default());
        };
        let before = self.status(node).map(|status| status.id);
        let removed = self.remove_member(other, node);
        self.await_exit(node, removed.is_some(), false)?;
        thread::sleep(lasts);
        let killed = self.join_empty(node, kill)?;
        let before = before.filter(|_| removed.is_some());
        Ok(self.replaced(format!("remove {node}, and let it join again"), node, killed, before))
    }

    /// Lets the guest join and become a voter, and removes it again.
    fn visit(&mut self, kill: bool, lasts: Duration) -> io::Result<FaultEffect> {
        let guest = self.cluster.guest();
        let killed = self.join_empty(guest, kill)?;
        let voted = self.votes(guest);
        thread::sleep(lasts);
        let host = self.resolve(Target::Follower(Node(1)));
        let removed = self.remove_member(host, guest);
        self.await_exit(guest, removed.is_some(), false)?;
        Ok(FaultEffect {
            detail: format!("let {guest} join, and remove it{}", describe_killed(&killed)),
            nodes: killed.clone(),
            cut_off: killed,
            evidence: removed
                .filter(|_| voted)
                .map(|how| format!("{guest} was a voter, then no longer a member{how}")),
        })
    }

    /// Stops these servers, and starts them with other addresses.
    fn move_to_other_addresses(&mut self, nodes: &[Node], lasts: Duration) -> io::Result<FaultEffect> {
        self.end(nodes)?;
        for node in nodes {
            self.cluster.server_mut(*node).change_peer_port();
        }
        self.hold(nodes, lasts)?;
        self.bring_back(nodes)?;
        let places: Vec<String> =
            nodes.iter().map(|node| self.cluster.server(*node).peer().to_string()).collect();
        let asked = self.resolve(Target::Follower(Node(1)));
        let known = until_true(VOTES_WITHIN, || {
            let known = self.cluster.server(asked).endpoint().get("/v1/status/peers", ANSWER_WITHIN);
            known.is_ok_and(|known| places.iter().all(|place| known.text().contains(&format!("{place:?}"))))
        });
        if !known {
            let (nodes, places) = (list(nodes), places.join(", "));
            self.incidents.push(format!("{asked} does not know {nodes} at {places} {VOTES_WITHIN:?} later"));
        }
        Ok(FaultEffect {
            detail: format!("give {} other addresses", list(nodes)),
            nodes: nodes.to_vec(),
            cut_off: nodes.to_vec(),
            evidence: known.then(|| format!("the members are at {}", places.join(", "))),
        })
    }

    /// Starts a stopped server without data, so that it joins the cluster. Returns the servers that were
    /// killed in the meantime.
    pub(super) fn join_empty(&mut self, node: Node, kill: bool) -> io::Result<Vec<Node>> {
        self.cluster.server_mut(node).wipe()?;
        self.replaced.push(node);
        self.cluster.start_node(node)?;
        self.inject_second(&[node])?;
        let mut killed = Vec::new();
        if kill && let Some(leader) = self.cluster.leader().filter(|leader| *leader != node) {
            self.end(&[leader])?;
            killed.push(leader);
        }
        self.bring_back(&[killed.as_slice(), &[node]].concat())?;
        if !self.votes(node) {
            self.incidents.push(format!("{node} has no vote {VOTES_WITHIN:?} after it was started to join"));
        }
        Ok(killed)
    }

    fn replaced(&self, detail: String, node: Node, killed: Vec<Node>, before: Option<u64>) -> FaultEffect {
        let now = self.status(node).map(|status| status.id);
        let ids = before.zip(now).filter(|(before, now)| before != now);
        let detail = detail + &describe_killed(&killed);
        let nodes = [vec![node], killed].concat();
        FaultEffect {
            detail,
            cut_off: nodes.clone(),
            nodes,
            evidence: ids.map(|(before, now)| format!("{node} was {before:016x}, and votes as {now:016x}")),
        }
    }

    /// Waits until a server that is no longer a member has ended. Kills it if its removal is not certain.
    fn await_exit(&mut self, node: Node, is_known: bool, in_order: bool) -> io::Result<()> {
        if !is_known {
            return self.end(&[node]).map(drop);
        }
        match self.cluster.server_mut(node).process_mut().await_end(ENDS_WITHIN)? {
            Some(status) if status.success() || !in_order => {}
            Some(status) => self.incidents.push(format!("{node} left, and ended with {status}")),
            None => {
                self.incidents.push(format!("{node} is no longer a member, but still runs"));
                self.end(&[node])?;
            }
        }
        Ok(())
    }

    /// Waits until a server is a voter. Returns false at the time limit.
    fn votes(&self, node: Node) -> bool {
        until_true(VOTES_WITHIN, || {
            let role = self.status(node).map(|status| status.role());
            matches!(role, Some(proto::Role::Leader | proto::Role::Follower))
        })
    }

    /// Waits until the members are exactly the servers of the cluster, and all are voters.
    pub(super) fn await_members(&mut self) -> io::Result<()> {
        let nodes = self.cluster.nodes();
        self.bring_back(&nodes)?;
        let expected = names(&nodes);
        let mut found = Vec::new();
        let is_so = until_true(VOTES_WITHIN, || {
            let asked = self.resolve(Target::Leader(nodes[0]));
            let members = self.once(asked, async |client| client.members.list().await);
            found = members.unwrap_or_default().into_iter().map(|member| member.name).collect();
            found == expected
        });
        let silent: Vec<String> =
            nodes.iter().filter(|node| !self.votes(**node)).map(Node::to_string).collect();
        if !is_so || !silent.is_empty() {
            self.incidents.push(format!(
                "the members must be {}, all of them voters; they are {}, without a vote: {}",
                expected.join(", "),
                found.join(", "),
                silent.join(", ")
            ));
        }
        Ok(())
    }

    fn status(&self, node: Node) -> Option<proto::ServerStatusResponse> {
        self.once(node, async |client| client.stale().members.server_status().await).ok()
    }

    /// Lets one server remove another. Repeats the request until the removal is certain, because a response
    /// may be lost or late. Returns the errors of earlier attempts. If the server can't be removed, that is
    /// an incident.
    fn remove_member(&mut self, asked: Node, node: Node) -> Option<String> {
        let name = node.to_string();
        let (start, mut before) = (Instant::now(), String::new());
        while start.elapsed() < VOTES_WITHIN {
            match self.once(asked, async |client| client.members.remove(&name, false).await) {
                Ok(_) => return Some(before),
                // An earlier attempt has removed it.
                Err(Error::Refused(refusal)) if refusal.not_found => return Some(before),
                Err(error) => {
                    let _ = write!(before, "; after {:.1?}: {error}", start.elapsed());
                    thread::sleep(PAUSE);
                }
            }
        }
        self.incidents.push(format!("{node} can't be removed{before}"));
        None
    }

    /// Sends a change to a server, again if it is refused. Returns `None` if no attempt succeeded, or if the
    /// outcome is unknown.
    pub(super) fn ask<T>(&self, node: Node, call: &impl AsyncFn(&Client) -> Result<T, Error>) -> Option<T> {
        for _ in 0..ATTEMPTS {
            match self.once(node, call) {
                Ok(answer) => return Some(answer),
                Err(error) if error.is_not_applied() => thread::sleep(PAUSE * 5),
                Err(_) => return None,
            }
        }
        None
    }

    fn once<T>(&self, node: Node, call: impl AsyncFnOnce(&Client) -> Result<T, Error>) -> Result<T, Error> {
        let failed = |error: io::Error| Error::Config(error.to_string());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(failed)?.block_on(async {
            let server = self.cluster.server(node).endpoint();
            let client = server
                .access
                .native(&server.grpc.to_string())
                .deadline(ANSWER_WITHIN)
                .wait_for_server(false)
                .build()?;
            call(&client).await
        })
    }
}

/// Describes the servers that were killed during a change.
fn describe_killed(killed: &[Node]) -> String {
    if killed.is_empty() { String::new() } else { format!(", and kill {} meanwhile", list(killed)) }
}
