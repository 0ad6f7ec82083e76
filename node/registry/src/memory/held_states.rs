//! States that readers hold while newer ones are published.
//!
//! A held state costs the rows that the newest state has dropped since. Those are at most its own size, and at
//! most what was freed since it was published. Several held states share them, so together they cost no more
//! than what was freed since the oldest one.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::SetOnce;

/// Key of a held state. The oldest is the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HeldKey {
    /// Count of freed bytes at the time of the state.
    pub(super) freed_before: i64,
    pub(super) number: u64,
}

#[derive(Debug, Default)]
pub(super) struct HeldStates {
    /// Size of each state, and the signal that tells its reader to end.
    states: BTreeMap<HeldKey, (u64, Arc<SetOnce<()>>)>,
    sizes: u64,
}

impl HeldStates {
    pub(super) fn insert(&mut self, key: HeldKey, size: u64, evicted: Arc<SetOnce<()>>) {
        self.sizes += size;
        self.states.insert(key, (size, evicted));
    }

    pub(super) fn remove(&mut self, key: HeldKey) {
        if let Some((size, _)) = self.states.remove(&key) {
            self.sizes -= size;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.states.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    /// Memory that only these states keep in use, when the count of freed bytes is `freed`.
    pub(super) fn bytes(&self, freed: i64) -> u64 {
        let since = |(oldest, _): (&HeldKey, _)| u64::try_from(freed - oldest.freed_before).unwrap_or(0);
        self.states.first_key_value().map_or(0, since).min(self.sizes)
    }

    /// Tells the readers of the oldest states to end, until the rest cost at most `bytes_max`.
    pub(super) fn evict_down_to(&mut self, bytes_max: u64, freed: i64) {
        while self.bytes(freed) > bytes_max
            && let Some((_, (size, evicted))) = self.states.pop_first()
        {
            self.sizes -= size;
            let _ = evicted.set(());
        }
    }
}
