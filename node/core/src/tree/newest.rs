//! Entries of a [`Tree`] by their index, the newest first. Each step takes O(log n), so no table needs a second order.

use std::{
    borrow::Borrow,
    collections::BinaryHeap,
    ops::{Range, RangeBounds},
};

use super::{Stamped, Tree};
use crate::id::Index;

/// Iterator over the entries of a tree, the newest first.
pub(crate) struct NewestFirst<'a, K, V> {
    tree: &'a Tree<K, V>,
    unvisited: BinaryHeap<RankRange>,
}

/// Range of ranks that isn't empty, ordered by its newest entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankRange {
    newest: Index,
    start: usize,
    end: usize,
}

impl<'a, K: Ord, V: Stamped> NewestFirst<'a, K, V> {
    pub(crate) fn new(tree: &'a Tree<K, V>) -> Self {
        let mut all = Self { tree, unvisited: BinaryHeap::new() };
        all.add(0..tree.len());
        all
    }

    /// Leaves out the remaining entries of a range of keys.
    pub(crate) fn leave_out<Q: Ord + ?Sized>(&mut self, keys: &impl RangeBounds<Q>)
    where
        K: Borrow<Q>,
    {
        let gap = self.tree.ranks(keys);
        for range in std::mem::take(&mut self.unvisited) {
            if range.end <= gap.start || gap.end <= range.start {
                self.unvisited.push(range);
            } else {
                self.add(range.start..gap.start);
                self.add(gap.end..range.end);
            }
        }
    }

    fn add(&mut self, Range { start, end }: Range<usize>) {
        let newest = self.tree.root.newest_within(start..end);
        self.unvisited.extend(newest.map(|newest| RankRange { newest, start, end }));
    }
}

impl<'a, K: Ord, V: Stamped> Iterator for NewestFirst<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        let RankRange { newest, start, end } = self.unvisited.pop()?;
        let rank = self.tree.root.first_as_new_as(newest, start..end)?;
        self.add(start..rank);
        self.add(rank + 1..end);
        self.tree.nth(rank)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn each_entry_comes_once_and_in_order(
            mut model in prop::collection::btree_map(0..999_u16, 0..200_u64, 0..600),
            step in 0..50_usize, from in 0..999_u16, to in 0..999_u16,
        ) {
            let mut tree = Tree::new();
            for (key, index) in &model {
                tree.insert(*key, Index(*index));
            }
            let mut entries = NewestFirst::new(&tree);
            for taken in 0.. {
                if taken == step {
                    entries.leave_out(&(from..to));
                    model.retain(|key, _| !(from..to).contains(key));
                }
                let newest = model.values().max().copied();
                let Some((key, _)) = entries.next() else { break };
                prop_assert!(newest.is_some());
                prop_assert_eq!(model.remove(key), newest);
            }
            prop_assert!(model.is_empty());
        }
    }
}
