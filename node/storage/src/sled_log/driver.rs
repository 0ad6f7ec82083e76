//! Only writer of the log in sled. It takes the queued writes, writes their rows, flushes once, and calls all
//! callbacks.
//!
//! As in the segment engine, no timer waits for more writes. Groups grow while a flush runs.

use std::{fs, path::PathBuf, sync::Arc, thread};

use parking_lot::RwLock;

use super::{
    GROUP_BYTES_MAX, Trees,
    flushed::FlushedRows,
    mark::{MarkContent, MarkFile},
    recovery::sled_failed,
    rows::{self, StateRow},
};
use crate::{
    log::{
        Done, Flush, LogError, Position,
        queue::{LogQueue, LogTask, PanicGuard},
        record::Record,
    },
    sled::db,
};

/// Number of rows that are removed at a time, which takes a few milliseconds. After a large group more rows
/// are removed, so that the removal keeps up.
const SWEEP_ROWS: usize = 512;

/// Writes the log, on the log's own thread.
pub(super) struct Driver {
    /// Directory of sled.
    pub(super) dir: PathBuf,
    pub(super) shared: Arc<LogQueue<FlushedRows>>,
    pub(super) trees: Trees,
    /// Tree that the readers use. It is taken from them at the end.
    pub(super) readers: Arc<RwLock<Option<sled::Tree>>>,
    /// Data file of sled, which must be flushed.
    pub(super) file: fs::File,
    pub(super) mark: MarkFile,
    /// State of the log, including all writes.
    pub(super) state: StateRow,
    /// Bytes written to sled since the last flush.
    pub(super) unflushed: usize,
    /// True if the mark was written, but not flushed.
    pub(super) mark_behind: bool,
    /// True if there are no invalid rows left, as far as is known.
    pub(super) swept: bool,
}

/// Writes that are written and flushed together.
struct Group {
    records: Vec<Record>,
    dones: Vec<Done>,
    /// Size of these writes in the queue, in bytes.
    queued_bytes: usize,
}

impl Driver {
    /// Main loop of the log's thread.
    pub(super) fn serve(mut self) {
        let shared = Arc::clone(&self.shared);
        let _guard = PanicGuard::new(&shared);
        loop {
            let has_idle_work = self.mark_behind || !self.swept;
            match shared.wait(has_idle_work, shared.options.confirm_after) {
                LogTask::Writes => {
                    if !self.round() {
                        break;
                    }
                }
                LogTask::Idle => {
                    if !self.do_idle_work() {
                        break;
                    }
                }
                LogTask::Close => {
                    self.finish();
                    return;
                }
            }
        }
        // The log has failed. sled is released all the same. Any error of sled doesn't matter any more.
        self.readers.write().take();
    }

    /// Writes and flushes the queued writes. `false` if the log has failed.
    fn round(&mut self) -> bool {
        let (submissions, committed) = self.shared.take();
        let mut group = Group { records: Vec::new(), dones: Vec::new(), queued_bytes: 0 };
        for submission in submissions {
            group.records.extend(submission.records);
            group.dones.extend(submission.done);
            group.queued_bytes += submission.bytes;
        }
        self.write(group, committed)
    }

    /// Does the work for idle times: stores a commit position that came without other writes, flushes the
    /// mark, and removes invalid rows. `false` if the log has failed.
    fn do_idle_work(&mut self) -> bool {
        let committed = self.shared.take_committed();
        if committed.is_some() {
            let alone = Group { records: Vec::new(), dones: Vec::new(), queued_bytes: 0 };
            return self.write(alone, committed);
        }
        let rested = self.tidy();
        self.fail_on_error(rested, Vec::new())
    }

    fn tidy(&mut self) -> Result<(), LogError> {
        self.sweep(SWEEP_ROWS)?;
        if self.unflushed > 0 {
            self.sync()?;
        }
        if std::mem::take(&mut self.mark_behind) {
            self.mark.flush().map_err(LogError::io("flush the log's mark"))?;
        }
        Ok(())
    }

    /// Closes the log cleanly: flushes everything, waits until sled has released its file, and records the
    /// close in the mark.
    fn finish(mut self) {
        while self.shared.with(|view| view.is_queued()) {
            if !self.round() {
                self.readers.write().take();
                return;
            }
        }
        if !self.do_idle_work() {
            self.readers.write().take();
            return;
        }
        let Self { dir, shared, trees, readers, file, mark, state, .. } = self;
        readers.write().take();
        drop(trees);
        let noted = MarkContent { sequence: state.sequence, closed: true };
        #[expect(clippy::disallowed_methods, reason = "the log's own thread, at its end")]
        let closed = db::finish_closing(&file, &thread::sleep)
            .and_then(|()| db::sync_tree(&dir))
            .and_then(|()| mark.note(noted))
            .and_then(|()| mark.flush());
        match closed {
            Ok(()) => shared.closed(),
            Err(error) => shared.fail(&LogError::io("close the log")(error), Vec::new()),
        }
    }

