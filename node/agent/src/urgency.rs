//! Decides how hard the agent tries to renew its lease. Haste saves a lease from one bad server, and adds to the load
//! if all are busy.

use std::time::Duration;

use crate::host::RETRY_DELAY;

/// Longest pause after the end of a lease. An outage leaves each lease at least 10 s.
const OVERLOAD_DELAY_MAX: Duration = Duration::from_secs(8);
/// Shortest lease whose renewals can wait for a slow server.
const PATIENT_LEASE_MIN: Duration = Duration::from_secs(26);

/// State of a lease before a renewal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Urgency {
    pub(super) lease: Duration,
    /// Time for which it lasts, unless the servers have extended it.
    pub(super) left: Duration,
    pub(super) setback: Option<Setback>,
}

/// Reason why the last renewal got no decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setback {
    Failed,
    /// A server of a large fleet has too many. It serves the leases first that end first.
    Crowded,
}

impl Urgency {
    /// True if the renewal needn't try another server while the watchdog prefers this one.
    pub(super) fn may_stay(self) -> bool {
        self.lease >= PATIENT_LEASE_MIN
            && (self.setback != Some(Setback::Failed) || self.left > self.lease / 3)
    }

    /// True if the renewal must leave out the timed rows. A change of their marks waits with other writes, and only a
    /// plain renewal has a capacity of its own. After half of the lease the window is over anyway.
    pub(super) fn needs_plain_renewal(self, changes_marks: bool) -> bool {
        self.left <= self.lease / 2 && self.setback.is_some_and(|it| it == Setback::Failed || changes_marks)
    }

    /// Time from the start of a renewal that had this setback to the next one.
    pub(super) fn retry_delay(self, may_be_overloaded: bool) -> Duration {
        let is_crowded = self.setback == Some(Setback::Crowded);
        if !is_crowded && !may_be_overloaded {
            RETRY_DELAY.min(self.lease / 10)
        } else if self.left < self.lease / 5 {
            // After this attempt the lease is extended, or stands still, or has ended.
            (self.lease / 4).min(OVERLOAD_DELAY_MAX)
        } else if is_crowded {
            (self.left / 2).min(self.lease / 3)
        } else {
            (4 * RETRY_DELAY).min(self.lease / 10)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(30);

    /// Seconds after the last renewal at which the next ones are sent, if each has this setback. `s` marks those that
    /// stay with their server, and `p` the plain ones.
    fn attempts(setback: Setback, changes_marks: bool) -> String {
        let (mut at, mut before, mut attempts) = (LEASE / 3, None, Vec::new());
        while attempts.len() < 6 {
            let urgency = Urgency { lease: LEASE, left: LEASE.saturating_sub(at), setback: before };
            let stays = if urgency.may_stay() { "s" } else { "" };
            let plain = if urgency.needs_plain_renewal(changes_marks) { "p" } else { "" };
            attempts.push(format!("{}{stays}{plain}", at.as_secs()));
            before = Some(setback);
            at += Urgency { setback: before, ..urgency }.retry_delay(true);
        }
        attempts.join(" ")
    }

    #[test]
    fn a_crowded_server_is_asked_seldom_but_in_time_and_a_failing_one_is_left() {
        assert_eq!(attempts(Setback::Crowded, false), "10s 20s 25s 32s 40s 47s");
        assert_eq!(attempts(Setback::Crowded, true), "10s 20sp 25sp 32sp 40sp 47sp");
        assert_eq!(attempts(Setback::Failed, false), "10s 13s 16sp 19sp 22p 25p");
        assert!(!Urgency { lease: LEASE / 3, left: LEASE / 3, setback: None }.may_stay());
    }
}
