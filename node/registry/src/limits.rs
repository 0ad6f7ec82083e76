//! Limits on what clients can make several APIs use. Each API has further ones of its own, and those of the
//! replicated state are in `spine_core::limits`. A test reaches each of them.

use std::time::Duration;

use spine_core::{Ttl, limits::VALUE_BYTES_MAX};
pub use spine_model::limits::GATEWAY_ROUTES_MAX;

/// Size limit of an HTTP request's body, in bytes: the largest value.
pub const BODY_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Longest time for receiving the body of an HTTP request or the message of a gRPC call.
pub const BODY_TIME_MAX: Duration = Duration::from_secs(30);
/// Size in bytes above which a body or a message is decoded only if its credential allows something. A login
/// with the longest JWT is smaller.
pub const UNCHECKED_BYTES_MAX: usize = 32 << 10;
/// Bytes of such larger bodies and messages that a server holds, while they arrive, for all senders together
/// who may write nothing. A server with less than 2 GiB of memory takes fewer.
pub const STRANGER_BODIES_BYTES_MAX: usize = 32 << 20;

/// Default deadline of a request that does not block.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// Longest `grpc-timeout` that is respected; a longer one is reduced to it.
pub const REQUEST_DEADLINE_MAX: Duration = Duration::from_mins(1);
/// Requests that wait in blocking queries and watches at the same time, in all APIs together.
pub const WAITERS_MAX: usize = 100_000;

/// Longest time for which a request waits for memory before it is refused.
pub const MEMORY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Time for which the room of a body is kept while its bytes don't arrive. After it, it holds only what has come.
pub const BODY_ROOM_TIME_MAX: Duration = Duration::from_secs(1);

/// Longest wait for a lock or an election; a longer one is reduced to it.
pub const LOCK_WAIT_MAX: Duration = Duration::from_mins(10);
/// Size limit for the name of a lock or an election, in bytes. The name and a lease id together form a key.
pub const LOCK_NAME_BYTES_MAX: usize = 4_000;
/// Greatest number of places in the queue of one lock.
pub const LOCK_PLACES_MAX: usize = 10_000;
/// Number of places in one queue that are read. It is higher than [`LOCK_PLACES_MAX`], because simultaneous
/// requests can exceed that limit, and clients can create such keys directly. Above it, requests for the
/// holder fail.
pub const LOCK_PLACES_READ_MAX: usize = LOCK_PLACES_MAX + 2_000;

/// Largest number of events in one batch of a watch. Events of one request stay together, even above this
/// limit.
pub const WATCH_BATCH_EVENTS: usize = 1_000;
/// Rows on a page of a native list.
pub const PAGE_ROWS_MAX: usize = 1_000;

/// Subscriptions of one stream of the feed.
pub const FEED_SUBSCRIPTIONS_MAX: usize = 4_096;
/// Those among them that follow a prefix of names.
pub const FEED_PREFIXES_MAX: usize = 16;
/// Size in bytes at which a piece of a followed list ends.
pub const FEED_PIECE_BYTES: u64 = 64 << 10;
/// Age of the leader's last confirmation up to which a beat of the feed names a leader.
pub const FEED_LAG_MAX: Duration = Duration::from_secs(3);

/// Length of a secret's value in bytes.
pub const SECRET_BYTES_MAX: usize = 64 << 10;

/// Snapshots that a server sends at the same time. Each keeps a state in memory, with data that was
/// overwritten since.
pub const SNAPSHOTS_SENT_MAX: usize = 4;
/// Length of a snapshot file that a client sends for a restore, in quotas of the state: it also has the events and
/// the audit trail.
pub const RESTORED_FILE_QUOTAS: u64 = 2;
/// Longest time for which a command of a restore is repeated while there is no leader.
pub const RESTORE_RETRIES_TIME_MAX: Duration = Duration::from_secs(30);
/// Longest time for which such a command is repeated while a server is overloaded.
pub const RESTORE_ROOM_WAIT_MAX: Duration = Duration::from_mins(10);
/// Longest time for which a restore waits while the leader removes no old versions of keys.
pub const RESTORE_HISTORY_WAIT_MAX: Duration = Duration::from_secs(3);
/// Longest time for which a restore waits for the end of a checkpoint that keeps replaced rows.
pub const RESTORE_OLD_STATES_WAIT_MAX: Duration = Duration::from_secs(30);
/// Longest time for which a client may read nothing of a snapshot before it is disconnected.
pub const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Size in bytes to which the state in a snapshot's archive may unpack. Beside the largest quota it has room
/// for events and the audit trail.
pub const ARCHIVE_STATE_BYTES_MAX: u64 = 2 * spine_core::limits::STATE_BYTES_MAX;
/// Size in bytes to which each other part of that archive may unpack: description, checksums and padding.
pub const ARCHIVE_EXTRA_BYTES_MAX: usize = 64 << 10;

