//! Replacement of the state on a server that has no memory for two.

use std::sync::Arc;

use parking_lot::{MutexGuard, RwLockWriteGuard};
use spine_core::State;

use super::{Hub, Waiters, Woken};

/// Exclusive access to a hub. Each thread that asks the hub for anything blocks until this is dropped, so
/// nobody sees the time between two states.
pub struct Pause<'a> {
    hub: &'a Hub,
    newest: RwLockWriteGuard<'a, Option<Arc<State>>>,
    waiters: MutexGuard<'a, Waiters>,
}

impl Hub {
    /// Stops all readers. The caller must not wait for any task meanwhile, because its thread may be blocked.
    pub fn pause(&self) -> Pause<'_> {
        // The order in which a publication takes them.
        let waiters = self.waiters.lock();
        Pause { hub: self, newest: self.newest.write(), waiters }
    }
}

impl Pause<'_> {
    /// Returns true if a reader still holds a state, so that the hub can't free it.
    pub fn is_state_held(&self) -> bool {
        self.newest.as_ref().is_some_and(|state| Arc::strong_count(state) > 1)
            || self.hub.memory.holds_states()
    }

    /// Drops the state, and only then loads the next one. Waiters are woken as by [`Hub::replace`].
    ///
    /// # Errors
    /// The error of `load`. The hub then has no state, and its node must end. Like a poisoned lock, it panics
    /// for each further reader: any state in place of the lost one would be taken for data.
    pub fn replace<E>(self, load: impl FnOnce() -> Result<State, E>) -> Result<(), E> {
        let Self { hub, mut newest, waiters } = self;
        let before = newest.take().expect(super::STATE_LOST);
        let (mut woken, first) = (Woken::after(&before), before.index().next());
        drop(before);
        let state = load()?;
        hub.memory.replace(&state);
        *newest = Some(Arc::new(state));
        waiters.all().for_each(|mark| woken.touch(mark, first));
        drop((newest, waiters));
        Ok(())
    }
}
