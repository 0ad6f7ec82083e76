//! Limits on what a host agent holds and runs. A test reaches each of them.

use std::time::Duration;

/// Shortest lease of a host agent. Renewals are three times as frequent.
pub const AGENT_LEASE_MIN: Duration = Duration::from_secs(3);
/// Longest lease of a host agent: the services of a dead host get requests for so long.
pub const AGENT_LEASE_MAX: Duration = Duration::from_hours(1);
/// Connections to each server that a host agent keeps open without using them.
pub const AGENT_IDLE_CONNECTIONS_MAX: usize = 16;
/// Requests of programs that share the multiplexed connection to a server. Further ones get connections of
/// their own, so that the agent's lease always finds a free stream.
pub const AGENT_SHARED_REQUESTS_MAX: usize = 512;
/// Bytes of a request on that connection. A larger one gets its own, so that it delays no other.
pub const AGENT_SHARED_REQUEST_BYTES_MAX: usize = spine_consul::limits::MULTIPLEXED_BODY_BYTES_MAX;
/// Bytes of a server's list of the members.
pub const AGENT_SERVER_LIST_BYTES_MAX: usize = 1 << 20;
/// Bytes of a response that a host agent parses itself, such as the rows of its host. All of them together take
/// less than twice as much. Responses to programs may have any size.
pub const AGENT_ANSWER_BYTES_MAX: usize = 64 << 20;
/// Bytes of the responses to programs that a host agent holds whole, each of up to [`AGENT_KEPT_BYTES_MAX`].
/// Further ones are passed on in pieces, and aren't kept.
pub const AGENT_HELD_BYTES_MAX: usize = 24 << 20;
/// Time for which a server may send nothing of a response that is passed on in pieces. Then the response is cut.
pub const AGENT_ANSWER_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Bytes of one response that a server may send ahead of its reader on the multiplexed connection.
pub const AGENT_SHARED_WINDOW_BYTES: u32 = 128 << 10;
/// The same as [`spine_server::limits::UNSENT_BYTES_MAX`] for the port of a host agent.
pub const AGENT_UNSENT_BYTES_MAX: usize = 48 << 20;
/// Bytes of a request that a host agent reads completely, so that it can send it to another server. Larger
/// ones are passed on in pieces.
pub const AGENT_REQUEST_BYTES_MAX: usize = 2 << 20;
/// Bytes of all request bodies that a host agent holds. Further ones wait before they are read.
pub const AGENT_REQUESTS_BYTES_MAX: usize = 16 << 20;
/// Time for which such a request waits. Then it is refused with 429.
pub const AGENT_REQUEST_WAIT_MAX: Duration = Duration::from_secs(30);
/// Bytes of a request's or a response's body that counts in none of these sums, and so never waits.
pub const AGENT_UNCOUNTED_BODY_BYTES_MAX: usize = 32 << 10;
/// Bytes in which a host agent remembers which reads had long responses, and which lists were short.
pub const AGENT_SIZES_BYTES_MAX: usize = 1 << 20;
/// Bytes of the responses that a host agent keeps for the time when no server can be reached.
pub const AGENT_KEPT_BYTES_MAX: usize = 4 << 20;
/// Lists of which a host agent keeps copies: one for each service and credential. A server answers for further ones.
pub const AGENT_COPIES_MAX: usize = 1_024;
/// Estimated memory of those lists. Above it the largest is dropped, and a server answers for it.
pub const AGENT_COPIES_BYTES_MAX: usize = 64 << 20;
/// Estimated memory of the lists that are no longer followed, and are kept for the time when no server can be reached.
/// Lists of as much are saved on disk.
pub const AGENT_LAST_LISTS_BYTES_MAX: usize = 16 << 20;
/// Bytes of the responses that are made from lists. A server answers if one doesn't leave its own size free.
pub const AGENT_COPY_BODIES_BYTES_MAX: usize = 32 << 20;
/// Time without a lookup after which a copy is dropped, and the responses that were made from it.
pub const AGENT_COPY_IDLE_MAX: Duration = Duration::from_mins(5);
/// Time by which an answer from a copy may lag, beyond the interval of the server's beats.
pub const AGENT_COPY_DELAY_MAX: Duration = Duration::from_secs(2);
/// Time by which it may lag, whatever that interval is.
pub const AGENT_COPY_LAG_MAX: Duration = Duration::from_secs(7);
/// Concurrent probes and scripts of a host agent, within their share of its open files. Each check runs once at a time,
/// so below this limit one that hangs delays no other.
pub const AGENT_PROBE_RUNS_MAX: usize = 4_096;
/// Concurrent DNS questions of a host agent. Further ones aren't answered, and the client asks again.
pub const AGENT_DNS_QUESTIONS_MAX: usize = 256;
/// Those of them that wait for a recursor. Further ones fail at once, so a silent recursor leaves room for services.
pub const AGENT_DNS_RECURSIONS_MAX: usize = AGENT_DNS_QUESTIONS_MAX / 2;
/// Bytes of the DNS questions and responses that a host agent keeps for the time when no server can be
/// reached.
pub const AGENT_DNS_KEPT_BYTES_MAX: usize = 1 << 20;
/// Members of the cluster that a host agent uses.
pub const AGENT_SERVERS_MAX: usize = 64;
/// Connections to the gRPC port of a host agent. Each has one to a server.
pub const AGENT_GRPC_CONNECTIONS_MAX: usize = 1_024;
/// Bytes of the gRPC messages that a host agent reads and answers at the same time. Further ones wait.
pub const AGENT_GRPC_READ_BYTES_MAX: usize = 32 << 20;
/// Memory for the responses that gRPC clients of a host agent haven't read. Above it, the unread ones are ended.
/// The next two pieces of each response, of up to 16 KiB, don't count.
pub const AGENT_GRPC_UNREAD_BYTES_MAX: usize = 32 << 20;
/// Time after which a response counts as unread, if its client takes nothing of it.
pub const AGENT_GRPC_UNREAD_AFTER: Duration = Duration::from_secs(1);
/// Bytes of a host agent's store above which it takes no further registration.
pub const AGENT_STORE_BYTES_MAX: usize = 32 << 20;
/// Removed services and checks that a host agent remembers, so that a restore doesn't bring them back.
pub const AGENT_RETIRED_MAX: usize = 2_048;
/// Rights of tokens that a host agent remembers for the time when no server can be reached.
pub const AGENT_KNOWN_RIGHTS_MAX: usize = 2_048;
/// Warnings in an hour about instances that are on a server's node instead of the host's.
pub const AGENT_PLACEMENT_WARNINGS_MAX: usize = 256;
/// Time for which a host agent answers the repeats of a request. Then one goes to a server, whose settings may
/// have changed.
pub const AGENT_REPEATS_ANSWERED_FOR: Duration = Duration::from_hours(1);
/// Bytes of a credential whose repeated requests a host agent answers. It is sent with each renewal of the lease.
pub const AGENT_REPEATS_CREDENTIAL_BYTES_MAX: usize = 2 << 10;
