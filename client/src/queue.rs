//! Place in the queue of a lock or an election, from the first request to the release.
//!
//! A lease has one place in a queue. A request to release it may arrive late, so it names the fencing number
//! and can't release a place that was taken later. This requires that the later place has another number. So
//! the lease keeps a record of the places that are being released, and the client takes no new place before
//! they are gone.
//!
//! ```text
//!            request                 response
//!  Absent ─────────────► Requested ─────────────► Held(fence)
//!     ▲                      │ dropped: asks for      │ released,
//!     │                      ▼ the fencing number     ▼ or dropped
//!     └──────────────── release in progress ◄─────────┘
//! ```
//!
//! The lease records a release from its start to its end.

use std::time::Duration;

use bytes::Bytes;
use spine_proto::v1::{self, election_client::ElectionClient};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::{
    error::{Error, Kind, Result},
    lease::{Lease, Leases, PendingRelease},
    limits::DURATION_MAX,
    pool::{Caller, MESSAGE_BYTES_MAX, Pool, jittered, longer},
};

/// Longest time that one request waits at a server. The request is then repeated.
const WAIT_AT_ONCE: Duration = Duration::from_secs(30);

pub(crate) fn elections(channel: Channel) -> ElectionClient<Channel> {
    ElectionClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Kind of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum QueueKind {
    Lock,
    Election,
}

/// Place in a queue, taken or requested. It is released when this value is dropped.
#[derive(Debug)]
pub(crate) struct QueuePlace {
    handle: PlaceHandle,
    of: QueueKind,
    /// Set if the lease was created for this place alone and ends with it.
    own: bool,
    state: PlaceState,
    /// Set while the place is being released.
    pending_release: Option<PendingRelease>,
}

/// State of a place as this client knows it.
#[derive(Clone, Copy, Debug)]
enum PlaceState {
    /// No place.
    Absent,
    /// A request for a place got no response, so there may be one.
    Requested,
    /// Place with this fencing number.
    Held(u64),
}

/// Identity of a place, with the requests for it. A lease has one place in a queue.
#[derive(Clone, Debug)]
struct PlaceHandle {
    caller: Caller,
    name: Bytes,
    lease: Lease,
}

impl QueuePlace {
    pub(crate) async fn new(
        caller: Caller,
        of: QueueKind,
        name: Bytes,
        lease: Option<Lease>,
        ttl: Duration,
    ) -> Result<Self> {
        let own = lease.is_none();
        let lease = match lease {
            Some(lease) => lease,
            None => Leases::new(caller.clone()).grant(ttl).await?,
        };
        Ok(Self {
            handle: PlaceHandle { caller, name, lease },
            of,
            own,
            state: PlaceState::Absent,
            pending_release: None,
        })
    }

    /// Name of the queue.
    pub(crate) fn name(&self) -> &Bytes {
        &self.handle.name
    }

    /// Lease of the place.
    pub(crate) fn lease(&self) -> &Lease {
        &self.handle.lease
    }

    /// Connection pool.
    pub(crate) fn pool(&self) -> &Pool {
        &self.handle.caller.pool
    }

    /// Waits until the place is the first in the queue. Returns its fencing number, or `None` after a
    /// timeout.
    pub(crate) async fn wait(&mut self, value: &Bytes, wait: Option<Duration>) -> Result<Option<u64>> {
        let wait = wait.map(|wait| wait.min(DURATION_MAX));
        let until = wait.map(|wait| Instant::now() + wait);
        self.wait_for_earlier_releases(wait).await?;
        let mut pause = None;
        loop {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            let at_once = left.map_or(WAIT_AT_ONCE, |left| left.min(WAIT_AT_ONCE));
            self.state = PlaceState::Requested;
            let asked = tokio::select! {
                biased;
                _ = self.handle.lease.lost() => Err(Error::LeaseLost),
                asked = self.handle.ask(self.of, value, at_once) => asked,
            };
            let is_over = left.is_some_and(|left| left <= at_once);
            if let Ok((_, fence)) = asked {
                self.state = fence.map_or(PlaceState::Absent, PlaceState::Held);
            }
            match asked {
                Ok((true, Some(fence))) => return Ok(Some(fence)),
                Ok(_) if is_over => return Ok(None),
                Ok(_) => pause = None,
                Err(Error::LeaseLost) => {
                    self.state = PlaceState::Absent;
                    return Err(Error::LeaseLost);
                }
                // The place exists as long as its lease, so the request is repeated.
                Err(error) if is_transient(&error) && !is_over => {
                    let next = longer(pause);
                    pause = Some(next);
                    sleep(jittered(next)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until no earlier place of this lease is being released. The timeout is `wait`, and at least the
    /// deadline of a call.
    async fn wait_for_earlier_releases(&self, wait: Option<Duration>) -> Result<()> {
        let PlaceHandle { name, lease, .. } = &self.handle;
        let at_most = wait.map_or(Duration::MAX, |wait| wait.max(self.pool().deadline()));
        let returned = tokio::select! {
            biased;
            _ = lease.lost() => return Err(Error::LeaseLost),
            returned = timeout(at_most, lease.wait_for_releases(name)) => returned,
        };
        let name = String::from_utf8_lossy(name);
        returned.map_err(|_| {
            Error::Deadline(format!("the last place in {name:?} is still on its way back").into())
        })
    }

    /// Releases the place. If the future is dropped, the release continues in the background.
    pub(crate) async fn leave(mut self) -> Result<()> {
        if self.own {
            return self.handle.lease.clone().revoke().await;
        }
        if let PlaceState::Held(fence) = self.state {
            self.pending_release = Some(self.handle.start_release());
            self.handle.release(fence).await?;
            self.state = PlaceState::Absent;
        }
        Ok(())
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        // An own lease is revoked when it is dropped, which also removes the place.
        if self.own || matches!(self.state, PlaceState::Absent) {
            return;
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let place = self.handle.clone();
            let state = self.state;
            let pending = self.pending_release.take();
            let pending = pending.unwrap_or_else(|| place.start_release());
            runtime.spawn(async move {
                place.give_back(state).await;
                drop(pending);
            });
        }
    }
}

impl PlaceHandle {
    /// Requests the place, which may be repeated any number of times. Returns whether it is the first in the
    /// queue, and its fencing number; `None` if another call released it in the meantime.
    async fn ask(&self, of: QueueKind, value: &Bytes, wait: Duration) -> Result<(bool, Option<u64>)> {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        // One attempt gets half of the time, so that some is left for another server.
        let pool = self.caller.pool.within((wait + self.caller.pool.deadline()) * 2);
        let name = self.name.clone();
        let lease = self.lease.id().into();
        let asked = match of {
            QueueKind::Lock => {
                let request = v1::LockAcquireRequest { name, lease, wait_ms, keep_place: true };
                let asked = pool.call(Kind::Read, request).await;
                asked.map(|answer: v1::LockAcquireResponse| (answer.acquired, answer.place))
            }
            QueueKind::Election => {
                let request =
                    v1::CampaignRequest { name, lease, value: value.clone(), wait_ms, keep_place: true };
                let asked = pool.call(Kind::Read, request).await;
                asked.map(|answer: v1::CampaignResponse| (answer.elected, answer.place))
            }
        };
        match asked {
            Ok((is_first, place)) => Ok((is_first, place.map(|place| place.fence))),
            Err(Error::Refused(refusal)) if refusal.code == "unknown_lease" => Err(Error::LeaseLost),
            Err(error) => Err(error),
        }
    }

    /// Releases the place with this fencing number. The same request works for elections, whose queues are
    /// those of locks.
    async fn release(&self, fence: u64) -> Result<()> {
        let request =
            v1::LockReleaseRequest { name: self.name.clone(), lease: self.lease.id().into(), fence };
        let answer: Result<v1::LockReleaseResponse> = self.caller.pool.call(Kind::Read, request).await;
        answer.map(drop)
    }

    fn start_release(&self) -> PendingRelease {
        self.lease.start_release(self.name.clone())
    }

    /// Releases the place, retrying for as long as its lease lives.
    async fn give_back(&self, mut state: PlaceState) {
        let mut pause = None;
        loop {
            let tried = tokio::select! {
                biased;
                _ = self.lease.lost() => return,
                tried = self.try_give_back(&mut state) => tried,
            };
            match tried {
                Err(error) if is_transient(&error) => {
                    let next = longer(pause);
                    pause = Some(next);
                    sleep(jittered(next)).await;
                }
                Ok(()) | Err(_) => return,
            }
        }
    }

    /// Releases the place. If it is unknown whether there is one, a request for it returns its number first.
    /// A release without a number could remove a place that is taken later.
    async fn try_give_back(&self, state: &mut PlaceState) -> Result<()> {
        if matches!(state, PlaceState::Requested) {
            let (_, fence) = self.ask(QueueKind::Lock, &Bytes::new(), Duration::ZERO).await?;
            *state = fence.map_or(PlaceState::Absent, PlaceState::Held);
        }
        match *state {
            PlaceState::Held(fence) => self.release(fence).await,
            PlaceState::Absent | PlaceState::Requested => Ok(()),
        }
    }
}

/// Returns true if a repeated request may succeed.
fn is_transient(error: &Error) -> bool {
    matches!(
        error,
        Error::NoLeader
            | Error::Unknown(_)
            | Error::Deadline(_)
            | Error::Overloaded(_)
            | Error::Unreachable(_)
    )
}
