//! Reason why a node waits at its start, for `/readyz`, systemd and the log.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peer::PeerTls;

/// Reason why a node waits at its start, for status requests. Clones share it.
#[derive(Clone, Default)]
pub struct WaitStatus {
    wait: Arc<Mutex<CurrentWait>>,
    /// Fault of this machine that explains every wait.
    cause: Arc<Mutex<Option<Arc<str>>>>,
    peer_tls: Arc<OnceLock<Arc<PeerTls>>>,
}

#[derive(Default)]
struct CurrentWait {
    reason: Option<Arc<str>>,
    missing_since: Option<Instant>,
    lacks_quorum: bool,
}

impl WaitStatus {
    /// Reason why the node waits at this moment, if it does.
    pub fn now(&self) -> Option<Arc<str>> {
        let reason = self.wait.lock().reason.clone()?;
        Some(
            self.cause
                .lock()
                .as_ref()
                .map_or_else(|| reason.clone(), |cause| format!("{cause}; {reason}").into()),
        )
    }

    /// Sets or clears a fault of this machine that explains the wait. The quorum may be intact then.
    pub fn set_cause(&self, cause: Option<Arc<str>>) {
        *self.cause.lock() = cause;
    }

    /// Time for which too few of the other servers have answered; `None` if enough do.
    pub fn missing_for(&self) -> Option<Duration> {
        self.wait.lock().missing_since.map(|since| since.elapsed())
    }

    /// Records that the node waits, although the other servers answer.
    pub fn set(&self, reason: impl Into<Arc<str>>) {
        *self.wait.lock() = CurrentWait { reason: Some(reason.into()), ..CurrentWait::default() };
    }

    /// Records that the node waits for other servers that don't answer.
    pub fn set_missing(&self, reason: impl Into<Arc<str>>) {
        let mut wait = self.wait.lock();
        wait.reason = Some(reason.into());
        wait.missing_since.get_or_insert_with(Instant::now);
    }

    /// Returns true if the node waits for the other voters of its cluster. One that waits for the founding of
    /// its cluster, or catches up with a leader, has lost no quorum.
    pub fn lacks_quorum(&self) -> bool {
        self.wait.lock().lacks_quorum && self.cause.lock().is_none()
    }

    /// Records that the missing servers are voters. That lasts until the next [`set`](Self::set).
    pub fn set_lacks_quorum(&self) {
        self.wait.lock().lacks_quorum = true;
    }

    /// TLS with the peers, as soon as the node has read its certificates. A wrong or expired one may be the
    /// reason for the wait, so they must be replaceable before the node runs.
    pub fn peer_tls(&self) -> Option<&PeerTls> {
        self.peer_tls.get().map(|tls| &**tls)
    }

    pub(super) fn set_peer_tls(&self, tls: Arc<PeerTls>) {
        self.peer_tls.get_or_init(|| tls);
    }

    pub(super) fn clear(&self) {
        *self.wait.lock() = CurrentWait::default();
    }
}

impl fmt::Debug for WaitStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("WaitStatus").field(&self.now()).finish()
    }
}
