//! Limits on the resources that clients can make the APIs use. Limits on the replicated state are in
//! `spine_core::limits`, and those of the server process are in the node crate. A test reaches each of them.

use std::time::Duration;

use spine_core::limits::VALUE_BYTES_MAX;

/// Size limit of an HTTP request's body, in bytes: the largest value.
pub const BODY_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Size limit of a body on the mount `/hex`, in bytes: the largest value in hexadecimal, with the JSON around
/// it.
pub const HEX_BODY_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 64;
/// A body above its size limit is read to its end if it is at most this many times the limit. Otherwise a
/// client that is still sending would not read the error.
pub const BODY_DRAINED_TIMES: usize = 8;
/// Longest time for receiving the body of an HTTP request or the message of a gRPC call.
pub const BODY_TIME_MAX: Duration = Duration::from_secs(30);
/// Size limit of a received gRPC message, in bytes: four times the largest value.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Size in bytes above which a body or a message is decoded only if its credential allows something. A login with the
/// longest JWT is smaller.
pub const UNCHECKED_BYTES_MAX: usize = 32 << 10;
/// Size in bytes above which a response is compressed if the client accepts it.
pub const GZIP_BYTES_MIN: usize = 1 << 10;

/// Default deadline of a request that does not block.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// Longest `grpc-timeout` that is respected; a longer one is reduced to it.
pub const REQUEST_DEADLINE_MAX: Duration = Duration::from_mins(1);
/// Default wait of a blocking query.
pub const WAIT_DEFAULT: Duration = Duration::from_mins(5);
/// Longest wait of a blocking query; a longer one is reduced to it.
pub const WAIT_MAX: Duration = Duration::from_mins(10);
/// Requests that wait in blocking queries and watches at the same time, in all APIs together.
pub const WAITERS_MAX: usize = 100_000;

/// Longest wait for a lock or an election; a longer one is reduced to it.
pub const LOCK_WAIT_MAX: Duration = Duration::from_mins(10);
/// Size limit for the name of a lock or an election, in bytes. The name and a lease id together form a key.
pub const LOCK_NAME_BYTES_MAX: usize = 4_000;
/// Number of places in the queue of one lock from which on no new place is given.
pub const LOCK_PLACES_MAX: usize = 10_000;
/// Number of places in one queue that are read. It is higher than [`LOCK_PLACES_MAX`], because simultaneous
/// requests can exceed that limit, and clients can create such keys directly. Above it, requests for the
/// holder fail.
pub const LOCK_PLACES_READ_MAX: usize = LOCK_PLACES_MAX + 2_000;
/// Interval of messages to an observer without changes.
pub const OBSERVE_PROGRESS: Duration = Duration::from_secs(10);

/// Largest number of events in one batch of a watch. Events of one request stay together, even above this
/// limit.
pub const WATCH_BATCH_EVENTS: usize = 1_000;
/// Topics of one native watch.
pub const WATCH_TOPICS_MAX: usize = 64;
/// Shortest interval of a native watch's messages without events.
pub const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
/// Longest interval of a native watch's messages without events.
pub const WATCH_PROGRESS_MAX: Duration = Duration::from_mins(10);
/// Rows on a page of a native list.
pub const PAGE_ROWS_MAX: usize = 1_000;
/// Size limit of a page and of a native watch's message, in bytes; a single row may be larger. The lists
/// within a row that many clients add to, such as the tags of a service or the checks of an instance, are cut
/// at this size, too.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Targets in the response of `Resolve`: far more than a client can balance over.
pub const TARGETS_MAX: usize = 10_000;
/// Size limit of these targets, in bytes. It is below 4 MiB, the largest message that most clients accept.
pub const TARGETS_BYTES_MAX: usize = 3 << 20;

/// Length of a secret's value in bytes.
pub const SECRET_BYTES_MAX: usize = 64 << 10;

