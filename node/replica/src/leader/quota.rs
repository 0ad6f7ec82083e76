//! Quota for the size of the state, and the measures before it is reached.
//!
//! The replicated core refuses writes at the quota. The quota itself is part of the state. A leader that is
//! configured with another one proposes it. The measures before that are each server's own, and no answer
//! depends on them:
//! - From three quarters of the quota on, the leader removes old history.
//! - From nine tenths on, the alarm is on, and writes that make the state grow wait a little before they are
//!   proposed. The less room is left, the longer they wait. Clients notice that something is wrong while all
//!   their requests still succeed, and an operator has time to react to the alarm.
//!
//! Deletes, renewals and everything else that doesn't make the state grow never wait, as they are never
//! refused. The alarm ends by itself once there is room again.

use std::time::Duration;

use spine_core::limits::STATE_BYTES_MAX;

/// Wait of a write at the quota. It is shorter than a client's deadline allows.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Largest size of the state in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota(pub u64);

impl Default for Quota {
    fn default() -> Self {
        Self(STATE_BYTES_MAX)
    }
}

impl Quota {
    /// Returns whether history is removed early in a state of `used` bytes.
    pub fn is_tight(self, used: u64) -> bool {
        used >= self.tight_from()
    }

    pub(super) fn tight_from(self) -> u64 {
        self.0 / 4 * 3
    }

    /// Returns whether the alarm is on. Growth is slowed down then, and no history is spared.
    pub fn is_alarming(self, used: u64) -> bool {
        used > self.slow_from()
    }

    fn slow_from(self) -> u64 {
        self.0 / 10 * 9
    }

    /// Time that a write has to wait if it makes the state grow, while the state has `used` bytes.
    pub fn pause(self, used: u64) -> Duration {
        let room = self.0 - self.slow_from();
        let beyond = used.saturating_sub(self.slow_from()).min(room);
        let share = beyond * 1_000 / room.max(1);
        PAUSE_MAX * u32::try_from(share).expect("at most 1000") / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_waits_the_longer_the_less_room_is_left() {
        for quota in [Quota::default(), Quota(16 << 20)] {
            let slow_from = quota.slow_from();
            assert_eq!(quota.pause(0), Duration::ZERO);
            assert_eq!(quota.pause(slow_from), Duration::ZERO);
            let half = quota.pause(slow_from + (quota.0 - slow_from) / 2);
            assert!((Duration::from_millis(249)..=Duration::from_millis(250)).contains(&half), "{half:?}");
            assert_eq!(quota.pause(quota.0), PAUSE_MAX);
            assert_eq!(quota.pause(u64::MAX), PAUSE_MAX);
        }
    }

    #[test]
    fn history_is_removed_before_the_alarm_is_on() {
        let quota = Quota(16 << 20);
        let at = |mib: u64| (quota.is_tight(mib << 20), quota.is_alarming(mib << 20));
        assert_eq!(
            [at(11), at(12), at(14), at(15)],
            [(false, false), (true, false), (true, false), (true, true)]
        );
    }
}
