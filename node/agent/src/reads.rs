//! Order of the reads of the host's rows, and of the changes that pass through the agent. Nothing here blocks.
//!
//! The blocking query and the native calls read at the same time, and both publish. Indexes alone can't order
//! their results, because a new cluster has lower ones. So they count only between reads that overlap.

use spine_core::Index;

/// Position in the order of this agent's events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tick(u64);

/// Version of the rows that a read has returned.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Version {
    pub(super) node_created: Index,
    pub(super) index: u64,
}

#[derive(Default)]
pub(super) struct ReadOrder {
    now: Tick,
    /// End of the last change.
    changed: Tick,
    /// The published rows have every change that had ended before this.
    covered: Tick,
    published: Tick,
    version: Version,
}

impl ReadOrder {
    /// Returns a position after all earlier ones. A read takes one before it is sent.
    pub(super) fn tick(&mut self) -> Tick {
        self.now.0 += 1;
        self.now
    }

    /// Records the end of a request that may have added or removed a row.
    pub(super) fn record_change(&mut self) {
        self.changed = self.tick();
    }

    /// True if the published rows may lack a recorded change.
    pub(super) fn is_behind(&self) -> bool {
        self.covered < self.changed
    }

    pub(super) fn published_index(&self) -> u64 {
        self.version.index
    }

    /// Records the result of a read. Returns false if it may be older than the published one.
    pub(super) fn admit(&mut self, began: Tick, version: Version) -> bool {
        let overlaps = began < self.published;
        if overlaps && version.node_created != self.version.node_created {
            return false;
        }
        self.covered = self.covered.max(began);
        if overlaps && version.index < self.version.index {
            return false;
        }
        (self.published, self.version) = (self.tick(), version);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(node_created: u64, index: u64) -> Version {
        Version { node_created: Index(node_created), index }
    }

    #[test]
    fn a_lower_index_counts_only_from_a_read_that_began_later() {
        let mut order = ReadOrder::default();
        let [first, slow, of_other_cluster, blocking] = [(); 4].map(|()| order.tick());
        assert!(order.admit(first, version(1, 8)));
        assert!(!order.admit(slow, version(1, 7)));
        assert!(!order.admit(of_other_cluster, version(2, 50)));
        assert!(order.admit(blocking, version(1, 9)));
        let after_restore = order.tick();
        assert!(order.admit(after_restore, version(1, 3)));
    }

    #[test]
    fn only_a_read_that_began_after_a_change_is_known_to_have_it() {
        let mut order = ReadOrder::default();
        let before = order.tick();
        order.record_change();
        assert!(order.admit(before, version(1, 8)) && order.is_behind());
        let after = order.tick();
        assert!(order.admit(after, version(1, 9)) && !order.is_behind());
    }
}
