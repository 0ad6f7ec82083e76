//! Place in the queue of a lock or an election, from the first request to the release.
//!
//! ```text
//!  claim ──► enter ──► wait ──► Holding ──► released or dropped ──┐
//!              │        │                                         ├──► the last claim releases the place
//!              └────────┴──► timeout, error or dropped ───────────┘
//! ```
//!
//! A call that doesn't get the lock releases its place before it returns. If it can't be sure that the place
//! is gone, it ends as unknown, and the release continues in the background.

mod claims;
mod holding;
mod requests;

use std::time::Duration;

use bytes::Bytes;
use spine_proto::v1;
use tokio::time::{Instant, sleep_until, timeout_at};

pub(crate) use self::{claims::Claims, holding::Holding, requests::QueueKind};
use self::{
    claims::{PendingRelease, PlaceRecord},
    requests::PlaceRequests,
};
use crate::{
    error::{Error, Result, Retry},
    lease::Lease,
    pool::{Pool, jittered, longer},
};

/// Longest wait, which stands for one without an end: 30 years.
const WAIT_MAX: Duration = Duration::from_hours(30 * 365 * 24);
/// Longest time that one request waits at a server. The request is then repeated.
const WAIT_AT_ONCE: Duration = Duration::from_secs(30);
/// Time after the end of a wait for the server's response.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Time after the end of a wait for that response and the release of the place together.
const WITHDRAW_WITHIN: Duration = Duration::from_secs(2);

/// Time limits of a call that waits for a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// End of the wait for other holders.
    wait_until: Instant,
    /// End of the retries. Even a call that doesn't wait has the deadline of any call.
    retry_until: Instant,
}

impl Patience {
    /// Limits of a call that begins now.
    pub(crate) fn new(wait: Option<Duration>, deadline: Duration) -> Self {
        let now = Instant::now();
        let wait = wait.map_or(WAIT_MAX, |wait| wait.min(WAIT_MAX));
        Self { wait_until: now + wait, retry_until: now + wait.max(deadline) }
    }
}

/// Claim of one call or guard on the place of a lease. The last one releases the place when it is dropped.
#[derive(Debug)]
pub(crate) struct QueuePlace {
    requests: PlaceRequests,
    lease: Lease,
    /// Set if the lease was created for this place, and ends with it.
    owns_lease: bool,
    /// Time before the end of the lease at which the holder is told.
    margin: Duration,
    record: PlaceRecord,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The claim has not begun, or was left to others.
    Unclaimed,
    Waiting,
    /// The place with this fencing number holds the lock.
    Holding(u64),
    /// The claim was the last one.
    Releasing(PendingRelease),
}

impl QueuePlace {
    pub(crate) fn new(pool: Pool, name: Bytes, lease: Lease, owns_lease: bool, margin: Duration) -> Self {
        let requests = PlaceRequests::new(pool, name, &lease);
        Self { requests, lease, owns_lease, margin, record: PlaceRecord::default(), stage: Stage::Unclaimed }
    }

    /// Name of the queue.
    pub(crate) fn name(&self) -> &Bytes {
        &self.requests.name
    }

    /// Lease of the place.
    pub(crate) fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Connection pool.
    pub(crate) fn pool(&self) -> &Pool {
        &self.requests.pool
    }

