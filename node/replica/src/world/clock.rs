//! Clocks of a machine: a monotonic one and the wall clock.
//!
//! Cluster time is derived from the monotonic clock ([`crate::registry`]), and the state machine uses it.
//! Wall time is for display, credentials and certificates. Timers are tokio's, which a simulator can pause
//! and advance.

use std::{fmt::Debug, time::Duration};

use spine_core::WallTime;

/// The clocks of a machine.
pub trait Clock: Send + Sync + Debug {
    /// Time since a fixed moment in the past. It never decreases or jumps, and continues while the machine is
    /// suspended.
    fn monotonic(&self) -> Duration;

    /// Current time of the wall clock.
    fn wall(&self) -> WallTime;
}

/// The clocks of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsClock;

impl Clock for OsClock {
    fn monotonic(&self) -> Duration {
        let now = rustix::time::clock_gettime(COUNTS_SUSPEND);
        let seconds = u64::try_from(now.tv_sec).expect("a monotonic clock is never before its start");
        let nanoseconds =
            u32::try_from(now.tv_nsec).expect("the system gives less than a second of nanoseconds");
        Duration::new(seconds, nanoseconds)
    }

    #[expect(clippy::disallowed_methods, reason = "this is World's clock")]
    fn wall(&self) -> WallTime {
        let since_epoch =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        WallTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }
}

#[cfg(target_os = "linux")]
const COUNTS_SUSPEND: rustix::time::ClockId = rustix::time::ClockId::Boottime;
/// Other systems have no such clock. The monotonic clock comes closest, and macOS's also counts the time of
/// suspension.
#[cfg(not(target_os = "linux"))]
const COUNTS_SUSPEND: rustix::time::ClockId = rustix::time::ClockId::Monotonic;
