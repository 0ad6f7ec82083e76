//! Division of a server's memory.

use std::{cmp::Reverse, fmt};

const MIB: u64 = 1 << 20;

/// Part of the reserve that doesn't grow with the limit: the program, its threads, and the buffers of the log.
const FIXED_BYTES: u64 = 64 * MIB;

/// Bytes of memory that a server may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryLimit(pub u64);

impl MemoryLimit {
    /// Smallest limit within which a server stays under any load. With less, it still runs a small state.
    pub const LEAST: Self = Self(256 * MIB);

    /// Smallest limit, in whole MiB, whose [`state_capacity`](Self::state_capacity) is `live_bytes`.
    fn for_state(live_bytes: u64) -> Self {
        Self((2 * (live_bytes + FIXED_BYTES)).next_multiple_of(MIB)).max(Self::LEAST)
    }

    /// Limit to advise for a state: it lets the state grow by half.
    pub fn advised_for(live_bytes: u64) -> Self {
        Self::for_state(live_bytes + live_bytes / 2)
    }

    /// Largest limit that a majority of these voters has. `None` stands for a voter that hasn't reported its
    /// limit, and counts as large, so that one small server lowers nothing.
    pub fn of_majority(voters: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        let mut limits: Vec<_> = voters.into_iter().collect();
        limits.sort_by_key(|limit| Reverse(limit.unwrap_or(Self(u64::MAX))));
        *limits.get(limits.len() / 2)?
    }

    /// Memory for the live part of the state. With a full state and a full past, a quarter is left for the pool.
    pub fn state_capacity(self) -> u64 {
        (self.0 / 2).saturating_sub(FIXED_BYTES).max(self.0 / 8)
    }

    /// Memory for old versions of keys.
    pub fn history(self) -> u64 {
        self.0 / 8
    }

    /// Memory that a state of this size leaves for everything else that is counted. `uncounted_bytes` is what the
    /// process has beyond all that is counted. A state that is too large leaves some room all the same, so that it
    /// can be read and deleted.
    pub(super) fn pool(self, state_bytes: u64, uncounted_bytes: u64) -> u64 {
        self.planned().saturating_sub(FIXED_BYTES.max(uncounted_bytes) + state_bytes).max(self.0 / 16)
    }

    /// Size of a process whose pool is full. The rest is for what grows before it is measured.
    pub(super) fn planned(self) -> u64 {
        self.0 - self.0 / 8
    }
}

/// The limit as `--memory-limit` takes it.
impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}MiB", self.0 / MIB)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_for_a_state_is_the_least_that_holds_it() {
        for live in [65 * MIB, 150_000_000, 4 << 30] {
            let limit = MemoryLimit::for_state(live);
            assert!(limit.state_capacity() >= live);
            assert!(MemoryLimit(limit.0 - MIB).state_capacity() < live);
        }
        assert_eq!(MemoryLimit::for_state(0), MemoryLimit::LEAST);
    }

    #[test]
    fn a_minority_of_the_voters_neither_lowers_nor_raises_the_limit() {
        let of = |limits: &[u64]| {
            let voters = limits.iter().map(|limit| (*limit > 0).then_some(MemoryLimit(*limit)));
            MemoryLimit::of_majority(voters).map_or(0, |limit| limit.0)
        };
        assert_eq!(
            [of(&[5]), of(&[9, 5]), of(&[1, 5, 5]), of(&[9, 5, 5]), of(&[1, 2, 8, 9])],
            [5, 5, 5, 5, 2]
        );
        assert_eq!([of(&[]), of(&[1, 0, 0]), of(&[1, 0, 5]), of(&[5, 0])], [0, 0, 5, 5]);
    }

    #[test]
    fn a_full_state_leaves_a_quarter_and_a_larger_one_a_sixteenth() {
        for limit in [256, 512, 24 << 10].map(|mib| MemoryLimit(mib * MIB)) {
            assert_eq!(limit.pool(limit.state_capacity() + limit.history(), 0), limit.0 / 4);
            assert_eq!(limit.pool(0, 0) - limit.pool(0, FIXED_BYTES + MIB), MIB);
            assert_eq!(limit.pool(limit.0, 0), limit.0 / 16);
        }
    }
}
