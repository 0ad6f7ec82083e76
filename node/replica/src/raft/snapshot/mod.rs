//! Snapshots: transfer of the state to a follower, if the leader has already purged the log entries that it
//! needs next.
//!
//! The data is the state itself, an immutable value. So taking a snapshot costs nothing and blocks nothing.
//! openraft's snapshot builder builds nothing here: [`super::checkpoint`] writes checkpoints independently,
//! and openraft learns of the newest one so that it agrees to purge the log before it. A follower gets the
//! state that is applied when the transfer begins.
//!
//! ```text
//! leader                                             follower
//! SnapshotOffers: keeps the state at P and the log after P
//! send:    start (P, digest) ──────────────────────► stores the vote, removes conflicting entries at P
//!          ◄──────────────────────── received: n     has n chunks of an interrupted transfer
//!          chunks after n ─────────────────────────► appends them to a file (`spool`)
//!          ◄──────────────────────── received: …
//!          end ────────────────────────────────────► writes a durable checkpoint at P, verifies its rows
//!          ◄───────────────────────── done: vote     loads it (`install`), continues the log after P
//! entries after P
//! ```
//!
//! Three guarantees:
//!
//! - An interrupted transfer is resumed. When openraft asks for the snapshot again, [`SnapshotOffers`]
//!   returns the same state as long as it is in use, and the follower has kept the chunks that it received.
//! - A snapshot is never outdated on arrival, which would cause the next one. As long as a state is offered,
//!   the log after it is kept ([`SnapshotOffers::held`]).
//! - A follower holds two states only if its memory limit has room for them, or if something still holds
//!   the old one after [`OLD_STATE_WAIT_MAX`](crate::limits::OLD_STATE_WAIT_MAX).

mod install;
mod receive;
mod send;
mod spool;

use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::{LogIdOptionExt, RaftSnapshotBuilder, type_config::alias::SnapshotOf};
use parking_lot::Mutex;
use spine_registry::memory::{Budget, HeldState};
use tokio::time::Instant;

pub use self::spool::SpoolDirectory;
pub(super) use self::{install::install, receive::SnapshotReceiver, send::send, spool::Spool};
use super::{
    checkpoint::Checkpoints,
    state_machine::Applied,
    types::{SnapshotMeta, Types},
};

/// Time after which an unused state is no longer offered. A follower resumes an interrupted transfer within
/// seconds.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Content of a snapshot.
#[derive(Clone)]
pub(super) enum SnapshotData {
    /// State for a follower.
    Offered(Arc<KeptState>),
    /// Checkpoints of which the newest has a leader's state.
    Received(Checkpoints),
    /// No content, where openraft only needs the position.
    Omitted,
}

impl fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offered(kept) => write!(f, "state at index {}", kept.applied.state.index()),
            Self::Received(_) => f.write_str("newest checkpoint"),
            Self::Omitted => f.write_str("position alone"),
        }
    }
}

/// State that is kept for followers, and counted in the server's memory.
pub(super) struct KeptState {
    pub applied: Applied,
    _held: HeldState,
}

/// Snapshot builder that returns the log position and membership of an existing state.
#[derive(Clone, Debug)]
pub(super) struct ExistingSnapshot(pub SnapshotMeta);

impl RaftSnapshotBuilder<Types> for ExistingSnapshot {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotData>> {
        Ok(openraft::Snapshot { meta: self.0.clone(), snapshot: SnapshotData::Omitted })
    }
}

/// State that is offered to followers. Shared by the transfers and by the code that purges the log.
pub(super) struct SnapshotOffers {
    offer: Mutex<Option<Offer>>,
    is_open: AtomicBool,
    memory: Budget,
}

struct Offer {
    /// `None` once it is delivered. The log after it is still needed then.
    kept: Option<Arc<KeptState>>,
    index: u64,
    /// Last time that a follower has answered, or else the time of the offer. openraft asks again and again
    /// for a follower that is down, which must not keep an old state in memory.
    used: Instant,
    is_fetched: bool,
}

impl fmt::Debug for SnapshotOffers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotOffers").field(&self.held()).finish()
    }
}

impl SnapshotOffers {
    pub(super) fn new(memory: Budget) -> Self {
        Self { offer: Mutex::default(), is_open: AtomicBool::new(false), memory }
    }

