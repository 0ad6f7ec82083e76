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
//!          chunks after n ─────────────────────────► builds the state from them
//!          ◄──────────────────────── received: …
//!          end ────────────────────────────────────► compares the digest, writes a durable checkpoint at P
//!          ◄───────────────────────── done: vote     publishes the state, continues the log after P
//! entries after P
//! ```
//!
//! Two guarantees:
//!
//! - An interrupted transfer is resumed. When openraft asks for the snapshot again, [`SnapshotOffers`]
//!   returns the same state as long as it is in use, and the follower has kept the chunks that it received.
//! - A snapshot is never outdated on arrival, which would cause the next one. As long as a state is offered,
//!   the log after it is kept ([`SnapshotOffers::held`]).

mod receive;
mod send;

use std::{fmt, io, time::Duration};

use openraft::{LogIdOptionExt, RaftSnapshotBuilder, type_config::alias::SnapshotOf};
use parking_lot::Mutex;
use spine_core::State;
use tokio::time::Instant;

pub(super) use self::{receive::SnapshotReceiver, send::send};
use super::{
    state_machine::Applied,
    types::{SnapshotMeta, Types},
};

/// Time after which an unused state is no longer offered. A follower resumes an interrupted transfer within
/// seconds.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Content of a snapshot.
#[derive(Clone)]
pub(super) struct SnapshotData(pub Box<State>);

impl fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "state at index {}", self.0.index())
    }
}

/// Snapshot builder that returns an existing state.
#[derive(Clone, Debug)]
pub(super) struct ExistingSnapshot {
    /// Log position and membership of the snapshot.
    pub meta: SnapshotMeta,
    /// State at that position, or a newer one.
    pub data: SnapshotData,
}

impl RaftSnapshotBuilder<Types> for ExistingSnapshot {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotData>> {
        Ok(openraft::Snapshot { meta: self.meta.clone(), snapshot: self.data.clone() })
    }
}

/// State that is offered to followers. Shared by the transfers and by the code that purges the log.
#[derive(Default)]
pub(super) struct SnapshotOffers(Mutex<Option<OfferedState>>);

struct OfferedState {
    applied: Applied,
    used: Instant,
}

impl fmt::Debug for SnapshotOffers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotOffers").field(&self.held()).finish()
    }
}

impl SnapshotOffers {
    /// Returns the state to send to a follower. That is the offered one if the log, which begins after
    /// `purged`, continues it. Otherwise `newest` is offered from now on.
    pub(super) fn offer(&self, newest: &Applied, purged: Option<u64>) -> Applied {
        let mut offer = self.0.lock();
        let goes_on = |offer: &OfferedState| {
            offer.used.elapsed() <= OFFER_TIMEOUT && offer.applied.position.index() >= purged
        };
        let applied = match offer.take().filter(goes_on) {
            Some(offer) => offer.applied,
            None => newest.clone(),
        };
        *offer = Some(OfferedState { applied: applied.clone(), used: Instant::now() });
        applied
    }

    /// Records that a follower is fetching the state.
    pub(super) fn in_use(&self) {
        if let Some(offer) = &mut *self.0.lock() {
            offer.used = Instant::now();
        }
    }

    /// Returns the log index of the offered state. The log after it must be kept. Drops an expired offer.
    pub(super) fn held(&self) -> Option<u64> {
        let mut offer = self.0.lock();
        if offer.as_ref().is_some_and(|offer| offer.used.elapsed() > OFFER_TIMEOUT) {
            *offer = None;
        }
        let offer = offer.as_ref()?;
        Some(offer.applied.position.index().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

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
        let offers = SnapshotOffers::default();
        assert_eq!(offers.held(), None);
        assert_eq!(offers.offer(&applied(10), Some(4)).position.index(), Some(10));
        assert_eq!(offers.offer(&applied(20), Some(4)).position.index(), Some(10));
        assert_eq!(offers.held(), Some(10));
        assert_eq!(
            offers.offer(&applied(20), Some(11)).position.index(),
            Some(20),
            "the log after the old one is gone"
        );
        tokio::time::advance(OFFER_TIMEOUT / 2).await;
        offers.in_use();
        tokio::time::advance(OFFER_TIMEOUT / 2 + Duration::from_secs(1)).await;
        assert_eq!(offers.held(), Some(20));
        tokio::time::advance(OFFER_TIMEOUT).await;
        assert_eq!(offers.held(), None);
    }
}
