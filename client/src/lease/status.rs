//! State of a lease as this client knows it, and the time that is left of it.

use std::time::Duration;

use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use super::LeaseLost;

/// State of a lease, shared by its clones, its renewal task and the tasks that end with it. It doesn't keep
/// the lease alive.
#[derive(Clone, Debug)]
pub(crate) struct LeaseStatus {
    state: watch::Sender<LeaseState>,
    background: Handle,
}

/// State of a lease. It only ever increases: a lost lease is never held again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaseState {
    /// The lease is valid at least until this instant.
    Held(Instant),
    /// The lease was not renewed in time and may have expired.
    Unsure,
    /// This client has begun to revoke the lease.
    Ending,
    /// The lease has ended; there is nothing left to revoke.
    Ended,
}

impl LeaseState {
    /// Instant until which the lease is valid, or the reason for which it is lost.
    fn until(self) -> Result<Instant, LeaseLost> {
        match self {
            Self::Held(until) => Ok(until),
            Self::Unsure => Err(LeaseLost::Unsure),
            Self::Ending | Self::Ended => Err(LeaseLost::Ended),
        }
    }
}

impl LeaseStatus {
    pub(super) fn new(until: Instant, background: Handle) -> Self {
        Self { state: watch::Sender::new(LeaseState::Held(until)), background }
    }

    /// Runtime for work that must go on whatever the holder's runtime does.
    pub(crate) fn background(&self) -> &Handle {
        &self.background
    }

    /// Raises the state to `next`; a lower one changes nothing.
    pub(super) fn advance_to(&self, next: LeaseState) {
        self.state.send_if_modified(|state| {
            let news = next > *state;
            *state = next.max(*state);
            news
        });
    }

    /// Current state. Also compares the clock with the expiry, because the renewal task may have been
    /// suspended together with the process.
    pub(super) fn now(&self) -> LeaseState {
        self.expire(Instant::now());
        *self.state.borrow()
    }

    fn expire(&self, now: Instant) {
        self.state.send_if_modified(|state| {
            let is_over = matches!(state, LeaseState::Held(until) if *until <= now);
            if is_over {
                *state = LeaseState::Unsure;
            }
            is_over
        });
    }

    /// Time for which the lease is valid without another renewal, or the reason for which it is lost.
    pub(crate) fn remaining(&self) -> Result<Duration, LeaseLost> {
        self.now().until().map(|until| until.saturating_duration_since(Instant::now()))
    }

    /// Waits until the lease is lost.
    pub(crate) async fn lost(&self) -> LeaseLost {
        self.runs_out(Duration::ZERO).await
    }

    /// Waits until a release of the lease's places is needless: it is revoked, or has had `ttl` to expire. The
    /// cluster may keep a lease that long after this client has become unsure of it.
    pub(crate) async fn gone(&self, ttl: Duration) {
        self.lost().await;
        let mut changes = self.state.subscribe();
        let _ = timeout(ttl, changes.wait_for(|state| *state >= LeaseState::Ending)).await;
    }

    /// Waits until the lease is lost, or no more than `margin` is left of it. Needs no runtime.
    pub(crate) async fn runs_out(&self, margin: Duration) -> LeaseLost {
        let mut changes = self.state.subscribe();
        loop {
            let until = match self.now().until() {
                Ok(until) => until,
                Err(lost) => return lost,
            };
            let due = until.checked_sub(margin).unwrap_or_else(Instant::now);
            let timer = {
                let _entered = self.background.enter();
                sleep_until(due)
            };
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = timer => {
                    self.expire(due);
                    return LeaseLost::Unsure;
                }
            }
        }
    }

    /// Waits until a renewal leaves more than `margin` of the lease, unless that much is left already.
    pub(crate) async fn outlasts(&self, margin: Duration) -> Result<(), LeaseLost> {
        let mut changes = self.state.subscribe();
        while self.remaining()? <= margin {
            tokio::select! {
                _ = changes.changed() => {}
                _ = self.lost() => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn in_seconds(seconds: u64) -> Instant {
        Instant::now() + Duration::from_secs(seconds)
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_lease_is_never_held_again() {
        let status = LeaseStatus::new(in_seconds(10), Handle::current());
        advance(Duration::from_secs(9)).await;
        assert_eq!(status.remaining(), Ok(Duration::from_secs(1)));
        status.advance_to(LeaseState::Held(in_seconds(10)));
        advance(Duration::from_secs(9)).await;
        assert_eq!(status.remaining(), Ok(Duration::from_secs(1)), "it was renewed");

        // Nothing has waited for the state or updated it.
        advance(Duration::from_secs(1)).await;
        assert_eq!(status.remaining(), Err(LeaseLost::Unsure));
        status.advance_to(LeaseState::Held(in_seconds(10)));
        assert_eq!(status.remaining(), Err(LeaseLost::Unsure));
        assert_eq!(status.lost().await, LeaseLost::Unsure);
        status.advance_to(LeaseState::Ended);
        assert_eq!(status.remaining(), Err(LeaseLost::Ended));
    }
}
