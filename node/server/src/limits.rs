//! Limits on what clients can make the ports and the log of a server hold or wait for. Whatever exceeds a
//! limit is refused, cut off, or has to wait. A test reaches each of them.

use std::time::Duration;

/// Time for the answer to that ping. Without one the connection is closed.
pub const PING_ANSWER_TIME_MAX: Duration = Duration::from_secs(20);
/// Time for a client to send the head of a request: the first one and each further one on a connection.
/// Consul's Go client keeps idle connections for 90 s and should be the one that closes them.
pub const HEAD_TIME_MAX: Duration = Duration::from_mins(2);
/// Longest pause between two pieces of a request's body.
pub const BODY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time for which a client may take nothing of the responses that wait for it. Then its connection is closed.
pub const UNREAD_TIME_MAX: Duration = Duration::from_secs(30);
/// Bytes of the responses that wait for all clients together, not counting the longest one. Beyond it, the
/// client with the most such bytes loses its slowest connection. A server with little memory has room for fewer.
pub const UNSENT_BYTES_MAX: usize = 512 << 20;
/// Bytes of responses that may wait on each connection besides. No connection is closed to make room for
/// them, or because of them.
pub const CONNECTION_UNSENT_BYTES: usize = 64 << 10;
/// Header lines of a request.
pub const HEADERS_MAX: usize = 100;
/// The same on the port of etcd's API, whose clients use one connection for everything.
pub const ETCD_STREAMS_MAX: u32 = 10_000;
/// Calls of a connection that arrive together with their cancellation, as after a pause. More end it.
/// etcd's port takes [`ETCD_STREAMS_MAX`].
pub const CANCELLED_CALLS_MAX: usize = 2_000;
/// Stream errors of HTTP/2 in the life of a connection. Above it, the connection is closed. The late body of a
/// refused call is such an error, so the library's 1,024 would cost honest clients their watches.
pub const STREAM_ERRORS_MAX: usize = 50_000;
/// Pause between two warnings of a port about TLS handshakes that it refused for the same reason.
pub const REFUSAL_WARNING_PAUSE_MIN: Duration = Duration::from_secs(10);
/// Lines of its text log that a server keeps for a report.
pub const LOG_LINES_KEPT_MAX: usize = 1_000;
/// Bytes of these lines.
pub const LOG_BYTES_KEPT_MAX: usize = 256 << 10;
/// Bytes of one such line. Longer lines are cut.
pub const LOG_LINE_BYTES_MAX: usize = 2 << 10;
/// Time for which a log line waits to be written. After that none waits until standard error is read again.
pub const LOG_WAIT_MAX: Duration = Duration::from_millis(50);
/// Bytes of the lines that are kept until then.
pub const LOG_BACKLOG_BYTES_MAX: usize = 1 << 20;
/// Clients that may follow the log at the same time. Each one costs time for every line.
pub const LOG_FOLLOWERS_MAX: usize = 16;
/// Lines that wait for such a client. Further ones are lost.
pub const LOG_LINES_AHEAD_MAX: usize = 512;
/// Clients whose requests are counted by themselves. Further ones are counted together.
pub const CLIENTS_KNOWN_MAX: usize = 65_536;
/// Connections that an address gets on the HTTP ports beyond its limit. They serve only the requests that are
/// never refused, such as the renewal of a host's lease.
pub const RESERVE_CONNECTIONS_MAX: u32 = 16;
/// Connections of all addresses together that are accepted for the same requests, although the server has no
/// memory or no open file for them. An address gets at most half of those that the others leave.
pub const RENEWAL_CONNECTIONS_MAX: usize = 256;
/// One in this many of a port's connections is kept for addresses that have few.
pub const KEPT_CONNECTIONS_PARTS: usize = 32;
/// Time for which a TLS handshake waits for its turn. Then its connection is closed, because an agent would give up
/// before the rest is done.
pub const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(3);

/// Time for a connection beyond a limit to send its first request.
pub const RESERVE_SILENCE_MAX: Duration = Duration::from_secs(2);
/// Time for a connection's first request, while further connections of its client need its place in a reserve.
pub(crate) const RESERVE_GRACE: Duration = Duration::from_millis(100);
/// Blocking queries of a host agent that an address may have in progress besides its limits for requests. An
/// agent has two and a stream, and for a moment those that it has given up.
pub const HOST_QUERIES_MAX: u32 = 4;
/// Bytes of such a response: the keys of an issuer, or a service account.
pub const LOGIN_ANSWER_BYTES_MAX: usize = 1 << 20;
/// Requests that a server traces in a second: this number without a `traceparent`, and as many with one.
pub const TRACES_PER_SECOND_MAX: usize = 100;
/// Size of a definition file: more than 10,000 services with a check each. Parsing takes a multiple of it.
pub const DEFINITION_FILE_BYTES_MAX: u64 = 8 << 20;
/// Size of all definition files of a host together.
pub const DEFINITIONS_BYTES_MAX: u64 = 16 << 20;
/// Errors of a definition file that are named. Further ones are counted.
pub const DEFINITION_ERRORS_MAX: usize = 20;
/// Settings without effect that a warning names. Further ones are counted.
pub const IGNORED_SETTINGS_MAX: usize = 200;
