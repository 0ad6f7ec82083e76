//! Decides when a checkpoint is written.
//!
//! Each checkpoint writes the whole state, and a restart replays the log after the last one. So checkpoints
//! are rare while the disk is needed for writes, and one follows when the writes have ended.

use super::checkpoint::{self, LOGGED_MAX};

/// Number of checks in a row after which a quiet log counts as resting.
const QUIET_CHECKS: u32 = 3;
/// Greatest growth of a quiet log between two checks, in bytes: a few writes.
const QUIET_BYTES: u64 = 32 << 10;
/// Minimum bytes of a resting log that are worth a checkpoint: about 25,000 small puts, which a restart would
/// replay.
const LOGGED_AT_REST: u64 = 8 << 20;
/// Greatest share by which a server's checkpoint is early or late, in percent. All servers log the same. If
/// they wrote their checkpoints together, no majority would have an undisturbed disk.
const SPREAD_PERCENT: u64 = 20;

/// Schedule of one server's checkpoints.
pub(super) struct CheckpointSchedule {
    /// Bits that determine the spread of the next checkpoint.
    spread: u64,
    /// Bytes of log since the last checkpoint, at the last check.
    logged: u64,
    quiet_checks: u32,
}

impl CheckpointSchedule {
    /// Creates the schedule of the server with this node id, which is random.
    pub(super) fn new(node: u64) -> Self {
        Self { spread: node, logged: 0, quiet_checks: 0 }
    }

    /// Returns true if a checkpoint is due after `logged` bytes of log, with a state of `state_bytes`. To be
    /// called at regular intervals.
    pub(super) fn check(&mut self, logged: u64, state_bytes: u64) -> bool {
        if logged < self.logged {
            // A checkpoint was written. Servers whose times were close shouldn't stay so.
            self.spread = self.spread.rotate_left(7);
        }
        let is_quiet = logged.abs_diff(self.logged) <= QUIET_BYTES;
        self.quiet_checks = if is_quiet { self.quiet_checks.saturating_add(1) } else { 0 };
        self.logged = logged;
        if self.quiet_checks >= QUIET_CHECKS {
            return logged > (state_bytes / 4).clamp(LOGGED_AT_REST, LOGGED_MAX);
        }
        let percent = 100 - SPREAD_PERCENT + self.spread % (2 * SPREAD_PERCENT + 1);
        checkpoint::due(logged / percent * 100, state_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATE_BYTES: u64 = 400 << 20;

    /// Returns the mebibytes of log after which the next checkpoint is due, with one between two checks.
    fn due_under_load(schedule: &mut CheckpointSchedule) -> u64 {
        (1..1000).find(|mebibytes| schedule.check(mebibytes << 20, STATE_BYTES)).unwrap()
    }

    #[test]
    fn servers_under_load_write_at_different_times() {
        let first = |node| due_under_load(&mut CheckpointSchedule::new(node));
        assert_eq!([0, 20, 40].map(first), [321, 401, 481]);
        let mut schedule = CheckpointSchedule::new(20);
        assert_eq!([(); 3].map(|()| due_under_load(&mut schedule)), [401, 393, 353]);
    }

    #[test]
    fn a_resting_log_gets_a_checkpoint_from_a_quarter_of_the_state_on() {
        let checks = |logged: u64, state_bytes| {
            let mut schedule = CheckpointSchedule::new(20);
            [0, 1, 2, 3].map(|check| schedule.check(logged + check * QUIET_BYTES, state_bytes))
        };
        assert_eq!(checks(101 << 20, STATE_BYTES), [false, false, false, true]);
        assert_eq!(checks(99 << 20, STATE_BYTES), [false; 4]);
        assert_eq!(checks(9 << 20, 0), [false, false, false, true]);
        assert_eq!(checks(7 << 20, 0), [false; 4]);
    }
}
