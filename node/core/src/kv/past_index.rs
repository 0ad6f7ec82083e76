//! Index for a transaction with many reads at older revisions.
//!
//! Such a read looks at each version in its interval, however few keys existed then. The index looks at each
//! version once for all reads. It is a segment tree over the revisions that are read: a version is listed in
//! the O(log n) tree nodes that together cover the revisions in which it was the newest. The rows at one
//! revision are those on the path from its leaf to the root.

use std::ops::Range;

use super::{KeyRange, Kv, RangeRead, Record};
use crate::id::{Key, Revision};

/// Reads are cheaper with an index if they would scan all their keys at least this often.
const SCANS_PER_INDEX: u64 = 4;

/// Rows of a store at the revisions of some reads.
pub(crate) struct PastIndex<'a> {
    /// Revisions in ascending order. Revision number `i` has the leaf `revisions.len() + i`.
    revisions: Vec<Revision>,
    /// Versions that are the newest at one of the revisions, by key.
    rows: Vec<&'a Record>,
    /// Ascending positions in `rows` for each tree node. The parent of node `n` is `n / 2`.
    nodes: Vec<Vec<u32>>,
}

impl Kv {
    /// True if an index makes these reads at older revisions cheaper.
    pub(crate) fn needs_index(&self, reads: &[&RangeRead]) -> bool {
        let separately = reads.iter().map(|read| self.past_steps(read));
        reads.len() > 1 && separately.sum::<u64>() > SCANS_PER_INDEX * self.scan_steps(&cover(reads))
    }
}

/// Smallest interval that includes those of all reads.
fn cover(reads: &[&RangeRead]) -> KeyRange {
    let ranges = reads.iter().map(|read| read.range.clone());
    ranges.reduce(KeyRange::spanning).unwrap_or_else(KeyRange::all)
}

impl<'a> PastIndex<'a> {
    /// Indexes the versions that the reads may return.
    pub(crate) fn new(kv: &'a Kv, reads: &[&RangeRead]) -> Self {
        let mut revisions: Vec<_> = reads.iter().filter_map(|read| read.revision).collect();
        revisions.sort_unstable();
        revisions.dedup();
        let mut index = Self { nodes: vec![Vec::new(); 2 * revisions.len()], revisions, rows: Vec::new() };
        kv.each_lifetime(&cover(reads), |row, lifetime| index.add(row, lifetime));
        index
    }

    fn add(&mut self, row: &'a Record, lifetime: Range<Revision>) {
        let mut from = self.leaf(lifetime.start);
        let mut to = self.leaf(lifetime.end);
        if from == to {
            return;
        }
        let position = u32::try_from(self.rows.len()).expect("all rows are in memory");
        self.rows.push(row);
        while from < to {
            if from % 2 == 1 {
                self.nodes[from].push(position);
            }
            if to % 2 == 1 {
                self.nodes[to - 1].push(position);
            }
            (from, to) = (from.div_ceil(2), to / 2);
        }
    }

    /// Leaf of the first revision from `at` on.
    fn leaf(&self, at: Revision) -> usize {
        self.revisions.len() + self.revisions.partition_point(|revision| *revision < at)
    }

    /// Number of keys in the interval of one of the reads, at its revision.
    pub(super) fn count(&self, range: &KeyRange, at: Revision) -> u64 {
        self.positions(range, at).map(<[u32]>::len).sum::<usize>() as u64
    }

    /// Rows of the interval of one of the reads, at its revision.
    pub(super) fn rows(&self, range: &KeyRange, at: Revision) -> Vec<&'a Record> {
        let mut positions: Vec<_> = self.positions(range, at).flatten().collect();
        positions.sort_unstable();
        positions.into_iter().map(|at| self.rows[*at as usize]).collect()
    }

    fn positions(&self, range: &KeyRange, at: Revision) -> impl Iterator<Item = &[u32]> {
        let before = |bound: &Key| self.rows.partition_point(|row| row.key() < &bound[..]);
        let first = before(&range.start);
        let end = range.end.as_ref().map_or(self.rows.len(), before).max(first);
        let path = std::iter::successors(Some(self.leaf(at)), |node| (*node > 1).then_some(node / 2));
        path.map(move |node| {
            let listed = &self.nodes[node];
            let rank = |position| listed.partition_point(|other| (*other as usize) < position);
            &listed[rank(first)..rank(end)]
        })
    }
}
