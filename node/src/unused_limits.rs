//! Limits of the ports and the agent, as release 0.4.0 offered them without the feature `server`. They limit
//! nothing in such a program, and are only here so that it still compiles.

#![allow(missing_docs, reason = "documented in the crates that use them")]

use std::time::Duration;

pub const PING_ANSWER_TIME_MAX: Duration = Duration::from_secs(20);
pub const HEAD_TIME_MAX: Duration = Duration::from_mins(2);
pub const BODY_PAUSE_MAX: Duration = Duration::from_secs(30);
pub const HEADERS_MAX: usize = 100;
pub const ETCD_STREAMS_MAX: u32 = 10_000;
pub const LOG_LINES_KEPT_MAX: usize = 1_000;
pub const LOG_BYTES_KEPT_MAX: usize = 256 << 10;
pub const LOG_LINE_BYTES_MAX: usize = 2 << 10;
pub const LOG_WAIT_MAX: Duration = Duration::from_millis(50);
pub const LOG_BACKLOG_BYTES_MAX: usize = 1 << 20;
pub const LOG_FOLLOWERS_MAX: usize = 16;
pub const LOG_LINES_AHEAD_MAX: usize = 512;
pub const CLIENTS_KNOWN_MAX: usize = 65_536;
pub const LOGIN_ANSWER_BYTES_MAX: usize = 1 << 20;
pub const AGENT_LEASE_MIN: Duration = Duration::from_secs(3);
pub const AGENT_LEASE_MAX: Duration = Duration::from_hours(1);
pub const AGENT_IDLE_CONNECTIONS_MAX: usize = 16;
pub const AGENT_ANSWER_BYTES_MAX: usize = 64 << 20;
pub const AGENT_REQUEST_BYTES_MAX: usize = 2 << 20;
pub const AGENT_KEPT_BYTES_MAX: usize = 4 << 20;
pub const AGENT_PROBE_RUNS_MAX: usize = 64;
pub const AGENT_DNS_QUESTIONS_MAX: usize = 128;
pub const AGENT_DNS_KEPT_BYTES_MAX: usize = 1 << 20;
pub const TRACES_PER_SECOND_MAX: usize = 100;
