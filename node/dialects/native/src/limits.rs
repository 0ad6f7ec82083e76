//! Limits on what clients can make the native API use. `spine_registry::limits` has those that
//! several dialects share. A test reaches each of them.

use std::time::Duration;

pub(crate) use spine_registry::limits::{
    BODY_TIME_MAX, LOCK_WAIT_MAX, PAGE_ROWS_MAX, REQUEST_DEADLINE, REQUEST_DEADLINE_MAX, SNAPSHOT_PAUSE_MAX,
    UNCHECKED_BYTES_MAX,
};

/// Size limit of a received gRPC message, in bytes: four times the largest value.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Interval of messages to an observer without changes.
pub const OBSERVE_PROGRESS: Duration = Duration::from_secs(10);
/// Topics of one native watch.
pub const WATCH_TOPICS_MAX: usize = 64;
/// Events in one message of a native watch. It is above a batch's limit, so that only a very large request is cut.
pub const WATCH_MESSAGE_EVENTS_MAX: usize = 2_000;
/// Shortest interval of a native watch's messages without events.
pub const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
/// Longest interval of a native watch's messages without events.
pub const WATCH_PROGRESS_MAX: Duration = Duration::from_mins(10);
/// Size limit of a page and of a native watch's message, in bytes; a single row may be larger. The lists
/// within a row that many clients add to, such as the tags of a service or the checks of an instance, are cut
/// at this size, too.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Size limit of one request in a stream of the feed, in bytes.
pub const FEED_REQUEST_BYTES_MAX: usize = 256 << 10;
/// Size limit of one instance in the feed, with its node and its checks, in bytes. With the rest of its piece it is
/// below 4 MiB.
pub const FEED_INSTANCE_BYTES_MAX: usize = 3 << 20;
/// Targets in the response of `Resolve`: far more than a client can balance over.
pub const TARGETS_MAX: usize = 10_000;
/// Size limit of these targets, in bytes. It is below 4 MiB, the largest message that most clients accept.
pub const TARGETS_BYTES_MAX: usize = 3 << 20;
/// Locks that guard one transaction. The queue of each is read before the transaction is proposed.
pub const TRANSACTION_LOCKS_MAX: usize = 8;
/// Greatest number of problems in one overview. The rest is counted.
pub const FAILURES_LISTED_MAX: usize = 50;
