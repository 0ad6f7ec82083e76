//! Persistent ordered map. All tables of the state are made of it.
//!
//! [`Tree`] is a B+tree whose nodes are shared between versions. A clone only counts a reference, and later
//! changes of the original don't affect it. A write copies the nodes on its path that another version shares,
//! and changes the others in place. So the first write after a clone copies a few nodes, and the following
//! writes copy next to nothing.
//!
//! Each branch stores the number of entries and the greatest [`Index`] of each subtree. So three frequent
//! queries take time in proportion to the tree's height, however wide the range is: the number of rows in a
//! range ([`Tree::count`]), its newest change ([`Tree::newest`]), and the start of its page `n`
//! ([`Tree::nth`], and `skip` on any iterator of this module).
//!
//! All three use the *rank* of an entry: the number of entries before it. A range of keys is converted to a
//! range of ranks once. Counting, aggregating and iterating then use the ranks.

mod iter;
mod newest;
mod node;
#[cfg(test)]
mod tests;

use std::{
    borrow::Borrow,
    fmt,
    ops::{Bound, Range, RangeBounds},
    sync::Arc,
};

pub use iter::Iter;
pub(crate) use newest::NewestFirst;
use node::{Separator, Summary, TreeNode};

use crate::id::Index;

/// Value with the [`Index`] of its last change, as a [`Tree`] needs it.
///
/// The index must not change while the value is in a tree, because the tree stores aggregates of it. Values
/// whose newest index is never queried return `Index(0)`, as `()` does.
pub trait Stamped {
    /// Index of the request that last changed this value.
    fn index(&self) -> Index;
}

impl Stamped for () {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl<T: Stamped + ?Sized> Stamped for Arc<T> {
    fn index(&self) -> Index {
        (**self).index()
    }
}

/// Persistent ordered map from `K` to `V`. It also gives the number of entries and the newest [`Index`] of
/// any range.
///
/// `clone` is O(1). A range whose start is after its end is empty and doesn't panic, because ranges come from
/// clients.
pub struct Tree<K, V> {
    root: Arc<TreeNode<K, V>>,
    summary: Summary,
}

impl<K, V> Tree<K, V> {
    /// Creates an empty tree.
    pub fn new() -> Self {
        Self { root: Arc::new(TreeNode::empty()), summary: Summary::default() }
    }

    /// Number of entries. O(1).
    pub fn len(&self) -> usize {
        self.summary.count
    }

    /// True if there are no entries. O(1).
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Entry with the smallest key.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.nth(0)
    }

    /// Entry with the greatest key.
    pub fn last(&self) -> Option<(&K, &V)> {
        self.nth(self.len().checked_sub(1)?)
    }

    /// Entry with `rank` entries before it. O(log n).
    pub fn nth(&self, rank: usize) -> Option<(&K, &V)> {
        self.iter_ranks(rank..self.len()).next()
    }

    /// All entries, in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.iter_ranks(0..self.len())
    }

    fn iter_ranks(&self, ranks: Range<usize>) -> Iter<'_, K, V> {
        Iter::new(&self.root, ranks)
    }
}

impl<K: Ord, V> Tree<K, V> {
    /// Value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_entry(key).map(|(_, value)| value)
    }

    /// Stored key that equals `key`, with its value.
    pub(crate) fn get_entry<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        #[cfg(test)]
        crate::work::visits::count_one();
        self.root.get(key)
    }

    /// True if `key` has an entry.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Entries whose keys are in `range`. The iterator works from both ends. O(log n) to start, O(1) for each
    /// entry; `skip(n)` is O(log n).
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        self.iter_ranks(self.ranks(&range))
    }

    /// Number of entries whose keys are in `range`. O(log n).
    pub fn count<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> usize
    where
        K: Borrow<Q>,
    {
        self.ranks(&range).len()
    }

    /// Ranks of the entries in `range`.
    fn ranks<Q: Ord + ?Sized>(&self, range: &impl RangeBounds<Q>) -> Range<usize>
    where
        K: Borrow<Q>,
    {
        #[cfg(test)]
        crate::work::visits::count_one();
        let start = match range.start_bound() {
            Bound::Unbounded => 0,
            Bound::Included(key) => self.root.rank_before(key),
            Bound::Excluded(key) => self.root.rank_after(key),
        };
        let end = match range.end_bound() {
            Bound::Unbounded => self.len(),
            Bound::Included(key) => self.root.rank_after(key),
            Bound::Excluded(key) => self.root.rank_before(key),
        };
        start..end.max(start)
    }
}

