//! Only writer of the log. It takes the queued writes, writes them at once, flushes once, and calls all
//! callbacks.
//!
//! No timer waits for more writes. The queue grows while a flush runs, and the next group takes all of it. So
//! groups grow by themselves under load, and a single write is flushed at once.

use std::{path::PathBuf, sync::Arc};

use super::{
    contents::{FlushedSegments, LiveSegment, RecordLocation},
    format::{BLOCK, GROUP_HEADER_BYTES, GroupHeader, SegmentHeader, encode_group, round_up},
    spares::{Spares, segment_name},
};
use crate::{
    files::{File, Files, Open},
    log::{
        Done, Flush, LogError, Position,
        queue::{LogQueue, LogTask, PanicGuard},
        record::{Record, Summary},
    },
};

/// Creates the segments of a log.
#[derive(Clone, Debug)]
pub(super) struct SegmentAllocator {
    pub(super) files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
    pub(super) spares: Arc<Spares>,
    pub(super) segment_bytes: u64,
}

impl SegmentAllocator {
    /// Begins a segment, in a spare file if one is ready, otherwise in a new one.
    ///
    /// The header is flushed before the file gets its final name. So each file with the name of a segment has
    /// a complete header with the same number. A crash can't make an old segment look like the newest one,
    /// and a header that can't be read is always damage. Also returns whether the file was prepared.
    pub(super) fn begin(&self, mut header: SegmentHeader) -> Result<(OpenSegment, bool), LogError> {
        let (name, how) = match self.spares.take() {
            Some(spare) => (spare, Open::Existing),
            None => (self.spares.unprepared(), Open::New),
        };
        let path = self.dir.join(name);
        let file = self.files.open(&path, how).map_err(LogError::io("open a new segment"))?;
        header.capacity = self.segment_bytes;
        let prepared = how == Open::Existing;
        if !prepared {
            file.set_len(header.capacity).map_err(LogError::io("extend a new segment"))?;
        }
        file.write_at(&header.encode(), 0).map_err(LogError::io("write a segment header"))?;
        file.sync_data().map_err(LogError::io("flush a segment header"))?;
        let named = self.dir.join(segment_name(header.generation));
        self.files.rename(&path, &named).map_err(LogError::io("name a new segment"))?;
        self.files.sync_dir(&self.dir).map_err(LogError::io("flush the log's directory"))?;
        let prepared = how == Open::Existing;
        Ok((OpenSegment { file, header, end: BLOCK }, prepared))
    }
}

/// Open segment, with the position of the next group.
#[derive(Clone, Debug)]
pub(super) struct OpenSegment {
    pub(super) file: Arc<dyn File>,
    pub(super) header: SegmentHeader,
    /// Offset of the next group in the file.
    pub(super) end: u64,
}

impl OpenSegment {
    /// Returns the offset of the next group in the log's stream.
    pub(super) fn stream_end(&self) -> u64 {
        self.header.stream_start + self.end
    }

    pub(super) fn live(&self) -> LiveSegment {
        LiveSegment {
            file: Arc::clone(&self.file),
            seal: self.header.seal(),
            stream_start: self.header.stream_start,
        }
    }
}

/// Group that was written, but not flushed yet.
struct WrittenGroup {
    records: Vec<Record>,
    /// Offset of each record in the file.
    offsets: Vec<u64>,
    dones: Vec<Done>,
    /// Size of the group's writes in the queue, in bytes.
    queued_bytes: usize,
    /// Length in the file, in bytes.
    bytes: u64,
}

/// Writes the log. Either the log's own thread runs it, or a simulator does, step by step.
pub struct Driver {
    allocator: SegmentAllocator,
    shared: Arc<LogQueue<FlushedSegments>>,
    active: OpenSegment,
    /// State of the log, including all writes.
    summary: Summary,
    /// Number of the next group.
    sequence: u64,
    epoch: u64,
    written: Option<WrittenGroup>,
    /// True if the last group has records, and no later group confirms that it was flushed.
    unconfirmed: bool,
    buffer: Vec<u8>,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver").field("sequence", &self.sequence).finish_non_exhaustive()
    }
}

