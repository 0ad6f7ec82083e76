//! Log in segment files, written by one thread and flushed in groups.
//!
//! ```text
//! submit ──► queue ──► one write ──► one fdatasync ──► callbacks          (driver: the log's thread)
//!    └─────► tail in memory ◄── read ──► older entries from the files     (queue)
//! spares: zero-filled or recycled files, ready to become segments         (a second thread)
//! ```
//!
//! - `format`: encoding of the files. `contents`: state of the flushed log, and the locations of its entries.
//! - `driver`: the writer. `spares`: prepares files for new segments. `recovery`: reads the log at open.
//! - `queue` and `tail` of [`crate::log`]: the part that callers use, the same for every engine.
//!
//! Durable records are never overwritten as long as their segment is in use. Votes, purges and truncations
//! are records like the entries. Otherwise a longer old end of the log could reappear. A segment is recycled
//! only after the record that frees it was flushed. The header of each segment repeats the state of the log
//! at its beginning, so that recycling never removes the only copy of the vote.
//!
//! The log uses neither a clock nor random numbers of its own. Without threads ([`Opened::driven`]), the
//! caller runs each of its steps. So a simulator can run this very code.

mod contents;
mod driver;
mod format;
mod recovery;
mod spares;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io,
    ops::{Range, RangeInclusive},
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle, ThreadId},
};

use bytes::Bytes;
use parking_lot::Mutex;

pub use self::driver::Driver;
use self::{
    contents::{Contents, EntryRun, FlushedSegments},
    driver::{OpenSegment, SegmentAllocator},
    format::{BLOCK, CAPACITY_MAX, Seal, SegmentHeader},
    spares::{FileKind, Spares},
};
pub use crate::log::LogOptions;
use crate::{
    files::{File, Files},
    log::{
        Done, IDENTITY_BYTES_MAX, LogEntry, LogError, LogHooks, LogState, LogStore, Wake, Write,
        queue::{LogQueue, LogView},
        reading::{LogRead, ReadStep},
        record::{Record, Summary},
        tail::Tail,
    },
};

/// Log that can be created or opened.
#[derive(Clone, Debug)]
pub struct SegmentLogDirectory {
    /// Access to the disk.
    pub files: Arc<dyn Files>,
    /// Directory of the log. It must contain nothing else.
    pub dir: PathBuf,
    /// Options.
    pub options: LogOptions,
    /// Callbacks of the log.
    pub hooks: LogHooks,
}

impl SegmentLogDirectory {
    /// Returns true if there is a log. It exists once [`create`](Self::create) has made its identity durable.
    pub fn exists(&self) -> Result<bool, LogError> {
        Ok(self.names()?.iter().any(|name| matches!(FileKind::of(name), FileKind::Segment(_))))
    }

    /// Creates a log for `identity`, which is durable on return.
    ///
    /// `salt` is the random start value of the checksums. It must never leave the node.
    ///
    /// # Errors
    /// [`LogError::Exists`] if there is one, [`LogError::Refused`] for an identity or options out of bounds.
    pub fn create(self, identity: Bytes, salt: u64) -> Result<Opened, LogError> {
        if identity.len() > IDENTITY_BYTES_MAX {
            return Err(LogError::Refused(format!("an identity has at most {IDENTITY_BYTES_MAX} bytes")));
        }
        if self.exists()? {
            return Err(LogError::Exists(self.dir.display().to_string()));
        }
        self.files.create_dir(&self.dir).map_err(LogError::io("make the log's directory"))?;
        let options = checked(self.options.clone())?;
        let names = self.names()?;
        let allocator = self.allocator(&options, &names)?;
        // No client is served yet, so there is time to prepare the first segment here.
        allocator.spares.replenish();
        allocator.spares.run_jobs();
        let header = SegmentHeader {
            generation: 1,
            stream_start: 0,
            capacity: 0,
            sequence: 0,
            epoch: 1,
            salt,
            summary: Summary::default(),
            identity,
        };
        let (active, _) = allocator.begin(header)?;
        Ok(Opened {
            older: Vec::new(),
            contents: Contents::default(),
            sequence: 0,
            epoch: 1,
            active,
            allocator,
            options,
            hooks: self.hooks,
        })
    }

    /// Opens the log: reads it, cuts a torn tail, and makes the rest durable.
    ///
    /// # Errors
    /// [`LogError::Absent`] if there is none, [`LogError::Damaged`] if something that was durable can't be
    /// read.
    pub fn open(self) -> Result<Opened, LogError> {
        let options = checked(self.options.clone())?;
        let names = self.names()?;
        let found = recovery::recover(&*self.files, &self.dir, &names)?;
        recovery::settle(&self.files, &self.dir, &found.active, found.last_group)
            .map_err(LogError::io("flush the log as found"))?;
        let allocator = self.allocator(&options, &names)?;
        for generation in found.leftovers {
            allocator.spares.retire(generation, found.older.len() + 1);
        }
        Ok(Opened {
            older: found.older,
            contents: found.contents,
            sequence: found.sequence,
            epoch: found.epoch,
            active: found.active,
            allocator,
            options,
            hooks: self.hooks,
        })
    }

