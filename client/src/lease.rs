//! Leases that are renewed in the background.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use spine_proto::v1;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::{
    error::{Error, Kind, Result},
    pool::{Caller, jittered},
};

/// Pause between a failed renewal and the next attempt.
const RENEW_PAUSE: Duration = Duration::from_millis(200);

/// Id of a lease.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId([u8; 16]);

impl LeaseId {
    /// Reads an id from its bytes, as responses contain it; `None` unless there are 16.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    fn draw() -> Self {
        Self(rand::random())
    }
}

impl From<LeaseId> for Bytes {
    fn from(LeaseId(id): LeaseId) -> Self {
        Self::copy_from_slice(&id)
    }
}

/// Formats the id like etcd's clients: hexadecimal, without leading zeros.
impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeaseId({self})")
    }
}

/// Grants, renews and revokes leases. Keys and locks can be attached to a lease and are removed when it ends.
#[derive(Clone, Debug)]
pub struct Leases(Caller);

impl Leases {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Grants a lease and renews it until its last clone is dropped. Servers raise a time to live below 2 s
    /// to 2 s.
    ///
    /// # Errors
    /// Those of every write. The call may always be repeated: a lease that nobody renews expires.
    pub async fn grant(&self, ttl: Duration) -> Result<Lease> {
        let id = LeaseId::draw();
        let request = v1::LeaseGrantRequest {
            id: id.into(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1),
            ..v1::LeaseGrantRequest::default()
        };
        let sent = Instant::now();
        // The id is new, so a repeated request finds the lease that the first attempt granted.
        let granted = self.0.pool.call(Kind::Read, request).await;
        let ttl_ms = match granted {
            Ok(v1::LeaseGrantResponse { ttl_ms, .. }) => ttl_ms,
            Err(Error::Refused(refusal)) if refusal.code == "lease_exists" => self.renew(id).await?.ttl_ms,
            Err(error) => return Err(error),
        };
        Ok(Lease::keep(self.clone(), id, Duration::from_millis(ttl_ms), sent))
    }

    /// Grants a lease with all options of the request message, such as the checks that it depends on. It
    /// isn't renewed automatically.
    pub async fn grant_with(&self, request: v1::LeaseGrantRequest) -> Result<v1::LeaseGrantResponse> {
        self.0.pool.call(Kind::Write, request).await
    }