    /// Writes a group and flushes it. `false` if the log has failed.
    fn write(&mut self, group: Group, committed: Option<Position>) -> bool {
        let Group { mut records, dones, queued_bytes } = group;
        records.extend(committed.map(Record::Committed));
        self.shared.hooks.observer.write_begins();
        let written = self.put_all(&records).and_then(|()| self.flush(&records, dones.len()));
        if let Err(error) = written {
            return self.fail_on_error(Err(error), dones);
        }
        self.shared.with(|view| {
            for record in &records {
                view.flushed.step(record).expect("it passed the same check when it was submitted");
            }
        });
        self.shared.release(queued_bytes);
        for done in dones {
            done(Ok(()));
        }
        let rows = SWEEP_ROWS.max(2 * records.len());
        let swept = self.sweep(rows);
        self.fail_on_error(swept, Vec::new())
    }

    /// Marks the log as failed if `outcome` is an error, and returns `false` then.
    fn fail_on_error(&self, outcome: Result<(), LogError>, in_flight: Vec<Done>) -> bool {
        match outcome {
            Ok(()) => true,
            Err(error) => {
                self.shared.fail(&error, in_flight);
                false
            }
        }
    }

    /// Writes the group to sled. The row with the state is the last one.
    fn put_all(&mut self, records: &[Record]) -> Result<(), LogError> {
        for record in records {
            self.state.summary.step(record).expect("it passed the same check when it was submitted");
            self.state.stream_end += record.bytes() as u64;
            match record {
                Record::Entry(entry) => {
                    for (key, row) in rows::encode_entry(entry) {
                        self.insert_entry(key, row)?;
                    }
                }
                // The state is written before any truncated entry is overwritten.
                Record::Truncate(after) => {
                    self.put_state()?;
                    self.remove_from(after.map_or(0, |after| after.index + 1))?;
                }
                Record::Purge(_) => self.swept = false,
                Record::Vote(_) | Record::Committed(_) => {}
            }
        }
        self.state.sequence += 1;
        self.put_state()
    }

    fn insert_entry(&mut self, key: Vec<u8>, row: Vec<u8>) -> Result<(), LogError> {
        let bytes = key.len() + row.len();
        if self.unflushed > 0 && self.unflushed + bytes > GROUP_BYTES_MAX {
            self.sync()?;
        }
        self.unflushed += bytes;
        let inserted = self.trees.entries.insert(key, row);
        inserted.map(drop).map_err(sled_failed("write to the log"))
    }

    fn put_state(&self) -> Result<(), LogError> {
        let row = self.state.encode();
        let inserted = self.trees.state.insert(rows::STATE_KEY, row);
        inserted.map(drop).map_err(sled_failed("write to the log"))
    }

    /// Removes the rows of the entries from `index` on. There are only a few, because truncated entries were
    /// not committed.
    fn remove_from(&self, index: u64) -> Result<(), LogError> {
        for key in self.trees.entries.range(rows::first_key(index)..).keys() {
            self.trees
                .entries
                .remove(key.map_err(sled_failed("read the log"))?)
                .map_err(sled_failed("truncate the log"))?;
        }
        Ok(())
    }

    /// Makes all writes to sled durable.
    fn sync(&mut self) -> Result<(), LogError> {
        self.trees.db.flush().map_err(sled_failed("flush the log"))?;
        self.file.sync_data().map_err(LogError::io("flush the log"))?;
        self.unflushed = 0;
        Ok(())
    }

    fn flush(&mut self, records: &[Record], writes: usize) -> Result<(), LogError> {
        let shared = Arc::clone(&self.shared);
        let observer = &shared.hooks.observer;
        observer.flush_begins();
        self.sync()?;
        let entries = records.iter().filter(|record| matches!(record, Record::Entry(_)));
        observer.flush_ends(Flush {
            entries: entries.count() as u64,
            writes: writes as u64,
            bytes: records.iter().map(|record| record.bytes() as u64).sum(),
        });
        let noted = MarkContent { sequence: self.state.sequence, closed: false };
        self.mark_behind = true;
        self.mark.note(noted).map_err(LogError::io("write the log's mark"))
    }

    /// Removes up to `rows_max` rows before the first entry. The state that makes them invalid was written
    /// before.
    fn sweep(&mut self, rows_max: usize) -> Result<(), LogError> {
        if self.swept {
            return Ok(());
        }
        let floor = self.state.summary.purged.map_or(0, |purged| purged.index + 1);
        let mut rows = self.trees.entries.range(..rows::first_key(floor));
        // sled rewrites pages when rows are removed from them. So removed bytes count like written ones.
        for _ in 0..rows_max {
            let Some(row) = rows.next() else {
                self.swept = true;
                break;
            };
            let (key, row) = row.map_err(sled_failed("read the log"))?;
            if self.unflushed > 0 && self.unflushed + row.len() > GROUP_BYTES_MAX {
                break;
            }
            self.unflushed += row.len();
            self.trees.entries.remove(key).map_err(sled_failed("sweep the log"))?;
        }
        Ok(())
    }
}
