//! Membership as the log entries hold it. It is decoded here from their bytes, apart from the node's own
//! code, and checked against Raft's rules for membership changes.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use spine_proto::internal::v1 as proto;
use spine_storage::log::{LogEntry, LogStore, Position};

/// First bytes of an entry that holds a membership.
const MEMBERSHIP: [u8; 2] = [0xff, 0xff];
/// Payload bytes read from a log at once.
const READ_BYTES: usize = 8 << 20;

/// Membership in one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembershipConfig {
    /// Position of the entry.
    pub(crate) position: Position,
    /// Sets of voters: one, or two during a change of the voters (joint consensus).
    pub(crate) sets: Vec<BTreeSet<u64>>,
    /// All members by node id, with their names and addresses.
    pub(crate) servers: BTreeMap<u64, proto::Server>,
}

impl MembershipConfig {
    /// Membership in an entry; `None` for an entry of another kind.
    pub(crate) fn of(entry: &LogEntry) -> Result<Option<Self>, String> {
        let Some(bytes) = entry.payload.strip_prefix(&MEMBERSHIP[..]) else {
            return Ok(None);
        };
        let message = proto::Membership::decode(bytes)
            .map_err(|error| format!("members that can't be read at {}: {error}", entry.position.index))?;
        let set = |set: proto::NodeIdSet| set.node_ids.into_iter().collect();
        Ok(Some(Self {
            position: entry.position,
            sets: message.configs.into_iter().map(set).collect(),
            servers: message.servers.into_iter().collect(),
        }))
    }

    /// Newest membership that a log holds after the index `committed`, if there is one.
    pub(crate) fn uncommitted(log: &dyn LogStore, committed: u64) -> Result<Option<Self>, String> {
        let last = log.state().last.map_or(0, |last| last.index);
        if last <= committed {
            return Ok(None);
        }
        let entries = log
            .read(committed + 1..last + 1, READ_BYTES)
            .map_err(|error| format!("its log can't be read: {error}"))?;
        let mut newest = None;
        for entry in entries {
            newest = Self::of(&entry)?.or(newest);
        }
        Ok(newest)
    }

    /// Returns whether `holds` is true for a majority of each voter set.
    pub(crate) fn has_quorum(&self, holds: impl Fn(u64) -> bool) -> bool {
        self.sets.iter().all(|set| {
            let count = set.iter().filter(|id| holds(**id)).count();
            count > set.len() / 2
        })
    }

    /// Returns whether a server is a voter.
    pub(crate) fn votes(&self, id: u64) -> bool {
        self.sets.iter().any(|set| set.contains(&id))
    }

    /// Returns whether no change of the voters is in progress.
    pub(crate) fn is_settled(&self) -> bool {
        self.sets.len() == 1
    }

    /// Checks that this membership may follow `before`. At most one voter is removed and one added. A
    /// change that does both must go by way of a joint configuration of both sets. One voter alone
    /// needs none, because each majority of the old voters then overlaps each of the new ones.
    pub(crate) fn may_follow(&self, before: &Self) -> Result<(), String> {
        let right = match (&before.sets[..], &self.sets[..]) {
            ([old], [new]) => old.symmetric_difference(new).count() <= 1,
            ([old], [first, second]) => {
                old == first && first.difference(second).count() <= 1 && second.difference(first).count() <= 1
            }
            ([_, second], [new]) => second == new,
            (old, new) => old == new,
        };
        let everybody = self.sets.iter().flatten();
        let known = everybody.clone().all(|id| self.servers.contains_key(id));
        if right && known && everybody.count() > 0 {
            Ok(())
        } else {
            Err(format!("the members go from {before:?} to {self:?}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(sets: &[&[u64]]) -> MembershipConfig {
        let sets: Vec<BTreeSet<u64>> = sets.iter().map(|set| set.iter().copied().collect()).collect();
        let ids: BTreeSet<u64> = sets.iter().flatten().copied().collect();
        let servers = ids.into_iter().map(|id| (id, proto::Server::default())).collect();
        MembershipConfig { position: Position { term: 1, leader: 0, index: 1 }, sets, servers }
    }

    #[test]
    fn voters_change_one_at_a_time_and_are_replaced_by_way_of_both_sets() {
        let may = |from: &[&[u64]], to: &[&[u64]]| config(to).may_follow(&config(from)).is_ok();
        assert!(may(&[&[1, 2]], &[&[1, 2]]));
        assert!(may(&[&[1, 2]], &[&[1, 2], &[1, 2, 3]]));
        assert!(may(&[&[1, 2, 3]], &[&[1, 2, 3], &[1, 2, 4]]));
        assert!(may(&[&[1, 2], &[1, 2, 3]], &[&[1, 2, 3]]));
        assert!(may(&[&[1, 2]], &[&[1, 2, 3]]));
        assert!(!may(&[&[1, 2, 3]], &[&[1, 2, 4]]));
        assert!(!may(&[&[1]], &[&[1, 2, 3]]));
        assert!(!may(&[&[1, 2, 3]], &[&[1, 2, 3], &[1]]));
        assert!(!may(&[&[1, 2], &[1, 2, 3]], &[&[1, 2]]));
        assert!(!may(&[&[1]], &[&[]]));
        let stranger = MembershipConfig { servers: BTreeMap::new(), ..config(&[&[1]]) };
        assert!(stranger.may_follow(&config(&[&[1]])).is_err());
    }

    #[test]
    fn a_majority_is_needed_of_each_set() {
        let joint = config(&[&[1, 2, 3], &[1, 4, 5]]);
        assert!(joint.has_quorum(|id| [1, 2, 4].contains(&id)));
        assert!(!joint.has_quorum(|id| [1, 2, 3].contains(&id)));
        assert!(joint.votes(5) && !joint.votes(6));
    }
}
