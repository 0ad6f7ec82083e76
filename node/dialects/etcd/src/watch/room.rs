//! Room for the changes that a watch reads in one turn. A revision is sent whole, and one deletion may have any
//! number of keys.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use spine_core::limits::CHANGES_READ_MAX;

/// Memory of a change that is being delivered, without its key and values.
const CHANGE_BYTES: u64 = 512;
/// Number of changes that are read without a look at the memory: those of both groups in an ordinary turn.
const UNCOUNTED_CHANGES: u64 = 4 * CHANGES_READ_MAX as u64;

pub(super) struct ChangeRoom {
    changes_max: u64,
    wanted: Mutex<Wanted>,
}

#[derive(Default)]
struct Wanted {
    changes: u64,
    /// Watchers of the changes for which there was no room.
    left_out: BTreeSet<u64>,
}

/// Result of a turn that had too little room.
pub(super) struct Shortage {
    /// Memory with which the same changes can be read.
    pub(super) bytes: u64,
    pub(super) watchers: BTreeSet<u64>,
}

impl ChangeRoom {
    pub(super) fn new(reserved_bytes: u64) -> Self {
        Self { changes_max: UNCOUNTED_CHANGES + reserved_bytes / CHANGE_BYTES, wanted: Mutex::default() }
    }

    /// Counts a change, and returns true if there is room for it. Otherwise `add_watchers` is asked who misses it.
    pub(super) fn take(&self, add_watchers: impl FnOnce(&mut BTreeSet<u64>)) -> bool {
        let mut wanted = self.wanted.lock();
        wanted.changes += 1;
        let has_room = wanted.changes <= self.changes_max;
        if !has_room {
            add_watchers(&mut wanted.left_out);
        }
        has_room
    }

    pub(super) fn shortage(self) -> Option<Shortage> {
        let Wanted { changes, left_out } = self.wanted.into_inner();
        (changes > self.changes_max).then_some(Shortage { bytes: changes * CHANGE_BYTES, watchers: left_out })
    }
}