    /// Begins to offer states. openraft also asks for a snapshot while it starts, and an offer of that state
    /// would keep all rows in memory that the replay of the log replaces.
    pub(super) fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    /// Returns the state to send to a follower. That is the offered one if the log, which begins after
    /// `purged`, continues it. Otherwise `newest` is offered from now on. `None` before [`open`](Self::open).
    pub(super) fn offer(&self, newest: &Applied, purged: Option<u64>) -> Option<Arc<KeptState>> {
        if !self.is_open.load(Ordering::Relaxed) {
            return None;
        }
        let mut offer = self.offer.lock();
        let goes_on = |offer: &Offer| offer.used.elapsed() <= OFFER_TIMEOUT && Some(offer.index) >= purged;
        if let Some(kept) = offer.as_ref().filter(|offer| goes_on(offer)).and_then(|offer| offer.kept.clone())
        {
            return Some(kept);
        }
        let kept = Arc::new(KeptState { applied: newest.clone(), _held: self.memory.keep(&newest.state) });
        let index = newest.position.index().unwrap_or(0);
        *offer = Some(Offer { kept: Some(kept.clone()), index, used: Instant::now(), is_fetched: false });
        Some(kept)
    }

    /// Stops keeping a state after its last transfer, unless that was interrupted and may be resumed.
    fn transfer_ended(&self, state: &Arc<KeptState>, is_delivered: bool) {
        // The offer has one reference, and each transfer another.
        let is_last = |kept: &Arc<KeptState>| Arc::ptr_eq(kept, state) && Arc::strong_count(kept) == 2;
        let mut offer = self.offer.lock();
        match offer.as_mut().filter(|offer| offer.kept.as_ref().is_some_and(is_last)) {
            Some(Offer { is_fetched: false, .. }) => *offer = None,
            Some(Offer { kept, .. }) if is_delivered => *kept = None,
            Some(_) | None => {}
        }
    }

    /// Drops the offer.
    pub(super) fn withdraw(&self) {
        let offer = self.offer.lock().take();
        // Freeing a state takes time, so the lock is released first.
        drop(offer);
    }

    /// Records that a follower is fetching the state.
    pub(super) fn in_use(&self) {
        if let Some(offer) = &mut *self.offer.lock() {
            offer.used = Instant::now();
            offer.is_fetched = true;
        }
    }

    /// Returns the log index of the offered state. The log after it must be kept. Drops an expired offer.
    pub(super) fn held(&self) -> Option<u64> {
        let mut offer = self.offer.lock();
        if offer.as_ref().is_some_and(|offer| offer.used.elapsed() > OFFER_TIMEOUT) {
            *offer = None;
        }
        Some(offer.as_ref()?.index)
    }
}

#[cfg(test)]
mod tests {
    use spine_core::State;
    use spine_storage::log::Position;

    use super::*;
    use crate::raft::wire;

    fn applied(index: u64) -> Applied {
        Applied {
            position: Some(wire::log_id(Position { term: 1, leader: 0, index })),
            membership: Arc::default(),
            state: State::new(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_same_state_is_offered_while_it_is_in_use_and_the_log_continues_it() {
        let offers = SnapshotOffers::new(Budget::unlimited());
        let offer = |newest, purged| offers.offer(&applied(newest), Some(purged))?.applied.position.index();
        assert_eq!((offer(5, 4), offers.held()), (None, None), "a start keeps no state");
        offers.open();
        assert_eq!(offer(10, 4), Some(10));
        assert_eq!(offer(20, 4), Some(10));
        assert_eq!(offers.held(), Some(10));
        assert_eq!(offer(20, 11), Some(20), "the log after the old one is gone");
        tokio::time::advance(OFFER_TIMEOUT / 2).await;
        offers.in_use();
        tokio::time::advance(OFFER_TIMEOUT / 2 + Duration::from_secs(1)).await;
        assert_eq!(offer(30, 11), Some(20));
        // Asking for it again has not prolonged it.
        tokio::time::advance(OFFER_TIMEOUT / 2).await;
        assert_eq!(offers.held(), None);
    }

    #[tokio::test]
    async fn a_state_is_kept_only_for_a_follower_that_fetches_it() {
        let offers = SnapshotOffers::new(Budget::unlimited());
        offers.open();
        let attempt = |newest| offers.offer(&applied(newest), None).unwrap();
        offers.transfer_ended(&attempt(5), false);
        assert_eq!(offers.held(), None, "the follower is down");
        let interrupted = attempt(10);
        offers.in_use();
        offers.transfer_ended(&interrupted, false);
        drop(interrupted);
        let transfers = [15, 20].map(attempt);
        let state = Arc::downgrade(&transfers[0]);
        for transfer in transfers {
            assert_eq!(attempt(30).applied.position.index(), Some(10));
            offers.transfer_ended(&transfer, true);
        }
        assert_eq!((state.strong_count(), offers.held()), (0, Some(10)));
    }
}
