//! Requests for the place of a lease in a queue, and for its release.

use std::time::Duration;

use bytes::Bytes;
use spine_proto::v1;
use tokio::time::{Instant, sleep};

use super::claims::{Claims, PendingRelease, PlaceRecord};
use crate::{
    error::{Error, Failure, Kind, Result, Retry},
    kv::Kv,
    lease::{Lease, LeaseId, LeaseStatus, background_deadline},
    pool::{Caller, Pool, jittered, longer},
};

/// Duration of the search for a place that a late request creates, and the pauses between its reads.
const SEARCH_FOR: Duration = Duration::from_mins(10);
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(1);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Deadline for reading the holder and for opening the watch of its key. A hung server takes half of it.
pub(super) const READ_WITHIN: Duration = Duration::from_secs(3);
/// Interval at which a waiting client reads the holder. It is that much longer for each
/// [`WAITERS_PER_INTERVAL`] that wait, so that a queue of any length causes fewer than 50 reads a second. The
/// first read during each request comes on top, because it follows after this interval.
const CHECK_EVERY: Duration = Duration::from_secs(2);
const WAITERS_PER_INTERVAL: u32 = 100;

/// Kind of a queue.
#[derive(Clone, Debug)]
pub(crate) enum QueueKind {
    Lock,
    /// Election, with the value of the candidate.
    Election(Bytes),
}

/// Identity of a place, with the requests for it. It doesn't keep the lease alive.
#[derive(Clone, Debug)]
pub(super) struct PlaceRequests {
    pub(super) pool: Pool,
    pub(super) name: Bytes,
    lease: LeaseId,
    ttl: Duration,
    status: LeaseStatus,
    claims: Claims,
}

impl PlaceRequests {
    pub(super) fn new(pool: Pool, name: Bytes, lease: &Lease) -> Self {
        let (status, claims) = (lease.status().clone(), lease.claims().clone());
        Self { pool, name, lease: lease.id(), ttl: lease.ttl(), status, claims }
    }

    /// Returns the same with another deadline for calls.
    pub(super) fn within(&self, deadline: Duration) -> Self {
        Self { pool: self.pool.within(deadline), ..self.clone() }
    }

    /// Requests the place at one server, which waits up to `wait` for it to become the first. Returns the
    /// place if it is the first. `record` stays true if the future is dropped.
    pub(super) async fn ask(
        &self,
        kind: &QueueKind,
        wait: Duration,
        until: Instant,
        record: &mut PlaceRecord,
    ) -> Result<Option<v1::Place>, Failure> {
        let before = *record;
        *record = PlaceRecord { is_uncertain: true, has_late_request: true, ..before };
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        let (name, lease) = (self.name.clone(), self.lease.into());
        let asked = match kind {
            QueueKind::Lock => {
                let request = v1::LockAcquireRequest { name, lease, wait_ms, keep_place: true };
                let asked = self.pool.call_once(request, wait, until, before.is_uncertain).await;
                asked.map(|answer| (answer.acquired, answer.place))
            }
            QueueKind::Election(value) => {
                let request =
                    v1::CampaignRequest { name, lease, value: value.clone(), wait_ms, keep_place: true };
                let asked = self.pool.call_once(request, wait, until, before.is_uncertain).await;
                asked.map(|answer| (answer.elected, answer.place))
            }
        };
        match asked {
            Ok((is_first, place)) => {
                let fence = place.as_ref().map(|place| place.fence);
                *record = PlaceRecord { fence, is_uncertain: false, ..before };
                Ok(place.filter(|_| is_first))
            }
            Err(Failure { error: Error::Refused(refusal), .. }) if refusal.code == "unknown_lease" => {
                *record = PlaceRecord::default();
                Err(Failure::stop(Error::LeaseLost))
            }
            Err(failure) => {
                // Servers of 0.5 say "not applied" also of an error that follows the creation of the place.
                let is_refused =
                    failure.retry == Retry::Never && failure.error.is_not_applied() && !failure.keeps_place;
                if failure.was_not_sent() || (is_refused && wait.is_zero()) {
                    *record = before;
                } else if failure.error.is_not_applied() {
                    record.has_late_request = before.has_late_request;
                }
                Err(failure)
            }
        }
    }

    /// Reads the holder of the lock, as the leader confirms it.
    pub(super) async fn holder(&self) -> Result<v1::LockHolderResponse> {
        let consistency = v1::Consistency::Linearizable.into();
        self.pool.call(Kind::Read, v1::LockHolderRequest { name: self.name.clone(), consistency }).await
    }

