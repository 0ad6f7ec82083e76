//! Decides when expired tokens and revocations are dropped.
//!
//! That can't be undone, and it refuses every credential that expires earlier than the dropped rows. So a reading of
//! the wall clock counts only after it has held for an hour of the monotonic clock.

use std::time::Duration;

use spine_core::{Command, GovernanceChange, State, WallTime};

use super::governance::update;

/// Time from the expiry of a row until it may be dropped, in milliseconds: a day. So clocks that are a little wrong
/// don't matter.
const FORGOTTEN_AFTER: u64 = 86_400_000;
/// Time for which a leader must have seen that a row may be dropped.
const SEEN_FOR: Duration = Duration::from_hours(1);

/// Progress of the dropping of expired rows.
#[derive(Clone, Debug, Default)]
pub(super) struct Forgetting {
    /// `None` while no row may be dropped.
    seen: Option<Observation>,
}

#[derive(Clone, Copy, Debug)]
struct Observation {
    /// Monotonic time of the first reading.
    since: Duration,
    /// Latest expiry that all readings since then allow to drop.
    limit: WallTime,
}

impl Forgetting {
    /// Command that drops a bounded number of rows, if any are due. `now` is the monotonic clock.
    pub(super) fn due(&mut self, state: &State, wall: WallTime, now: Duration) -> Option<Command> {
        let (governance, limit) = (state.governance(), WallTime(wall.0.saturating_sub(FORGOTTEN_AFTER)));
        let earlier = self.seen.take();
        let first = governance.next_expiry().filter(|first| *first <= limit)?;
        let seen = match earlier {
            Some(seen) if first <= seen.limit => Observation { limit: seen.limit.min(limit), ..seen },
            _ => Observation { since: now, limit },
        };
        self.seen = Some(seen);
        let time = if first <= governance.forgotten_before() {
            // The floor needn't rise for these, nor for the tokens of a removed auth method.
            first
        } else if now.saturating_sub(seen.since) >= SEEN_FOR {
            governance.last_expiry_until(seen.limit)?
        } else {
            return None;
        };
        Some(update(GovernanceChange::ForgetExpired(time)))
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{GrantRevocation, RULES_KNOWN};

    use super::*;
    use crate::leader::applied::apply;

    const DAY: u64 = FORGOTTEN_AFTER;

    /// State with revocations that expire at the ends of these days.
    fn revoked(days: &[u64]) -> State {
        let mut state = State::new();
        apply(&mut state, Command::RulesRaise(RULES_KNOWN));
        for day in days {
            let revocation =
                GrantRevocation { ids: vec![day.to_string().into()], expires: Some(WallTime(day * DAY)) };
            apply(&mut state, update(GovernanceChange::RevokeGrants(revocation)));
        }
        state
    }

    /// Reads the clocks, as pairs of wall time in days and monotonic time in minutes. Returns the number of
    /// revocations and the floor in days.
    fn after(mut state: State, readings: &[(u64, u64)]) -> (usize, u64) {
        let mut forgetting = Forgetting::default();
        for (day, minute) in readings {
            while let Some(command) =
                forgetting.due(&state, WallTime(day * DAY), Duration::from_mins(*minute))
            {
                apply(&mut state, command);
            }
        }
        (state.governance().revocations().len(), state.governance().forgotten_before().0 / DAY)
    }

    #[test]
    fn a_revocation_is_forgotten_a_day_and_an_hour_after_its_expiry() {
        assert_eq!(after(revoked(&[10, 30]), &[(10, 0), (10, 600)]), (2, 0));
        assert_eq!(after(revoked(&[10, 30]), &[(11, 0), (11, 59)]), (2, 0));
        assert_eq!(after(revoked(&[10, 30]), &[(11, 0), (11, 60)]), (1, 10));
        assert_eq!(after(revoked(&[10, 30]), &[(11, 0), (11, 60), (31, 61), (31, 121)]), (0, 30));
    }

    #[test]
    fn a_clock_that_is_ahead_for_less_than_an_hour_drops_nothing() {
        assert_eq!(after(revoked(&[10]), &[(400, 0), (400, 59), (5, 60), (400, 61), (400, 120)]), (1, 0));
        // The jump comes while an earlier row waits, or it ends then.
        assert_eq!(after(revoked(&[2, 10]), &[(5, 0), (400, 59), (400, 61)]), (1, 2));
        assert_eq!(after(revoked(&[2, 10]), &[(400, 0), (5, 1), (400, 61)]), (1, 2));
    }

    #[test]
    fn the_floor_never_passes_the_last_dropped_row() {
        assert_eq!(after(revoked(&[2, 10]), &[(400, 0), (400, 60)]), (0, 10));
    }
}
