//! Limits on what a client of etcd's API can make a server hold or wait for. A test reaches each of them.

use std::time::Duration;

/// Size of a request, in bytes. Default of etcd.
pub const REQUEST_BYTES_MAX: usize = spine_core::limits::LARGE_VALUE_BYTES_MAX;
/// Size of a message that is read at all, and of a watch's response if the client accepts fragments. Default
/// of etcd.
pub const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (512 << 10);
/// Size of a request in JSON, in bytes.
pub const JSON_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// Size of one of the requests of a stream in JSON, in bytes.
pub const JSON_STREAMED_BYTES_MAX: usize = 16 << 10;
/// Size of a response that the gateway converts to JSON, in bytes.
pub const JSON_RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Size in protobuf of a response that a serving thread converts to JSON, in bytes. Longer ones wait for
/// their turn on other threads.
pub const INLINE_JSON_BYTES_MAX: usize = 32 << 10;
/// The same for a response over gRPC, which is far cheaper to encode.
pub const INLINE_PROTOBUF_BYTES_MAX: usize = 1 << 20;
/// Time for the only request of a call to arrive.
pub const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// Time for which a client may read nothing of a range or a snapshot. These keep old data in memory.
pub const READ_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time for which the client of a stream may leave a response untaken while other responses wait for memory.
pub const STALL_MAX: Duration = Duration::from_secs(1);
/// Times that a watcher waits for memory before it is cancelled. Streams that don't read must have lost theirs by then.
pub const WATCH_MEMORY_WAITS_MAX: u32 = 6;
/// Watchers of a server. One with long keys counts once more for every 256 bytes.
pub const WATCHERS_MAX: usize = 1_000_000;
/// Renewals of one stream that are in progress. Further ones aren't read until then.
pub const RENEWALS_PENDING_MAX: usize = 4_096;
/// Hashes of the store that are computed at the same time. With many, none would end before its client gives up.
pub const HASHES_MAX: usize = 2;
/// Longest wait of a hash for its turn. Then it is refused.
pub const HASH_WAIT_MAX: Duration = Duration::from_secs(10);
/// Passwords that wait to be hashed. A server hashes one at a time, which takes 19 MiB.
pub const PASSWORDS_WAITING_MAX: usize = 256;
/// Cost of a bcrypt hash that comes from etcd, whose default is 10. Each step doubles the time of a login,
/// which is about a second with this one.
pub const BCRYPT_COST_MAX: u32 = 14;
/// Levels of a tree in a snapshot file of etcd. Each level at least doubles the number of rows.
pub const BOLT_DEPTH_MAX: usize = 64;
/// Size of a page of such a file with its overflow, in bytes. A page has at most four large values.
pub const BOLT_PAGE_BYTES_MAX: usize = 256 << 20;
