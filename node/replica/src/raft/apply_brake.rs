//! Slows the apply loop down while old states take more memory than they may.
//!
//! A checkpoint and a snapshot for a follower keep each row in memory that is replaced while they run. Fast
//! writes would double the state within a second. Ending such work instead would mean that it never finishes
//! under load. The delay follows the bytes of the entries, so renewals and small writes hardly cause any.

use std::time::Duration;

use spine_registry::memory::{Budget, Use};
use tokio::time::sleep;

use crate::limits::BRAKED_BYTES_PER_SECOND_MAX;

/// Checks of the memory for each [`BRAKED_BYTES_PER_SECOND_MAX`] of entries.
const STEPS_PER_SECOND: u32 = 32;
const STEP_BYTES: usize = BRAKED_BYTES_PER_SECOND_MAX / STEPS_PER_SECOND as usize;

/// Brake of one apply loop.
pub(super) struct ApplyBrake {
    memory: Budget,
    /// Bytes of entries since the last check.
    unchecked_bytes: usize,
}

impl ApplyBrake {
    pub(super) fn new(memory: Budget) -> Self {
        Self { memory, unchecked_bytes: 0 }
    }

    /// Waits as long as entries of this size must take.
    pub(super) async fn after(&mut self, applied_bytes: usize) {
        self.unchecked_bytes += applied_bytes;
        while let Some(rest) = self.unchecked_bytes.checked_sub(STEP_BYTES) {
            if self.memory.used(Use::OldStates) > self.memory.allowance(Use::OldStates) {
                self.unchecked_bytes = rest;
                sleep(Duration::from_secs(1) / STEPS_PER_SECOND).await;
            } else {
                self.unchecked_bytes = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use spine_registry::memory::MemoryLimit;
    use tokio::time::Instant;

    use super::*;
    use crate::limits;

    #[tokio::test(start_paused = true)]
    async fn entries_are_slowed_down_only_while_old_states_exceed_their_memory() {
        let memory = Budget::unlimited();
        memory.set_limit(MemoryLimit::LEAST);
        let mut brake = ApplyBrake::new(memory.clone());
        let mut seconds_for = async |bytes| {
            let began = Instant::now();
            brake.after(bytes).await;
            began.elapsed().as_secs()
        };
        let mut old_states = memory.count(Use::OldStates, memory.allowance(Use::OldStates));
        assert_eq!(seconds_for(2 * limits::BRAKED_BYTES_PER_SECOND_MAX).await, 0);
        old_states.resize(old_states.bytes() + 1);
        assert_eq!(seconds_for(2 * limits::BRAKED_BYTES_PER_SECOND_MAX).await, 2);
    }
}