    /// Takes the place and waits until it is the first. `None` if it isn't by the end of the wait.
    pub(crate) async fn take(mut self, kind: QueueKind, patience: Patience) -> Result<Option<Holding>> {
        let status = self.lease.status().clone();
        let waited = tokio::select! {
            biased;
            _ = status.lost() => Err(Error::LeaseLost),
            waited = self.wait(&kind, patience) => waited,
        };
        let error = match waited {
            Ok(Some(first)) => {
                self.lease.claims().hold(self.name(), first.fence);
                self.stage = Stage::Holding(first.fence);
                return Ok(Some(Holding::new(self, first)));
            }
            // The error says that the place may remain. It is released in the background.
            Err(Error::LeaseLost) => return Err(Error::LeaseLost),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        let latest = patience.retry_until + WITHDRAW_WITHIN;
        let until = latest.min(Instant::now() + self.pool().deadline().max(WITHDRAW_WITHIN));
        match (self.withdraw(until).await, error) {
            (true, None) => Ok(None),
            (true, Some(Error::Unknown(reason))) => Err(Error::Unreachable(reason)),
            (true, Some(error)) => Err(self.pool().in_context(error)),
            (false, error) => {
                let name = String::from_utf8_lossy(self.name());
                let what = format!("{name:?} was not acquired, and a place in its queue may remain");
                let error = error.unwrap_or_else(|| Error::Deadline("it is held by others".into()));
                Err(error.into_unknown(&what))
            }
        }
    }

    async fn wait(&mut self, kind: &QueueKind, patience: Patience) -> Result<Option<v1::Place>> {
        let Patience { wait_until, retry_until } = patience;
        let name = String::from_utf8_lossy(self.name()).into_owned();
        let claimed = timeout_at(retry_until, self.lease.claims().begin(self.name())).await;
        claimed
            .map_err(|_| Error::Deadline(format!("the last place in {name:?} isn't released yet").into()))?;
        self.stage = Stage::Waiting;
        let answer_until = retry_until + ANSWER_WITHIN;
        let (mut pause, mut unreachable) = (None, 0);
        loop {
            // A request that enters doesn't wait. So a hung server is left soon, and a refusal proves that
            // no place was created.
            let has_entered = self.record.fence.is_some() && !self.record.is_uncertain;
            let left = wait_until.saturating_duration_since(Instant::now());
            let wait = if has_entered { left.min(WAIT_AT_ONCE) } else { Duration::ZERO };
            let asked = tokio::select! {
                biased;
                asked = self.requests.ask(kind, wait, answer_until, &mut self.record) => asked,
                // The next request goes to the server that has answered the read.
                () = self.requests.seen_first(), if !wait.is_zero() => continue,
            };
            match asked {
                Ok(Some(mut first)) => {
                    if first.fencing_number == 0 {
                        first.fencing_number = self.requests.fencing_number(&first).await?;
                    }
                    // A holder must have its whole margin to stop.
                    return match timeout_at(answer_until, self.lease.status().outlasts(self.margin)).await {
                        Ok(Ok(())) => Ok(Some(first)),
                        Ok(Err(_)) => Err(Error::LeaseLost),
                        Err(_) => Err(Error::Deadline("the lease could not be renewed in time".into())),
                    };
                }
                Ok(None) if wait_until <= Instant::now() => return Ok(None),
                // A response without the place comes early, because somebody has deleted its key.
                Ok(None) if left <= wait && self.record.fence.is_some() => return Ok(None),
                Ok(None) => (pause, unreachable) = (None, 0),
                Err(failure) if failure.retry == Retry::Never => return Err(failure.error),
                Err(failure) => {
                    unreachable = if failure.was_not_sent() { unreachable + 1 } else { 0 };
                    let gives_up = !self.pool().waits() && unreachable >= self.pool().servers();
                    let until = if gives_up { wait_until } else { retry_until };
                    sleep_until(until.min(Instant::now() + jittered(*pause.insert(longer(pause))))).await;
                    if until <= Instant::now() {
                        return Err(failure.error);
                    }
                }
            }
        }
    }

    /// Gives up a place that didn't get the lock. Returns true if nothing that this call did remains.
    async fn withdraw(&mut self, until: Instant) -> bool {
        if self.record == PlaceRecord::default() {
            return true;
        }
        let is_released = matches!(timeout_at(until, self.give_back()).await, Ok(Ok(())));
        let has_late_request = match &self.stage {
            Stage::Releasing(release) => release.record.has_late_request,
            Stage::Unclaimed | Stage::Waiting | Stage::Holding(_) => self.record.has_late_request,
        };
        is_released && !has_late_request
    }

    /// Ends the claim. If it fails or the future is dropped, the release continues in the background.
    pub(crate) async fn leave(mut self) -> Result<()> {
        // The calls have deadlines of their own, and say more when they fail.
        let until = Instant::now() + self.pool().deadline() + ANSWER_WITHIN;
        let released = timeout_at(until, self.give_back()).await;
        let released = released.unwrap_or_else(|_| Err(Error::Deadline("no server answers".into())));
        released.map_err(|error| error.continued("the release"))
    }

    async fn give_back(&mut self) -> Result<()> {
        self.end_claim();
        let Stage::Releasing(release) = &mut self.stage else { return Ok(()) };
        if self.owns_lease && self.lease.claims().is_empty() {
            self.lease.end().await?;
            // No request can create a place for a lease that has ended.
            release.record = PlaceRecord::default();
            return Ok(());
        }
        self.requests.give_back(&mut release.record).await
    }

    fn end_claim(&mut self) {
        let held = match self.stage {
            Stage::Waiting => None,
            Stage::Holding(fence) => Some(fence),
            Stage::Unclaimed | Stage::Releasing(_) => return,
        };
        let release = self.lease.claims().end(self.name(), held, self.record);
        self.stage = release.map_or(Stage::Unclaimed, Stage::Releasing);
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        self.end_claim();
        if let Stage::Releasing(release) = std::mem::replace(&mut self.stage, Stage::Unclaimed) {
            self.requests.release_in_background(release);
        }
    }
}