/// Credentials of which a server keeps the merged rules.
pub const PRINCIPALS_CACHED_MAX: usize = 16_384;
/// Length of a JWT in bytes. The headers of a request aren't longer either.
pub const JWT_BYTES_MAX: usize = 16 << 10;
/// Public keys of one auth method.
pub const ISSUER_KEYS_MAX: usize = 64;
/// Static keys of a new auth method that fit one algorithm. They have no ids, so a forged JWT is tried with
/// each.
pub const JWT_KEYS_TRIED_MAX: usize = 8;
/// Credentials for which a server fetches keys in the background at the same time.
pub const PREPARED_MAX: usize = 16;
/// Requests in the queue for compiling, including those that run. Requests with costly filters have a second
/// queue of this length. Beyond it, the client with the most of them loses its newest.
pub const COSTLY_REQUESTS_MAX: usize = 1_024;
/// New requests that wait for a thread for their long response. Beyond it, the client with the most
/// of them loses its newest.
pub const LONG_RESPONSES_WAITING_MAX: usize = 8_192;
/// Clients whose work is counted by name. Beyond it, the half with the least work is forgotten.
pub const BUSY_CLIENTS_COUNTED_MAX: usize = 1_024;
/// Clients that the overview and the metrics name.
pub const BUSY_CLIENTS_SHOWN_MAX: usize = 5;

/// Leaf certificates that one cache keeps. Further ones replace others, which are signed again when they are
/// needed.
pub const LEAVES_KEPT_MAX: usize = 4_096;
/// Time without contact to a leader from which a server signs only short-lived leaf certificates.
pub const LEAF_SILENCE_MAX: Duration = Duration::from_mins(1);
/// Lifetime of these certificates.
pub const CUT_OFF_LEAF_TTL_MAX: Ttl = Ttl::seconds(3_600);
/// Time for which a native call waits at a server that is cut off from its cluster. A slow election may end
/// meanwhile, and a client without another server doesn't use up its retries at once.
pub const CUT_OFF_WAIT_MAX: Duration = Duration::from_millis(500);
/// Number of grants and tokens whose last use a server remembers.
pub const USED_CREDENTIALS_MAX: usize = 4_096;
/// Number of logins for which a server waits for an OIDC provider at the same time.
pub const PROVIDER_CALLS_MAX: usize = 8;
/// Instances of services with a split or a resolver that an overview examines for whether callers reach them.
pub const OUTAGE_INSTANCES_MAX: usize = 20_000;

/// Changes whose effect one request may ask for.
pub const PREVIEWED_CHANGES_MAX: usize = 256;
/// Work of the changes of one preview, in steps. The removal of a config entry counts as a whole command, though it
/// mostly takes far less.
pub const PREVIEW_WORK_MAX: u64 = 20 * spine_core::limits::COMMAND_WORK_MAX;
/// Effects of one kind that a preview names. The others are counted.
pub const EFFECTS_NAMED_MAX: usize = 10;
/// Changed tokens that a preview examines. It says so if there are more.
pub const EFFECTS_EXAMINED_MAX: usize = 1_000;

/// Readers that a server notes because the next mode of its cluster will refuse them.
pub(crate) const FUTURE_REFUSALS_MAX: usize = 100;
/// Missing rights that are noted for each of those readers.
pub(crate) const FUTURE_NEEDS_MAX: usize = 10;
/// Greatest number of reads of secrets that wait at one server for their audit records.
pub const UNRECORDED_READS_MAX: usize = 10_000;
