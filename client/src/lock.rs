//! Locks and elections. Waiting clients are served in order, and each holder gets a fencing number.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, stream};
use spine_proto::v1;
use tokio::time::{timeout, timeout_at};
use tonic::{Request, Status, transport::Channel};

use crate::{
    error::{Error, Failure, Kind, Result, Retry},
    lease::{Lease, LeaseLost},
    pool::{Caller, OpenStream, ServerRotation},
    queue::{QueueKind, QueuePlace, elections},
};

/// Time to live of the lease that a lock creates if none is given.
const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// Longest silence of an observed stream before another server is asked. Servers send a message at least
/// every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Lock that is not taken yet; see [`crate::Client::lock`].
#[derive(Clone, Debug)]
#[must_use = "a lock is taken by acquire"]
pub struct Lock {
    caller: Caller,
    name: Bytes,
    ttl: Duration,
    lease: Option<Lease>,
    wait: Option<Duration>,
}

impl Lock {
    pub(crate) fn new(caller: Caller, name: Bytes) -> Self {
        Self { caller, name, ttl: TTL_DEFAULT, lease: None, wait: None }
    }

    /// Sets the time after which the lock is released if this process is gone. Default: 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Ties the lock to this lease, with which it ends. Default: a new lease. A lease has one place in a
    /// queue, so two guards of one lock on one lease share a place. The lock is only taken again after an
    /// earlier release, even one in the background, is complete.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.lease = Some(lease.clone());
        self
    }

    /// Sets the longest time to wait for the lock. Default: unlimited.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Takes the lock, after all clients that asked earlier. Dropping the future gives up the place in the
    /// queue.
    ///
    /// # Errors
    /// [`Error::Deadline`] after [`wait`](Self::wait), [`Error::LeaseLost`], and those of every write.
    pub async fn acquire(self) -> Result<LockGuard> {
        let name = String::from_utf8_lossy(&self.name).into_owned();
        let guard = self.take().await?;
        guard.ok_or_else(|| Error::Deadline(format!("the lock {name:?} is held by others").into()))
    }

    /// Takes the lock if it is free.
    ///
    /// # Errors
    /// Those of every write.
    pub async fn try_acquire(self) -> Result<Option<LockGuard>> {
        self.wait(Duration::ZERO).take().await
    }

    /// Reads the current holder.
    pub async fn holder(&self) -> Result<v1::LockHolderResponse> {
        let request =
            v1::LockHolderRequest { name: self.name.clone(), consistency: self.caller.consistency() };
        self.caller.pool.call(Kind::Read, request).await
    }

    async fn take(self) -> Result<Option<LockGuard>> {
        let mut place =
            QueuePlace::new(self.caller, QueueKind::Lock, self.name, self.lease, self.ttl).await?;
        let fence = place.wait(&Bytes::new(), self.wait).await?;
        Ok(fence.map(|fence| LockGuard { place, fence }))
    }
}

/// Lock that is held. When the guard is dropped, the lock is released in the background, if a runtime and a
/// server are available.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    place: QueuePlace,
    fence: u64,
}

impl LockGuard {
    /// Fencing number, which is greater than that of every earlier holder. A holder that lost the lock may
    /// not know it yet, so the protected resource should reject requests with a lower number than it has
    /// seen.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Lease that the lock is tied to.
    pub fn lease(&self) -> &Lease {
        self.place.lease()
    }

    /// Waits until the lock is no longer held, like [`Lease::lost`].
    pub async fn lost(&self) -> LeaseLost {
        self.lease().lost().await
    }

    /// Releases the lock. If the future is dropped or fails, the release continues in the background.
    ///
    /// # Errors
    /// Those of every write. The lock is then released when its lease ends.
    pub async fn release(self) -> Result<()> {
        self.place.leave().await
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
    /// [`Error::Deadline`] after [`wait`](Self::wait), [`Error::LeaseLost`], and those of every write.
    pub async fn campaign(self, value: impl Into<Bytes>) -> Result<Leadership> {
        let Lock { caller, name, ttl, lease, wait } = self.lock;
        let shown = String::from_utf8_lossy(&name).into_owned();
        let mut place = QueuePlace::new(caller, QueueKind::Election, name, lease, ttl).await?;
        match place.wait(&value.into(), wait).await? {
            Some(fence) => Ok(Leadership { place, fence }),
            None => Err(Error::Deadline(format!("others lead {shown:?}").into())),
        }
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
            rotation: ServerRotation::new(self.lock.caller.pool.clone()),
            caller: self.lock.caller.clone(),
            name: self.lock.name.clone(),
            last: None,
            open: None,
        }
    }
}