/// Snapshots that a server sends at the same time. Each keeps a state in memory, with data that was
/// overwritten since.
pub const SNAPSHOTS_SENT_MAX: usize = 4;
/// Length of a snapshot file that is restored over HTTP, in quotas of the state: it also has the events and the audit trail.
pub const RESTORED_FILE_QUOTAS: u64 = 2;
/// Longest time for which a command of a restore is repeated while there is no leader.
pub const RESTORE_RETRIES_TIME_MAX: Duration = Duration::from_secs(30);
/// Longest time for which a client may read nothing of a snapshot before it is disconnected.
pub const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Responses that the Consul API keeps for equal requests.
pub const SHARED_ANSWERS_MAX: usize = 2_048;
/// Size limit of these responses in bytes, not counting the two longest. Responses that are being sent stay
/// in memory until that ends.
pub const SHARED_BYTES_MAX: usize = 64 << 20;
/// Credentials of which a server keeps the merged rules.
pub const PRINCIPALS_CACHED_MAX: usize = 16_384;
/// Length of a JWT in bytes. The headers of a request aren't longer either.
pub const JWT_BYTES_MAX: usize = 16 << 10;
/// Public keys of one auth method.
pub const ISSUER_KEYS_MAX: usize = 64;
/// Static keys of a new auth method that fit one algorithm. They have no ids, so a forged JWT is tried with each.
pub const JWT_KEYS_TRIED_MAX: usize = 8;
/// Credentials for which a server fetches keys in the background at the same time.
pub const PREPARED_MAX: usize = 16;
/// Reads with `?cached` that the Consul API remembers.
pub const CACHED_READS_MAX: usize = 4_096;
/// Requests in the queue for compiling, including those that run. Requests with costly filters have a second queue of this
/// length.
pub const COSTLY_REQUESTS_MAX: usize = 1_024;
/// Regular expressions in the routes of one config entry.
pub const ROUTE_REGEXES_MAX: usize = 1_000;
/// Regular expressions in the filters of all subsets of one config entry.
pub const SUBSET_REGEXES_MAX: usize = 32;
/// Length of a filter expression in bytes.
pub const FILTER_BYTES_MAX: usize = 8 << 10;
/// Nesting depth of parentheses and `not` in a filter expression.
pub const FILTER_DEPTH_MAX: usize = 64;
/// Regular expressions in one filter.
pub const FILTER_REGEXES_MAX: usize = 16;
/// Size of one compiled regular expression of a filter, in bytes.
pub const FILTER_REGEX_BYTES_MAX: usize = spine_core::limits::REGEX_COMPILED_BYTES_MAX;
/// Large Unicode classes (`\w`, `\p`) in all regular expressions of a filter, with repetitions written out. Each takes about
/// 50 KiB.
pub const FILTER_CLASSES_MAX: usize = 128;
/// Steps for evaluating the filter of one request on all elements. A step takes a few nanoseconds.
pub const FILTER_STEPS_MAX: usize = 1 << 28;
/// Bytes of the names in the rules of a policy, each counted once for each rule with it.
pub const POLICY_NAMES_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
/// Length of the name in a binding rule, in bytes, before its variables are replaced.
pub const BIND_NAME_BYTES_MAX: usize = 1 << 10;

/// Size limit of a DNS answer in a datagram for a client that says how much it takes, in bytes. Longer datagrams are often
/// lost on their way.
pub const DNS_UDP_BYTES_MAX: u16 = 4_096;
/// The same for other clients.
pub const DNS_PLAIN_BYTES_MAX: u16 = 512;
/// Size of the longest datagram with a question, which clients are told.
pub const DNS_REQUEST_BYTES_MAX: u16 = 1_232;
/// Instances in a datagram for a client that doesn't say how much it takes, as in Consul.
pub const DNS_PLAIN_ANSWERS_MAX: usize = 3;
/// Servers that are named as name servers.
pub const DNS_SERVERS_MAX: usize = 3;
/// A DNS answer in a datagram that is at most this many times as long as its question uses no allowance.
pub const DNS_AMPLIFICATION_FREE: usize = 3;
/// Bytes of longer answers that one address gets at once.
pub const DNS_ALLOWANCE_BYTES_MAX: u64 = 1 << 20;
/// Bytes of longer answers that one address gets in a second after that.
pub const DNS_ALLOWANCE_BYTES_PER_SECOND: u64 = 256 << 10;
/// Allowances that are kept apart.
pub const DNS_ALLOWANCES: usize = 16_384;
/// Aliases that are followed in one DNS answer.
pub const DNS_ALIASES_MAX: usize = 3;
/// Longest time for which a DNS client may send nothing, or take nothing of an answer, before it is disconnected.
pub const DNS_IDLE_MAX: Duration = Duration::from_secs(10);
/// Questions about other names that wait for a recursor at the same time. Each one has a socket.
pub const DNS_RECURSIONS_MAX: usize = 256;
/// Longest time for the answer of one recursor.
pub const DNS_RECURSION_TIME_MAX: Duration = Duration::from_secs(2);

/// Leaf certificates that one cache keeps. Further ones replace others, which are signed again when they are needed.
pub const LEAVES_KEPT_MAX: usize = 4_096;

/// Rows of a table that the web page shows at once. Links lead to the others.
pub const UI_ROWS_MAX: usize = 100;
/// Earlier names of [`UI_ROWS_MAX`].
pub use self::{
    UI_ROWS_MAX as UI_INSTANCES_MAX, UI_ROWS_MAX as UI_SERVICE_INSTANCES_MAX, UI_ROWS_MAX as UI_SERVICES_MAX,
};
/// Size of a form of the web page. A browser sends up to six bytes for one byte of a value.
pub const UI_FORM_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX;
/// Bytes of a check's output, or of a value, in a table of the web page. Its own page shows all of it.
pub const UI_OUTPUT_BYTES_MAX: usize = 300;

/// Pairs of host and path in one `ingress-gateway`, and its listeners.
pub const GATEWAY_ROUTES_MAX: usize = 512;
