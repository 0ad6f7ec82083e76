//! In-memory record of the flushed log in sled: its state, and the approximate number of bytes that are kept.

use std::{collections::VecDeque, ops::Range};

use super::rows::StateRow;
use crate::log::{
    queue,
    record::{Record, Summary},
};

/// Approximate distance between two stored offsets of the stream, in bytes. The number of kept bytes needn't
/// be more accurate than this.
const STEP_BYTES: u64 = 64 * 1024;

/// Flushed part of the log.
#[derive(Debug, Default)]
pub(super) struct FlushedRows {
    summary: Summary,
    /// Length of the stream in bytes.
    stream_end: u64,
    /// Offsets in the stream at which some entries begin, as pairs of index and offset. Both rise.
    offsets: VecDeque<(u64, u64)>,
}

impl FlushedRows {
    /// Creates the record for a log that was found at open. `lengths` has the index and length of each entry,
    /// in order.
    pub(super) fn new(state: &StateRow, lengths: Vec<(u64, u64)>) -> Self {
        let mut flushed =
            Self { summary: state.summary.clone(), stream_end: state.stream_end, offsets: VecDeque::new() };
        let kept: u64 = lengths.iter().map(|(_, bytes)| bytes).sum();
        let mut place = state.stream_end.saturating_sub(kept);
        for (index, bytes) in lengths {
            flushed.remember(index, place);
            place += bytes;
        }
        flushed
    }

    /// Applies one flushed record.
    pub(super) fn step(&mut self, record: &Record) -> Result<(), &'static str> {
        self.summary.step(record)?;
        match record {
            Record::Entry(entry) => self.remember(entry.position.index, self.stream_end),
            Record::Truncate(after) => {
                let end = after.map_or(0, |after| after.index + 1);
                while self.offsets.pop_back_if(|(index, _)| *index >= end).is_some() {}
            }
            Record::Purge(up_to) => {
                // Keeps the last offset at or before the first entry.
                let behind =
                    |next: Option<&(u64, u64)>| next.is_some_and(|(index, _)| *index <= up_to.index + 1);
                while behind(self.offsets.get(1)) {
                    self.offsets.pop_front();
                }
                if self.summary.first.is_none() {
                    self.offsets.clear();
                }
            }
            Record::Vote(_) | Record::Committed(_) => {}
        }
        self.stream_end += record.bytes() as u64;
        Ok(())
    }

    fn remember(&mut self, index: u64, place: u64) {
        if self.offsets.back().is_none_or(|(_, last)| place >= last + STEP_BYTES) {
            self.offsets.push_back((index, place));
        }
    }
}

impl queue::FlushedLog for FlushedRows {
    fn summary(&self) -> &Summary {
        &self.summary
    }

    fn stream(&self) -> Range<u64> {
        let begin = self.offsets.front().map_or(self.stream_end, |(_, place)| *place);
        begin..self.stream_end
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::log::{LogEntry, Position, queue::FlushedLog as _};

    fn at(index: u64) -> Position {
        Position { term: 1, leader: 1, index }
    }

    fn entry(index: u64) -> Record {
        Record::Entry(LogEntry { position: at(index), payload: Bytes::from(vec![0; 1000]) })
    }

    #[test]
    fn the_kept_bytes_follow_purges_and_truncations_approximately() {
        let mut flushed = FlushedRows::default();
        for index in 0..1000 {
            flushed.step(&entry(index)).unwrap();
        }
        assert_eq!(flushed.stream(), 0..1_036_000);
        flushed.step(&Record::Purge(at(499))).unwrap();
        let kept = flushed.stream();
        assert!((518_000..518_000 + STEP_BYTES + 2_000).contains(&(kept.end - kept.start)), "{kept:?}");
        flushed.step(&Record::Truncate(Some(at(599)))).unwrap();
        flushed.step(&entry(600)).unwrap();
        flushed.step(&Record::Purge(at(5000))).unwrap();
        let kept = flushed.stream();
        assert_eq!(kept.start, kept.end, "all of it is gone");
    }

    #[test]
    fn a_log_that_was_found_counts_its_entries() {
        let mut before = FlushedRows::default();
        for index in 0..300 {
            before.step(&entry(index)).unwrap();
        }
        let state = StateRow { sequence: 1, stream_end: before.stream_end, summary: before.summary.clone() };
        let found = FlushedRows::new(&state, (0..300).map(|index| (index, 1036)).collect());
        assert_eq!(found.stream(), before.stream());
        assert_eq!(found.offsets, before.offsets);
    }
}