    fn names(&self) -> Result<Vec<String>, LogError> {
        match self.files.list(&self.dir) {
            Ok(names) => Ok(names),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(LogError::io("list the log's directory")(error)),
        }
    }

    fn allocator(&self, options: &LogOptions, names: &[String]) -> Result<SegmentAllocator, LogError> {
        let spares = Spares::open(
            Arc::clone(&self.files),
            self.dir.clone(),
            options.segment_bytes,
            options.spares,
            names,
        )
        .map_err(LogError::io("check the spare segments"))?;
        Ok(SegmentAllocator {
            files: Arc::clone(&self.files),
            dir: self.dir.clone(),
            spares: Arc::new(spares),
            segment_bytes: options.segment_bytes,
        })
    }
}

/// Log that was created or opened, but isn't running yet.
#[derive(Debug)]
pub struct Opened {
    older: Vec<OpenSegment>,
    contents: Contents,
    sequence: u64,
    epoch: u64,
    active: OpenSegment,
    allocator: SegmentAllocator,
    options: LogOptions,
    hooks: LogHooks,
}

/// Checks the length of segments, and limits the length of groups.
fn checked(mut options: LogOptions) -> Result<LogOptions, LogError> {
    if !SEGMENT_BYTES.contains(&options.segment_bytes) || !options.segment_bytes.is_multiple_of(BLOCK) {
        return Err(LogError::Refused(format!("segments can't have {} bytes", options.segment_bytes)));
    }
    options.group_bytes = options.group_bytes.min(options.segment_quarter());
    Ok(options)
}

/// Minimum and maximum length of a segment in bytes.
const SEGMENT_BYTES: RangeInclusive<u64> = 64 * 1024..=CAPACITY_MAX;

impl Opened {
    /// Starts the log with two threads. One writes and flushes, the other prepares spare files.
    ///
    /// [`close`](LogStore::close) waits until all purged segments are recycled, unless the log has failed.
    pub fn start(mut self) -> Result<SegmentLog, LogError> {
        let spares = Arc::clone(&self.allocator.spares);
        let held = self.hooks.held.take();
        let also_held = held.clone();
        // The current segment is nearly full. If the disk has no space for another one, the start should fail
        // here, before the node takes part in its cluster.
        if self.active.end + self.options.segment_bytes / 4 > self.options.segment_bytes {
            spares.have_one().map_err(LogError::io("make room for the log"))?;
        }
        let (log, driver) = self.assemble(None)?;
        let writer = spawn("spine-log", move || {
            let _held = held;
            driver.serve();
        })?;
        let writer_id = writer.thread().id();
        let helper = spawn("spine-log-spare", {
            let spares = Arc::clone(&spares);
            let shared = Arc::clone(&log.shared);
            move || {
                let _held = also_held;
                spares.serve();
                // The writer's last groups may free more segments. Its panic is recorded as the log's
                // failure.
                let _ = writer.join();
                // After a failure the disk is left alone. The next open recycles the segments.
                if shared.failure().is_none() {
                    spares.finish();
                }
            }
        })?;
        *log.threads.lock() = Some(Threads { writer: writer_id, helper, spares });
        Ok(log)
    }

    /// Starts the log without threads. `wake` is called when there is work to do, and the caller then runs
    /// the driver.
    pub fn driven(self, wake: Wake) -> Result<(SegmentLog, Driver), LogError> {
        self.assemble(Some(wake))
    }

    fn assemble(self, wake: Option<Wake>) -> Result<(SegmentLog, Driver), LogError> {
        let mut segments: BTreeMap<_, _> =
            self.older.iter().map(|segment| (segment.header.generation, segment.live())).collect();
        segments.insert(self.active.header.generation, self.active.live());
        let flushed =
            FlushedSegments { contents: self.contents, segments, stream_end: self.active.stream_end() };
        let view = LogView::new(flushed, Tail::default());
        let identity = self.active.header.identity.clone();
        let shared = Arc::new(LogQueue::new(view, self.options, self.hooks, wake));
        self.allocator.spares.replenish();
        let mut driver =
            Driver::new(self.allocator, Arc::clone(&shared), self.active, self.sequence, self.epoch);
        driver.begin_epoch()?;
        Ok((SegmentLog { shared, identity, threads: Mutex::new(None) }, driver))
    }
}

