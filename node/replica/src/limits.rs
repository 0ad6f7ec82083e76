//! Limits on what clients, peers and targets of probes can make a server hold or wait for.
//!
//! `spine_core::limits` has the limits of the replicated state, `spine_registry::limits` those of the
//! dialects. Whatever exceeds a limit is refused, cut off, or has to wait. A test reaches each of them.

use std::time::Duration;

/// Time for a client's TLS handshake, which takes two round trips and a signature.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// Time for a client of a gRPC port, or of the port for peers, to send the HTTP/2 preface with which every
/// such client begins.
pub const PREFACE_TIME_MAX: Duration = Duration::from_secs(10);
/// Silence on a gRPC connection after which the server sends a ping.
pub const PING_EVERY: Duration = Duration::from_secs(30);
/// Bytes of a request's head. They are counted after each read, so a head that arrives fast may have up to
/// twice as many.
pub const HEAD_BYTES_MAX: u32 = 64 << 10;
/// Concurrent calls on one gRPC connection.
pub const STREAMS_MAX: u32 = 1_000;
/// Commands in progress, in shares of 1 KiB: one limit covers their number and their bytes.
pub const SUBMIT_SHARES: usize = 65_536;
/// Bytes of one such share.
pub const SUBMIT_SHARE_BYTES: u64 = 1 << 10;
/// Renewals in progress, in shares of their own.
pub const RENEWAL_SHARES: usize = 65_536;
/// Such shares of one client's waiting renewals. Twice this and a full entry fit into all shares, so others find
/// room even while a whole backlog is in flight ahead of a pulse.
pub const CLIENT_RENEWAL_SHARES_MAX: usize = 24_576;
/// Bytes of commands that may be in flight however slowly they are committed.
pub const IN_FLIGHT_BYTES_MIN: u64 = 1 << 20;
/// Entries that are proposed and not applied yet. A batch of renewals and one of the leader's duties may come
/// on top. Enough to keep disk, network and apply busy at once, and few enough that entries grow under load,
/// because requests that arrive meanwhile wait.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 8;
/// Memory by which leases, locks and changes of registered instances may still make a full state grow.
pub const UPKEEP_BYTES_MAX: u64 = 16 << 20;
/// Memory by which new hosts and instances may make it grow besides: about 3,000 instances with a check.
pub const CATALOG_GROWTH_BYTES_MAX: u64 = 8 << 20;

