//! Locks and elections. Waiting clients are served in order, and each holder gets a fencing number.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, stream};
use spine_proto::v1;

use crate::{
    error::{Error, Kind, Result},
    lease::{Lease, LeaseLost, Leases},
    pool::{Caller, MessageTiming, Received, ResumedStream},
    queue::{Holding, Patience, QueueKind, QueuePlace},
    runtime::anywhere,
};

/// Time to live of the lease that a lock creates if none is given.
const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// Servers send the current leader at once, and then a message at least every 10 s.
const TIMING: MessageTiming = MessageTiming { begins_at_once: true, silence_max: Duration::from_secs(20) };

/// Lock that is not taken yet; see [`crate::Client::lock`].
#[derive(Clone, Debug)]
#[must_use = "a lock is taken by acquire"]
pub struct Lock {
    caller: Caller,
    name: Bytes,
    ttl: Duration,
    margin: Option<Duration>,
    lease: Option<Lease>,
    wait: Option<Duration>,
}

impl Lock {
    pub(crate) fn new(caller: Caller, name: Bytes) -> Self {
        Self { caller, name, ttl: TTL_DEFAULT, margin: None, lease: None, wait: None }
    }

    /// Sets the time after which the lock is released if this process is gone. Default: 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets the time that the holder needs to stop its work. If renewals fail, [`LockGuard::lost`] returns this
    /// long before another client can get the lock. Default: a fifth of the lease's time to live. The rest of
    /// that time is for renewals, and must be more than half a second.
    pub fn margin(mut self, margin: Duration) -> Self {
        self.margin = Some(margin);
        self
    }

    /// Ties the lock to this lease, with which it ends. Default: a new lease. A lease has one place in a
    /// queue, so two guards of one lock on one lease share a place, and the last one releases it. The lock is
    /// only taken again after an earlier release, even one in the background, is complete.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.lease = Some(lease.clone());
        self
    }

    /// Sets the longest time to wait for the lock. Default: unlimited. If servers don't answer, the call ends
    /// at most 2 s after this time, or after the client's deadline if that is longer.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Takes the lock, after all clients that asked earlier. Dropping the future gives up the place in the
    /// queue.
    ///
    /// # Errors
    /// [`Error::Deadline`] after [`wait`](Self::wait), [`Error::LeaseLost`], and those of every write. After
    /// [`Error::Unknown`] a place in the queue may remain, which the client releases in the background.
    pub async fn acquire(self) -> Result<LockGuard> {
        let name = String::from_utf8_lossy(&self.name).into_owned();
        let guard = self.take(QueueKind::Lock).await?.map(LockGuard);
        guard.ok_or_else(|| Error::Deadline(format!("the lock {name:?} is held by others").into()))
    }

    /// Takes the lock if it is free.
    ///
    /// # Errors
    /// Those of every write.
    pub async fn try_acquire(self) -> Result<Option<LockGuard>> {
        Ok(self.wait(Duration::ZERO).take(QueueKind::Lock).await?.map(LockGuard))
    }

    /// Reads the current holder.
    pub async fn holder(&self) -> Result<v1::LockHolderResponse> {
        let request =
            v1::LockHolderRequest { name: self.name.clone(), consistency: self.caller.consistency() };
        self.caller.pool.call(Kind::Read, request).await
    }

    async fn take(self, kind: QueueKind) -> Result<Option<Holding>> {
        let Self { caller, name, ttl, margin, lease, wait } = self;
        let patience = Patience::new(wait, caller.pool.deadline());
        let owns_lease = lease.is_none();
        let lease = match lease {
            Some(lease) => lease,
            None => Leases::new(caller.clone()).grant(ttl).await?,
        };
        let margin = lease.reserve_margin(margin)?;
        let place = QueuePlace::new(caller.pool, name, lease, owns_lease, margin);
        anywhere(Box::pin(place.take(kind, patience))).await
    }
}

/// Lock that is held. When the guard is dropped, on any thread, the lock is released in the background. A
/// program that is about to exit calls [`release`](Self::release) instead.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard(Holding);

impl LockGuard {
    /// Fencing number, which is greater than that of every earlier holder. A holder that lost the lock may
    /// not know it yet, so the protected resource should reject requests with a lower number than it has
    /// seen.
    pub fn fence(&self) -> u64 {
        self.0.fencing_number
    }

    /// Lease that the lock is tied to.
    pub fn lease(&self) -> &Lease {
        self.0.place.lease()
    }

    /// Waits until the holder must stop its work. The wait has its own timer, and works in any runtime and
    /// without one.
    ///
    /// - [`LeaseLost::Unsure`]: renewals fail. The holder has the [margin](Lock::margin) to stop.
    /// - [`LeaseLost::Ended`]: the lock's key was deleted, or its lease has ended. Another client may hold the
    ///   lock already.
    ///
    /// A lost guard stays lost. Drop it, so that the next client gets the lock.
    pub async fn lost(&self) -> LeaseLost {
        self.0.lost().await
    }

    /// Returns the reason if [`lost`](Self::lost) would return at once.
    pub fn is_lost(&self) -> Option<LeaseLost> {
        self.0.is_lost()
    }

