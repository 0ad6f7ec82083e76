//! Slows large writes down while old states take more memory than they may, or than the process has left.
//!
//! A checkpoint and a snapshot for a follower keep each row in memory that is replaced while they run. Fast
//! writes would double the state within a second. Ending such work instead would mean that it never finishes
//! under load. Readers and backups are ended, so they cause a delay only until they have dropped their state.
//!
//! The rate falls as the excess of memory grows. A follower brakes its apply loop, so it lags while it is short of
//! memory. The leader brakes before the log, so that its renewals find no large entries ahead of them.

use std::time::Duration;

use spine_registry::memory::Budget;
use tokio::time::{Instant, sleep};

use crate::limits;

/// Longest delay before the memory is checked again.
const PAUSE: Duration = Duration::from_millis(25);
/// The rate is halved each time that the excess grows by one in this many parts of the memory limit.
const LIMIT_PARTS: u64 = 128;
/// Bytes that pass between two delays, so that renewals and short writes pass after a large one.
const STEP_BYTES: usize = 256 << 10;

/// Brake of one sequence of writes.
pub(crate) struct WriteBrake {
    memory: Budget,
    /// Bytes of the last full step, whose time must be over before the next one is completed.
    step_bytes: usize,
    step_completed: Instant,
    bytes_since_step: usize,
}

impl WriteBrake {
    pub(crate) fn new(memory: Budget) -> Self {
        Self { memory, step_bytes: 0, step_completed: Instant::now(), bytes_since_step: 0 }
    }

    /// Time after which to ask again. `None` if these bytes may pass now.
    pub(crate) fn delay(&self, bytes: usize) -> Option<Duration> {
        if self.bytes_since_step + bytes < STEP_BYTES {
            return None;
        }
        let micros = self.step_bytes as u64 * 1_000_000 / self.bytes_per_second()? as u64;
        let left = Duration::from_micros(micros).saturating_sub(self.step_completed.elapsed());
        (!left.is_zero()).then(|| left.min(PAUSE))
    }

    /// Bytes that may pass now, and the time after which to ask again for more. `None` if any number may.
    pub(crate) fn room(&self) -> Option<(u64, Duration)> {
        self.delay(STEP_BYTES).map(|delay| ((STEP_BYTES - 1 - self.bytes_since_step) as u64, delay))
    }

    /// Counts bytes that have passed.
    pub(crate) fn passed(&mut self, bytes: usize) {
        self.bytes_since_step += bytes;
        if self.bytes_since_step >= STEP_BYTES {
            self.step_bytes = std::mem::take(&mut self.bytes_since_step);
            self.step_completed = Instant::now();
        }
    }

    /// Waits until these bytes may pass, and counts them.
    pub(super) async fn pass(&mut self, bytes: usize) {
        while let Some(delay) = self.delay(bytes) {
            sleep(delay).await;
        }
        self.passed(bytes);
    }

    /// Rate for the present excess of memory. `None` if there is no excess.
    fn bytes_per_second(&self) -> Option<usize> {
        let halvings = self.memory.shortage_for_old_states()? / (self.memory.limit().0 / LIMIT_PARTS).max(1);
        Some(
            (limits::BRAKED_BYTES_PER_SECOND_MAX >> halvings.min(31))
                .max(limits::BRAKED_BYTES_PER_SECOND_MIN),
        )
    }
}

#[cfg(test)]
mod tests {
    use spine_registry::memory::{MemoryLimit, Use};

    use super::*;

    /// Time for writes of these sizes, one after the other.
    async fn time_with(excess: u64, sizes: impl IntoIterator<Item = usize>) -> Duration {
        let memory = Budget::new(MemoryLimit::LEAST);
        let _old_states = memory.count(Use::OldStates, memory.allowance(Use::OldStates) + excess);
        let (mut brake, began) = (WriteBrake::new(memory), Instant::now());
        for bytes in sizes {
            brake.pass(bytes).await;
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn writes_are_slowed_down_more_as_old_states_exceed_their_memory() {
        // The first step passes at once.
        let two_seconds_at = |rate: usize| vec![64 << 10; (2 * rate + STEP_BYTES) / (64 << 10)];
        let fast = || two_seconds_at(limits::BRAKED_BYTES_PER_SECOND_MAX);
        assert_eq!(time_with(0, fast()).await, Duration::ZERO);
        assert_eq!(time_with(1, fast()).await.as_secs(), 2);
        assert_eq!(time_with(MemoryLimit::LEAST.0 / LIMIT_PARTS + 1, fast()).await.as_secs(), 4);
        let slow = two_seconds_at(limits::BRAKED_BYTES_PER_SECOND_MIN);
        assert_eq!(time_with(MemoryLimit::LEAST.0, slow).await.as_secs(), 2);
    }

    #[test]
    fn a_process_near_its_limit_brakes_hard_during_a_checkpoint_and_not_for_a_reader() {
        let brake = WriteBrake::new(Budget::new(MemoryLimit::LEAST));
        brake.memory.set_resident(MemoryLimit::LEAST.0);
        let _reader = brake.memory.hold(&spine_core::State::new());
        assert_eq!(brake.bytes_per_second(), None);
        let _checkpoint = brake.memory.keep(&spine_core::State::new());
        assert_eq!(brake.bytes_per_second(), Some(limits::BRAKED_BYTES_PER_SECOND_MIN));
        brake.memory.set_resident(MemoryLimit::LEAST.0 / 8 * 7);
        assert_eq!(brake.bytes_per_second(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_write_delays_the_next_large_one_and_no_short_one() {
        let (excess, large) = (MemoryLimit::LEAST.0, 6 * limits::BRAKED_BYTES_PER_SECOND_MIN);
        assert_eq!(time_with(excess, [large].into_iter().chain(vec![100; 1_000])).await, Duration::ZERO);
        assert_eq!(time_with(excess, [large, 100, large]).await.as_secs(), 6);
    }
}
