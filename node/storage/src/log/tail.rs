//! Newest entries of the log in memory, limited by bytes. Replication and the state machine read entries that
//! were just written.

use std::collections::VecDeque;

use crate::log::LogEntry;

/// Memory that an entry needs besides its payload, in bytes.
const ENTRY_OVERHEAD: usize = 64;

/// Last entries of the log, without a gap. They always include the entries that aren't flushed yet.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    entries: VecDeque<LogEntry>,
    bytes: usize,
}

impl Tail {
    pub(crate) fn push(&mut self, entry: LogEntry) {
        self.bytes += weight(&entry);
        self.entries.push_back(entry);
    }

    /// Index of the oldest entry in memory. Earlier entries are on disk.
    pub(crate) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.position.index)
    }

    /// Returns the entries from `index` on. `index` must not be before [`first`](Self::first).
    pub(crate) fn from(&self, index: u64) -> impl Iterator<Item = &LogEntry> {
        let skipped = self.first().map_or(0, |first| index.saturating_sub(first));
        self.entries.iter().skip(usize::try_from(skipped).unwrap_or(usize::MAX))
    }

    /// Drops the entries from `end` on.
    pub(crate) fn truncate(&mut self, end: u64) {
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.position.index >= end) {
            self.bytes -= weight(&entry);
        }
    }

    /// Drops the entries below `first`.
    pub(crate) fn purge(&mut self, first: u64) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.position.index < first) {
            self.bytes -= weight(&entry);
        }
    }

    /// Returns true if the entries take more than `bytes_max` bytes of memory.
    pub(crate) fn exceeds(&self, bytes_max: usize) -> bool {
        self.bytes > bytes_max
    }

    /// Drops the oldest entries below `flushed` until no more than `bytes_max` remain.
    pub(crate) fn evict(&mut self, bytes_max: usize, flushed: u64) {
        while self.exceeds(bytes_max)
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.position.index < flushed)
        {
            self.bytes -= weight(&entry);
        }
    }
}

fn weight(entry: &LogEntry) -> usize {
    entry.payload.len() + ENTRY_OVERHEAD
}
