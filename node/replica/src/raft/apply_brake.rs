//! Slows the apply loop down while old states take more memory than they may.
//!
//! A checkpoint and a snapshot for a follower keep each row in memory that is replaced while they run. Fast
//! writes would double the state within a second. Ending such work instead would mean that it never finishes
//! under load. Readers and backups are ended, so they cause a delay only until they have dropped their state.
//!
//! The delay follows the bytes of the entries, so renewals and small writes hardly cause any. It grows with the
//! excess of memory. But a renewal waits for all entries before it, so the rate rises again with the bytes that
//! wait. Many concurrent writers of large values are therefore only slowed down to the highest rate.

use std::time::Duration;

use spine_registry::memory::{Budget, Use};
use tokio::time::sleep;

use crate::limits;

/// Length of one pause. The memory is checked again after each.
const PAUSE: Duration = Duration::from_millis(25);
/// The rate is halved each time that the excess grows by one in this many parts of the memory limit.
const LIMIT_PARTS: u64 = 64;

/// Brake of one apply loop.
pub(super) struct ApplyBrake {
    memory: Budget,
    /// Delay that applied entries have caused, and that is too short for a pause.
    owed: Duration,
}

impl ApplyBrake {
    pub(super) fn new(memory: Budget) -> Self {
        Self { memory, owed: Duration::ZERO }
    }

    /// Waits as long as entries of this size must take. `backlog_bytes` are those of all committed entries that
    /// wait, these included.
    pub(super) async fn after(&mut self, applied_bytes: usize, backlog_bytes: usize) {
        let Some(rate) = self.bytes_per_second() else { return };
        let mut delay = time_for(applied_bytes, rate);
        if time_for(backlog_bytes, rate) > limits::BRAKED_BACKLOG_TIME_MAX {
            let share = scaled(limits::BRAKED_BACKLOG_TIME_MAX, applied_bytes, backlog_bytes);
            delay = share.max(time_for(applied_bytes, limits::BRAKED_BYTES_PER_SECOND_MAX));
        }
        self.owed += delay;
        while let Some(rest) = self.owed.checked_sub(PAUSE) {
            sleep(PAUSE).await;
            self.owed = if self.bytes_per_second().is_some() { rest } else { Duration::ZERO };
        }
    }

    /// Rate for the present excess of memory. `None` if there is no excess.
    fn bytes_per_second(&self) -> Option<usize> {
        let allowance = self.memory.allowance(Use::OldStates);
        let excess = self.memory.used(Use::OldStates).checked_sub(allowance + 1)?;
        let halvings = excess / (self.memory.limit().0 / LIMIT_PARTS).max(1);
        Some(
            (limits::BRAKED_BYTES_PER_SECOND_MAX >> halvings.min(31))
                .max(limits::BRAKED_BYTES_PER_SECOND_MIN),
        )
    }
}

fn time_for(bytes: usize, bytes_per_second: usize) -> Duration {
    scaled(Duration::from_secs(1), bytes, bytes_per_second)
}

/// Multiplies a time by `part / whole`.
fn scaled(time: Duration, part: usize, whole: usize) -> Duration {
    let nanos = time.as_nanos() * part as u128 / whole as u128;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use spine_registry::memory::MemoryLimit;
    use tokio::time::Instant;

    use super::*;

    /// Time for `count` entries of `bytes` each, which come one after the other.
    async fn time_with(excess: u64, count: usize, bytes: usize) -> Duration {
        let memory = Budget::new(MemoryLimit::LEAST);
        let _old_states = memory.count(Use::OldStates, memory.allowance(Use::OldStates) + excess);
        let (mut brake, began) = (ApplyBrake::new(memory), Instant::now());
        for _ in 0..count {
            brake.after(bytes, bytes).await;
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn entries_are_slowed_down_more_as_old_states_exceed_their_memory() {
        const BYTES: usize = 64 << 10;
        let count = 2 * limits::BRAKED_BYTES_PER_SECOND_MAX / BYTES;
        assert_eq!(time_with(0, count, BYTES).await, Duration::ZERO);
        assert_eq!(time_with(1, count, BYTES).await.as_secs(), 2);
        assert_eq!(time_with(MemoryLimit::LEAST.0 / LIMIT_PARTS + 1, count, BYTES).await.as_secs(), 4);
        let count = 2 * limits::BRAKED_BYTES_PER_SECOND_MIN / BYTES;
        assert_eq!(time_with(MemoryLimit::LEAST.0, count, BYTES).await.as_secs(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_hardest_brake_keeps_no_small_entry_waiting() {
        let excess = MemoryLimit::LEAST.0;
        assert_eq!(time_with(excess, 100, 100).await, Duration::ZERO);
        let behind_large = time_with(excess, 1, 2 * limits::BRAKED_BYTES_PER_SECOND_MIN).await;
        assert!(behind_large < limits::BRAKED_BACKLOG_TIME_MAX + PAUSE, "{behind_large:?}");
    }
}
