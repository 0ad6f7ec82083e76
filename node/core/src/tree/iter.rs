//! Iterator over a tree from both ends, by rank.

use std::{iter::FusedIterator, ops::Range};

use super::node::{LeafEntries, TreeNode};

/// Iterator over a range of a [`Tree`](super::Tree), in key order, from both ends.
///
/// It holds the remaining ranks and, for each end, the remaining entries of the present leaf. At the end of a
/// leaf it descends from the root again by rank. This costs a few nanoseconds for each entry, and needs no
/// stack of parents. The entries of the two leaves may overlap; only the ranks determine where the two ends
/// meet.
pub struct Iter<'a, K, V> {
    root: &'a TreeNode<K, V>,
    ranks: Range<usize>,
    front: LeafEntries<'a, K, V>,
    back: LeafEntries<'a, K, V>,
}

impl<'a, K, V> Iter<'a, K, V> {
    pub(super) fn new(root: &'a TreeNode<K, V>, ranks: Range<usize>) -> Self {
        Self { root, ranks, front: empty(), back: empty() }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.ranks.is_empty() {
            return None;
        }
        if self.front.len() == 0 {
            self.front = self.root.leaf_entries_from(self.ranks.start);
        }
        #[cfg(test)]
        crate::work::visits::count_one();
        let entry = self.front.next()?;
        self.ranks.start += 1;
        Some(entry)
    }

    /// O(log n), which makes `skip` O(log n), too.
    fn nth(&mut self, n: usize) -> Option<Self::Item> {
        if n > 0 {
            self.front = empty();
            self.ranks.start += n.min(self.ranks.len());
        }
        self.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.ranks.len(), Some(self.ranks.len()))
    }

    fn count(self) -> usize {
        self.ranks.len()
    }

    fn last(mut self) -> Option<Self::Item> {
        self.next_back()
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.ranks.is_empty() {
            return None;
        }
        if self.back.len() == 0 {
            self.back = self.root.leaf_entries_to(self.ranks.end - 1);
        }
        let entry = self.back.next_back()?;
        self.ranks.end -= 1;
        Some(entry)
    }

    /// O(log n), like `nth`.
    fn nth_back(&mut self, n: usize) -> Option<Self::Item> {
        if n > 0 {
            self.back = empty();
            self.ranks.end -= n.min(self.ranks.len());
        }
        self.next_back()
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

impl<K, V> FusedIterator for Iter<'_, K, V> {}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self {
            root: self.root,
            ranks: self.ranks.clone(),
            front: self.front.clone(),
            back: self.back.clone(),
        }
    }
}

fn empty<'a, K, V>() -> LeafEntries<'a, K, V> {
    [].iter().zip(&[])
}
