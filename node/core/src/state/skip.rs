//! Skipping the index or the revision of a mirrored registry.
//!
//! A client that moves here brings the last number that it got there. If this cluster hasn't reached that
//! number, the client waits for it and misses the changes until then. If it has, the number means another
//! moment. So the counter continues far above the old registry's, and all smaller numbers count as outdated:
//! a revision is compacted, and every answer has a greater index.

use super::State;
use crate::{
    id::{Index, Revision},
    mirror::OldPosition,
    writer::Writer,
};

/// Distance to the old registry's counter after a skip. That registry goes on counting until the move ends.
const DISTANCE: u64 = 1_000_000_000;

impl State {
    pub(super) fn skip(&mut self, w: &mut Writer, position: OldPosition) {
        match position {
            OldPosition::Index(old) => {
                if let Some(next) = after_skip(old.0, self.index_floor().0, self.index.0) {
                    self.index = Index(next);
                    self.settings.index_floor = self.index;
                    w.index = self.index;
                }
            }
            OldPosition::Revision(old) => {
                if let Some(next) = after_skip(old.0, self.kv.compacted.0, self.kv.revision.0) {
                    self.kv.revision = Revision(next);
                    self.settings.revision_floor = Revision(next);
                    self.kv.compact(Revision(next)).expect("it is the newest revision, and above the floor");
                }
            }
        }
    }

    /// True if numbers were skipped since an earlier state. No event says so, and any waiter may have one of
    /// these numbers.
    pub fn has_skipped_since(&self, earlier: &Self) -> bool {
        let floors = |state: &Self| (state.settings.index_floor, state.settings.revision_floor);
        floors(self) != floors(earlier)
    }

    /// Index at which the indexes of a mirrored registry were skipped, or 0. Everything counts as changed
    /// then, although there is no event.
    pub(crate) fn index_floor(&self) -> Index {
        self.settings.index_floor
    }
}

/// Next value of a counter whose numbers below `floor` are outdated. `None` while half of the distance is
/// left: a skip ends all watches, so a restart of the mirror must not repeat it.
fn after_skip(old: u64, floor: u64, present: u64) -> Option<u64> {
    (floor <= old + DISTANCE / 2).then(|| (old + DISTANCE).max(present.saturating_add(1)))
}
