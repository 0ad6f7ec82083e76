//! Limits on what clients can make Consul's API use. `spine_registry::limits` has those that
//! several dialects share. A test reaches each of them.

use std::time::Duration;

use spine_core::limits::VALUE_BYTES_MAX;
pub use spine_model::limits::{
    BIND_NAME_BYTES_MAX, FILTER_BYTES_MAX, FILTER_CLASSES_MAX, FILTER_DEPTH_MAX, FILTER_REGEXES_MAX,
    FILTER_STEPS_MAX, POLICY_NAMES_BYTES_MAX, ROUTE_REGEXES_MAX, SUBSET_REGEXES_MAX,
};
pub use spine_registry::limits::RESTORED_FILE_QUOTAS;
pub(crate) use spine_registry::limits::{
    BODY_BYTES_MAX, BODY_TIME_MAX, PAGE_ROWS_MAX, SNAPSHOT_PAUSE_MAX, UNCHECKED_BYTES_MAX,
};

/// Size limit of a body on the mount `/hex`, in bytes: the largest value in hexadecimal, with the JSON around
/// it.
pub const HEX_BODY_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 64;
/// A body above its size limit is read to its end if it is at most this many times the limit. Otherwise a
/// client that is still sending would not read the error.
pub const BODY_DRAINED_TIMES: usize = 8;
/// Size limit of a body on the HTTP/2 connection of a host agent, in bytes. It is small, as one connection
/// carries many requests.
pub const MULTIPLEXED_BODY_BYTES_MAX: usize = 32 << 10;
/// Size in bytes above which a response is compressed if the client accepts it.
pub const GZIP_BYTES_MIN: usize = 1 << 10;
/// Size in bytes up to which a list is one body with a length. A longer one is encoded while it is sent, unless
/// blocking queries share it.
pub const WHOLE_LIST_BYTES_MAX: usize = 8 << 20;

/// Size in bytes up to which another response is made without a look at the server's memory. It is above the
/// response to any write, which must not be refused once it is applied.
pub const UNCOUNTED_RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Default wait of a blocking query.
pub const WAIT_DEFAULT: Duration = Duration::from_mins(5);
/// Longest wait of a blocking query; a longer one is reduced to it.
pub const WAIT_MAX: Duration = Duration::from_mins(10);
/// Responses that the Consul API keeps for equal requests. They are kept in two generations, and the older
/// one is dropped as a whole. So half of this must cover the services that a large fleet watches.
pub const SHARED_ANSWERS_MAX: usize = 16_384;
/// Size limit of these responses in bytes, not counting the longest. A server with less than 2 GiB of memory
/// keeps fewer. Responses that are being sent stay in memory until that ends.
pub const SHARED_BYTES_MAX: usize = 64 << 20;
/// Reads with `?cached` that the Consul API remembers.
pub const CACHED_READS_MAX: usize = 4_096;
/// Size limit of a DNS question that a host agent passes on: that of any DNS message.
pub const HOST_DNS_BYTES_MAX: usize = 65_535;
/// Rights about which a host agent may ask with one request. Further ones count as missing.
pub const HOST_RIGHTS_ASKED_MAX: usize = 16;
/// Credentials about which a host agent may ask with a renewal of its lease. The repeated requests of further ones
/// go to the servers.
pub const HOST_CREDENTIALS_MAX: usize = 64;
