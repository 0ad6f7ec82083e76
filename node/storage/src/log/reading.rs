//! Reads entries from memory, and tells an engine which older ones to read from its disk.

use std::ops::Range;

use super::{
    LogEntry,
    queue::{FlushedLog, LogView},
};

/// State of a read in progress.
#[derive(Debug)]
pub(crate) struct LogRead {
    next: u64,
    end: u64,
    bytes_max: usize,
    bytes: usize,
    entries: Vec<LogEntry>,
}

/// Next step of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadStep {
    Done,
    /// The engine must read entries from this index on from disk and pass them to [`take`](LogRead::take). It
    /// must read at least the first one.
    Disk {
        from: u64,
    },
}

impl LogRead {
    /// Begins a read of `range`: at most `bytes_max` bytes of payload, but at least one entry if there is
    /// one.
    pub(crate) fn new(range: Range<u64>, bytes_max: usize) -> Self {
        Self { next: range.start, end: range.end, bytes_max, bytes: 0, entries: Vec::new() }
    }

    /// Takes entries from memory, or returns the index from which they must be read from disk.
    pub(crate) fn step<F: FlushedLog>(&mut self, view: &LogView<F>) -> ReadStep {
        let held = view.indexes();
        if self.entries.is_empty() {
            self.next = self.next.max(held.start);
        }
        self.end = self.end.min(held.end);
        // If entries were purged or truncated while older ones were read, the read ends.
        if self.next >= self.end || self.next < held.start {
            return ReadStep::Done;
        }
        if view.tail.first().is_some_and(|first| first <= self.next) {
            for entry in view.tail.from(self.next) {
                if !self.take(entry) {
                    break;
                }
            }
            return ReadStep::Done;
        }
        ReadStep::Disk { from: self.next }
    }

    /// Takes an entry if it is the next one and there is room. `false` if the read is complete.
    pub(crate) fn take(&mut self, entry: &LogEntry) -> bool {
        if entry.position.index < self.next {
            return true;
        }
        let fits = self.entries.is_empty() || self.bytes + entry.payload.len() <= self.bytes_max;
        if !fits {
            self.end = self.next;
        }
        if self.next >= self.end {
            return false;
        }
        self.next += 1;
        self.bytes += entry.payload.len();
        self.entries.push(entry.clone());
        true
    }

    /// Returns the index of the next entry.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Returns the entries that were read.
    pub(crate) fn taken(self) -> Vec<LogEntry> {
        self.entries
    }
}
