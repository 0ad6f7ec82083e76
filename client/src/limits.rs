//! Limits on the resources that the cluster or the caller can make a client hold.

use std::time::Duration;

/// Longest duration of a call or a pause: a year. Longer ones mean "without end", but the sum of an instant
/// and a duration must not overflow.
pub(crate) const DURATION_MAX: Duration = Duration::from_hours(365 * 24);
/// Size limit of a received message, in bytes. Pages are about 1 MiB; a single row may be larger.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Calls and streams that share a connection. Servers process 1,000 on one connection and queue further ones
/// until another has ended, which streams may never do.
pub(crate) const CALLS_PER_CONNECTION: usize = 500;
/// Scans and snapshots that share a connection. Each may fill its window while it is unread.
pub(crate) const TRANSFERS_PER_CONNECTION: usize = 8;
/// Bytes of a watch or a similar stream that a server may send before the client has decoded them.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Encoded size of the messages that such a stream keeps for its reader. A larger message is kept alone.
pub(crate) const READ_AHEAD_BYTES_MAX: u32 = 1 << 20;
/// Addresses of one name that are used.
pub(crate) const ADDRESSES_PER_NAME_MAX: usize = 16;
/// Log events of one kind that a client emits within [`LOG_PERIOD`].
pub(crate) const LOG_EVENTS_MAX: u32 = 10;
pub(crate) const LOG_PERIOD: Duration = Duration::from_secs(10);
/// Numbered writes without a response yet. The cluster keeps the outcomes of this many. Further writes are
/// sent without a number.
pub(crate) const NUMBERS_OUT_MAX: u64 = 1_024;
/// Servers that a client learns from the cluster: the maximum size of a cluster. The configured addresses are
/// kept in addition.
pub(crate) const SERVERS_MAX: usize = 64;
/// Instances of a service that a resolver keeps, in the order of node and id: as many as the servers resolve.
#[cfg(feature = "resolver")]
pub(crate) const INSTANCES_MAX: usize = 10_000;
/// Instances of a feed, and separately the changes that it has collected: twice as many as a cluster may have.
pub(crate) const FEED_ROWS_MAX: usize = 2_000_000;
/// Size limit of the servers for the request of a feed, less a margin.
pub(crate) const FEED_REQUEST_BYTES_MAX: usize = 250 << 10;
/// Topics of one watch.
#[cfg(feature = "resolver")]
pub(crate) const TOPICS_MAX: usize = 64;
/// Instances at which a balanced channel tries a request that it can't send.
#[cfg(feature = "resolver")]
pub(crate) const INSTANCES_TRIED_MAX: usize = 16;
/// Shortest time between two complete reads of a service, so that nodes that appear in quick succession are
/// read together.
#[cfg(feature = "resolver")]
pub(crate) const READ_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Folders within each other in a followed prefix. Each is a level of recursion.
#[cfg(feature = "json")]
pub(crate) const FOLDER_DEPTH_MAX: usize = 32;
/// Attempts to read all pages of a range at one revision, which may be compacted meanwhile.
pub(crate) const LIST_ATTEMPTS_MAX: usize = 3;
