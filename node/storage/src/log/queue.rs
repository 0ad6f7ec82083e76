//! Queue between the callers and the thread of a log: queued writes, the newest entries in memory, and the
//! state of the log. All engines use it. Each engine keeps its own record of the flushed part, with the
//! location of the entries ([`FlushedLog`]).
//!
//! One lock protects all of it. It is held only for changes in memory, never while a file is read, written or
//! flushed, and never during a callback. [`submitted`](LogView::submitted) and [`tail`](LogView::tail)
//! include the queued writes, [`flushed`](LogView::flushed) doesn't. So an entry that isn't in the tail is
//! always flushed.

use std::{collections::VecDeque, fmt, ops::Range, sync::Arc, time::Duration};

use parking_lot::{Condvar, Mutex};

use super::{
    Done, LogEntry, LogError, LogHooks, LogState, Position, Wake, Write,
    options::LogOptions,
    reading::{LogRead, ReadStep},
    record::{Record, Summary},
    tail::Tail,
};

/// Bytes of entries in memory beyond which committed ones are dropped. Only a member that lags needs them,
/// and the system's page cache has them too.
pub(crate) const COMMITTED_TAIL_BYTES: usize = 1024 * 1024;

/// Flushed part of the log, as an engine records it.
pub(crate) trait FlushedLog: fmt::Debug + Send {
    /// State of the log, without the writes that aren't flushed.
    fn summary(&self) -> &Summary;

    /// Kept part of the log's stream, as offsets in bytes from its very beginning. It ends where the flushed
    /// data ends.
    fn stream(&self) -> Range<u64>;
}

/// A queued write, or a part of a long one.
pub(crate) struct Submission {
    pub(crate) records: Vec<Record>,
    /// Length of the records on disk, in bytes.
    pub(crate) bytes: usize,
    /// Greatest commit position that was submitted after this write and before the next one.
    pub(crate) committed: Option<Position>,
    /// Callback. Of the parts of a long write, only the last one has it.
    pub(crate) done: Option<Done>,
}

/// State of the log: writes are only accepted while it is open.
#[derive(Debug)]
enum LogPhase {
    Open,
    Closing,
    Closed,
    Failed(LogError),
}

/// Next task of the log's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogTask {
    Writes,
    Idle,
    Close,
}

/// State of the log for its callers and its thread. Protected by the lock of [`LogQueue`].
pub(crate) struct LogView<F> {
    /// State of the log, including all submitted writes.
    submitted: Summary,
    pub(crate) tail: Tail,
    queue: VecDeque<Submission>,
    /// Bytes in the queue and in the group being flushed.
    queued_bytes: usize,
    /// Commit position that was submitted while the queue was empty.
    committed: Option<Position>,
    /// Flushed part of the log, for finding entries that the tail doesn't have.
    pub(crate) flushed: F,
    phase: LogPhase,
    /// True if the last wait of the log's thread has a timeout. It then finds a commit position without being
    /// woken.
    awaits_idle_time: bool,
    room_waiters: Vec<Box<dyn FnOnce() + Send>>,
}

impl<F: FlushedLog> LogView<F> {
    pub(crate) fn new(flushed: F, tail: Tail) -> Self {
        Self {
            submitted: flushed.summary().clone(),
            tail,
            queue: VecDeque::new(),
            queued_bytes: 0,
            committed: None,
            flushed,
            phase: LogPhase::Open,
            awaits_idle_time: false,
            room_waiters: Vec::new(),
        }
    }

    /// Returns the range of the indexes in the log.
    pub(crate) fn indexes(&self) -> Range<u64> {
        match (self.submitted.first, self.submitted.last) {
            (Some(first), Some(last)) => first..last.index + 1,
            _ => 0..0,
        }
    }

    fn log_state(&self, summary: Summary) -> LogState {
        let Summary { vote, committed, purged, first: _, last } = summary;
        let kept = self.flushed.stream();
        LogState { vote, committed, purged, last, stream_bytes: kept.end, kept_bytes: kept.end - kept.start }
    }

