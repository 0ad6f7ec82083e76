//! Claims of calls and guards on the places of one lease.
//!
//! A lease has one place in a queue, which all its waiting calls and guards share. The last claim releases
//! it. A request to release a place may arrive late, so it names the fencing number and can't release a place
//! that was taken later. This requires that the later place has another number. So no claim begins while a
//! release is in progress.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::{sync::watch, time::Instant};

/// Claims on the places of one lease, by the name of the queue. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claims(watch::Sender<BTreeMap<Bytes, QueueClaims>>);

#[derive(Debug, Default)]
struct QueueClaims {
    /// Fencing number of each claim that holds the lock; `None` for each that waits.
    claims: Vec<Option<u64>>,
    /// Knowledge that ended claims have left to the last one.
    inherited: PlaceRecord,
    /// Number of releases in progress.
    releases: usize,
    /// Start of the search for a place that a late request creates; `None` while nothing searches.
    search: Option<Instant>,
}

/// Knowledge of a place, from the requests for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PlaceRecord {
    /// Fencing number in the last response.
    pub(super) fence: Option<u64>,
    /// Set if a request failed since then, so that there may be a place with another number.
    pub(super) is_uncertain: bool,
    /// Set if a request got no response. It may still arrive, and create the place again.
    pub(super) has_late_request: bool,
}

impl PlaceRecord {
    fn merge(&mut self, other: Self) {
        self.fence = self.fence.max(other.fence);
        self.is_uncertain |= other.is_uncertain;
        self.has_late_request |= other.has_late_request;
    }
}

/// Release in progress. No claim on the place begins until this value is dropped.
#[derive(Debug)]
pub(super) struct PendingRelease {
    claims: Claims,
    name: Bytes,
    pub(super) record: PlaceRecord,
}

impl Claims {
    /// Begins a claim that waits, once no release is in progress.
    pub(super) async fn begin(&self, name: &Bytes) {
        let begin = |queue: &mut QueueClaims| (queue.releases == 0).then(|| queue.claims.push(None));
        while self.update(name, begin).is_none() {
            let is_released =
                |all: &BTreeMap<_, QueueClaims>| all.get(name).is_none_or(|one| one.releases == 0);
            // The sender is part of `self` and outlives the wait.
            let _ = self.0.subscribe().wait_for(is_released).await;
        }
    }

    /// Records that a claim that waited holds the lock.
    pub(super) fn hold(&self, name: &Bytes, fence: u64) {
        self.update(name, |queue| {
            queue.remove(None);
            queue.claims.push(Some(fence));
        });
    }

    /// Ends a claim. Returns the release of the place if it was the last one.
    pub(super) fn end(&self, name: &Bytes, held: Option<u64>, record: PlaceRecord) -> Option<PendingRelease> {
        self.update(name, |queue| {
            queue.remove(held);
            queue.inherited.merge(record);
            // A guard with an older number has lost its place, and has no claim on this one.
            let is_outdated = |claim: &Option<u64>| claim.is_some() && *claim < queue.inherited.fence;
            queue.claims.iter().all(is_outdated).then(|| self.start_release(name, queue))
        })
    }

    /// Starts a release if nothing claims the place.
    pub(super) fn release_unclaimed(&self, name: &Bytes) -> Option<PendingRelease> {
        self.update(name, |queue| queue.claims.is_empty().then(|| self.start_release(name, queue)))
    }

    /// Returns true if nothing claims a place in any queue.
    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().values().all(|queue| queue.claims.is_empty())
    }

    /// Begins a search for a place that a late request creates. It replaces the one before.
    pub(super) fn begin_search(&self, name: &Bytes, began: Instant) {
        self.update(name, |queue| queue.search = Some(began));
    }

    /// Returns true unless the search that began then was replaced.
    pub(super) fn is_searching(&self, name: &Bytes, began: Instant) -> bool {
        self.0.borrow().get(name).is_some_and(|queue| queue.search == Some(began))
    }

    /// Ends the search that began then.
    pub(super) fn end_search(&self, name: &Bytes, began: Instant) {
        self.update(name, |queue| queue.search.take_if(|search| *search == began));
    }

    fn start_release(&self, name: &Bytes, queue: &mut QueueClaims) -> PendingRelease {
        queue.releases += 1;
        PendingRelease {
            claims: self.clone(),
            name: name.clone(),
            record: std::mem::take(&mut queue.inherited),
        }
    }

    fn update<T>(&self, name: &Bytes, change: impl FnOnce(&mut QueueClaims) -> T) -> T {
        let mut result = None;
        self.0.send_modify(|all| {
            let queue = all.entry(name.clone()).or_default();
            result = Some(change(queue));
            if queue.claims.is_empty() && queue.releases == 0 && queue.search.is_none() {
                all.remove(name);
            }
        });
        result.expect("the closure has run")
    }
}

impl QueueClaims {
    fn remove(&mut self, claim: Option<u64>) {
        if let Some(at) = self.claims.iter().position(|other| *other == claim) {
            self.claims.swap_remove(at);
        }
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        self.claims.update(&self.name, |queue| queue.releases -= 1);
    }
}
