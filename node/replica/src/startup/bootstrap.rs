//! Bootstrap of a cluster: its creation by several empty servers, the founders. [`next_step`] decides what a
//! server does next, without I/O.
//!
//! Each server is given the same list of founders (`--initial-cluster`). Before it contacts any other server,
//! it stores a random node id in its directory. Then it asks the other founders for their introduction, round
//! after round:
//!
//! ```text
//!  a founder already has a cluster
//!    ├─ its members include this node id ────► store the same bootstrap, take the identity, continue
//!    ├─ only this server's name ─────────────► refuse: this directory was wiped
//!    └─ neither ─────────────────────────────► refuse
//!  a founder is missing ─────────────────────► wait, and name the missing ones
//!  all founders are empty, with the same list
//!    ├─ this server is the first by name ────► store a cluster id and the node ids, then start the cluster
//!    └─ it isn't ────────────────────────────► wait for the first
//! ```
//!
//! Invariants:
//!
//! - There is never a second cluster. It takes all founders to create one. A founder that lost its directory
//!   gets a new node id with the new one, so the others notice that it was a member before.
//! - No server votes twice. An identity is only taken by the directory that its node id was created for.
//! - A crash at any moment is harmless. The node id, the decision and the identity are each durable before
//!   another server learns of them. The next start continues from there.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use spine_core::RULES_KNOWN;

use super::{
    founders::Founders,
    identity::{ClusterId, Identity},
    introduction::Introduction,
    refusal::StartRefusal,
};
use crate::raft::Peer;

/// Result of a bootstrap: cluster id, first voters and feature level. One founder decides it, and the others
/// adopt it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterBootstrap {
    /// Cluster id.
    pub cluster: ClusterId,
    /// First voters, by node id.
    pub members: BTreeMap<u64, Peer>,
    /// Feature level that the cluster starts with: the newest one that all founders support. 0 if the release
    /// that decided the bootstrap doesn't store it.
    pub rules: u32,
}

impl ClusterBootstrap {
    /// Returns the identity of the member with this node id. `None` if it isn't a member.
    pub fn identity(&self, node: u64) -> Option<Identity> {
        self.members.contains_key(&node).then_some(Identity { cluster: self.cluster, node })
    }

    /// Returns true if this node writes the first entry of the cluster's log. That is the first member by
    /// name.
    pub fn is_first(&self, node: u64) -> bool {
        let first = self.members.iter().min_by_key(|(_, peer)| &peer.name);
        first.is_some_and(|(id, _)| *id == node)
    }

    /// Returns the list of founders that led to this bootstrap.
    pub(super) fn founders(&self) -> Founders {
        Founders::from_members(self.members.values())
    }
}

/// Server that has no cluster yet: the content of its disk, and its list of founders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmptyServer {
    /// Name of the server.
    pub name: String,
    /// Node id. Already durable.
    pub node: u64,
    /// List of founders that the server was given.
    pub founders: Founders,
    /// Bootstrap that the server stored before a crash, decided by itself or adopted.
    pub bootstrap: Option<ClusterBootstrap>,
}

/// Server that doesn't respond, or whose address belongs to another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingServer {
    /// Name and address.
    pub peer: Peer,
    /// Reason why it counts as missing.
    pub reason: String,
}

impl fmt::Display for MissingServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Peer { name, address } = &self.peer;
        write!(f, "{name} at {address} ({})", self.reason)
    }
}

/// Next step of an empty server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStep {
    /// Ask again later. These founders are missing.
    WaitForServers(Vec<MissingServer>),
    /// Ask again later. All founders are present, and this one, the first by name, is about to decide.
    WaitForDecision(Peer),
    /// Create a cluster id, store it with these members, then take the identity.
    Decide(BTreeMap<u64, Peer>),
    /// Store this bootstrap if it isn't stored yet, then take the identity in it.
    Adopt(ClusterBootstrap),
    /// Stop. This server can't take part, for the given reason.
    Refuse(StartRefusal),
}

/// Introductions of the other founders by name, or the reason why there is none.
pub type FounderAnswers = BTreeMap<String, Result<Introduction, String>>;

/// Decides what the empty server `own` does next.
pub fn next_step(own: &EmptyServer, answers: &FounderAnswers) -> BootstrapStep {
    let mut missing = Vec::new();
    let mut present = Vec::new();
    for peer in own.founders.others(&own.name) {
        let unanswered = || Err("not asked yet".to_owned());
        match answers.get(&peer.name).cloned().unwrap_or_else(unanswered) {
            Ok(other) if other.name != peer.name => {
                missing.push(MissingServer { reason: format!("the server there is {}", other.name), peer });
            }
            Ok(other) => present.push(other),
            Err(reason) => missing.push(MissingServer { peer, reason }),
        }
    }
    match find_bootstrap(own, &present) {
        Err(refusal) => BootstrapStep::Refuse(refusal),
        Ok(Some(bootstrap)) => BootstrapStep::Adopt(bootstrap),
        Ok(None) if !missing.is_empty() => BootstrapStep::WaitForServers(missing),
        Ok(None) => match own.founders.peers().next() {
            Some(first) if first.name != own.name => BootstrapStep::WaitForDecision(first),
            Some(_) | None => BootstrapStep::Decide(first_voters(own, &present)),
        },
    }
}