impl<K: Ord, V: Stamped> Tree<K, V> {
    /// Greatest [`Index`] of the values in `range`. `None` if the range is empty. O(log n).
    pub fn newest<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Option<Index>
    where
        K: Borrow<Q>,
    {
        let ranks = self.ranks(&range);
        if ranks.len() == self.len() {
            return (!self.is_empty()).then_some(self.summary.newest);
        }
        self.root.newest_within(ranks)
    }
}

impl<K: Ord + Clone, V: Clone + Stamped> Tree<K, V> {
    /// Stores `value` under `key` and returns the previous value. An equal key in the map is kept, as in the
    /// maps of the standard library. Keys in ascending order are appended without a search.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.store(key, value, None).map(|(_, value)| value)
    }

    /// Stores an entry whose key holds content beside what orders it, and returns the previous entry.
    ///
    /// Branches keep keys long after their entries are gone. So they get them from `separator`, which must
    /// return an equal key without the content.
    pub(crate) fn replace(&mut self, key: K, value: V, separator: fn(&K) -> K) -> Option<(K, V)> {
        self.store(key, value, Some(separator))
    }

    /// Stores an entry. Returns the previous value with the key that isn't kept.
    pub(crate) fn store(&mut self, key: K, value: V, separator: Separator<K>) -> Option<(K, V)> {
        let index = value.index();
        let (before, split) = Arc::make_mut(&mut self.root).insert(key, value, true, separator);
        if let Some(right) = split {
            let left = std::mem::replace(&mut self.root, Arc::new(TreeNode::empty()));
            self.root = Arc::new(TreeNode::root(left, right));
            self.summary = self.root.summarize();
        } else {
            self.summary.inserted(index, before.as_ref().map(|(_, value)| value), &self.root);
        }
        before
    }

    /// Removes the entry of `key` and returns its value. Copies nothing if there is no such entry.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.remove_entry(key).map(|(_, value)| value)
    }

    /// Like [`remove`](Self::remove), and also returns the stored key.
    pub(crate) fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        if !self.contains_key(key) {
            return None;
        }
        let removed = Arc::make_mut(&mut self.root).remove(key)?;
        self.summary.removed(&removed.1, &self.root);
        self.lower_root();
        Some(removed)
    }

    /// Removes the entries whose keys are in `range` and returns them as a tree. O(log n): subtrees that are
    /// completely in the range are moved without being copied.
    pub(crate) fn take_range<Q: Ord + ?Sized>(&mut self, range: impl RangeBounds<Q>) -> Self
    where
        K: Borrow<Q>,
    {
        let ranks = self.ranks(&range);
        if ranks.is_empty() {
            return Self::new();
        }
        if ranks.len() == self.len() {
            return std::mem::take(self);
        }
        let taken = Arc::make_mut(&mut self.root).take_ranks(ranks);
        self.summary = self.root.summarize();
        self.lower_root();
        let mut taken = Self { summary: taken.summarize(), root: Arc::new(taken) };
        taken.lower_root();
        taken
    }

    fn lower_root(&mut self) {
        while let Some(child) = self.root.only_child() {
            self.root = child;
        }
    }
}

impl<K, V> Clone for Tree<K, V> {
    fn clone(&self) -> Self {
        Self { root: Arc::clone(&self.root), summary: self.summary }
    }
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Tree<K, V> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.root, &other.root) || (self.len() == other.len() && self.iter().eq(other.iter()))
    }
}

impl<K: Eq, V: Eq> Eq for Tree<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Tree<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord + Clone, V: Clone + Stamped> Extend<(K, V)> for Tree<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone + Stamped> FromIterator<(K, V)> for Tree<K, V> {
    /// Entries in ascending order fill their leaves completely.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut tree = Self::new();
        tree.extend(entries);
        tree
    }
}

impl<'a, K, V> IntoIterator for &'a Tree<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
