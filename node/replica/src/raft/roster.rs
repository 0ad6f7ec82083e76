//! Members of a cluster, as of one log entry.
//!
//! A committed roster is final, so servers may pass it on. They send each other the newest committed one that
//! they know. So a server that was offline learns which members joined or left meanwhile, and accepts the new
//! ones, before its own log has the entries.

use std::{cmp::Ordering, collections::BTreeMap};

use spine_storage::log::{LogStore, Position};

use super::{
    log_tail::entries_after,
    state_machine::Applied,
    types::{Peer, StoredMembership},
    wire::{self, Malformed},
};
use crate::startup::{
    StartError,
    bootstrap::ClusterBootstrap,
    identity::{ClusterId, Identity},
};

/// Members of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Position of the log entry that set these members. `None` for the founders, while no entry is known.
    pub at: Option<Position>,
    /// Members by node id.
    pub members: BTreeMap<u64, RosterMember>,
}

/// Newest and committed members of its cluster that a server knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rosters {
    /// Members as of the newest entry of its log. Another entry may still replace it.
    pub newest: Roster,
    /// Members as of the newest entry that is known to be committed.
    pub committed: Roster,
}

impl Rosters {
    /// Reads the members from a server's disk: the newest of `base`, which is committed, of the checkpoint,
    /// and of the log after it. Blocks on the disk.
    pub(crate) fn on_disk(
        base: Roster,
        checkpoint: &Applied,
        log: &dyn LogStore,
    ) -> Result<Self, StartError> {
        let cluster = base.cluster;
        let malformed = |error: Malformed| StartError::Raft(error.to_string());
        let committed = match Roster::of(cluster, &checkpoint.membership) {
            Some(roster) => base.or_newer(roster),
            None => base,
        };
        let mut rosters = Self { newest: committed.clone(), committed };
        let committed = log.state().committed;
        for entry in entries_after(checkpoint, log) {
            let entry = entry?;
            let stored = wire::membership_in(&entry).map_err(malformed)?;
            let Some(roster) = stored.and_then(|stored| Roster::of(cluster, &stored)) else {
                continue;
            };
            if committed.is_some_and(|committed| entry.position.index <= committed.index) {
                rosters.committed = rosters.committed.or_newer(roster.clone());
            }
            rosters.newest = rosters.newest.or_newer(roster);
        }
        Ok(rosters)
    }

    /// Returns true if the node is a member in either roster.
    pub fn has(&self, node: u64) -> bool {
        [&self.newest, &self.committed].into_iter().any(|roster| roster.member(node).is_some())
    }

    /// Returns the newer of the two rosters.
    pub fn latest(&self) -> &Roster {
        if self.committed.is_newer_than(&self.newest) { &self.committed } else { &self.newest }
    }
}

/// Member of a cluster, with its address and its role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RosterMember {
    /// Name, and address for other servers.
    pub peer: Peer,
    /// True for a voter, false for a learner.
    pub votes: bool,
}

impl Roster {
    /// Roster of the founders of a cluster.
    pub fn founded(bootstrap: &ClusterBootstrap) -> Self {
        let voter = |(node, peer): (&u64, &Peer)| {
            let peer = peer.clone();
            (*node, RosterMember { peer, votes: true })
        };
        Self { cluster: bootstrap.cluster, at: None, members: bootstrap.members.iter().map(voter).collect() }
    }

    /// Roster of a server that created a cluster alone.
    pub fn alone(identity: Identity, peer: Peer) -> Self {
        Self {
            cluster: identity.cluster,
            at: None,
            members: [(identity.node, RosterMember { peer, votes: true })].into(),
        }
    }

    /// Roster of a membership from the log. `None` if no log entry has set one yet.
    pub(super) fn of(cluster: ClusterId, stored: &StoredMembership) -> Option<Self> {
        let at = stored.log_id().as_ref().map(wire::position)?;
        let membership = stored.membership();
        let votes = |node: &u64| membership.voter_ids().any(|voter| voter == *node);
        let member = |(node, peer): (&u64, &Peer)| {
            let peer = peer.clone();
            let votes = votes(node);
            (*node, RosterMember { peer, votes })
        };
        Some(Self { cluster, at: Some(at), members: membership.nodes().map(member).collect() })
    }

