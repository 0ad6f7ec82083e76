//! Log in sled (`--log-engine sled`): entries, vote and commit position are rows of one database.
//!
//! ```text
//! submit ──► queue ──► rows into sled ──► its flush, our fdatasync ──► callbacks     (driver: the log's thread)
//!    └─────► tail in memory ◄── read ──► older entries from sled                     (queue)
//! ```
//!
//! - `rows`: encoding of the rows. `driver`: the writer. `recovery`: reads and checks the log at open.
//! - `mark`: number of the last flushed group, which sled doesn't know. `flushed`: in-memory record of the
//!   flushed log.
//!
//! The log relies on one property of sled: after a crash, it recovers a prefix of the writes, in their order.
//! So the row with the state is written *after* the entries that it makes valid, and *before* the removal or
//! replacement of entries that it makes invalid. Nothing else needs to be atomic. Invalid rows are removed
//! later.
//!
//! This module does what sled doesn't:
//!
//! - sled's `flush` makes nothing durable, so an `fdatasync` follows.
//! - A group is short ([`GROUP_BYTES_MAX`]), so that sled can't reuse a segment between two flushes.
//! - sled's file is flushed before sled opens it.
//! - The recovered data is checked row by row, and against the mark.

#![expect(clippy::disallowed_methods, reason = "sled works on the real disk alone")]

mod driver;
mod flushed;
mod mark;
mod recovery;
mod rows;

use std::{
    fmt, fs,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

pub use self::mark::NAME as MARK;
use self::{
    driver::Driver,
    flushed::FlushedRows,
    mark::{MarkContent, MarkFile},
    rows::StateRow,
};
use super::{
    log::{
        Done, IDENTITY_BYTES_MAX, LogEntry, LogError, LogHooks, LogOptions, LogState, LogStore, Write,
        queue::{COMMITTED_TAIL_BYTES, LogQueue, LogView},
        reading::{LogRead, ReadStep},
        tail::Tail,
    },
    sled::db,
};
use crate::files::{Files, OsFiles};

/// Size of sled's page cache in bytes. The newest entries are read from the tail, and older ones only once.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// Maximum bytes that are written to sled between two flushes. sled writes about three times as much, because
/// it rewrites whole pages. That is still less than one of its segments, and it reuses a segment only after
/// it has written a whole one in between.
const GROUP_BYTES_MAX: usize = 1024 * 1024;

/// Number of attempts to read an entry that may be replaced at the same time. After that, it counts as
/// missing.
const READ_ATTEMPTS: u32 = 5;

/// Log in sled that can be created or opened.
#[derive(Clone, Debug)]
pub struct SledLogDirectory {
    /// Directory of the log, on the machine's disk. It must contain nothing else.
    pub dir: PathBuf,
    /// Options. Of those for segments, only the maximum length of an entry matters here.
    pub options: LogOptions,
    /// Callbacks of the log.
    pub hooks: LogHooks,
}

impl SledLogDirectory {
    /// Returns true if there is a log. It exists once [`create`](Self::create) has made its identity durable.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn exists(&self) -> Result<bool, LogError> {
        mark::exists(&self.dir).map_err(LogError::io("look for the log"))
    }

    /// Creates a log for `identity` and starts it. The identity is durable on return.
    ///
    /// # Errors
    /// [`LogError::Exists`] if there is one, [`LogError::Refused`] for an identity out of bounds.
    pub fn create(self, identity: &Bytes) -> Result<SledLog, LogError> {
        if identity.len() > IDENTITY_BYTES_MAX {
            return Err(LogError::Refused(format!("an identity has at most {IDENTITY_BYTES_MAX} bytes")));
        }
        if self.exists()? {
            return Err(LogError::Exists(self.dir.display().to_string()));
        }
        self.make_room().map_err(LogError::io("make the log's directory"))?;
        let db = db::open(&self.sled_dir(), CACHE_BYTES).map_err(recovery::sled_failed("make the log"))?;
        let trees = Trees::open(db).map_err(recovery::sled_failed("make the log"))?;
        trees
            .state
            .insert(rows::IDENTITY_KEY, rows::encode_identity(identity))
            .map_err(recovery::sled_failed("write the log's identity"))?;
        trees
            .state
            .insert(rows::STATE_KEY, StateRow::default().encode())
            .map_err(recovery::sled_failed("write the log's state"))?;
        trees.db.flush().map_err(recovery::sled_failed("flush the log"))?;
        db::sync_tree(&self.dir).map_err(LogError::io("flush the log's directory"))?;
        let noted = MarkContent { sequence: 0, closed: false };
        let mark = MarkFile::create(&self.dir, noted).map_err(LogError::io("name the log"))?;
        self.run(trees, mark, identity.clone(), StateRow::default(), Tail::default(), Vec::new())
    }

    /// Opens the log and starts it. Its content is read, checked and made durable before.
    ///
    /// # Errors
    /// [`LogError::Absent`] if there is none, [`LogError::Damaged`] if something that was durable can't be
    /// read.
    pub fn open(self) -> Result<SledLog, LogError> {
        if !self.exists()? {
            return Err(LogError::Absent(self.dir.display().to_string()));
        }
        let found = recovery::recover(
            &self.dir,
            &self.sled_dir(),
            self.options.tail_bytes.min(COMMITTED_TAIL_BYTES),
        )?;
        self.run(found.trees, found.mark, found.identity, found.state, found.tail, found.lengths)
    }

    fn sled_dir(&self) -> PathBuf {
        self.dir.join("sled")
    }

    /// Creates the directory. Removes what an interrupted creation left.
    fn make_room(&self) -> std::io::Result<()> {
        if self.sled_dir().exists() {
            fs::remove_dir_all(self.sled_dir())?;
        }
        OsFiles.create_dir(&self.dir)
    }

    fn run(
        mut self,
        trees: Trees,
        mark: MarkFile,
        identity: Bytes,
        state: StateRow,
        tail: Tail,
        lengths: Vec<(u64, u64)>,
    ) -> Result<SledLog, LogError> {
        let mut options = self.options.clone();
        options.group_bytes = options.group_bytes.min(GROUP_BYTES_MAX);
        let flushed = FlushedRows::new(&state, lengths);
        let held = self.hooks.held.take();
        let shared = Arc::new(LogQueue::new(LogView::new(flushed, tail), options, self.hooks.clone(), None));
        let file = db::data_file(&self.sled_dir()).map_err(LogError::io("open sled's file"))?;
        let readers = Arc::new(RwLock::new(Some(trees.entries.clone())));
        let driver = Driver {
            dir: self.sled_dir(),
            shared: Arc::clone(&shared),
            trees,
            readers: Arc::clone(&readers),
            file,
            mark,
            state,
            unflushed: 0,
            mark_behind: false,
            // A crash may have left invalid rows anywhere before the first entry.
            swept: false,
        };
        let writer = thread::Builder::new()
            .name("spine-log".to_owned())
            .spawn(move || {
                let _held = held;
                driver.serve();
            })
            .map_err(LogError::io("start the log's thread"))?;
        Ok(SledLog { shared, identity, readers, writer: Mutex::new(Some(writer)) })
    }
}