/// Time without an applied entry, although there are some to apply, after which a server isn't ready.
pub const APPLY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Concurrent calls with writes to the leader: enough to keep it busy, and few enough that each call carries
/// many requests.
pub const FORWARD_CALLS_MAX: usize = 4;
/// Concurrent calls from one follower that the leader accepts: those with writes, one with renewals, one for
/// a read index, and as many that the follower has given up without the leader noticing yet. Each carries at
/// most as much as an entry.
pub const PEER_FORWARD_CALLS_MAX: usize = 2 * (FORWARD_CALLS_MAX + 2);
/// Longest time that a forwarded request waits, whatever its sender asks for: it would occupy a call.
pub const FORWARDED_WAIT_MAX: Duration = Duration::from_mins(1);
/// Bytes of the response to one forwarding call. Outcomes are short, and there are no more of them than
/// requests.
pub const FORWARD_ANSWER_BYTES_MAX: usize = 16 << 20;
/// Requests for a checkpoint that may wait while one is being written. Further ones are refused.
pub const CHECKPOINT_ASKS_MAX: usize = 16;
/// Digests of its state that a server keeps for comparison with the other servers: they cover the last 64,000
/// requests.
pub const DIGEST_MARKS_MAX: usize = 64;
/// Bytes of a message with such digests: all of them take 2 KiB.
pub const DIGESTS_BYTES_MAX: usize = 8 << 10;
/// Log writes whose durations are kept to measure the speed of the log: those of ten seconds, except on a
/// very busy server.
pub const FLUSHES_KEPT_MAX: usize = 4_096;
/// Bytes of a message about the condition of a server: it takes a few dozen.
pub const CONDITION_BYTES_MAX: usize = 4 << 10;
/// Readers that may wait for a read index. Each is a request that occupies a connection.
pub const READERS_WAITING_MAX: usize = 65_536;
/// Concurrent probes, within their share of the process's open files. Each occupies a connection. With the default
/// timeout and interval of 10 s, so many checks may hang before another one is late.
pub const PROBE_RUNS_MAX: usize = 4_096;
/// Concurrent requests to other servers for a second probe after a failed one. Each takes as long as a probe.
/// With every target silent, 50 a second get an answer. That for a refused connection goes first.
pub const PROBE_QUESTIONS_MAX: usize = 512;
/// Concurrent probes for other servers: as many as two of them may request. Requests of more than two go to
/// different servers.
pub const PEER_PROBE_RUNS_MAX: usize = 2 * PROBE_QUESTIONS_MAX;
/// Bytes of such a request or its response: two names, or an output.
pub const PROBE_OPINION_BYTES_MAX: usize = 8 << 10;
/// Concurrent reports of probe results: enough to fill the entries into which the leader batches them.
pub const PROBE_REPORTS_MAX: usize = 256;
/// Concurrent connections to instances that are held with their hosts. Each takes up to 2 s.
pub const PROBE_HELD_RUNS_MAX: usize = 512;
/// Longest time for one probe, whatever its check asks for: it would occupy a worker.
pub const PROBE_TIME_MAX: Duration = Duration::from_mins(1);
/// Redirects that one probe follows. Consul makes 10 requests, so it follows one less.
pub const PROBE_REDIRECTS_MAX: usize = 10;
/// Bytes of the head of a target's response, counted like those of a request's head. A longer head makes the
/// response invalid.
pub const PROBE_HEAD_BYTES_MAX: usize = 32 << 10;
/// Bytes of a target's gRPC health response: a status of a few bytes.
pub const PROBE_ANSWER_BYTES_MAX: usize = 4 << 10;
/// Voters of a cluster: more make it slower and not safer.
pub const VOTERS_MAX: usize = 9;
/// Servers that may be learners at once. The leader sends each of them its state and its log.
pub const LEARNERS_MAX: usize = 4;
/// Bytes of a message about members: all of them take a few KiB.
pub const MEMBERSHIP_BYTES_MAX: usize = 64 << 10;
/// Earlier clusters that a recovered cluster remembers: the latest ones. Each was given up for lost.
pub const LINEAGE_MAX: usize = 16;
/// Concurrent connections of peers. Each peer uses a few lanes, and leaves one connection behind when it
/// reconnects.
pub const PEER_CONNECTIONS_MAX: usize = 256;
/// Bytes that a peer may send on one call before they are consumed. A message with entries has about a
/// megabyte.
pub const PEER_STREAM_WINDOW: u32 = 8 << 20;
/// The same for one connection.
pub const PEER_CONNECTION_WINDOW: u32 = 16 << 20;
/// Bytes of one message from a peer: an entry of the greatest size, or about a megabyte of smaller ones.
pub const PEER_MESSAGE_BYTES_MAX: usize = 5 << 20;
/// Bytes of a leader's messages with entries that a follower has taken from the connection and not answered.
pub const PEER_UNANSWERED_BYTES_MAX: usize = 8 << 20;
/// Bytes of committed entries that wait in memory to be applied. Further ones are read again from the log.
pub const READ_AHEAD_BYTES_MAX: usize = 8 << 20;
/// Bytes of writes that pass in a second while old states take more memory than they may.
pub const BRAKED_BYTES_PER_SECOND_MAX: usize = 8 << 20;
/// The same when they take much more.
pub const BRAKED_BYTES_PER_SECOND_MIN: usize = 512 << 10;
/// Time for which a received snapshot waits until readers have dropped a state that must be freed first.
pub const OLD_STATE_WAIT_MAX: Duration = Duration::from_secs(3);
/// Bytes of a server's introduction: a list of founders, twice.
pub const HELLO_BYTES_MAX: usize = 64 << 10;
/// Refused credentials, each with a reason, of which a server remembers when it last logged them.
pub const REFUSALS_REMEMBERED_MAX: usize = 1_024;
/// Time for the response of a system whose credentials are accepted. It is shorter than the default deadline
/// of a request, so that the client gets an answer.
pub const LOGIN_TIME_MAX: Duration = Duration::from_secs(4);

/// Steps of work that Raft's thread spends on committed entries before its other tasks run again: a few
/// milliseconds. Longer entries are applied on another thread.
pub const SHORT_APPLY_STEPS_MAX: u64 = 50_000;
/// Size of an entry that Raft's thread decodes.
pub const SHORT_APPLY_BYTES_MAX: usize = 128 << 10;

/// Time after the drop of an embedded node for which a start in the same process waits for its end.
pub const PREDECESSOR_WAIT_MAX: Duration = Duration::from_secs(5);
/// Warnings or errors in a row that one statement of an embedded node sends to its program's subscriber.
pub const WARNING_BURST_MAX: u32 = 30;
/// The same for a statement of openraft, also at the level info.
pub const RAFT_EVENT_BURST_MAX: u32 = 3;
/// Pause between the further events of such a statement.
pub const EVENT_REPEAT_PAUSE_MIN: Duration = Duration::from_mins(1);
/// Space that a spool leaves on the disk, beside the further copies of its content, in bytes.
pub const SPOOL_FREE_BYTES_MIN: u64 = 128 << 20;
/// Bytes of a spool between two flushes. Pages that aren't flushed count against the memory limit of a container.
pub const SPOOL_UNFLUSHED_BYTES_MAX: u64 = 4 << 20;

/// Questions that a server passes on to one other server at once. Each waits for a few seconds at most.
pub const RELAYED_QUESTIONS_MAX: usize = 64;
/// Size of such a question: a server's name and a number.
pub const RELAYED_QUESTION_BYTES_MAX: usize = 1 << 10;
