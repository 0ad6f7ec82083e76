//! Leases that are renewed in the background.

mod renewal;
mod revocation;
mod status;

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use spine_proto::v1;
use tokio::{runtime::Handle, sync::watch, task::JoinHandle, time::Instant};

pub(crate) use self::status::LeaseStatus;
use self::{
    renewal::RenewalTask,
    revocation::{PendingGrant, PendingRevocation},
    status::LeaseState,
};
use crate::{
    error::{Error, Kind, Result},
    pool::{Caller, Pool},
    queue::Claims,
    runtime,
};

/// Shortest time from a renewal until the holder of a lock is told, unless another renewal succeeds.
const WITHOUT_MARGIN_MIN: Duration = Duration::from_millis(500);
/// Shortest deadline of a renewal or a release in the background.
const BACKGROUND_DEADLINE_MIN: Duration = Duration::from_secs(1);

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
    /// The renewals are a task of the caller's tokio runtime. If that is stuck, idle or gone, the lease is
    /// lost.
    ///
    /// # Errors
    /// [`Error::Config`] outside of a tokio runtime, and those of every write. The call may always be
    /// repeated: a lease that it doesn't return is revoked in the background, or expires.
    pub async fn grant(&self, ttl: Duration) -> Result<Lease> {
        let holder = Handle::try_current().map_err(|_| {
            Error::Config("a lease needs a tokio runtime that renews it: grant it within one".to_owned())
        })?;
        let background = runtime::background()?;
        let id = LeaseId::draw();
        let request = v1::LeaseGrantRequest {
            id: id.into(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1),
            ..v1::LeaseGrantRequest::default()
        };
        let mut pending = PendingGrant { leases: self, background: &background, id: Some(id) };
        let granted = self.confirm_grant(id, request).await;
        pending.id.take_if(|_| granted.as_ref().err().is_none_or(Error::is_not_applied));
        drop(pending);
        let (sent, ttl_ms) = granted?;
        let ttl = Duration::from_millis(ttl_ms);
        let status = LeaseStatus::new(sent + held_for(ttl), background);
        let margin = watch::Sender::default();
        let renewal = RenewalTask {
            leases: self.for_background(),
            id,
            ttl,
            margin: margin.subscribe(),
            confirmed: sent,
            status: status.clone(),
        };
        let renewal = holder.spawn(renewal.run());
        let claims = Claims::default();
        let (leases, revocation) = (self.clone(), Mutex::default());
        Ok(Lease(Arc::new(LeaseInner { leases, id, ttl, margin, status, renewal, revocation, claims })))
    }

    /// Sends a grant. Returns an instant from which the lease is valid, and its time to live in milliseconds.
    async fn confirm_grant(&self, id: LeaseId, request: v1::LeaseGrantRequest) -> Result<(Instant, u64)> {
        let sent = Instant::now();
        // The id is new, so a repeated request finds the lease that the first attempt granted.
        match self.0.pool.call(Kind::Repeatable, request).await {
            Ok(granted) if sent.elapsed() < Duration::from_millis(granted.ttl_ms) / 2 => {
                return Ok((sent, granted.ttl_ms));
            }
            // A hung server has taken so long that the lease might count as lost before its first renewal.
            Ok(_) => {}
            Err(Error::Refused(refusal)) if refusal.code == "lease_exists" => {}
            Err(error) => return Err(error),
        }
        let left = self.0.pool.deadline().saturating_sub(sent.elapsed());
        let sent = Instant::now();
        let renewed = self.within(left).renew(id).await;
        Ok((
            sent,
            renewed.map_err(|error| error.into_unknown("a lease was granted, and ends by itself"))?.ttl_ms,
        ))
    }

    fn within(&self, deadline: Duration) -> Self {
        Self(Caller { pool: self.0.pool.within(deadline), ..self.0.clone() })
    }

    fn for_background(&self) -> Self {
        self.within(background_deadline(&self.0.pool))
    }

    /// Grants a lease with all options of the request message, such as the checks that it depends on. It
    /// isn't renewed automatically.
    pub async fn grant_with(&self, request: v1::LeaseGrantRequest) -> Result<v1::LeaseGrantResponse> {
        self.0.pool.call(Kind::Write, request).await
    }

    /// Renews a lease.
    ///
    /// # Errors
    /// [`Error::Refused`] with the code `unknown_lease` if the lease has ended, and those of every write. The
    /// call may always be repeated.
    pub async fn renew(&self, id: LeaseId) -> Result<v1::LeaseRenewResponse> {
        let request = v1::LeaseRenewRequest { id: id.into() };
        self.0.pool.call(Kind::Repeatable, request).await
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
        match self.send_revocation(Kind::Repeatable, id).await {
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
                after: leases.last().map_or_default(|last| last.id.clone()),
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

/// Reason for which a lease or a lock is no longer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseLost {
    /// The lease has ended, as the cluster reports, or this client has revoked it. For a lock also: its key
    /// was deleted. Another client may hold the lock already.
    Ended,
    /// No renewal succeeded for the whole time to live, so the lease may have expired. A lock reports this
    /// earlier, by its [margin](crate::Lock::margin).
    Unsure,
}

/// Time for which this client counts on a lease after a renewal. It is 1 % shorter than the time to live,
/// because the clocks of client and cluster may differ in speed and timers may fire late.
fn held_for(ttl: Duration) -> Duration {
    ttl.saturating_sub(ttl / 100)
}

/// Deadline of the calls that keep or end a lease or a place in the background. A short one that the caller
/// chose for one call could let all of them fail.
pub(crate) fn background_deadline(pool: &Pool) -> Duration {
    pool.deadline().max(BACKGROUND_DEADLINE_MIN)
}

/// Lease that is renewed in the background. Clones share the lease. When the last clone is dropped, on any
/// thread, renewal stops and the lease is revoked in the background.
#[derive(Clone, Debug)]
pub struct Lease(Arc<LeaseInner>);

#[derive(Debug)]
struct LeaseInner {
    leases: Leases,
    id: LeaseId,
    ttl: Duration,
    /// Largest margin that a lock on this lease has had.
    margin: watch::Sender<Duration>,
    status: LeaseStatus,
    renewal: JoinHandle<()>,
    /// Last revocation that was started in the background.
    revocation: Mutex<Option<JoinHandle<()>>>,
    claims: Claims,
}

impl Lease {
    /// Id of the lease.
    pub fn id(&self) -> LeaseId {
        self.0.id
    }

    /// Returns the reason if the lease is no longer held, and `None` while it is. Compares the clock, so the
    /// answer is right immediately after the process was suspended.
    pub fn is_lost(&self) -> Option<LeaseLost> {
        self.0.status.remaining().err()
    }

    /// Time for which the lease can't expire, even if no further renewal succeeds. It is counted from sending
    /// the last acknowledged renewal, and is zero once the lease is lost.
    pub fn remaining(&self) -> Duration {
        self.0.status.remaining().unwrap_or_default()
    }

    /// Waits until the lease is no longer held. Stop all work that depends on it then: another client may
    /// have taken over. The wait has its own timer, and works in any runtime and without one.
    ///
    /// The client notices this before the cluster passes on anything that was attached to the lease, as long
    /// as the clocks of both differ in speed by less than 1 %.
    pub async fn lost(&self) -> LeaseLost {
        self.0.status.lost().await
    }

    /// Revokes the lease and removes everything attached to it. Clones see it as lost. The call may be
    /// repeated. If the future is dropped or fails, the revocation continues in the background.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unknown`]. The lease then expires by itself at the latest.
    pub async fn revoke(self) -> Result<()> {
        self.end().await.map_err(|error| error.continued("the revocation"))
    }

    pub(crate) async fn end(&self) -> Result<()> {
        self.0.status.advance_to(LeaseState::Ending);
        self.0.renewal.abort();
        let _pending = PendingRevocation(&self.0);
        self.0.leases.end(self.0.id).await?;
        self.0.status.advance_to(LeaseState::Ended);
        Ok(())
    }

    /// Makes the renewals early enough for a lock with this margin, and returns the margin. Default: a fifth
    /// of the time to live.
    pub(crate) fn reserve_margin(&self, margin: Option<Duration>) -> Result<Duration> {
        let ttl = self.0.ttl;
        let margin = margin.unwrap_or(ttl / 5);
        if held_for(ttl).saturating_sub(margin) < WITHOUT_MARGIN_MIN {
            return Err(Error::Config(format!(
                "a margin of {margin:?} leaves no time to renew a lease of {ttl:?}: choose a longer time to live"
            )));
        }
        self.0.margin.send_modify(|largest| *largest = margin.max(*largest));
        Ok(margin)
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.0.ttl
    }

    pub(crate) fn status(&self) -> &LeaseStatus {
        &self.0.status
    }

    pub(crate) fn claims(&self) -> &Claims {
        &self.0.claims
    }
}

impl LeaseInner {
    fn revoke_in_background(&self) {
        let mut task = self.revocation.lock().unwrap_or_else(PoisonError::into_inner);
        if self.status.now() != LeaseState::Ended && task.as_ref().is_none_or(JoinHandle::is_finished) {
            let revoke =
                revocation::revoke(self.leases.for_background(), self.id, self.ttl, self.status.clone());
            *task = Some(self.status.background().spawn(revoke));
        }
    }
}

impl Drop for LeaseInner {
    fn drop(&mut self) {
        self.renewal.abort();
        self.status.advance_to(LeaseState::Ending);
        self.revoke_in_background();
    }
}
