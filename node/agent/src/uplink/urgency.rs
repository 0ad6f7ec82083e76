//! Decides how hard the agent tries to renew its lease. Haste saves a lease from one bad server, and adds to the load
//! if all are busy.

use std::time::Duration;

use crate::{host::RETRY_DELAY, timing::RENEWAL_INTERVAL};

/// Time that a lease has left at the last attempt to renew it in time.
const LAST_ATTEMPT_LEFT: Duration = Duration::from_secs(2);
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
    pub(super) may_be_overloaded: bool,
}

/// Reason why the last renewal got no decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setback {
    Failed,
    /// A server of a large fleet has too many, or all servers are slow.
    Crowded,
}

/// Time between two renewals while the servers are busy. With the usual one, they would spend theirs on refusals. The
/// rest of the lease is enough to notice a hung server.
pub(super) fn busy_interval(lease: Duration) -> Duration {
    if lease >= PATIENT_LEASE_MIN { lease * 3 / 5 } else { lease / 3 }
}

impl Urgency {
    /// True if the renewal needn't try another server while this one is the best.
    pub(super) fn may_stay(self) -> bool {
        let has_time = self.may_be_overloaded && self.left > self.lease / 3;
        self.lease >= PATIENT_LEASE_MIN && (self.setback != Some(Setback::Failed) || has_time)
    }

    /// True if the renewal must leave out the timed rows. A change of their marks waits with other writes, and only a
    /// plain renewal has a capacity of its own. After half of the lease the window is over anyway.
    /// An overload is no reason by itself: the rows' reports would then go to the servers one by one.
    pub(super) fn needs_plain_renewal(self, changes_marks: bool) -> bool {
        self.left <= self.lease / 2 && self.setback.is_some() && (changes_marks || !self.may_be_overloaded)
    }

    /// Time from the start of a renewal that had this setback to the next one.
    pub(super) fn retry_delay(self) -> Duration {
        let is_crowded = self.setback == Some(Setback::Crowded);
        if !self.may_be_overloaded {
            return RETRY_DELAY.min(self.lease / 10);
        }
        let until_last = self.left.saturating_sub(LAST_ATTEMPT_LEFT);
        if until_last < RETRY_DELAY {
            // By the next attempt the lease is extended, or stands still, or has ended.
            return (self.lease / 4).min(OVERLOAD_DELAY_MAX);
        }
        let delay = if is_crowded { (self.left / 2).max(4 * RETRY_DELAY) } else { 3 * RETRY_DELAY };
        delay.min(until_last).min(self.lease / 3).min(RENEWAL_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(30);

    /// Seconds after the last renewal at which the next ones are sent, if each has this setback. `s` marks those that
    /// stay with their server, and `p` the plain ones.
    fn attempts(setback: Setback, changes_marks: bool, may_be_overloaded: bool) -> String {
        let (mut at, mut before, mut attempts) = (LEASE / 3, None, Vec::new());
        while attempts.len() < 8 {
            let urgency =
                Urgency { lease: LEASE, left: LEASE.saturating_sub(at), setback: before, may_be_overloaded };
            let stays = if urgency.may_stay() { "s" } else { "" };
            let plain = if urgency.needs_plain_renewal(changes_marks) { "p" } else { "" };
            attempts.push(format!("{}{stays}{plain}", at.as_secs()));
            before = Some(setback);
            at += Urgency { setback: before, ..urgency }.retry_delay();
        }
        attempts.join(" ")
    }

    #[test]
    fn a_crowded_server_is_asked_seldom_but_in_time_and_a_failing_one_is_left() {
        assert_eq!(attempts(Setback::Crowded, false, true), "10s 20s 25s 28s 35s 43s 50s 58s");
        assert_eq!(attempts(Setback::Crowded, true, true), "10s 20sp 25sp 28sp 35sp 43sp 50sp 58sp");
        assert_eq!(attempts(Setback::Failed, false, true), "10s 13s 16s 19s 22 25 28 35");
        assert_eq!(attempts(Setback::Failed, false, false), "10s 11 12 13 14 15p 16p 17p");
        let setback = Some(Setback::Crowded);
        let long = Urgency { lease: 4 * LEASE, left: 3 * LEASE, setback, may_be_overloaded: true };
        assert_eq!(long.retry_delay(), RENEWAL_INTERVAL, "the timed rows can't wait for a long lease");
        assert!(
            !Urgency { lease: LEASE / 3, left: LEASE / 3, setback: None, may_be_overloaded: true }.may_stay()
        );
    }
}