    fn refusal(&self) -> Option<LogError> {
        match &self.phase {
            LogPhase::Open => None,
            LogPhase::Closing | LogPhase::Closed => Some(LogError::Closed),
            LogPhase::Failed(error) => Some(error.clone()),
        }
    }

    /// Stores a commit position with the last queued write. Returns false if the position is not new, or if
    /// the log doesn't reach it.
    fn commit(&mut self, position: Position) -> bool {
        let news = self.submitted.committed.is_none_or(|known| known.index < position.index);
        if !news || !self.submitted.reaches(position.index) {
            return false;
        }
        self.submitted.committed = Some(position);
        match self.queue.back_mut() {
            Some(submission) => submission.committed = Some(position),
            None => self.committed = Some(position),
        }
        true
    }

    /// Checks the records, and accepts all of them or none.
    fn admit(&mut self, records: &[Record]) -> Result<(), &'static str> {
        let mut submitted = self.submitted.clone();
        for record in records {
            submitted.step(record)?;
        }
        self.submitted = submitted;
        for record in records {
            match record {
                Record::Entry(entry) => self.tail.push(entry.clone()),
                Record::Truncate(after) => self.tail.truncate(after.map_or(0, |after| after.index + 1)),
                Record::Purge(up_to) => self.tail.purge(up_to.index + 1),
                Record::Vote(_) | Record::Committed(_) => {}
            }
        }
        Ok(())
    }

    /// Returns the lowest index in the queue. Entries below it are flushed.
    fn unflushed_first(&self) -> u64 {
        let first = |submission: &Submission| match submission.records.first() {
            Some(Record::Entry(entry)) => Some(entry.position.index),
            _ => None,
        };
        self.queue.iter().filter_map(first).min().unwrap_or(u64::MAX)
    }

    /// Returns true if there are queued writes.
    pub(crate) fn is_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    fn has_room(&self, queue_bytes: usize) -> bool {
        self.queued_bytes < queue_bytes || !matches!(self.phase, LogPhase::Open)
    }
}

/// Queue of a log, shared by its callers and its thread. See the module's documentation.
pub(crate) struct LogQueue<F> {
    view: Mutex<LogView<F>>,
    /// Wakes the log's thread after a write or a request to close.
    work: Condvar,
    /// Wakes a driver that has no thread.
    wake: Option<Wake>,
    pub(crate) options: LogOptions,
    pub(crate) hooks: LogHooks,
}

impl<F> fmt::Debug for LogQueue<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogQueue").field("options", &self.options).finish_non_exhaustive()
    }
}

impl<F: FlushedLog> LogQueue<F> {
    pub(crate) fn new(view: LogView<F>, options: LogOptions, hooks: LogHooks, wake: Option<Wake>) -> Self {
        Self { view: Mutex::new(view), work: Condvar::new(), wake, options, hooks }
    }