    /// Time in which no other client can get the lock, unless somebody deletes its key or revokes its lease.
    /// It includes the margin, so after [`lost`](Self::lost) it is the time that is left to stop.
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// Releases the lock, unless another guard shares its place. If the future is dropped or fails, the release
    /// continues in the background.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unknown`]. The lock is released when its lease ends at the latest.
    pub async fn release(self) -> Result<()> {
        anywhere(self.0.place.leave()).await
    }
}

impl From<&LockGuard> for v1::HeldLock {
    fn from(guard: &LockGuard) -> Self {
        guard.0.held()
    }
}

/// Election; see [`crate::Client::election`].
#[derive(Clone, Debug)]
#[must_use]
pub struct Election {
    lock: Lock,
}

impl Election {
    pub(crate) fn new(caller: Caller, name: Bytes) -> Self {
        Self { lock: Lock::new(caller, name) }
    }

    /// Sets the time after which another candidate leads if this process is gone. Default: 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.lock = self.lock.ttl(ttl);
        self
    }

    /// Sets the time that the leader needs to stop its work, like [`Lock::margin`].
    pub fn margin(mut self, margin: Duration) -> Self {
        self.lock = self.lock.margin(margin);
        self
    }

    /// Ties the leadership to this lease. Default: a new lease.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.lock = self.lock.lease(lease);
        self
    }

    /// Sets the longest time to wait for the leadership. Default: unlimited.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.lock = self.lock.wait(wait);
        self
    }

    /// Waits to become the leader, after all candidates that asked earlier. `value` is published by the
    /// leader, such as its address. Dropping the future gives up the place in the queue.
    ///
    /// # Errors
    /// Those of [`Lock::acquire`].
    pub async fn campaign(self, value: impl Into<Bytes>) -> Result<Leadership> {
        let name = String::from_utf8_lossy(&self.lock.name).into_owned();
        let leadership = self.lock.take(QueueKind::Election(value.into())).await?.map(Leadership);
        leadership.ok_or_else(|| Error::Deadline(format!("others lead {name:?}").into()))
    }

    /// Reads the current leader. The response's `leader` is absent if there is none.
    pub async fn leader(&self) -> Result<v1::LeaderResponse> {
        let request =
            v1::LeaderRequest { name: self.lock.name.clone(), consistency: self.lock.caller.consistency() };
        self.lock.caller.pool.call(Kind::Read, request).await
    }

    /// Observes the current leader and each change. If the server fails, the observer continues at another
    /// one.
    pub fn observe(&self) -> Observer {
        Observer {
            request: v1::ObserveRequest { name: self.lock.name.clone() },
            last: None,
            messages: ResumedStream::new(self.lock.caller.pool.clone(), TIMING),
        }
    }
}

/// Leadership of an election. When it is dropped, on any thread, it is given up in the background.
#[derive(Debug)]
#[must_use = "the leadership is given up when this value is dropped"]
pub struct Leadership(Holding);

impl Leadership {
    /// Fencing number, like [`LockGuard::fence`].
    pub fn fence(&self) -> u64 {
        self.0.fencing_number
    }

    /// Lease that the leadership is tied to.
    pub fn lease(&self) -> &Lease {
        self.0.place.lease()
    }

    /// Waits until the leader must stop its work, like [`LockGuard::lost`].
    pub async fn lost(&self) -> LeaseLost {
        self.0.lost().await
    }

    /// Returns the reason if [`lost`](Self::lost) would return at once.
    pub fn is_lost(&self) -> Option<LeaseLost> {
        self.0.is_lost()
    }

    /// Time in which no other candidate can lead, like [`LockGuard::remaining`].
    pub fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    /// Changes the value that the leader publishes.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if this client no longer leads, and those of every write.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<()> {
        let request = v1::ProclaimRequest {
            name: self.0.place.name().clone(),
            lease: self.lease().id().into(),
            fence: self.0.create_revision,
            value: value.into(),
        };
        let pool = self.0.place.pool();
        let answer: v1::ProclaimResponse = pool.call(Kind::Write, request).await?;
        if answer.leads { Ok(()) } else { Err(Error::LeaseLost) }
    }

    /// Resigns. If the future is dropped or fails, this continues in the background.
    ///
    /// # Errors
    /// Those of [`LockGuard::release`].
    pub async fn resign(self) -> Result<()> {
        anywhere(self.0.place.leave()).await
    }
}

impl From<&Leadership> for v1::HeldLock {
    fn from(leadership: &Leadership) -> Self {
        leadership.0.held()
    }
}

/// Observer of an election.
#[derive(Debug)]
pub struct Observer {
    request: v1::ObserveRequest,
    /// Last response that was returned.
    last: Option<v1::LeaderResponse>,
    messages: ResumedStream<v1::LeaderResponse>,
}

impl Observer {
    /// Waits for the next leader, or for the next value of the same leader. The first call returns the
    /// current one. `None` means that there is no leader. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Those that a retry can't resolve.
    pub async fn next(&mut self) -> Result<Option<v1::Place>> {
        loop {
            let (Received::First(message) | Received::Further(message)) =
                self.messages.next(|| self.request.clone()).await?;
            if self.last.replace(message.clone()).is_none_or(|last| last.leader != message.leader) {
                return Ok(message.leader);
            }
        }
    }

    /// Converts the observer into a [`Stream`], which ends with its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Option<v1::Place>>> {
        stream::unfold(Some(self), |this| async move {
            let mut this = this?;
            match this.next().await {
                Ok(leader) => Some((Ok(leader), Some(this))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }
}
