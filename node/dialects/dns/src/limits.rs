//! Limits on what clients can make DNS use. `spine_registry::limits` has those that
//! several dialects share. A test reaches each of them.

use std::time::Duration;

/// Size limit of a DNS answer in a datagram for a client that says how much it takes, in bytes. Longer
/// datagrams are often lost on their way.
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
/// Longest time for which a DNS client may send nothing, or take nothing of an answer, before it is
/// disconnected.
pub const DNS_IDLE_MAX: Duration = Duration::from_secs(10);
/// Questions about other names that wait for a recursor at the same time. Each one has a socket.
pub const DNS_RECURSIONS_MAX: usize = 256;
/// Longest time for the answer of any recursor. Resolvers ask again after 5 s.
pub const DNS_RECURSION_TIME_MAX: Duration = Duration::from_millis(4_500);
/// Time after which the next recursor is asked, too.
pub const DNS_NEXT_RECURSOR_AFTER: Duration = Duration::from_millis(300);
/// Host names in the SRV records of one answer whose addresses are looked up and added.
pub const DNS_TARGETS_MAX: usize = 3;
/// Longest time for which SRV records wait for these addresses. The client can do without them.
pub const DNS_TARGET_TIME_MAX: Duration = Duration::from_millis(500);