    /// Reads the fencing number of a place from its key, because servers of 0.7.0 don't return it.
    pub(super) async fn fencing_number(&self, place: &v1::Place) -> Result<u64> {
        let kv = Kv::new(Caller { pool: self.pool.clone(), consistency: v1::Consistency::Linearizable });
        let row = kv.get(place.key.clone()).await?.filter(|row| row.create_revision == place.fence);
        Ok(row.map_or(0, |row| row.create_index).max(place.fence))
    }

    /// Waits until a read shows that the place is the first. A request that waits at a hung server looks like
    /// one whose turn hasn't come, and its place would hold the lock for nobody.
    pub(super) async fn seen_first(&self) {
        let reader = self.within(READ_WITHIN);
        let mut waiting = 0;
        loop {
            sleep(CHECK_EVERY * (1 + waiting / WAITERS_PER_INTERVAL)).await;
            let Ok(front) = reader.holder().await else { continue };
            if front.holder.is_some_and(|holder| holder.lease == Bytes::from(self.lease)) {
                return;
            }
            waiting = front.waiting;
        }
    }

    /// Releases the place. If it is uncertain whether there is one, a request for it returns its number
    /// first: a release without a number could remove a place that is taken later. That request is repeated
    /// without a time limit.
    pub(super) async fn give_back(&self, record: &mut PlaceRecord) -> Result<()> {
        let mut pause = None;
        while record.is_uncertain {
            let until = Instant::now() + self.pool.deadline();
            match self.ask(&QueueKind::Lock, Duration::ZERO, until, record).await {
                Ok(_) | Err(Failure { error: Error::LeaseLost, .. }) => {}
                Err(failure) if failure.retry == Retry::Never => {
                    // A credential that may no longer enter the queue may still be able to leave it.
                    self.release(record).await?;
                    return Err(failure.error);
                }
                Err(_) => sleep(jittered(*pause.insert(longer(pause)))).await,
            }
        }
        self.release(record).await
    }

    /// Releases the place with the record's fencing number. The same request works for elections, whose queues
    /// are those of locks.
    async fn release(&self, record: &mut PlaceRecord) -> Result<()> {
        if let Some(fence) = record.fence {
            let request = v1::LockReleaseRequest { name: self.name.clone(), lease: self.lease.into(), fence };
            self.pool.call(Kind::Repeatable, request).await?;
            record.fence = None;
        }
        Ok(())
    }

    /// Completes a release in the background, for as long as the lease lives.
    pub(super) fn release_in_background(&self, release: PendingRelease) {
        if release.record == PlaceRecord::default() {
            return;
        }
        let place = self.within(background_deadline(&self.pool));
        self.status.background().spawn(async move {
            tokio::select! {
                biased;
                () = place.status.gone(place.ttl) => {}
                () = place.complete(release) => {}
            }
        });
    }

    async fn complete(&self, mut release: PendingRelease) {
        self.give_back_patiently(&mut release).await;
        let has_late_request = release.record.has_late_request;
        drop(release);
        if has_late_request {
            self.search().await;
        }
    }

    /// Repeats a release until it is answered. Until then no claim may begin, because the release could remove its
    /// place.
    async fn give_back_patiently(&self, release: &mut PendingRelease) {
        let mut pause = None;
        while self.give_back(&mut release.record).await.is_err_and(|error| error.is_transient()) {
            sleep(jittered(*pause.insert(longer(pause)))).await;
        }
    }

    /// Releases a place that a late request creates, once it is the first. It would hold the lock for nobody,
    /// for as long as the lease is renewed.
    async fn search(&self) {
        let began = Instant::now();
        self.claims.begin_search(&self.name, began);
        sleep(SEARCH_PAUSE_MIN).await;
        while began.elapsed() < SEARCH_FOR && self.claims.is_searching(&self.name, began) {
            let front = self.holder().await.ok();
            let may_wait = front.as_ref().is_none_or(|front| front.waiting > 0);
            let holder = front.and_then(|front| front.holder);
            if let Some(place) = holder.filter(|place| place.lease == Bytes::from(self.lease))
                && let Some(mut release) = self.claims.release_unclaimed(&self.name)
            {
                release.record.fence = Some(place.fence);
                self.give_back_patiently(&mut release).await;
            }
            sleep(if may_wait { SEARCH_PAUSE_MIN } else { search_pause(began.elapsed()) }).await;
        }
        self.claims.end_search(&self.name, began);
    }
}

/// Pause of a search of this age while nobody waits. It grows, because a late request becomes less likely, and
/// a program may search in many queues.
fn search_pause(age: Duration) -> Duration {
    (age / 4).clamp(SEARCH_PAUSE_MIN, SEARCH_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use super::*;

    #[test]
    fn a_search_in_an_idle_queue_takes_few_reads() {
        let reads = successors(Some(SEARCH_PAUSE_MIN), |age| Some(*age + search_pause(*age)));
        assert!(reads.take_while(|age| *age < SEARCH_FOR).count() < 40);
    }
}
