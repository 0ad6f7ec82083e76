//! Responses that clients haven't taken yet: a limit for the time, and one for the bytes.
//!
//! ```text
//!  dialect ──► body ──► pieces ──► hyper ──► socket
//!                         │                    │
//!                         └───► Backlog ◄──────┘      one for each connection: has anything moved for 30 s?
//!                                  │
//!                           UnsentResponses           one for a server or an agent: who is closed if they are too large?
//! ```
//!
//! A piece counts until hyper drops it, wherever it waits: for the socket, or for the window of HTTP/2. A
//! connection without such pieces, such as that of an idle watch, has no limit here.
//!
//! A short response changes a few atomic numbers of its own connection. It takes no lock, and sets no timer
//! unless it waits.

mod body;
mod ledger;
mod socket;

use std::{
    future::poll_fn,
    net::IpAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures::future::{AbortHandle, Abortable};
use tokio::time::{Instant, Sleep, sleep_until};

pub use self::{body::CountedBody, ledger::UnsentResponses, socket::WatchedSocket};
use super::clients::counted_address;
use crate::limits::{CONNECTION_UNSENT_BYTES, UNREAD_TIME_MAX};

/// Reason for which the server has closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CutOff {
    /// The client has taken nothing for too long.
    #[error("the client has read nothing for {UNREAD_TIME_MAX:?}")]
    Unread,
    /// Unsent responses take too many bytes.
    #[error("unsent responses have reached their limit, and this client has the most of them")]
    NoRoom,
}

impl CutOff {
    /// Name of the limit in metrics.
    pub(crate) fn limit(self) -> &'static str {
        match self {
            Self::Unread => "unread_time",
            Self::NoRoom => "unsent_bytes",
        }
    }
}

/// Everything that waits to be sent on one connection.
pub struct Backlog {
    server: Arc<UnsentResponses>,
    /// Address by which the client is counted. `None` stands for all clients of the Unix socket.
    client: Option<IpAddr>,
    /// Number of pieces that wait. A full socket counts as one.
    waiting: AtomicUsize,
    /// Bytes of the pieces that are within [`CONNECTION_UNSENT_BYTES`], and so unknown to `server`.
    own_bytes: AtomicUsize,
    opened: Instant,
    /// Milliseconds after `opened` at which the client last took something, or the first piece began to wait.
    moved_ms: AtomicU64,
    abort: AbortHandle,
}

impl Backlog {
    /// Runs the future that serves a connection, until it ends or its client is cut off.
    pub async fn watch<F: Future>(
        server: Arc<UnsentResponses>,
        client: Option<IpAddr>,
        serve: impl FnOnce(Arc<Self>) -> F,
    ) -> Result<F::Output, CutOff> {
        let (abort, registration) = AbortHandle::new_pair();
        let backlog = Arc::new(Self {
            server,
            client: client.map(counted_address),
            waiting: AtomicUsize::new(0),
            own_bytes: AtomicUsize::new(0),
            opened: Instant::now(),
            moved_ms: AtomicU64::new(0),
            abort,
        });
        let mut serving = pin!(Abortable::new(serve(backlog.clone()), registration));
        let mut timer: Option<Pin<Box<Sleep>>> = None;
        // A stream of HTTP/2 may add a piece without waking this task. The next ping does so in time.
        poll_fn(|cx| {
            if let Poll::Ready(served) = serving.as_mut().poll(cx) {
                return Poll::Ready(served.map_err(|_| CutOff::NoRoom));
            }
            while let Some(deadline) = backlog.deadline() {
                // A timer that ends too early is set again then, and not for each piece.
                let running = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
                if running.as_mut().poll(cx).is_pending() {
                    break;
                }
                if running.deadline() >= deadline {
                    return Poll::Ready(Err(CutOff::Unread));
                }
                timer = None;
            }
            Poll::Pending
        })
        .await
    }

    /// Time at which the client is cut off unless it takes something. `None` if nothing waits.
    fn deadline(&self) -> Option<Instant> {
        let is_waiting = self.waiting.load(Ordering::Acquire) > 0;
        is_waiting.then(|| {
            self.opened + Duration::from_millis(self.moved_ms.load(Ordering::Relaxed)) + UNREAD_TIME_MAX
        })
    }

    fn begin_wait(&self) {
        // The time is set first, so that nobody sees a waiting piece together with the time of an earlier
        // one.
        if self.waiting.load(Ordering::Acquire) == 0 {
            self.moved();
        }
        self.waiting.fetch_add(1, Ordering::Release);
    }

    fn end_wait(&self) {
        self.waiting.fetch_sub(1, Ordering::Release);
    }

    fn moved(&self) {
        let now = u64::try_from(self.opened.elapsed().as_millis()).expect("no connection lasts that long");
        self.moved_ms.store(now, Ordering::Relaxed);
    }

    /// Counts bytes as the connection's own, if there is room for them.
    fn take_own(&self, bytes: usize) -> bool {
        let added = |own: usize| Some(own + bytes).filter(|sum| *sum <= CONNECTION_UNSENT_BYTES);
        self.own_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, added).is_ok()
    }
}

#[cfg(test)]
mod tests;
