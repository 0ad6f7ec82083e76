//! Task that renews a lease.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use super::{
    LeaseId, Leases, held_for,
    status::{LeaseState, LeaseStatus},
};
use crate::{
    error::Error,
    pool::{READ_ATTEMPT_MIN, jittered},
};

/// Pause between a failed renewal and the next attempt.
const RENEW_PAUSE: Duration = Duration::from_millis(200);

/// Renews a lease in time for its locks, whose holders are told a margin before it ends.
pub(super) struct RenewalTask {
    pub(super) leases: Leases,
    pub(super) id: LeaseId,
    pub(super) ttl: Duration,
    /// Largest margin of the lease's locks.
    pub(super) margin: watch::Receiver<Duration>,
    /// Time at which the last confirmed renewal was sent. The lease is valid from then on for at least its
    /// time to live.
    pub(super) confirmed: Instant,
    pub(super) status: LeaseStatus,
}

impl RenewalTask {
    /// Renews the lease until it is lost.
    pub(super) async fn run(mut self) {
        loop {
            let due = self.confirmed + self.without_margin() / 3;
            tokio::select! {
                () = sleep_until(due) => {}
                Ok(()) = self.margin.changed() => continue,
            }
            // The timer may have fired late, for example after the machine was suspended.
            if self.status.remaining().is_err() {
                return;
            }
            let renewed = timeout_at(self.ends(), self.renew()).await;
            self.status.advance_to(renewed.unwrap_or(LeaseState::Unsure));
        }
    }

    /// Time from a renewal until the first holder is told.
    fn without_margin(&self) -> Duration {
        held_for(self.ttl).saturating_sub(*self.margin.borrow())
    }

    /// Time until which the lease is held without another renewal.
    fn ends(&self) -> Instant {
        self.confirmed + held_for(self.ttl)
    }

    /// Renews the lease once, retrying until it succeeds or the lease has ended.
    async fn renew(&mut self) -> LeaseState {
        loop {
            let sent = Instant::now();
            // An attempt at one server must leave time for the other servers before a holder is told.
            let told = self.confirmed + self.without_margin();
            let left = if sent < told { told } else { self.ends() }.saturating_duration_since(sent);
            let deadline = left.max(READ_ATTEMPT_MIN).min(self.leases.0.pool.deadline());
            match self.leases.within(deadline).renew(self.id).await {
                Ok(renewed) => {
                    self.confirmed = sent;
                    self.ttl = Duration::from_millis(renewed.ttl_ms);
                    return LeaseState::Held(self.ends());
                }
                Err(Error::Refused(refusal)) if refusal.code == "unknown_lease" => {
                    return LeaseState::Ended;
                }
                Err(_) => sleep(jittered(RENEW_PAUSE)).await,
            }
        }
    }
}