    /// Calls `f` with the view while the lock is held.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut LogView<F>) -> T) -> T {
        f(&mut self.view.lock())
    }

    /// Queues a write, or calls its callback at once if it is refused or needs no flush.
    pub(crate) fn submit(&self, write: Write, done: Done) {
        match self.enqueue(write, done) {
            None => self.signal(),
            Some((done, answer)) => done(answer),
        }
    }

    fn enqueue(&self, write: Write, done: Done) -> Option<(Done, Result<(), LogError>)> {
        let mut view = self.view.lock();
        if let Some(error) = view.refusal() {
            return Some((done, Err(error)));
        }
        let records: Vec<Record> = match write {
            Write::Append(entries) => entries.into_iter().map(Record::Entry).collect(),
            Write::Vote(vote) => vec![Record::Vote(vote)],
            Write::Truncate { after } => vec![Record::Truncate(after)],
            Write::Purge { up_to } => vec![Record::Purge(up_to)],
            Write::Committed(position) => {
                if view.commit(position) && !view.awaits_idle_time {
                    drop(view);
                    self.signal();
                }
                return Some((done, Ok(())));
            }
        };
        if let Err(error) = self.check_bounds(&view, &records) {
            return Some((done, Err(error)));
        }
        if let Err(reason) = view.admit(&records) {
            return Some((done, Err(LogError::Refused(reason.to_owned()))));
        }
        for submission in in_parts(records, self.options.group_bytes, done) {
            view.queued_bytes += submission.bytes;
            view.queue.push_back(submission);
        }
        None
    }

    fn check_bounds(&self, view: &LogView<F>, records: &[Record]) -> Result<(), LogError> {
        let payload_max = self.options.payload_bytes_max();
        let too_long = |record: &Record| matches!(record, Record::Entry(e) if e.payload.len() > payload_max);
        if records.iter().any(too_long) {
            return Err(LogError::Refused(format!("an entry has more than {payload_max} bytes")));
        }
        let bytes: usize = records.iter().map(Record::bytes).sum();
        let full = view.queued_bytes + bytes > 2 * self.options.queue_bytes;
        if full && view.queued_bytes > 0 { Err(LogError::Overloaded) } else { Ok(()) }
    }

    pub(crate) fn when_room(&self, ready: Box<dyn FnOnce() + Send>) {
        let ready = self.with(|view| {
            if view.has_room(self.options.queue_bytes) {
                return Some(ready);
            }
            view.room_waiters.push(ready);
            None
        });
        if let Some(ready) = ready {
            ready();
        }
    }

    /// Reads entries from memory. `None` if the first one is only on disk.
    pub(crate) fn read_recent(&self, range: Range<u64>, bytes_max: usize) -> Option<Vec<LogEntry>> {
        let mut reading = LogRead::new(range, bytes_max);
        match self.with(|view| reading.step(view)) {
            ReadStep::Done => Some(reading.taken()),
            ReadStep::Disk { from: _ } => None,
        }
    }

    pub(crate) fn state(&self) -> LogState {
        self.with(|view| view.log_state(view.submitted.clone()))
    }

    pub(crate) fn durable(&self) -> LogState {
        self.with(|view| view.log_state(view.flushed.summary().clone()))
    }

    /// Makes the log's thread flush the queued writes and end.
    pub(crate) fn begin_close(&self) {
        self.with(|view| {
            if matches!(view.phase, LogPhase::Open) {
                view.phase = LogPhase::Closing;
            }
        });
        self.signal();
        self.wake_room_waiters();
    }

    /// Marks the log as closed. Everything must be flushed.
    pub(crate) fn closed(&self) {
        self.with(|view| {
            if !matches!(view.phase, LogPhase::Failed(_)) {
                view.phase = LogPhase::Closed;
            }
        });
    }

    /// Returns the error with which the log failed, if it did.
    pub(crate) fn failure(&self) -> Option<LogError> {
        self.with(|view| match &view.phase {
            LogPhase::Failed(error) => Some(error.clone()),
            LogPhase::Open | LogPhase::Closing | LogPhase::Closed => None,
        })
    }

    /// Waits for the next task: queued writes first, then a request to close. If `has_idle_work` is set,
    /// there is idle work, which becomes the next task after `idle_after` without writes.
    pub(crate) fn wait(&self, has_idle_work: bool, idle_after: Duration) -> LogTask {
        let mut view = self.view.lock();
        loop {
            if !view.queue.is_empty() {
                return LogTask::Writes;
            }
            if matches!(view.phase, LogPhase::Closing) {
                return LogTask::Close;
            }
            view.awaits_idle_time = has_idle_work || view.committed.is_some();
            if !view.awaits_idle_time {
                self.work.wait(&mut view);
            } else if self.work.wait_for(&mut view, idle_after).timed_out() && view.queue.is_empty() {
                return LogTask::Idle;
            }
        }
    }

    /// Takes queued writes of at most `group_bytes` in total, but at least one, and the commit position that
    /// belongs to them.
    pub(crate) fn take(&self) -> (Vec<Submission>, Option<Position>) {
        self.with(|view| {
            let mut taken = Vec::new();
            let mut bytes = 0;
            let mut committed = view.committed.take();
            while let Some(submission) = view
                .queue
                .pop_front_if(|submission| bytes == 0 || bytes + submission.bytes <= self.options.group_bytes)
            {
                bytes += submission.bytes;
                committed = submission.committed.or(committed);
                taken.push(submission);
            }
            (taken, committed)
        })
    }

    /// Takes a commit position that was submitted while the queue was empty. Leaves the queued writes.
    pub(crate) fn take_committed(&self) -> Option<Position> {
        self.with(|view| view.committed.take())
    }

    /// Puts back a commit position that was taken without any writes.
    pub(crate) fn put_back(&self, committed: Option<Position>) {
        self.with(|view| match view.queue.back_mut() {
            // A later write can store it as well, and a later position replaces it.
            Some(submission) => submission.committed = submission.committed.or(committed),
            None => view.committed = view.committed.or(committed),
        });
    }

    /// Subtracts `bytes` of flushed writes from the size of the queue, and drops entries from memory that
    /// needn't be there any more.
    pub(crate) fn release(&self, bytes: usize) {
        self.with(|view| {
            view.queued_bytes -= bytes;
            if view.tail.exceeds(self.options.tail_bytes) {
                let flushed = view.unflushed_first();
                view.tail.evict(self.options.tail_bytes, flushed);
            }
            if let Some(committed) = view.flushed.summary().committed {
                view.tail.evict(COMMITTED_TAIL_BYTES, committed.index + 1);
            }
        });
        self.wake_room_waiters();
    }

    /// Marks the log as failed. Calls the fatal hook, and the callbacks of all writes that aren't durable.
    pub(crate) fn fail(&self, error: &LogError, in_flight: Vec<Done>) {
        let queued = self.with(|view| {
            view.phase = LogPhase::Failed(error.clone());
            std::mem::take(&mut view.queue)
        });
        (self.hooks.fatal)(error);
        for done in in_flight.into_iter().chain(queued.into_iter().filter_map(|submission| submission.done)) {
            done(Err(error.clone()));
        }
        self.wake_room_waiters();
    }

    fn wake_room_waiters(&self) {
        let waiters = self.with(|view| {
            if view.has_room(self.options.queue_bytes) {
                std::mem::take(&mut view.room_waiters)
            } else {
                Vec::new()
            }
        });
        for ready in waiters {
            ready();
        }
    }

    fn signal(&self) {
        self.work.notify_one();
        if let Some(wake) = &self.wake {
            wake();
        }
    }
}

/// Guard that a log's thread holds. If the thread panics, the guard marks the log as failed. Otherwise
/// nothing would notice.
pub(crate) struct PanicGuard<F: FlushedLog>(Arc<LogQueue<F>>);

impl<F: FlushedLog> PanicGuard<F> {
    pub(crate) fn new(shared: &Arc<LogQueue<F>>) -> Self {
        Self(Arc::clone(shared))
    }
}

impl<F: FlushedLog> Drop for PanicGuard<F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(&LogError::Panicked, Vec::new());
        }
    }
}

/// Splits a write that is longer than a group. Its callback belongs to the last part.
fn in_parts(records: Vec<Record>, group_bytes: usize, done: Done) -> Vec<Submission> {
    let empty = || Submission { records: Vec::new(), bytes: 0, committed: None, done: None };
    let mut parts = Vec::new();
    let mut part = empty();
    for record in records {
        let bytes = record.bytes();
        if part.bytes > 0 && part.bytes + bytes > group_bytes {
            parts.push(std::mem::replace(&mut part, empty()));
        }
        part.bytes += bytes;
        part.records.push(record);
    }
    part.done = Some(done);
    parts.push(part);
    parts
}
