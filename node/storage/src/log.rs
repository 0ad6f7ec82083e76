//! Interface of the log: one ordered stream of writes. Each write has a callback, which is called once the
//! write is durable.
//!
//! Votes and entries share one stream, because Raft needs their order: a vote that was submitted before an
//! entry is durable before it. Reads see a write as soon as it is submitted. Only the callback tells that it
//! is durable.
//!
//! A failure is final. After a failed write or flush, the content of the disk is unknown. So each later
//! submit fails too, and the fatal hook ends the node. A retry could acknowledge data that the disk has
//! already dropped.
//!
//! The parts that all engines share are here as well: the records of the stream (`record`), the queue of
//! writes (`queue`) and the newest entries in memory (`tail`). An engine adds the code that writes a group of
//! records to the disk and reads it back.

mod options;
pub(super) mod queue;
pub(super) mod reading;
pub(super) mod record;
pub(super) mod tail;

use std::{fmt::Debug, io::ErrorKind, ops::Range, sync::Arc};

use bytes::Bytes;

pub use self::options::{LogEngine, LogOptions, UnknownEngine};
use crate::lock::DirLock;

/// Position in the Raft log: term, leader and index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Term.
    pub term: u64,
    /// Node id of the leader of that term.
    pub leader: u64,
    /// Index in the log, from 0 on, without gaps.
    pub index: u64,
}

/// Log entry: its position, and a content that the log doesn't look into.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the log.
    pub position: Position,
    /// Opaque content, at most [`LogStore::payload_bytes_max`] bytes.
    pub payload: Bytes,
}

/// One write to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Appends entries after the last one, in order and without gaps. The first entry of an empty log that
    /// was never purged may have any index.
    Append(Vec<LogEntry>),
    /// Replaces the vote. Opaque, at most [`VOTE_BYTES_MAX`] bytes.
    Vote(Bytes),
    /// Stores the commit position. It is written with the next flush and causes none of its own. Its callback
    /// is called at once and doesn't mean that it is durable. Ignored if the log doesn't reach that position.
    Committed(Position),
    /// Removes the entries after the position `after`, or all entries. Committed and purged entries can't be
    /// removed in this way.
    Truncate {
        /// Last entry that is kept: an entry of the log, or the purged position.
        after: Option<Position>,
    },
    /// Removes the entries up to and including this position. It may be later than the last entry. Then the
    /// log is empty and continues after it. A position below an earlier purge is ignored.
    Purge {
        /// Last position that is removed.
        up_to: Position,
    },
}

/// State of a log, including all submitted writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Vote, if one was ever stored.
    pub vote: Option<Bytes>,
    /// Stored commit position. The log may be committed further than that.
    pub committed: Option<Position>,
    /// Last purged position.
    pub purged: Option<Position>,
    /// Position of the last entry, or the purged position if no entry follows it.
    pub last: Option<Position>,
    /// Total length of the log's stream in bytes, purged parts included. Its growth determines when a
    /// checkpoint is due.
    pub stream_bytes: u64,
    /// Bytes of the stream that are still kept.
    pub kept_bytes: u64,
}

/// Maximum length of a vote in bytes.
pub const VOTE_BYTES_MAX: usize = 1024;

/// Maximum length of an identity in bytes.
pub(crate) const IDENTITY_BYTES_MAX: usize = 1024;

/// Callback of a write, called once when it is durable or has failed. It runs on the log's own thread, or in
/// [`LogStore::submit`] if the write is refused. It must not block, because the next flush waits for it.
pub type Done = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// Callback of a log without a thread of its own, called when there is work to do.
pub type Wake = Arc<dyn Fn() + Send + Sync>;

/// Raft log. Writes are ordered by their submission. Any thread may read.
pub trait LogStore: Send + Sync + Debug {
    /// Queues a write and returns at once. `done` is called after all of it is durable, in the order of
    /// submission.
    ///
    /// The queue has a limit: see [`when_room`](Self::when_room). A write beyond twice the limit is refused
    /// with [`LogError::Overloaded`] and changes nothing.
    fn submit(&self, write: Write, done: Done);

    /// Calls `ready` as soon as the queue is below its limit, which may be at once. Callers wait for this
    /// before each [`submit`](Self::submit), without blocking a thread. Also called when the log has failed
    /// or is closed.
    fn when_room(&self, ready: Box<dyn FnOnce() + Send>);

    /// Reads the existing entries of `range` in order: at most `bytes_max` bytes of payload, but at least one
    /// entry if there is one. Recent entries come from memory, older ones from disk, so this may block.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>, LogError>;

    /// Reads like [`read`](Self::read), but only from memory, and never blocks. `None` if the first entry of
    /// `range` is only on disk.
    fn read_recent(&self, range: Range<u64>, bytes_max: usize) -> Option<Vec<LogEntry>>;

    /// Returns the state, including submitted writes. Right after an open, all of it is durable.
    fn state(&self) -> LogState;