/// Leadership of an election. When it is dropped, it is given up in the background, if a runtime and a server
/// are available.
#[derive(Debug)]
#[must_use = "the leadership is given up when this value is dropped"]
pub struct Leadership {
    place: QueuePlace,
    fence: u64,
}

impl Leadership {
    /// Fencing number, like [`LockGuard::fence`].
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Lease that the leadership is tied to.
    pub fn lease(&self) -> &Lease {
        self.place.lease()
    }

    /// Waits until the leadership is lost, like [`Lease::lost`].
    pub async fn lost(&self) -> LeaseLost {
        self.lease().lost().await
    }

    /// Changes the value that the leader publishes.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if this client no longer leads, and those of every write.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<()> {
        let request = v1::ProclaimRequest {
            name: self.place.name().clone(),
            lease: self.lease().id().into(),
            fence: self.fence,
            value: value.into(),
        };
        let pool = self.place.pool();
        let answer: v1::ProclaimResponse = pool.call(Kind::Write, request).await?;
        if answer.leads { Ok(()) } else { Err(Error::LeaseLost) }
    }

    /// Resigns. If the future is dropped or fails, this continues in the background.
    ///
    /// # Errors
    /// Those of every write. Another candidate then leads when the lease ends.
    pub async fn resign(self) -> Result<()> {
        self.place.leave().await
    }
}

/// Observer of an election.
#[derive(Debug)]
pub struct Observer {
    caller: Caller,
    name: Bytes,
    /// Last response that was returned.
    last: Option<v1::LeaderResponse>,
    /// Selects the server for the next stream.
    rotation: ServerRotation,
    /// Open stream, with the address of its server.
    open: Option<OpenStream<v1::LeaderResponse>>,
}

impl Observer {
    /// Waits for the next leader, or for the next value of the same leader. The first call returns the
    /// current one. `None` means that there is no leader. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Those that a retry can't resolve.
    pub async fn next(&mut self) -> Result<Option<v1::Place>> {
        loop {
            match self.step().await {
                Ok(Some(last)) => return Ok(last.leader),
                Ok(None) => {}
                Err(failure) if failure.retry == Retry::Safe => self.rotation.pause().await,
                Err(failure) => return Err(failure.error),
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

    /// Receives one message; `None` if it repeats the last one.
    async fn step(&mut self) -> Result<Option<v1::LeaderResponse>, Failure> {
        match self.receive().await {
            Ok(message) => {
                let last = self.last.replace(message.clone());
                let is_news = last.is_none_or(|last| last.leader != message.leader);
                Ok(is_news.then_some(message))
            }
            Err(failure) => {
                self.open = None;
                if failure.retry == Retry::Safe {
                    self.rotation.failed();
                }
                Err(failure)
            }
        }
    }

    /// Receives the next message, opening a stream if there is none.
    async fn receive(&mut self) -> Result<v1::LeaderResponse, Failure> {
        let Some(OpenStream { messages, server, .. }) = &mut self.open else {
            return self.begin().await;
        };
        let received = timeout(SILENCE_MAX, messages.message()).await;
        let received = received.map_err(|_| Failure::silence(Kind::Read, server))?;
        message(received, server)
    }

    /// Opens a stream. A server sends the current leader immediately, so a silent one counts as failed.
    async fn begin(&mut self) -> Result<v1::LeaderResponse, Failure> {
        let (connection, server, end) = self.rotation.take();
        let mut request = Request::new(v1::ObserveRequest { name: self.name.clone() });
        self.caller.pool.authorize(&mut request);
        let mut client = elections(Channel::clone(&connection));
        let opening = async {
            let mut open = client.observe(request).await?.into_inner();
            let first = open.message().await;
            Ok((open, first))
        };
        let opened = timeout_at(end, opening).await;
        let opened = opened.map_err(|_| Failure::silence(Kind::Read, &server))?;
        let (open, first) = opened.map_err(|status: Status| Failure::of(&status, Kind::Read, &server))?;
        let first = message(first, &server)?;
        self.open = Some(OpenStream::new(open, server, connection));
        self.rotation.served();
        Ok(first)
    }
}

fn message(
    received: Result<Option<v1::LeaderResponse>, Status>,
    server: &str,
) -> Result<v1::LeaderResponse, Failure> {
    match received {
        Ok(Some(message)) => Ok(message),
        Ok(None) => Err(Failure::silence(Kind::Read, server)),
        Err(status) => Err(Failure::of(&status, Kind::Read, server)),
    }
}