    /// Renews a lease.
    ///
    /// # Errors
    /// [`Error::Refused`] with the code `unknown_lease` if the lease has ended.
    pub async fn renew(&self, id: LeaseId) -> Result<v1::LeaseRenewResponse> {
        let request = v1::LeaseRenewRequest { id: id.into() };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Revokes a lease and removes everything attached to it.
    ///
    /// # Errors
    /// [`Error::Refused`] with the code `unknown_lease` if the lease has ended already.
    pub async fn revoke(&self, id: LeaseId) -> Result<v1::LeaseRevokeResponse> {
        self.send_revocation(Kind::Write, id).await
    }

    /// Revokes a lease, retrying as needed. A lease that has ended already counts as revoked.
    async fn end(&self, id: LeaseId) -> Result<()> {
        match self.send_revocation(Kind::Read, id).await {
            Ok(_) => Ok(()),
            Err(Error::Refused(refusal)) if refusal.code == "unknown_lease" => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn send_revocation(&self, kind: Kind, id: LeaseId) -> Result<v1::LeaseRevokeResponse> {
        let request = v1::LeaseRevokeRequest { id: id.into() };
        self.0.pool.call(kind, request).await
    }

    /// Reads a lease. The response's `lease` is absent if the lease doesn't exist.
    pub async fn get(&self, id: LeaseId) -> Result<v1::LeaseGetResponse> {
        let request = v1::LeaseGetRequest { id: id.into(), consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Reads all leases page by page, ordered by id.
    pub async fn list(&self) -> Result<Vec<v1::LeaseInfo>> {
        let mut leases: Vec<v1::LeaseInfo> = Vec::new();
        loop {
            let request = v1::LeaseListRequest {
                after: leases.last().map(|last| last.id.clone()).unwrap_or_default(),
                consistency: self.0.consistency(),
                ..v1::LeaseListRequest::default()
            };
            let page: v1::LeaseListResponse = self.0.pool.call(Kind::Read, request).await?;
            leases.extend(page.leases);
            if !page.more {
                return Ok(leases);
            }
        }
    }
}

/// Reason for which a lease is no longer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseLost {
    /// The lease has ended, as the cluster reports, or this client has revoked it.
    Ended,
    /// No renewal succeeded for the whole time to live, so the lease may have expired.
    Unsure,
}

/// Time for which this client counts on a lease after a renewal. It is 1 % shorter than the time to live,
/// because the clocks of client and cluster may differ in speed and timers may fire late.
fn held_for(ttl: Duration) -> Duration {
    ttl.saturating_sub(ttl / 100)
}

/// State of a lease as this client knows it. It only ever increases: a lost lease is never held again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LeaseState {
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
    fn lost(self) -> Option<LeaseLost> {
        match self {
            Self::Held(_) => None,
            Self::Unsure => Some(LeaseLost::Unsure),
            Self::Ending | Self::Ended => Some(LeaseLost::Ended),
        }
    }
}

/// Lease state, shared by the renewal task and the clones of the lease.
#[derive(Clone, Debug)]
struct SharedLeaseState(watch::Sender<LeaseState>);

impl SharedLeaseState {
    fn new(until: Instant) -> Self {
        Self(watch::Sender::new(LeaseState::Held(until)))
    }

    /// Raises the state to `next`; a lower one changes nothing.
    fn advance_to(&self, next: LeaseState) {
        self.0.send_if_modified(|state| {
            let news = next > *state;
            *state = next.max(*state);
            news
        });
    }

    /// Current state. Also compares the clock with the expiry, because the renewal task may have been
    /// suspended together with the process.
    fn now(&self) -> LeaseState {
        self.0.send_if_modified(|state| {
            let is_over = matches!(state, LeaseState::Held(until) if *until <= Instant::now());
            if is_over {
                *state = LeaseState::Unsure;
            }
            is_over
        });
        *self.0.borrow()
    }

    async fn lost(&self) -> LeaseLost {
        let mut shared = self.0.subscribe();
        let lost = shared.wait_for(|state| state.lost().is_some()).await;
        // The sender is part of `self` and outlives the wait.
        lost.ok().and_then(|state| state.lost()).unwrap_or(LeaseLost::Ended)
    }
}

/// Lease that is renewed in the background. Clones share the lease. When the last clone is dropped, renewal
/// stops and the lease is revoked in the background, if a runtime and a server are available.
#[derive(Clone, Debug)]
pub struct Lease(Arc<LeaseInner>);

#[derive(Debug)]
struct LeaseInner {
    leases: Leases,
    id: LeaseId,
    shared: SharedLeaseState,
    renewal: JoinHandle<()>,
    /// Number of pending releases in each lock queue, by the name of the queue.
    returns: watch::Sender<BTreeMap<Bytes, usize>>,
}

impl Lease {
    fn keep(leases: Leases, id: LeaseId, ttl: Duration, sent: Instant) -> Self {
        let shared = SharedLeaseState::new(sent + held_for(ttl));
        let task = RenewalTask { leases: leases.clone(), id, ttl, confirmed: sent, shared: shared.clone() };
        Self(Arc::new(LeaseInner {
            leases,
            id,
            shared,
            renewal: tokio::spawn(task.run()),
            returns: watch::Sender::default(),
        }))
    }

    /// Id of the lease.
    pub fn id(&self) -> LeaseId {
        self.0.id
    }

    /// Returns the reason if the lease is no longer held, and `None` while it is. Compares the clock, so the
    /// answer is right immediately after the process was suspended.
    pub fn is_lost(&self) -> Option<LeaseLost> {
        self.0.shared.now().lost()
    }

    /// Waits until the lease is no longer held. Stop all work that depends on it then: another client may
    /// have taken over.
    ///
    /// The client notices this before the cluster passes on anything that was attached to the lease, as long
    /// as the clocks of both differ in speed by less than 1 %.
    pub async fn lost(&self) -> LeaseLost {
        self.0.shared.lost().await
    }

    /// Revokes the lease and removes everything attached to it. Clones see it as lost. The call may be
    /// repeated. If the future is dropped or fails, the lease is revoked in the background when the last
    /// clone is dropped.
    ///
    /// # Errors
    /// Those of every write. The lease then expires by itself.
    pub async fn revoke(self) -> Result<()> {
        self.0.shared.advance_to(LeaseState::Ending);
        self.0.renewal.abort();
        self.0.leases.end(self.0.id).await?;
        self.0.shared.advance_to(LeaseState::Ended);
        Ok(())
    }

    /// Marks the lease's place in this queue as being released, until the returned value is dropped.
    pub(crate) fn start_release(&self, queue: Bytes) -> PendingRelease {
        let begin = |returns: &mut BTreeMap<Bytes, usize>| *returns.entry(queue.clone()).or_default() += 1;
        self.0.returns.send_modify(begin);
        PendingRelease { lease: self.clone(), queue }
    }

    /// Waits until no place in this queue is being released.
    pub(crate) async fn wait_for_releases(&self, queue: &Bytes) {
        let mut returns = self.0.returns.subscribe();
        // The sender is part of this lease and outlives the wait.
        let _ = returns.wait_for(|returns| !returns.contains_key(queue)).await;
    }
}

/// Marks a place in a lock queue whose release has not been confirmed yet.
#[derive(Debug)]
pub(crate) struct PendingRelease {
    lease: Lease,
    queue: Bytes,
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        self.lease.0.returns.send_modify(|returns| {
            if let Entry::Occupied(mut count) = returns.entry(self.queue.clone()) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        });
    }
}

impl Drop for LeaseInner {
    fn drop(&mut self) {
        self.renewal.abort();
        let is_over = self.shared.now() == LeaseState::Ended;
        if let (false, Ok(runtime)) = (is_over, tokio::runtime::Handle::try_current()) {
            let leases = self.leases.clone();
            let id = self.id;
            runtime.spawn(async move { leases.end(id).await });
        }
    }
}

/// Background task that renews a lease.
struct RenewalTask {
    leases: Leases,
    id: LeaseId,
    ttl: Duration,
    /// Time at which the last confirmed renewal was sent. The lease is valid from then on for at least its
    /// time to live.
    confirmed: Instant,
    shared: SharedLeaseState,
}

impl RenewalTask {
    /// Renews the lease until it is lost.
    async fn run(mut self) {
        loop {
            sleep_until(self.confirmed + self.ttl / 3).await;
            // The timer may have fired late, for example after the machine was suspended.
            if self.shared.now().lost().is_some() {
                return;
            }
            let renewed = timeout_at(self.ends(), self.renew()).await;
            self.shared.advance_to(renewed.unwrap_or(LeaseState::Unsure));
        }
    }

    /// Time until which the lease is held without another renewal.
    fn ends(&self) -> Instant {
        self.confirmed + held_for(self.ttl)
    }

    /// Renews the lease once, retrying until it succeeds or the lease has ended.
    async fn renew(&mut self) -> LeaseState {
        loop {
            let sent = Instant::now();
            // An attempt at one server must leave time for the other servers.
            let left = self.ends().saturating_duration_since(sent);
            let caller = &self.leases.0;
            let leases = Leases(Caller {
                pool: caller.pool.within(left.min(caller.pool.deadline())),
                ..caller.clone()
            });
            match leases.renew(self.id).await {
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

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_expired_lease_is_never_held_again() {
        let shared = SharedLeaseState::new(Instant::now() + Duration::from_secs(10));
        advance(Duration::from_secs(9)).await;
        assert_eq!(shared.now().lost(), None);
        shared.advance_to(LeaseState::Held(Instant::now() + Duration::from_secs(10)));
        advance(Duration::from_secs(9)).await;
        assert_eq!(shared.now().lost(), None, "it was renewed");

        // Nothing has waited for the state or updated it.
        advance(Duration::from_secs(1)).await;
        assert_eq!(shared.now().lost(), Some(LeaseLost::Unsure));
        shared.advance_to(LeaseState::Held(Instant::now() + Duration::from_secs(10)));
        assert_eq!(shared.now().lost(), Some(LeaseLost::Unsure));
        assert_eq!(shared.lost().await, LeaseLost::Unsure);
        shared.advance_to(LeaseState::Ended);
        assert_eq!(shared.now().lost(), Some(LeaseLost::Ended));
    }
}
