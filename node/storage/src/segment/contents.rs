//! State of the flushed log, and the location of its entries in the segments.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
};

use super::format::Seal;
use crate::{
    files::File,
    log::{
        queue,
        record::{Record, Summary},
    },
};

/// Length in bytes from which on a run of entries isn't extended, so that reading one entry reads little
/// more.
const RUN_BYTES: u32 = 64 * 1024;

/// Location of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordLocation {
    pub(super) generation: u64,
    pub(super) epoch: u64,
    /// Offset of its first byte in the file.
    pub(super) offset: u64,
}

/// Run of consecutive entries that follow each other directly in one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryRun {
    /// Index of the first entry.
    pub(super) first: u64,
    pub(super) count: u32,
    /// Length on disk in bytes. If the run was truncated, its entries end earlier.
    pub(super) bytes: u32,
    pub(super) generation: u64,
    pub(super) epoch: u64,
    pub(super) offset: u64,
}

impl EntryRun {
    /// Index after the last entry.
    fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    fn continues_at(&self, location: RecordLocation, index: u64) -> bool {
        self.generation == location.generation
            && self.epoch == location.epoch
            && self.offset + u64::from(self.bytes) == location.offset
            && self.end() == index
            && self.bytes < RUN_BYTES
    }
}

/// State of the flushed log, with the location of each entry.
///
/// Locations are stored for runs of entries, not for each entry. Under load a run is 64 KiB long. With few
/// writes it is one group, which takes 4 KiB of the file. So the locations for a gigabyte of log need about
/// 10 MB of memory at most.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) summary: Summary,
    /// Ordered by index, which is also the order in the stream.
    runs: VecDeque<EntryRun>,
}

impl Contents {
    /// Creates the state from a segment header. The locations of the entries are still unknown.
    pub(super) fn new(summary: Summary) -> Self {
        Self { summary, runs: VecDeque::new() }
    }

    /// Applies one record that is stored at `location`.
    pub(super) fn step(&mut self, record: &Record, location: RecordLocation) -> Result<(), &'static str> {
        self.summary.step(record)?;
        match record {
            Record::Entry(entry) => {
                let bytes = u32::try_from(record.bytes()).map_err(|_| "an entry is too long")?;
                self.locate(entry.position.index, location, bytes);
            }
            Record::Truncate(after) => self.forget_from(after.map_or(0, |after| after.index + 1)),
            Record::Purge(up_to) => self.forget_below(up_to.index + 1),
            Record::Vote(_) | Record::Committed(_) => {}
        }
        Ok(())
    }

    /// Returns the run that contains `index`.
    pub(super) fn run_of(&self, index: u64) -> Option<EntryRun> {
        let after = self.runs.partition_point(|run| run.first <= index);
        let run = *self.runs.get(after.checked_sub(1)?)?;
        (index < run.end()).then_some(run)
    }

    /// Returns the oldest segment that still contains an entry of the log.
    pub(super) fn oldest_generation(&self) -> Option<u64> {
        self.runs.front().map(|run| run.generation)
    }

    /// Returns the first index that belongs to the log, but has no known location.
    pub(super) fn first_missing(&self) -> Option<u64> {
        let mut wanted = self.summary.first?;
        let end = self.summary.next()?;
        for run in &self.runs {
            if run.first > wanted {
                break;
            }
            wanted = wanted.max(run.end());
        }
        (wanted < end).then_some(wanted)
    }

    fn locate(&mut self, index: u64, location: RecordLocation, bytes: u32) {
        if let Some(run) = self.runs.back_mut()
            && run.continues_at(location, index)
        {
            run.count += 1;
            run.bytes += bytes;
            return;
        }
        let RecordLocation { generation, epoch, offset } = location;
        self.runs.push_back(EntryRun { first: index, count: 1, bytes, generation, epoch, offset });
    }

    fn forget_from(&mut self, end: u64) {
        while self.runs.back().is_some_and(|run| run.first >= end) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut()
            && run.end() > end
        {
            run.count = u32::try_from(end - run.first).expect("less than the count it replaces");
        }
    }

    fn forget_below(&mut self, first: u64) {
        while self.runs.front().is_some_and(|run| run.end() <= first) {
            self.runs.pop_front();
        }
    }
}

/// Segment that contains entries of the log, or may contain some later.
#[derive(Clone, Debug)]
pub(super) struct LiveSegment {
    pub(super) file: Arc<dyn File>,
    pub(super) seal: Seal,
    pub(super) stream_start: u64,
}

/// Flushed part of the log, with its segments.
#[derive(Debug)]
pub(super) struct FlushedSegments {
    /// State and locations, for reading entries that aren't in memory.
    pub(super) contents: Contents,
    pub(super) segments: BTreeMap<u64, LiveSegment>,
    /// Offset at which the stream ends.
    pub(super) stream_end: u64,
}

impl queue::FlushedLog for FlushedSegments {
    fn summary(&self) -> &Summary {
        &self.contents.summary
    }

    fn stream(&self) -> Range<u64> {
        let oldest = self.segments.values().next();
        oldest.map_or(0, |segment| segment.stream_start)..self.stream_end
    }
}