impl Driver {
    pub(super) fn new(
        allocator: SegmentAllocator,
        shared: Arc<LogQueue<FlushedSegments>>,
        active: OpenSegment,
        sequence: u64,
        epoch: u64,
    ) -> Self {
        let summary = shared.with(|view| view.flushed.contents.summary.clone());
        Self {
            allocator,
            shared,
            active,
            summary,
            sequence,
            epoch,
            written: None,
            unconfirmed: false,
            buffer: Vec::new(),
        }
    }

    /// Writes the queued writes, without a flush. `false` if there is nothing to [`flush`](Self::flush).
    ///
    /// # Errors
    /// The disk failed. The log can't be used any more. Its callbacks and its fatal hook have been called.
    pub fn write(&mut self) -> Result<bool, LogError> {
        self.run(|driver| {
            if driver.written.is_none() {
                let (submissions, committed) = driver.shared.take();
                if submissions.is_empty() {
                    // A commit position alone isn't worth a write. It is written with the next group, or when
                    // the log is idle.
                    driver.shared.put_back(committed);
                    return Ok(());
                }
                let mut records = Vec::new();
                let mut dones = Vec::new();
                let mut queued_bytes = 0;
                for submission in submissions {
                    records.extend(submission.records);
                    dones.extend(submission.done);
                    queued_bytes += submission.bytes;
                }
                driver.write_group(records, committed, dones, queued_bytes)?;
            }
            Ok(())
        })?;
        Ok(self.written.is_some())
    }