/// sled's database and its trees.
struct Trees {
    state: sled::Tree,
    entries: sled::Tree,
    /// The last field, so that it is dropped after its trees.
    db: db::Database,
}

impl Trees {
    fn open(db: db::Database) -> Result<Self, String> {
        let open = |name: &str| db::guarded(|| db.open_tree(name));
        Ok(Self { state: open("state")?, entries: open("entries")?, db })
    }
}

/// Log in sled. See the module's documentation.
pub struct SledLog {
    shared: Arc<LogQueue<FlushedRows>>,
    identity: Bytes,
    /// Tree from which older entries are read. `None` once the log is closed, so that sled releases its file.
    readers: Arc<RwLock<Option<sled::Tree>>>,
    /// `None` after [`close`](LogStore::close).
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl fmt::Debug for SledLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledLog").finish_non_exhaustive()
    }
}

impl SledLog {
    /// Reads the entries from index `from` on from sled into `reading`. `false` if even the first one is
    /// missing.
    fn read_rows(&self, reading: &mut LogRead, from: u64) -> Result<bool, LogError> {
        // Held while reading, so that a close waits for it.
        let readers = self.readers.read();
        let entries = readers.as_ref().ok_or(LogError::Closed)?;
        let end = self.shared.with(|view| view.tail.first()).unwrap_or(u64::MAX);
        let mut rows = entries.range(rows::first_key(from)..rows::first_key(end));
        let mut failure = None;
        let mut index = from;
        loop {
            let entry = rows::decode_entry(index, || match rows.next()? {
                Ok(row) => Some(row),
                Err(error) => {
                    failure = Some(error);
                    None
                }
            });
            if let Some(error) = failure {
                return Err(recovery::sled_failed("read the log")(error));
            }
            match entry {
                Some(entry) if reading.take(&entry) => index += 1,
                Some(_) => return Ok(true),
                None => return Ok(index > from),
            }
        }
    }
}

impl LogStore for SledLog {
    fn submit(&self, write: Write, done: Done) {
        self.shared.submit(write, done);
    }

    fn when_room(&self, ready: Box<dyn FnOnce() + Send>) {
        self.shared.when_room(ready);
    }

    /// After [`close`](LogStore::close), only the entries in memory can be read.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>, LogError> {
        let mut reading = LogRead::new(range, bytes_max);
        let mut missed = 0;
        loop {
            let from = match self.shared.with(|view| reading.step(view)) {
                ReadStep::Done => return Ok(reading.taken()),
                ReadStep::Disk { from } => from,
            };
            if self.read_rows(&mut reading, from)? {
                missed = 0;
                continue;
            }
            // The entry may have been purged or replaced since the last look at the log's state. The next
            // look shows that.
            missed += 1;
            if missed == READ_ATTEMPTS {
                return Err(recovery::damaged(&format!("entry {from} can't be read back")));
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
        if let Some(writer) = self.writer.lock().take() {
            // A callback may drop the last reference to the log. Then this is the log's own thread, which
            // can't wait for itself.
            if writer.thread().id() != thread::current().id() {
                // A panic of the thread is already recorded as the log's failure.
                let _ = writer.join();
            }
        }
        self.shared.failure().map_or(Ok(()), Err)
    }
}

impl Drop for SledLog {
    fn drop(&mut self) {
        if !thread::panicking() {
            // The fatal hook has already received a failure.
            let _ = self.close();
        }
    }
}
