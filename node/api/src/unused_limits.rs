//! Limits of the APIs, as release 0.4.0 offered them without the feature `dialects`. They limit nothing in
//! such a program, and are only here so that it still compiles.

#![allow(missing_docs, reason = "documented in the crates that use them")]

use std::time::Duration;

pub const HEX_BODY_BYTES_MAX: usize = 2 * spine_core::limits::VALUE_BYTES_MAX + 64;
pub const BODY_DRAINED_TIMES: usize = 8;
pub const GRPC_MESSAGE_BYTES_MAX: usize = 2 << 20;
pub const GZIP_BYTES_MIN: usize = 1 << 10;
pub const WAIT_DEFAULT: Duration = Duration::from_mins(5);
pub const WAIT_MAX: Duration = Duration::from_mins(10);
pub const OBSERVE_PROGRESS: Duration = Duration::from_secs(10);
pub const WATCH_TOPICS_MAX: usize = 64;
pub const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
pub const WATCH_PROGRESS_MAX: Duration = Duration::from_mins(10);
pub const PAGE_BYTES_MAX: usize = 1 << 20;
pub const TARGETS_MAX: usize = 10_000;
pub const TARGETS_BYTES_MAX: usize = 3 << 20;
pub const SHARED_ANSWERS_MAX: usize = 2_048;
pub const SHARED_BYTES_MAX: usize = 64 << 20;
pub const CACHED_READS_MAX: usize = 4_096;
pub const FILTER_BYTES_MAX: usize = 8 << 10;
pub const FILTER_DEPTH_MAX: usize = 64;
pub const FILTER_REGEXES_MAX: usize = 16;
pub const DNS_UDP_BYTES_MAX: u16 = 4_096;
pub const DNS_PLAIN_BYTES_MAX: u16 = 512;
pub const DNS_REQUEST_BYTES_MAX: u16 = 1_232;
pub const DNS_PLAIN_ANSWERS_MAX: usize = 3;
pub const DNS_SERVERS_MAX: usize = 3;
pub const DNS_AMPLIFICATION_FREE: usize = 3;
pub const DNS_ALLOWANCE_BYTES_MAX: u64 = 1 << 20;
pub const DNS_ALLOWANCE_BYTES_PER_SECOND: u64 = 256 << 10;
pub const DNS_ALLOWANCES: usize = 16_384;
pub const DNS_ALIASES_MAX: usize = 3;
pub const DNS_IDLE_MAX: Duration = Duration::from_secs(10);
pub const DNS_RECURSIONS_MAX: usize = 256;
pub const DNS_RECURSION_TIME_MAX: Duration = Duration::from_secs(2);
pub const UI_ROWS_MAX: usize = 100;
pub const UI_FORM_BYTES_MAX: usize = 7 * spine_core::limits::VALUE_BYTES_MAX;
pub const UI_OUTPUT_BYTES_MAX: usize = 300;