#[expect(clippy::disallowed_methods, reason = "the log owns its two threads and joins them in close()")]
fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, LogError> {
    thread::Builder::new().name(name.to_owned()).spawn(body).map_err(LogError::io("start the log's threads"))
}

/// Log in segment files. See the module's documentation.
#[derive(Debug)]
pub struct SegmentLog {
    shared: Arc<LogQueue<FlushedSegments>>,
    identity: Bytes,
    /// `None` if the caller drives the log, and after [`close`](LogStore::close).
    threads: Mutex<Option<Threads>>,
}

#[derive(Debug)]
struct Threads {
    writer: ThreadId,
    /// Spares' thread. It joins the writer before it ends.
    helper: JoinHandle<()>,
    spares: Arc<Spares>,
}

impl SegmentLog {
    /// Takes entries from memory, or returns the location of the next ones on disk. `None` when the read is
    /// complete.
    fn locate(
        reading: &mut LogRead,
        view: &LogView<FlushedSegments>,
    ) -> Option<(EntryRun, Arc<dyn File>, Seal)> {
        let index = match reading.step(view) {
            ReadStep::Done => return None,
            ReadStep::Disk { from } => from,
        };
        let flushed = &view.flushed;
        let located = flushed.contents.run_of(index).and_then(|run| {
            let segment = flushed.segments.get(&run.generation)?;
            Some((run, Arc::clone(&segment.file), segment.seal))
        });
        Some(located.expect("an entry that isn't in memory was flushed, and its segment is kept"))
    }
}

impl LogStore for SegmentLog {
    fn submit(&self, write: Write, done: Done) {
        self.shared.submit(write, done);
    }

    fn when_room(&self, ready: Box<dyn FnOnce() + Send>) {
        self.shared.when_room(ready);
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>, LogError> {
        let mut reading = LogRead::new(range, bytes_max);
        loop {
            let Some((run, file, seal)) = self.shared.with(|view| Self::locate(&mut reading, view)) else {
                return Ok(reading.taken());
            };
            match read_run(&run, &*file, seal)? {
                Some(entries) => {
                    for entry in &entries {
                        reading.take(entry);
                    }
                }
                // The segment may have been recycled between the lookup and the read.
                None if self.shared.with(|view| view.flushed.contents.run_of(reading.next()))
                    != Some(run) => {}
                None => return Err(run_damaged(&run)),
            }
        }
    }

    fn read_recent(&self, range: Range<u64>, bytes_max: usize) -> Option<Vec<LogEntry>> {
        self.shared.read_recent(range, bytes_max)
    }

    fn state(&self) -> LogState {
        self.shared.state()
    }

    fn durable(&self) -> LogState {
        self.shared.durable()
    }

    fn identity(&self) -> Bytes {
        self.identity.clone()
    }

    fn payload_bytes_max(&self) -> usize {
        self.shared.options.payload_bytes_max()
    }

    fn close(&self) -> Result<(), LogError> {
        self.shared.begin_close();
        if let Some(threads) = self.threads.lock().take() {
            threads.spares.close();
            // A callback may drop the last reference to the log. Then this is the log's own thread, which
            // can't wait for itself. Both threads still finish their work, and hold the directory's lock
            // until then.
            if threads.writer != thread::current().id() {
                assert!(threads.helper.join().is_ok(), "the thread that makes spares panicked");
            }
        }
        self.shared.failure().map_or(Ok(()), Err)
    }
}

impl Drop for SegmentLog {
    fn drop(&mut self) {
        if !thread::panicking() {
            // The fatal hook has already received a failure.
            let _ = self.close();
        }
    }
}

/// Reads the entries of a run. `None` if they aren't there, or not any more.
fn read_run(run: &EntryRun, file: &dyn File, seal: Seal) -> Result<Option<Vec<LogEntry>>, LogError> {
    let mut buffer = vec![0; usize::try_from(run.bytes).expect("a run fits into a segment")];
    let there = file.read_at(&mut buffer, run.offset).map_err(LogError::io("read the log"))?;
    buffer.truncate(there);
    let mut bytes = Bytes::from(buffer);
    let mut place = run.offset;
    let mut entries = Vec::new();
    for index in (run.first..).take(run.count as usize) {
        let Some((Record::Entry(entry), length)) = Record::decode(seal, run.epoch, place, &bytes) else {
            return Ok(None);
        };
        if entry.position.index != index {
            return Ok(None);
        }
        entries.push(entry);
        bytes = bytes.slice(length..);
        place += length as u64;
    }
    Ok(Some(entries))
}

fn run_damaged(run: &EntryRun) -> LogError {
    LogError::Damaged {
        file: spares::segment_name(run.generation),
        offset: run.offset,
        what: format!("entries from {} on can't be read back", run.first),
    }
}
