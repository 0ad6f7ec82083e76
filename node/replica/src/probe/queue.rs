//! Queue of checks, sorted by the time of their next run or report.

use std::{cmp::Reverse, collections::BinaryHeap};

use spine_core::CheckKey;
use tokio::time::Instant;

/// Queue of runs and reports, sorted by due time. It replaces a timer for each check.
///
/// An entry stays in the queue when its check changes. Its `generation` no longer matches then, and the
/// scheduler drops it when it is due.
#[derive(Debug, Default)]
pub(super) struct Queue(BinaryHeap<Reverse<QueueEntry>>);

/// An entry of the queue. Entries with the same time are sorted by their checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueEntry {
    pub(super) at: Instant,
    pub(super) check: CheckKey,
    pub(super) generation: u64,
    pub(super) action: DueAction,
}

/// Action that is due for a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DueAction {
    /// Run the check.
    Run,
    /// Report its status again, after a failed attempt.
    Report,
}

impl Queue {
    pub(super) fn push(&mut self, entry: QueueEntry) {
        self.0.push(Reverse(entry));
    }

    /// Due time of the next entry.
    pub(super) fn next(&self) -> Option<Instant> {
        self.0.peek().map(|Reverse(entry)| entry.at)
    }

    /// Removes and returns the next entry, if it is due at `now`.
    pub(super) fn pop(&mut self, now: Instant) -> Option<QueueEntry> {
        if self.next()? > now {
            return None;
        }
        self.0.pop().map(|Reverse(entry)| entry)
    }

    /// Removes the entries for which `keep` returns false.
    pub(super) fn retain(&mut self, keep: impl Fn(&QueueEntry) -> bool) {
        self.0.retain(|Reverse(entry)| keep(entry));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
