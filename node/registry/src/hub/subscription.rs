//! Subscriptions: waiters for keys that stay in the hub, while their intervals come and go.

use std::sync::{Arc, atomic::Ordering};

use spine_core::{Key, KeyRange, Revision, Topic};

use super::{Hub, RangeIndex, Ticket};
use crate::{
    access::AccessControl,
    memory::Reservation,
    registry::{Context, Error},
    view::View,
};

/// Waiter for changes of the intervals of many watchers, and for changes of rights. Waking it costs the same
/// for any number of them.
pub struct Subscription<'a> {
    ticket: Ticket<'a>,
    access: &'a Arc<AccessControl>,
    cx: Context,
    watchers: RangeIndex<()>,
    _memory: Reservation,
}

impl<'a> Subscription<'a> {
    pub(crate) fn new(hub: &'a Hub, access: &'a Arc<AccessControl>, cx: &Context) -> Result<Self, Error> {
        Ok(Self {
            ticket: hub.enroll(&[Topic::Governance])?,
            access,
            cx: cx.clone(),
            watchers: RangeIndex::default(),
            _memory: hub.memory().try_reserve_waiter()?,
        })
    }

    /// Adds the interval of a watcher. Returns the revision after which its changes wake the subscription.
    pub fn add(&mut self, watcher: u64, range: &KeyRange) -> Revision {
        let Ticket { hub, id, mark, .. } = &self.ticket;
        self.watchers.insert(range, watcher, ());
        let mut waiters = hub.waiters.lock();
        waiters.by_range.insert(range, *id, mark.clone());
        hub.newest().revision()
    }

    /// Removes the interval of a watcher.
    pub fn remove(&mut self, watcher: u64, range: &KeyRange) {
        self.watchers.remove(range, watcher);
        if !self.watchers.has(range) {
            self.ticket.hub.waiters.lock().by_range.remove(range, self.ticket.id);
        }
    }

    /// Calls `found` for each watcher whose interval contains the key.
    pub fn watchers_of(&self, key: &Key, mut found: impl FnMut(u64)) {
        self.watchers.containing(key, |watcher, ()| found(watcher));
    }

    /// Waits until something has changed since the last call of [`newest`](Self::newest).
    ///
    /// # Errors
    /// [`Error::ShuttingDown`].
    pub async fn changed(&mut self) -> Result<(), Error> {
        self.ticket.touched().await.map(drop)
    }

    /// Returns the newest view, and the revision up to which no interval has changed since the view of the
    /// last call.
    pub fn newest(&mut self) -> (View, Revision) {
        let Ticket { hub, mark, .. } = &self.ticket;
        // A publication holds this lock until all marks are set.
        let _publishing = hub.waiters.lock();
        let state = hub.newest();
        let quiet_through = match mark.first.swap(0, Ordering::AcqRel) {
            0 => state.revision(),
            _ => Revision(mark.revision_before.load(Ordering::Relaxed)),
        };
        (View::new(state, &self.cx, self.access), quiet_through)
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        for range in self.watchers.ranges() {
            self.ticket.hub.waiters.lock().by_range.remove(&range, self.ticket.id);
        }
    }
}
