//! Events that a running node reports to a collector of metrics. All methods do nothing by default, so an
//! embedder implements only those that it needs.

use std::time::Duration;

use spine_core::{Dialect, access::Reason};

use crate::trace::{AppliedBatch, TracedWrite};

/// Receives the events of a running node. Methods must not wait.
pub trait NodeMetrics: Send + Sync + 'static {
    /// Reports a flush of the log: its duration, and the entries and bytes that it carried.
    fn flushed(&self, _took: Duration, _entries: u64, _bytes: u64) {}

    /// Reports that a log segment was begun although none was prepared. Flushes are slower until the next
    /// segment.
    fn segment_unprepared(&self) {}

    /// Reports that an entry with this number of requests was applied.
    fn applied(&self, _requests: usize) {}

    /// Reports that a snapshot from another node begins to arrive, or continues after an interruption.
    fn install_begun(&self) {}

    /// Reports that a snapshot from another node has arrived completely and replaced this node's state.
    fn installed(&self) {}

    /// Reports that a write request was answered.
    fn request(&self, _request: Request) {}

    /// Reports that a traced write was answered.
    fn traced(&self, _write: TracedWrite) {}

    /// Reports that applied requests were published, and their watchers woken. A batch may be reported before
    /// an earlier one whose watchers are still being woken.
    fn published(&self, _batch: AppliedBatch) {}

    /// Reports that a request was refused because of missing rights. In a dry run it was executed all the
    /// same.
    fn forbidden(&self, _reason: Reason, _is_dry_run: bool) {}

    /// Reports that a checkpoint was written.
    fn checkpointed(&self, _took: Duration) {}

    /// Reports that a checkpoint could not be written. It is tried again.
    fn checkpoint_failed(&self) {}

    /// Reports that this node handed leadership over because of its disk.
    fn stepped_aside(&self) {}

    /// Reports that a peer's state differs from this node's.
    fn digest_differs(&self) {}

    /// Reports an event of Raft.
    fn raft(&self, _event: RaftEvent) {}
}

/// Event of Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RaftEvent {
    /// This node has learnt of a leader in a new term.
    NewLeader,
    /// That has followed the silence of the former leader, and no transfer. Both are reported.
    LeaderReplaced,
    /// A timer of this node was late by so much, because its process didn't run.
    Paused(Duration),
    /// A heartbeat was answered after this time, or not at all.
    Heartbeat(Option<Duration>),
    /// The same event with its recipient. Both are reported.
    HeartbeatTo {
        /// Node id of the recipient.
        peer: u64,
        /// Time until the answer. `None`: there was none.
        took: Option<Duration>,
    },
    /// A read has got its read index after this time, or none.
    ReadIndex(Option<Duration>),
    /// A message with entries was sent. Contains its size in bytes.
    Sent(usize),
    /// A message with entries was received. Contains its size in bytes.
    Received(usize),
}

/// A write request that was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Dialect of the API through which it arrived.
    pub dialect: Dialect,
    /// Name of its command.
    pub command: &'static str,
    /// Result of the request.
    pub ended: Ended,
    /// Time from its arrival to the answer.
    pub took: Duration,
}

/// Result of a write request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ended {
    /// The request was applied.
    Applied,
    /// The state machine rejected it.
    Refused,
    /// The request was not proposed.
    NotProposed,
    /// The request may or may not have been applied.
    Unknown,
}

impl Ended {
    /// Label in the metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Refused => "refused",
            Self::NotProposed => "not_proposed",
            Self::Unknown => "unknown",
        }
    }
}

/// Collector that counts nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Uncounted;

impl NodeMetrics for Uncounted {}
