//! Comparison of the servers' states by their digests. All servers should hold the same state, because it
//! follows from the log. This module checks that they do.
//!
//! The task that applies entries records a *mark*, a [`DigestAtIndex`], whenever the index passes a multiple
//! of 1,000. That is after the same entry on every server. Each server asks the other servers for their marks
//! about once a second ([`peers`]), and compares them with its own ([`compare`]). A server that a majority of
//! the voters contradicts has a wrong state, and ends before more is read from it. A peer that differs is
//! named in the log and counted.

mod compare;
pub mod peers;

use std::{collections::VecDeque, fmt};

use parking_lot::Mutex;
use spine_core::{Index, State};

pub use self::compare::{Comparison, Difference};
use crate::limits;

/// Distance between marks: one is recorded whenever the index passes a multiple of this.
const MARK_EVERY: u64 = 1_000;

/// Digest of the state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestAtIndex {
    /// Newest index in the state.
    pub index: Index,
    /// Digest of the state.
    pub digest: u128,
}

impl DigestAtIndex {
    /// Number of the mark. Servers record the marks of one number after the same entry.
    fn number(&self) -> u64 {
        self.index.0 / MARK_EVERY
    }
}

impl fmt::Display for DigestAtIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "digest {:032x} at index {}", self.digest, self.index)
    }
}

/// Newest marks of this server, by index. The task that applies entries records them, other tasks read them.
#[derive(Debug, Default)]
pub struct Marks(Mutex<VecDeque<DigestAtIndex>>);

impl Marks {
    /// Records a mark if the entry that was just applied to `state` passed a multiple of 1,000. `before` is
    /// the index of the state before that entry.
    pub fn record(&self, before: Index, state: &State) {
        let index = state.index();
        if index.0 / MARK_EVERY == before.0 / MARK_EVERY {
            return;
        }
        let digest = state.digest();
        let mut marks = self.0.lock();
        // A state from a snapshot may be older than marks that are recorded already.
        marks.retain(|mark| mark.index < index);
        if marks.len() == limits::DIGEST_MARKS_MAX {
            marks.pop_front();
        }
        marks.push_back(DigestAtIndex { index, digest });
    }

    /// Marks with greater indexes than this one.
    pub fn after(&self, index: Index) -> Vec<DigestAtIndex> {
        let marks = self.0.lock();
        marks.iter().filter(|mark| mark.index > index).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{Command, Entry, Request, Time, WallTime};

    use super::*;

    fn apply(state: &mut State, marks: &Marks, requests: usize) {
        let before = state.index();
        state.apply(&Entry {
            time: Time(0),
            wall: WallTime(0),
            requests: vec![Request::internal(Command::Pulse); requests],
        });
        marks.record(before, state);
    }

    #[test]
    fn a_mark_is_recorded_after_the_entry_that_reaches_or_passes_a_multiple() {
        let (mut state, marks) = (State::new(), Marks::default());
        for requests in [999, 1, 1, 1_500, 0, 497, 1] {
            apply(&mut state, &marks, requests);
        }
        let indexes: Vec<_> = marks.after(Index(0)).iter().map(|mark| mark.index.0).collect();
        assert_eq!(indexes, [1_000, 2_501]);
        apply(&mut state, &marks, 1);
        assert_eq!(marks.after(Index(2_501)).len(), 1);
        assert_eq!(marks.after(Index(2_501))[0].digest, state.digest());
    }

    #[test]
    fn only_the_newest_marks_are_kept() {
        let (mut state, marks) = (State::new(), Marks::default());
        for _ in 0..limits::DIGEST_MARKS_MAX + 3 {
            apply(&mut state, &marks, 1_000);
        }
        let kept = marks.after(Index(0));
        assert_eq!(kept.len(), limits::DIGEST_MARKS_MAX);
        assert_eq!(kept[0].index, Index(4_000));
    }
}
