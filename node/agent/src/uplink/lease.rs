//! State of the host's lease, and the decisions about its renewals.

use std::{mem, time::Duration};

use tokio::time::Instant;

use super::{
    Health, Lane, Load, Uplink,
    timers::SLOW_REQUEST,
    urgency::{Setback, Urgency, busy_interval},
};
use crate::host::ANSWER_TIME;

#[derive(Debug)]
pub(super) struct LeaseState {
    pub(super) duration: Duration,
    /// Time before which the lease doesn't end. `None` before its first renewal.
    lasts_until: Option<Instant>,
    /// Start of the last renewal.
    began: Instant,
    /// True if that one could go to every server.
    tries_all: bool,
    setback: Option<Setback>,
    /// True if all backoffs were ended since the last successful renewal.
    pub(super) has_dialled_all: bool,
}

/// Result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewalOutcome {
    Renewed,
    /// The cluster doesn't know or doesn't accept the host.
    Refused,
    Busy,
    /// No server has answered, or there is no leader.
    Failed,
}

impl LeaseState {
    pub(super) fn new(now: Instant, duration: Duration) -> Self {
        Self {
            duration,
            lasts_until: None,
            began: now,
            tries_all: false,
            setback: None,
            has_dialled_all: false,
        }
    }

    /// Time from which the rest of the lease is just enough to reach another server.
    pub(super) fn urgent_at(&self) -> Option<Instant> {
        Some(self.lasts_until? - self.duration / 6)
    }
}

impl Uplink {
    /// Lane for the requests of a renewal.
    pub(crate) fn renewal_lane(&self, now: Instant) -> Lane {
        if self.load.is_large_fleet && self.urgency(now).may_stay() { Lane::Background } else { Lane::Agent }
    }

    /// Time for the response to a renewal. A hung server must leave time to ask two others before the lease ends.
    pub(crate) fn renewal_time(&self, now: Instant) -> Duration {
        let usual = ANSWER_TIME.min(self.lease.duration / 4);
        if self.renewal_lane(now) == Lane::Background {
            self.unhurried(now, usual).min(self.lease.duration / 3)
        } else {
            usual
        }
    }

    /// Time from the start of the last renewal to that of the next one.
    pub(crate) fn renewal_interval(&self, now: Instant) -> Duration {
        match (self.lease.setback, self.load(now)) {
            (Some(_), _) => {
                Urgency { left: self.lease_left(self.lease.began), ..self.urgency(now) }.retry_delay()
            }
            (None, Load::Busy) => busy_interval(self.lease.duration),
            (None, Load::Normal | Load::Expected) => self.lease.duration / 3,
        }
    }

    /// True if the lease may have ended by the time that a renewal arrives.
    pub(crate) fn may_renew_late(&self, now: Instant) -> bool {
        self.lease_left(now) <= self.renewal_time(now)
    }

    /// See [`Urgency::needs_plain_renewal`].
    pub(crate) fn needs_plain_renewal(&self, now: Instant, changes_marks: bool) -> bool {
        self.urgency(now).needs_plain_renewal(changes_marks)
    }

    /// True if overloaded servers have refused the last renewal. Reports would only take its turn.
    pub(crate) fn is_renewal_blocked(&self, now: Instant) -> bool {
        let is_refused_everywhere =
            self.lease.setback.is_some_and(|it| it == Setback::Crowded || self.lease.tries_all);
        is_refused_everywhere && self.load(now) != Load::Normal
    }

    pub(super) fn begin_renewal(&mut self, now: Instant) {
        self.lease.began = now;
        self.lease.tries_all = !self.urgency(now).may_stay();
        if self.lease.tries_all {
            self.allow_dialling_all(now);
        }
    }

    pub(super) fn end_renewal(&mut self, now: Instant, outcome: RenewalOutcome) {
        let is_slow = now - self.lease.began > SLOW_REQUEST;
        self.lease.setback = match outcome {
            RenewalOutcome::Busy if self.load.is_large_fleet => Some(Setback::Crowded),
            RenewalOutcome::Failed if is_slow && self.are_others_as_slow(now) => Some(Setback::Crowded),
            RenewalOutcome::Busy | RenewalOutcome::Failed => Some(Setback::Failed),
            RenewalOutcome::Renewed | RenewalOutcome::Refused => None,
        };
        if outcome == RenewalOutcome::Renewed {
            self.lease.lasts_until = Some(self.lease.began + self.lease.duration);
            self.lease.has_dialled_all = false;
            if is_slow {
                self.load.record_busy(now);
            }
        }
    }

    /// The kept connection may be dead, so the other servers are dialled again. Once for each lease adds little load.
    pub(super) fn allow_dialling_all(&mut self, now: Instant) {
        if !mem::replace(&mut self.lease.has_dialled_all, true) {
            self.servers.iter_mut().for_each(|server| server.connection.end_backoff(now));
        }
    }

    /// True in an overload in which no server but the one in use has answered.
    pub(crate) fn are_others_as_slow(&self, now: Instant) -> bool {
        let answering = self.servers.iter().filter(|server| server.health != Health::Silent);
        self.load(now) != Load::Normal && answering.count() <= 1
    }

    fn lease_left(&self, now: Instant) -> Duration {
        self.lease.lasts_until.map_or(Duration::ZERO, |until| until - now)
    }

    fn urgency(&self, now: Instant) -> Urgency {
        Urgency {
            lease: self.lease.duration,
            left: self.lease_left(now),
            setback: self.lease.setback,
            may_be_overloaded: self.load(now) != Load::Normal,
        }
    }
}