/// Newest feature level that this server and all founders that responded support.
pub(crate) fn common_rules(answers: &FounderAnswers) -> u32 {
    let known = answers.values().flatten().map(|other| other.rules);
    known.fold(RULES_KNOWN, u32::min)
}

/// Returns the bootstrap that `own` must adopt, if there is one yet.
fn find_bootstrap(
    own: &EmptyServer,
    present: &[Introduction],
) -> Result<Option<ClusterBootstrap>, StartRefusal> {
    check_one_cluster(own, present)?;
    if let Some(bootstrap) = &own.bootstrap {
        if bootstrap.founders() != own.founders {
            return Err(StartRefusal::AgreedOtherwise {
                cluster: bootstrap.cluster,
                agreed: bootstrap.founders(),
                own: own.founders.clone(),
            });
        }
        return Ok(Some(bootstrap.clone()));
    }
    if let Some((other, bootstrap)) =
        present.iter().find_map(|other| Some((other, other.bootstrap.as_ref()?)))
    {
        check_is_member(own, other, bootstrap)?;
        return Ok(Some(bootstrap.clone()));
    }
    check_node_ids(own, present)?;
    match present.iter().find(|other| other.founders != own.founders) {
        Some(other) => Err(StartRefusal::ListsDiffer {
            own: own.founders.clone(),
            other: other.name.clone(),
            theirs: other.founders.clone(),
        }),
        None => Ok(None),
    }
}

/// Checks that all servers that have a cluster are in the same one.
fn check_one_cluster(own: &EmptyServer, present: &[Introduction]) -> Result<(), StartRefusal> {
    let known = own.bootstrap.as_ref().map(|bootstrap| (&own.name, bootstrap));
    let others = present.iter().filter_map(|other| Some((&other.name, other.bootstrap.as_ref()?)));
    let mut members = known.into_iter().chain(others);
    let Some((first, bootstrap)) = members.next() else {
        return Ok(());
    };
    match members.find(|(_, other)| other.cluster != bootstrap.cluster) {
        None => Ok(()),
        Some((second, other)) => Err(StartRefusal::TwoClusters {
            first: first.clone(),
            cluster: bootstrap.cluster,
            second: second.clone(),
            other: other.cluster,
        }),
    }
}

/// Checks that `own` belongs to the cluster of `other`, which was created by `bootstrap`.
fn check_is_member(
    own: &EmptyServer,
    other: &Introduction,
    bootstrap: &ClusterBootstrap,
) -> Result<(), StartRefusal> {
    if let Some(peer) = bootstrap.members.get(&own.node) {
        if peer.name != own.name {
            return Err(StartRefusal::Renamed { founded: peer.name.clone(), own: own.name.clone() });
        }
        return Ok(());
    }
    match bootstrap.members.iter().find(|(_, peer)| peer.name == own.name) {
        Some((founded, _)) => Err(StartRefusal::Wiped {
            name: own.name.clone(),
            cluster: bootstrap.cluster,
            founded: *founded,
            own: own.node,
        }),
        None => Err(StartRefusal::FoundedWithout {
            other: other.name.clone(),
            cluster: bootstrap.cluster,
            members: bootstrap.founders(),
        }),
    }
}

/// Checks that no two servers have the same node id, and so a copy of the same directory.
fn check_node_ids(own: &EmptyServer, present: &[Introduction]) -> Result<(), StartRefusal> {
    let mut names = BTreeMap::from([(own.node, &own.name)]);
    for other in present {
        if let Some(first) = names.insert(other.node, &other.name) {
            return Err(StartRefusal::SameDirectory {
                first: first.clone(),
                second: other.name.clone(),
                node: other.node,
            });
        }
    }
    Ok(())
}

/// First voters of the cluster. All founders must be present.
fn first_voters(own: &EmptyServer, present: &[Introduction]) -> BTreeMap<u64, Peer> {
    let others = present.iter().map(|other| (other.node, &other.name));
    let all = others.chain([(own.node, &own.name)]);
    all.map(|(node, name)| {
        let address = own.founders.address(name).expect("each answered as one of the list");
        let peer = Peer { name: name.clone(), address: address.to_owned() };
        (node, peer)
    })
    .collect()
}

/// Lists the missing servers in one line of text.
pub(crate) fn list_missing(missing: &[MissingServer]) -> String {
    let missing: BTreeSet<_> = missing.iter().map(ToString::to_string).collect();
    missing.into_iter().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
