//! Comparison of this server's marks with those of its peers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use spine_core::Index;

use super::DigestAtIndex;
use crate::limits::DIGEST_MARKS_MAX;

/// Two marks of the same number that should be equal and are not. One of the two servers has applied
/// something else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Mark of this server.
    pub own: DigestAtIndex,
    /// Mark of the peer.
    pub theirs: DigestAtIndex,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { own, theirs } = self;
        write!(f, "here {own}, there {theirs}")
    }
}

/// Results of all comparisons so far.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    /// Index up to which the marks of each peer have been compared.
    compared: BTreeMap<u64, Index>,
    /// Differences, by the number of the mark and the peer.
    differing: BTreeMap<u64, BTreeMap<u64, Difference>>,
}

impl Comparison {
    /// Index up to which the marks of a peer have been compared.
    pub fn compared(&self, peer: u64) -> Index {
        self.compared.get(&peer).copied().unwrap_or_default()
    }

    /// Compares a peer's marks with this server's. Returns the differences that were not known yet.
    pub fn take(&mut self, peer: u64, own: &[DigestAtIndex], theirs: &[DigestAtIndex]) -> Vec<Difference> {
        let compared = self.compared(peer);
        let mut differences = Vec::new();
        for mark in theirs.iter().filter(|mark| mark.index > compared) {
            // Without a mark of its own this server can't compare: it was not running, or hasn't come that
            // far yet.
            let Ok(position) = own.binary_search_by_key(&mark.number(), DigestAtIndex::number) else {
                continue;
            };
            self.compared.insert(peer, mark.index);
            if own[position] != *mark {
                let difference = Difference { own: own[position], theirs: *mark };
                self.differing.entry(mark.number()).or_default().insert(peer, difference);
                differences.push(difference);
            }
        }
        while self.differing.len() > DIGEST_MARKS_MAX {
            self.differing.pop_first();
        }
        differences
    }

    /// Returns one difference at an index where most of the voters contradict this server, if there is such
    /// an index. `peers` are the other voters, `voters` is the number of all.
    pub(crate) fn contradicted(&self, peers: &BTreeSet<u64>, voters: usize) -> Option<Difference> {
        self.differing.values().find_map(|differing| {
            let of_voters = || differing.iter().filter(|(peer, _)| peers.contains(peer));
            let most = 2 * of_voters().count() > voters;
            of_voters().next().filter(|_| most).map(|(_, difference)| *difference)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks(marks: &[(u64, u128)]) -> Vec<DigestAtIndex> {
        let mark = |(index, digest): &(u64, u128)| DigestAtIndex { index: Index(*index), digest: *digest };
        marks.iter().map(mark).collect()
    }

    fn peers() -> BTreeSet<u64> {
        [2, 3].into()
    }

    #[test]
    fn equal_marks_are_compared_once() {
        let own = marks(&[(1_000, 1), (2_003, 2)]);
        let mut comparison = Comparison::default();
        assert_eq!(comparison.take(2, &own, &marks(&[(1_000, 1)])), []);
        assert_eq!(comparison.compared(2), Index(1_000));
        // The peer is ahead of this server: nothing to compare yet.
        let ahead = marks(&[(2_003, 2), (3_000, 9)]);
        assert_eq!(comparison.take(2, &own, &ahead), []);
        assert_eq!(comparison.compared(2), Index(2_003));
        assert_eq!(comparison.contradicted(&peers(), 3), None);
    }

    #[test]
    fn a_single_peer_that_differs_is_reported_once_and_is_no_majority() {
        let own = marks(&[(1_000, 1), (2_000, 2)]);
        let mut comparison = Comparison::default();
        let theirs = marks(&[(1_000, 1), (2_000, 7)]);
        let difference = Difference { own: own[1], theirs: theirs[1] };
        assert_eq!(comparison.take(2, &own, &theirs), [difference]);
        assert_eq!(comparison.take(2, &own, &theirs), []);
        assert_eq!(comparison.take(3, &own, &own), []);
        assert_eq!(comparison.contradicted(&peers(), 3), None);
    }

    #[test]
    fn a_majority_contradicts_even_if_its_marks_come_at_different_times() {
        let own = marks(&[(1_000, 1), (2_000, 2)]);
        let mut comparison = Comparison::default();
        comparison.take(2, &own, &marks(&[(1_000, 7), (2_000, 8)]));
        assert_eq!(comparison.contradicted(&peers(), 3), None);
        comparison.take(3, &own, &marks(&[(1_000, 1)]));
        assert_eq!(comparison.contradicted(&peers(), 3), None);
        comparison.take(3, &own, &marks(&[(2_000, 8)]));
        let contradicted = comparison.contradicted(&peers(), 3);
        let difference = Difference { own: own[1], theirs: marks(&[(2_000, 8)])[0] };
        assert_eq!(contradicted, Some(difference));
        // Two of five are no majority, and servers that are no voters don't count.
        assert_eq!(comparison.contradicted(&peers(), 5), None);
        assert_eq!(comparison.contradicted(&[2].into(), 2), None);
    }

    #[test]
    fn equal_digests_at_different_indexes_differ() {
        let own = marks(&[(1_000, 1), (2_003, 2)]);
        let mut comparison = Comparison::default();
        let theirs = marks(&[(1_000, 1), (2_004, 2)]);
        assert_eq!(comparison.take(2, &own, &theirs).len(), 1);
    }
}