    /// Flushes what was written and calls the callbacks.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub fn flush(&mut self) -> Result<(), LogError> {
        self.run(Self::flush_group)
    }

    /// Confirms the last group if necessary, and stores a commit position that came without other writes. To
    /// be called when nothing was submitted for a while, and before the end.
    ///
    /// Until a later group confirms that a group was flushed, a damaged group looks like an interrupted
    /// write.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub fn confirm(&mut self) -> Result<(), LogError> {
        self.run(|driver| {
            driver.flush_group()?;
            // New writes may arrive at any moment. They stay queued for the next group.
            let committed = driver.shared.take_committed();
            if driver.unconfirmed || committed.is_some() {
                driver.write_group(Vec::new(), committed, Vec::new(), 0)?;
                driver.flush_group()?;
            }
            // An idle log doesn't keep the memory of its largest group.
            driver.buffer = Vec::new();
            Ok(())
        })
    }

    /// Prepares spare files, and recycles segments that aren't needed any more.
    pub fn housekeep(&self) {
        self.allocator.spares.run_jobs();
    }

    /// Flushes and confirms the queued writes, and closes the log.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub fn finish(&mut self) -> Result<(), LogError> {
        while self.write()? {
            self.flush()?;
        }
        self.confirm()?;
        self.shared.closed();
        Ok(())
    }

    /// Main loop of the log's thread.
    pub(super) fn serve(mut self) {
        let _guard = PanicGuard::new(&self.shared);
        loop {
            let outcome = match self.shared.wait(self.unconfirmed, self.shared.options.confirm_after) {
                LogTask::Writes => self.write().and_then(|_| self.flush()),
                LogTask::Idle => self.confirm(),
                LogTask::Close => {
                    // The callbacks and the fatal hook have already received a failure. `close` returns it
                    // once more.
                    let _ = self.finish();
                    return;
                }
            };
            if outcome.is_err() {
                return;
            }
        }
    }

    /// Begins a new epoch with an empty group, before anything else is written.
    pub(super) fn begin_epoch(&mut self) -> Result<(), LogError> {
        self.epoch += 1;
        self.write_group(Vec::new(), None, Vec::new(), 0)?;
        self.flush_group()
    }

    /// Runs a step. If it fails, the log is marked as failed.
    fn run(&mut self, step: impl FnOnce(&mut Self) -> Result<(), LogError>) -> Result<(), LogError> {
        if let Some(error) = self.shared.failure() {
            return Err(error);
        }
        step(self).inspect_err(|error| {
            let dones = self.written.take().map_or_else(Vec::new, |written| written.dones);
            self.shared.fail(error, dones);
        })
    }

    /// Writes one group. Sets `written` first, so that no callback is lost on a failure.
    fn write_group(
        &mut self,
        mut records: Vec<Record>,
        committed: Option<Position>,
        dones: Vec<Done>,
        queued_bytes: usize,
    ) -> Result<(), LogError> {
        self.shared.hooks.observer.write_begins();
        self.unconfirmed = !records.is_empty();
        records.extend(committed.map(Record::Committed));
        let written =
            self.written.insert(WrittenGroup { records, offsets: Vec::new(), dones, queued_bytes, bytes: 0 });
        let bytes: usize = written.records.iter().map(Record::bytes).sum();
        if self.active.end + round_up((GROUP_HEADER_BYTES + bytes) as u64) > self.active.header.capacity {
            self.roll()?;
        }
        let written = self.written.as_mut().expect("it was set above");
        for record in &written.records {
            self.summary.step(record).expect("it passed the same check when it was submitted");
        }
        let header = GroupHeader {
            body_bytes: 0,
            records: 0,
            sequence: self.sequence,
            epoch: self.epoch,
            durable_before: self.active.stream_end(),
        };
        let (_, offsets) = encode_group(
            self.active.header.seal(),
            header,
            self.active.end,
            written.records.iter(),
            &mut self.buffer,
        );
        written.offsets = offsets;
        written.bytes = self.buffer.len() as u64;
        self.active.file.write_at(&self.buffer, self.active.end).map_err(LogError::io("write to the log"))
    }

    fn flush_group(&mut self) -> Result<(), LogError> {
        let Some(written) = &self.written else {
            return Ok(());
        };
        let observer = &self.shared.hooks.observer;
        observer.flush_begins();
        self.active.file.sync_data().map_err(LogError::io("flush the log"))?;
        let entries =
            written.records.iter().filter(|record| matches!(record, Record::Entry(_))).count() as u64;
        observer.flush_ends(Flush { entries, writes: written.dones.len() as u64, bytes: written.bytes });

        let written = self.written.take().expect("it was there above");
        self.sequence += 1;
        self.active.end += written.bytes;
        self.publish(&written.records, &written.offsets);
        self.shared.release(written.queued_bytes);
        for done in written.dones {
            done(Ok(()));
        }
        Ok(())
    }

    /// Publishes the locations of the flushed entries to readers, and recycles segments that have no entries
    /// any more.
    fn publish(&self, records: &[Record], offsets: &[u64]) {
        let generation = self.active.header.generation;
        let (retired, live) = self.shared.with(|view| {
            let flushed = &mut view.flushed;
            flushed.stream_end = self.active.stream_end();
            for (record, offset) in records.iter().zip(offsets) {
                let location = RecordLocation { generation, epoch: self.epoch, offset: *offset };
                flushed
                    .contents
                    .step(record, location)
                    .expect("it passed the same check when it was written");
            }
            let needed = flushed.contents.oldest_generation().unwrap_or(generation);
            let kept = flushed.segments.split_off(&needed);
            (std::mem::replace(&mut flushed.segments, kept), flushed.segments.len())
        });
        for generation in retired.into_keys() {
            self.allocator.spares.retire(generation, live);
        }
    }

    /// Continues in a new segment. All earlier groups must be flushed.
    fn roll(&mut self) -> Result<(), LogError> {
        let full = &self.active.header;
        let header = SegmentHeader {
            generation: full.generation + 1,
            stream_start: self.active.stream_end(),
            sequence: self.sequence,
            epoch: self.epoch,
            summary: self.summary.clone(),
            ..full.clone()
        };
        let (active, prepared) = self.allocator.begin(header)?;
        if !prepared {
            self.shared.hooks.observer.segment_unprepared();
        }
        self.active = active;
        self.shared.with(|view| {
            let flushed = &mut view.flushed;
            flushed.segments.insert(self.active.header.generation, self.active.live());
            flushed.stream_end = self.active.stream_end();
        });
        Ok(())
    }
}