    /// Describes these members as the bootstrap of the cluster. For a server that has no record of the
    /// bootstrap, because it joined later or created the cluster alone.
    pub(crate) fn as_bootstrap(&self) -> ClusterBootstrap {
        let members = self.members.iter();
        ClusterBootstrap {
            cluster: self.cluster,
            members: members.map(|(node, member)| (*node, member.peer.clone())).collect(),
            rules: 0,
        }
    }

    /// Returns a member by node id.
    pub fn member(&self, node: u64) -> Option<&RosterMember> {
        self.members.get(&node)
    }

    /// Returns all members except `node`.
    pub fn others(&self, node: u64) -> impl Iterator<Item = (u64, &RosterMember)> {
        let members = self.members.iter().map(|(id, member)| (*id, member));
        members.filter(move |(id, _)| *id != node)
    }

    /// Returns true if there is a voter besides `node`.
    pub(crate) fn has_other_voters(&self, node: u64) -> bool {
        self.others(node).any(|(_, member)| member.votes)
    }

    /// Returns true if this roster is from a later log entry than `other`.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        let place = |roster: &Self| roster.at.map(|at| (at.index, at.term));
        place(self).cmp(&place(other)) == Ordering::Greater
    }

    /// Returns the newer of the two rosters.
    #[must_use]
    pub(crate) fn or_newer(self, other: Self) -> Self {
        if other.is_newer_than(&self) { other } else { self }
    }

    /// Lists the members as text, in the format of `--initial-cluster`.
    pub fn list(&self) -> String {
        let named =
            self.members.values().map(|RosterMember { peer, .. }| format!("{}={}", peer.name, peer.address));
        let mut named: Vec<_> = named.collect();
        named.sort_unstable();
        named.join(",")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::raft::types::Membership;

    fn peer(name: &str) -> Peer {
        Peer { name: name.to_owned(), address: format!("{name}:8300") }
    }

    fn at(term: u64, index: u64) -> Position {
        Position { term, leader: 0, index }
    }

    #[test]
    fn a_joint_membership_counts_both_sets_of_voters_and_no_learner() {
        let peers = BTreeMap::from([(1, peer("a")), (2, peer("b")), (3, peer("c"))]);
        let sets = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
        let membership = Membership::new(sets, peers).unwrap();
        let stored = StoredMembership::new(Some(wire::log_id(at(3, 9))), membership);
        let roster = Roster::of(ClusterId(7), &stored).unwrap();
        assert_eq!(roster.at, Some(at(3, 9)));
        let voters: Vec<_> = roster.members.values().map(|member| member.votes).collect();
        assert_eq!(voters, [true, true, false]);
        assert!(roster.has_other_voters(1) && roster.has_other_voters(3));
        assert_eq!(roster.list(), "a=a:8300,b=b:8300,c=c:8300");
        assert_eq!(Roster::of(ClusterId(7), &StoredMembership::default()), None);
    }

    #[test]
    fn a_roster_from_a_later_entry_is_newer_and_the_founders_are_the_oldest() {
        let identity = Identity { cluster: ClusterId(7), node: 1 };
        let founded = Roster::alone(identity, peer("a"));
        let later = |position| Roster { at: Some(position), ..founded.clone() };
        assert!(later(at(1, 0)).is_newer_than(&founded));
        assert!(later(at(1, 5)).is_newer_than(&later(at(1, 4))));
        // An entry of an earlier term at the same index was replaced.
        assert!(later(at(2, 5)).is_newer_than(&later(at(1, 5))));
        assert!(!founded.is_newer_than(&founded) && !founded.has_other_voters(1));
        assert_eq!(founded.clone().or_newer(later(at(1, 0))).at, Some(at(1, 0)));
    }
}
