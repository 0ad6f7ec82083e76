//! Read indexes, computed without Raft's thread.
//!
//! A linearizable read needs two facts about a moment after it began:
//!
//! 1. **An index that covers everything that any server may have shown.** Servers apply only what a leader
//!    has called committed. So this is the greatest commit index that the leader has applied or sent, and at
//!    least the first entry of its term, which follows everything that earlier leaders have committed.
//! 2. **No later leader exists.** It would need the votes of a majority. So it is enough that a majority
//!    knows no later term: see [`super::confirm`].
//!
//! Raft's thread records both in [`Submitted`] before it acts on them, so other threads read no older values
//! than any peer or client can have seen. No clock is involved.

use std::sync::Arc;

use openraft::{EntryPayload, ServerState, async_runtime::watch::WatchReceiver};
use parking_lot::Mutex;

use super::{
    Consensus,
    types::{LogId, RaftEntry, RaftVote, StoredMembership},
};

/// Summary of what Raft has passed to its log and to its peers. It need not be durable yet.
#[derive(Debug, Default)]
pub(super) struct Submitted(Mutex<Summary>);

#[derive(Clone, Copy, Debug, Default)]
struct Summary {
    /// Greatest term of a vote.
    term: u64,
    /// First appended entry of the greatest term that an appended entry had.
    term_start: Option<LogId>,
    /// Newest appended membership.
    membership: Option<LogId>,
    /// Greatest commit index.
    committed: u64,
}

impl Submitted {
    pub(super) fn record_vote(&self, vote: &RaftVote) {
        let mut summary = self.0.lock();
        summary.term = summary.term.max(vote.leader_id.term);
    }

    pub(super) fn record_entry(&self, entry: &RaftEntry) {
        let mut summary = self.0.lock();
        if summary.term_start.is_none_or(|start| start.leader_id.term < entry.log_id.leader_id.term) {
            summary.term_start = Some(entry.log_id);
        }
        if matches!(entry.payload, EntryPayload::Membership(_)) {
            summary.membership = Some(entry.log_id);
        }
    }

    pub(super) fn record_commit(&self, committed: Option<LogId>) {
        let mut summary = self.0.lock();
        summary.committed = summary.committed.max(committed.map_or(0, |committed| committed.index));
    }

    /// Greatest term that this node knows.
    pub(super) fn term(&self) -> u64 {
        self.0.lock().term
    }
}

impl Summary {
    /// Read index of a node that was seen to lead `term` with the members of the entry `membership`. `None`
    /// if one of the two has changed since.
    fn read_index(self, term: u64, membership: Option<LogId>) -> Option<u64> {
        let is_of_term = |entry: &LogId| entry.leader_id.term == term;
        let start = self.term_start.filter(is_of_term)?;
        let is_current = self.term == term && self.membership.filter(is_of_term) <= membership;
        is_current.then(|| start.index.max(self.committed))
    }
}

/// Read index of a leader. It counts once a majority has confirmed the term.
#[derive(Debug)]
pub(super) struct UnconfirmedRead {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) members: Arc<StoredMembership>,
}

impl UnconfirmedRead {
    /// Returns true if these nodes are a majority of the voters. While the voters change, they must be a
    /// majority of the old ones and of the new ones.
    pub(super) fn is_confirmed_by(&self, nodes: &[u64]) -> bool {
        self.members.get_joint_config().iter().all(|voters| {
            let confirming = voters.iter().filter(|voter| nodes.contains(voter));
            2 * confirming.count() > voters.len()
        })
    }
}

impl Consensus {
    /// Begins a linearizable read. `None` if this node doesn't lead.
    pub(super) fn begin_read(&self) -> Option<UnconfirmedRead> {
        let (term, members) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader || metrics.running_state.is_err() {
                return None;
            }
            (metrics.current_term, metrics.membership_config.clone())
        };
        // openraft publishes its metrics only after it has acted, so they may be outdated.
        let index = self.submitted.0.lock().read_index(term, *members.log_id())?;
        Some(UnconfirmedRead { index, term, members })
    }

    /// Greatest term that this node knows. It has voted in no later one.
    pub(crate) fn known_term(&self) -> u64 {
        self.submitted.term()
    }

    /// Read index for the readers of `follower`, which knew no later term than `known_term` after they had
    /// arrived. `None` unless this node leads, and the two confirm that.
    pub(crate) fn read_index_with(&self, follower: u64, known_term: u64) -> Option<u64> {
        let read = self.begin_read()?;
        (known_term <= read.term && read.is_confirmed_by(&[self.node, follower])).then_some(read.index)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use spine_storage::log::Position;

    use super::*;
    use crate::raft::{Peer, types::Membership, wire};

    fn at(term: u64, index: u64) -> LogId {
        wire::log_id(Position { term, leader: 1, index })
    }

    fn voters(sets: &[&[u64]]) -> Membership {
        let nodes: BTreeMap<_, _> = (1..=6).map(|id| (id, Peer::default())).collect();
        Membership::new(sets.iter().map(|set| set.iter().copied().collect::<BTreeSet<_>>()).collect(), nodes)
            .unwrap()
    }

    /// Summary of a node that has begun to lead term 3 at index 10.
    fn leader() -> Submitted {
        let submitted = Submitted::default();
        submitted.record_entry(&RaftEntry { log_id: at(2, 9), payload: EntryPayload::Blank });
        submitted.record_commit(Some(at(2, 7)));
        submitted.record_vote(&RaftVote::new_committed(3, 1));
        assert_eq!(index(&submitted, None), None, "the term has no entry yet");
        submitted.record_entry(&RaftEntry { log_id: at(3, 10), payload: EntryPayload::Blank });
        submitted
    }

    fn index(submitted: &Submitted, membership: Option<LogId>) -> Option<u64> {
        submitted.0.lock().read_index(3, membership)
    }

    #[test]
    fn the_index_covers_earlier_terms_and_each_commit() {
        let submitted = leader();
        submitted.record_entry(&RaftEntry { log_id: at(3, 11), payload: EntryPayload::Blank });
        assert_eq!(index(&submitted, None), Some(10));
        submitted.record_commit(Some(at(3, 11)));
        submitted.record_commit(None);
        assert_eq!(index(&submitted, None), Some(11));
    }

    #[test]
    fn outdated_metrics_give_no_index() {
        let submitted = leader();
        let payload = EntryPayload::Membership(voters(&[&[1, 2]]));
        submitted.record_entry(&RaftEntry { log_id: at(3, 11), payload });
        assert_eq!(index(&submitted, Some(at(1, 1))), None);
        assert_eq!(index(&submitted, Some(at(3, 11))), Some(10));
        submitted.record_vote(&RaftVote::new(4, 2));
        assert_eq!(index(&submitted, Some(at(3, 11))), None);
    }

    #[test]
    fn only_voters_confirm_and_a_change_needs_both_majorities() {
        let confirms = |sets: &[&[u64]], nodes: &[u64]| {
            let members = Arc::new(StoredMembership::new(None, voters(sets)));
            UnconfirmedRead { index: 0, term: 1, members }.is_confirmed_by(nodes)
        };
        assert!(confirms(&[&[1]], &[1]));
        assert!(confirms(&[&[1, 2, 3]], &[1, 3]));
        assert!(!confirms(&[&[1, 2, 3]], &[1, 1, 6]));
        assert!(!confirms(&[&[1, 2, 3, 4]], &[1, 2]));
        assert!(!confirms(&[&[1, 2, 3], &[1, 4, 5]], &[1, 2, 3]));
        assert!(confirms(&[&[1, 2, 3], &[1, 4, 5]], &[1, 2, 5]));
    }
}