    /// Returns the durable part of the state. The next open finds at least this.
    fn durable(&self) -> LogState;

    /// Returns the identity that the log was created with.
    fn identity(&self) -> Bytes;

    /// Maximum length of an entry's payload in bytes.
    fn payload_bytes_max(&self) -> usize;

    /// Flushes and confirms the queued writes, and ends the log's threads. Later submits are refused. May be
    /// called again.
    fn close(&self) -> Result<(), LogError>;
}

/// Content of one flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flush {
    /// Number of entries.
    pub entries: u64,
    /// Number of submitted writes that the flush completed.
    pub writes: u64,
    /// Bytes written, headers and padding included.
    pub bytes: u64,
}

/// Observer of a log's flushes, for metrics. Called on the log's thread. It measures the times with its own
/// clock, so the log needs none.
pub trait LogObserver: Send + Sync {
    /// A write begins, which ends with a flush. May be called twice for the same write.
    fn write_begins(&self) {}
    /// The write has returned, and its flush begins.
    fn flush_begins(&self) {}
    /// The flush has returned.
    fn flush_ends(&self, _flush: Flush) {}
    /// A new segment began without a prepared file. Flushes are slower until the next segment.
    fn segment_unprepared(&self) {}
}

/// Callbacks of a log besides those of its writes.
#[derive(Clone)]
pub struct LogHooks {
    /// Called once, on the log's thread, when a write or flush has failed. Ends the node.
    pub fatal: Arc<dyn Fn(&LogError) + Send + Sync>,
    /// Observer of the flushes.
    pub observer: Arc<dyn LogObserver>,
    /// Lock of the data directory, if there is one. The log's threads hold it until they have stopped
    /// writing.
    pub held: Option<Arc<dyn DirLock>>,
}

impl Debug for LogHooks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LogHooks")
    }
}

impl LogHooks {
    /// Creates hooks with the fatal callback `fatal` and no observer.
    pub fn fatal(fatal: impl Fn(&LogError) + Send + Sync + 'static) -> Self {
        struct NoObserver;
        impl LogObserver for NoObserver {}
        Self { fatal: Arc::new(fatal), observer: Arc::new(NoObserver), held: None }
    }
}

/// Error of a log.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// There is no log in the directory.
    #[error("no log in {0}")]
    Absent(String),
    /// The directory already has a log.
    #[error("{0} already has a log")]
    Exists(String),
    /// The directory has a log of another engine than the requested one.
    #[error(
        "the log in {dir} was made with --log-engine {found}, and {asked} is asked for: a data directory stays with its \
         engine; start this server with --log-engine {found}, or give it an empty directory and let it join anew"
    )]
    OtherEngine {
        /// Directory of the log.
        dir: String,
        /// Engine that created the log.
        found: LogEngine,
        /// Requested engine.
        asked: LogEngine,
    },
    /// Durable data can't be read any more. The node must not continue with this log.
    #[error(
        "the log is damaged: {what} in {file} at byte {offset}; this node must not vote with it: \
         let it rejoin as a new member, or restore its own directory"
    )]
    Damaged {
        /// File name.
        file: String,
        /// Byte offset in the file.
        offset: u64,
        /// Problem that was found.
        what: String,
    },
    /// The log was written by a newer version of this program.
    #[error("{file} has format {found}, this version reads up to {known}")]
    Format {
        /// File name.
        file: String,
        /// Format of the file.
        found: u32,
        /// Newest format that this version reads.
        known: u32,
    },
    /// The write breaks a rule of [`Write`]. The log is unchanged.
    #[error("write refused: {0}")]
    Refused(String),
    /// The queue would exceed twice its limit. The log is unchanged.
    #[error("the log's queue is full")]
    Overloaded,
    /// The log was closed.
    #[error("the log is closed")]
    Closed,
    /// The disk failed. Final: the node ends.
    #[error("the log's disk failed: {what}: {source}")]
    Io {
        /// Operation that failed.
        what: &'static str,
        /// Error of the operating system.
        source: Arc<std::io::Error>,
    },
    /// The disk is full. Final: the node ends, and can start again once there is space.
    #[error(
        "the disk is full: {what}: {source}; what was acknowledged is safe; free at least 256 MiB, and restart this \
         server unless that happens automatically"
    )]
    Full {
        /// Operation that failed.
        what: &'static str,
        /// Error of the operating system.
        source: Arc<std::io::Error>,
    },
    /// The log's thread panicked, because of a bug in this program. The last write may be durable or not.
    /// Final: the node ends.
    #[error("the log's thread panicked: see the panic message in the log output")]
    Panicked,
}

impl LogError {
    /// Creates the error for a failed disk operation `what`.
    pub fn io(what: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| {
            let full = matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
            let source = Arc::new(source);
            if full { Self::Full { what, source } } else { Self::Io { what, source } }
        }
    }
}
