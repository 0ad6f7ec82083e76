//! Nodes of a [`Tree`](super::Tree): leaves with entries, and branches with children.
//!
//! Invariants:
//! - All leaves have the same depth. Only the root may be empty, and then it is a leaf. A root that is a
//!   branch has at least two children.
//! - In a branch, `lows[i]` separates `children[i]`, whose keys are below it, from `children[i + 1]`, whose
//!   keys are at or above it.
//! - The summary of a [`Child`] is that of its node.
//! - No node is wider than [`LEAF_MAX`] or [`BRANCH_MAX`]. There is no smallest width. If a removal leaves a
//!   node less than a quarter full, it is merged with a neighbour if both fit into one node. So two
//!   neighbours together are at least half full. The parts of a split node are merged with their other
//!   neighbours in the same way. So a run of ascending or descending keys fills its nodes, wherever it is.
//!
//! Keys are stored separately from values and children, because a search only reads keys. Versions of a
//! branch share its keys: these change only when a child is split or merged, which is rare, whereas the
//! branch itself is copied by the first write below it after each clone.

use std::{borrow::Borrow, cmp::Ordering, iter::Zip, ops::Range, slice, sync::Arc};

use super::Stamped;
use crate::id::Index;

/// Greatest number of entries in a leaf. Wider leaves hold less unused memory. Narrower ones are copied
/// faster by the first write after a clone. `node/decisions/0001-state-is-a-value.md` has the figures.
pub(super) const LEAF_MAX: usize = 16;

/// Greatest number of children of a branch. See [`LEAF_MAX`].
pub(super) const BRANCH_MAX: usize = 16;

/// Number of items by which the capacity of a node grows, so that it holds little unused memory.
const GROWTH: usize = 4;

/// Distance between the keys that a search compares first.
const SEARCH_STEP: usize = 4;

pub(super) enum TreeNode<K, V> {
    Leaf { keys: Vec<K>, values: Vec<V> },
    Branch { lows: Arc<Vec<K>>, children: Vec<Child<K, V>> },
}

/// Subtree with its summary, as its parent stores it.
pub(super) struct Child<K, V> {
    summary: Summary,
    node: Arc<TreeNode<K, V>>,
}

/// Upper part of a split node, and the key that separates it from the lower part.
pub(super) type Split<K, V> = (K, Child<K, V>);

/// Replaced value with the key that isn't kept, and the upper part of the node if it was split.
type Inserted<K, V> = (Option<(K, V)>, Option<Split<K, V>>);

/// Makes the key that separates two leaves from the first key of the upper one. It is given for keys that
/// hold content: see [`Tree::replace`](super::Tree::replace). Other keys are cloned.
pub(super) type Separator<K> = Option<fn(&K) -> K>;

/// Some or all entries of a leaf.
pub(super) type LeafEntries<'a, K, V> = Zip<slice::Iter<'a, K>, slice::Iter<'a, V>>;

/// Summary of a subtree, which is available without visiting it. The newest index of an empty subtree is
/// `Index(0)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) count: usize,
    pub(super) newest: Index,
}

impl Summary {
    /// Updates the summary of `node` after an insert that replaced `before`. Visits values only if an older
    /// value replaced the newest one.
    pub(super) fn inserted<K, V: Stamped>(
        &mut self,
        index: Index,
        before: Option<&V>,
        node: &TreeNode<K, V>,
    ) {
        match before.map(Stamped::index) {
            None => {
                self.count += 1;
                self.newest = self.newest.max(index);
            }
            Some(before) if before == self.newest && index < before => self.newest = node.newest(),
            Some(_) => self.newest = self.newest.max(index),
        }
    }

    /// Updates the summary of `node` after the removal of `value`.
    pub(super) fn removed<K, V: Stamped>(&mut self, value: &V, node: &TreeNode<K, V>) {
        self.count -= 1;
        if value.index() == self.newest {
            self.newest = node.newest();
        }
    }

    fn and(self, other: Self) -> Self {
        Self { count: self.count + other.count, newest: self.newest.max(other.newest) }
    }
}

impl<K, V> TreeNode<K, V> {
    pub(super) fn empty() -> Self {
        Self::Leaf { keys: Vec::new(), values: Vec::new() }
    }

    /// Entries from this rank to the end of its leaf.
    pub(super) fn leaf_entries_from(&self, rank: usize) -> LeafEntries<'_, K, V> {
        let (keys, values, at) = self.leaf_at(rank);
        keys[at..].iter().zip(&values[at..])
    }

    /// Entries from the start of the leaf that holds this rank, up to and including it.
    pub(super) fn leaf_entries_to(&self, rank: usize) -> LeafEntries<'_, K, V> {
        let (keys, values, at) = self.leaf_at(rank);
        keys[..=at].iter().zip(&values[..=at])
    }

    /// Leaf that holds the entry of this rank, and the entry's position in the leaf.
    fn leaf_at(&self, mut rank: usize) -> (&[K], &[V], usize) {
        let mut node = self;
        loop {
            match node {
                Self::Leaf { keys, values } => return (keys, values, rank),
                Self::Branch { children, .. } => {
                    let mut at = 0;
                    while let Some(rest) = rank.checked_sub(children[at].summary.count) {
                        rank = rest;
                        at += 1;
                    }
                    node = &children[at].node;
                }
            }
        }
    }

    /// Only child of a branch that has just one. If the root has one, it is one level too high.
    pub(super) fn only_child(&self) -> Option<Arc<Self>> {
        match self {
            Self::Branch { children, .. } if children.len() == 1 => Some(Arc::clone(&children[0].node)),
            Self::Branch { .. } | Self::Leaf { .. } => None,
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Leaf { keys, .. } => keys.len(),
            Self::Branch { children, .. } => children.len(),
        }
    }

    fn width_max(&self) -> usize {
        match self {
            Self::Leaf { .. } => LEAF_MAX,
            Self::Branch { .. } => BRANCH_MAX,
        }
    }
}

impl<K: Ord, V> TreeNode<K, V> {
    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let mut node = self;
        loop {
            match node {
                Self::Leaf { keys, values } => {
                    return find(keys, key).ok().map(|at| (&keys[at], &values[at]));
                }
                Self::Branch { lows, children } => node = &children[route(lows, key)].node,
            }
        }
    }

    /// Number of entries below `key`.
    pub(super) fn rank_before<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.rank(key, |ordering| ordering == Ordering::Less)
    }

    /// Number of entries at or below `key`.
    pub(super) fn rank_after<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.rank(key, |ordering| ordering != Ordering::Greater)
    }

    /// Number of entries for whose comparison with `key` the function `counts` is true.
    fn rank<Q: Ord + ?Sized>(&self, key: &Q, counts: impl Fn(Ordering) -> bool) -> usize
    where
        K: Borrow<Q>,
    {
        let mut node = self;
        let mut before = 0;
        loop {
            match node {
                Self::Leaf { keys, .. } => {
                    return before + keys.partition_point(|other| counts(other.borrow().cmp(key)));
                }
                Self::Branch { lows, children } => {
                    let at = route(lows, key);
                    before += children[..at].iter().map(|child| child.summary.count).sum::<usize>();
                    node = &children[at].node;
                }
            }
        }
    }
}

impl<K, V: Stamped> TreeNode<K, V> {
    pub(super) fn summarize(&self) -> Summary {
        let count = match self {
            Self::Leaf { keys, .. } => keys.len(),
            Self::Branch { children, .. } => children.iter().map(|child| child.summary.count).sum(),
        };
        Summary { count, newest: self.newest() }
    }

    fn newest(&self) -> Index {
        let newest = match self {
            Self::Leaf { values, .. } => values.iter().map(Stamped::index).max(),
            Self::Branch { children, .. } => children.iter().map(|child| child.summary.newest).max(),
        };
        newest.unwrap_or_default()
    }

    /// Greatest index of the entries with these ranks. Subtrees that are completely inside are not visited,
    /// so at most two paths are walked.
    pub(super) fn newest_within(&self, ranks: Range<usize>) -> Option<Index> {
        if ranks.is_empty() {
            return None;
        }
        match self {
            Self::Leaf { values, .. } => values[ranks].iter().map(Stamped::index).max(),
            Self::Branch { children, .. } => {
                let mut newest = None;
                let mut first = 0;
                for child in children {
                    let next = first + child.summary.count;
                    let part = ranks.start.max(first)..ranks.end.min(next);
                    newest = newest.max(if part == (first..next) {
                        Some(child.summary.newest)
                    } else if part.is_empty() {
                        None
                    } else {
                        child.node.newest_within(part.start - first..part.end - first)
                    });
                    first = next;
                }
                newest
            }
        }
    }

    /// First of these ranks whose value has an index of at least `least`.
    pub(super) fn first_as_new_as(&self, least: Index, ranks: Range<usize>) -> Option<usize> {
        match self {
            Self::Leaf { values, .. } => ranks.into_iter().find(|rank| values[*rank].index() >= least),
            Self::Branch { children, .. } => {
                let mut first = 0;
                for child in children {
                    let next = first + child.summary.count;
                    let part = ranks.start.max(first)..ranks.end.min(next);
                    if !part.is_empty()
                        && child.summary.newest >= least
                        && let Some(rank) =
                            child.node.first_as_new_as(least, part.start - first..part.end - first)
                    {
                        return Some(first + rank);
                    }
                    first = next;
                }
                None
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone + Stamped> TreeNode<K, V> {
    /// Creates a root over two subtrees of the same height.
    pub(super) fn root(left: Arc<Self>, (low, right): Split<K, V>) -> Self {
        let left = Child { summary: left.summarize(), node: left };
        Self::Branch { lows: Arc::new(vec![low]), children: vec![left, right] }
    }

    /// Inserts the entry. `last` is true if this node is on the right edge of the tree.
    pub(super) fn insert(
        &mut self,
        mut key: K,
        value: V,
        last: bool,
        separator: Separator<K>,
    ) -> Inserted<K, V> {
        // Sorted rows, as those of a snapshot or a log, need one comparison on each level.
        let follows = |keys: &[K], key: &K| last && keys.last().is_none_or(|greatest| greatest < key);
        match self {
            Self::Leaf { keys, values } => {
                match if follows(keys, &key) { Err(keys.len()) } else { find(keys, &key) } {
                    Ok(at) => {
                        if separator.is_some() {
                            std::mem::swap(&mut keys[at], &mut key);
                        }
                        (Some((key, std::mem::replace(&mut values[at], value))), None)
                    }
                    Err(at) => (None, insert_entry(keys, values, at, (key, value), last, separator)),
                }
            }
            Self::Branch { lows, children } => {
                let at = if follows(lows, &key) { lows.len() } else { route(lows, &key) };
                let last = last && at + 1 == children.len();
                let index = value.index();
                let child = &mut children[at];
                let (before, split) = Arc::make_mut(&mut child.node).insert(key, value, last, separator);
                let Some(split) = split else {
                    child.summary.inserted(index, before.as_ref().map(|(_, value)| value), &child.node);
                    return (before, None);
                };
                child.summary = child.node.summarize();
                (before, insert_child(lows, children, at, split, last))
            }
        }
    }

    /// Removes the entry of `key`. The caller must know that it exists, because otherwise the path to it is
    /// copied needlessly.
    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf { keys, values } => {
                let at = find(keys, key).ok()?;
                Some((keys.remove(at), values.remove(at)))
            }
            Self::Branch { lows, children } => {
                let at = route(lows, key);
                let child = &mut children[at];
                let removed = Arc::make_mut(&mut child.node).remove(key)?;
                child.summary.removed(&removed.1, &child.node);
                drop_or_merge(lows, children, at);
                Some(removed)
            }
        }
    }

    /// Removes the entries of these ranks and returns them as a node of the same height. At least one entry
    /// must remain.
    pub(super) fn take_ranks(&mut self, ranks: Range<usize>) -> Self {
        match self {
            Self::Leaf { keys, values } => Self::Leaf {
                keys: keys.drain(ranks.clone()).collect(),
                values: values.drain(ranks).collect(),
            },
            Self::Branch { lows, children } => {
                let mut kept = BranchBuilder::default();
                let mut taken = BranchBuilder::default();
                // The nodes on both sides of the gap may now be small.
                let mut gap = None;
                let mut first = 0;
                for (at, child) in std::mem::take(children).into_iter().enumerate() {
                    let low = at.checked_sub(1).map(|at| &lows[at]);
                    let within = |rank: usize| rank.saturating_sub(first).min(child.summary.count);
                    let part = within(ranks.start)..within(ranks.end);
                    first += child.summary.count;
                    let (stays, goes) = child.part(part);
                    kept.push(low, stays);
                    if goes.is_some() {
                        gap.get_or_insert(kept.children.len());
                    }
                    taken.push(low, goes);
                }
                *lows = Arc::new(kept.lows);
                *children = kept.children;
                for at in gap.into_iter().flat_map(|gap| [gap, gap.saturating_sub(1)]) {
                    if at < children.len() {
                        drop_or_merge(lows, children, at);
                    }
                }
                Self::Branch { lows: Arc::new(taken.lows), children: taken.children }
            }
        }
    }

    /// Appends the content of the right-hand neighbour, whose keys are at or above `low`.
    fn append(&mut self, low: K, right: Self) {
        match (self, right) {
            (Self::Leaf { keys, values }, Self::Leaf { keys: right_keys, values: right_values }) => {
                append(keys, right_keys);
                append(values, right_values);
            }
            (
                Self::Branch { lows, children },
                Self::Branch { lows: right_lows, children: right_children },
            ) => {
                let lows = Arc::make_mut(lows);
                insert_at(lows, lows.len(), low);
                append(lows, Arc::unwrap_or_clone(right_lows));
                append(children, right_children);
            }
            _ => unreachable!("neighbours have the same height"),
        }
    }
}

impl<K, V: Stamped> Child<K, V> {
    fn new(node: TreeNode<K, V>) -> Self {
        Self { summary: node.summarize(), node: Arc::new(node) }
    }
}

impl<K: Ord + Clone, V: Clone + Stamped> Child<K, V> {
    /// Splits the subtree into the entries outside of these ranks and those inside. A part without entries is
    /// `None`.
    fn part(mut self, ranks: Range<usize>) -> (Option<Self>, Option<Self>) {
        if ranks.is_empty() {
            (Some(self), None)
        } else if ranks.len() == self.summary.count {
            (None, Some(self))
        } else {
            let taken = Self::new(Arc::make_mut(&mut self.node).take_ranks(ranks));
            self.summary = self.node.summarize();
            (Some(self), Some(taken))
        }
    }
}

/// Collects the children of a new branch, and the keys that separate them.
struct BranchBuilder<K, V> {
    lows: Vec<K>,
    children: Vec<Child<K, V>>,
}

impl<K, V> Default for BranchBuilder<K, V> {
    fn default() -> Self {
        Self { lows: Vec::new(), children: Vec::new() }
    }
}

impl<K: Clone, V> BranchBuilder<K, V> {
    /// Appends a child whose keys are at or above `low`.
    fn push(&mut self, low: Option<&K>, child: Option<Child<K, V>>) {
        let Some(child) = child else { return };
        // The first child has no separating key before it.
        if !self.children.is_empty() {
            self.lows.extend(low.cloned());
        }
        self.children.push(child);
    }
}

// Not derived, because a leaf is copied when it is about to be written: the copy has room for one more entry,
// unless it is full.
impl<K: Clone, V: Clone> Clone for TreeNode<K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Leaf { keys, values } => Self::Leaf { keys: copy(keys), values: copy(values) },
            Self::Branch { lows, children } => {
                Self::Branch { lows: Arc::clone(lows), children: children.clone() }
            }
        }
    }
}

impl<K, V> Clone for Child<K, V> {
    fn clone(&self) -> Self {
        Self { summary: self.summary, node: Arc::clone(&self.node) }
    }
}

/// Position of `key` in a leaf, or as an error the position where it would be inserted.
///
/// The search is linear: over every fourth key, and then between two of those. Keys are pointers to bytes
/// elsewhere, and the processor fetches the next ones while it waits for the first. The standard binary
/// search waits for each, which made reads take twice as long.
fn find<K: Borrow<Q>, Q: Ord + ?Sized>(keys: &[K], key: &Q) -> Result<usize, usize> {
    let mut start = 0;
    let mut end = keys.len();
    let mut step = SEARCH_STEP;
    while start < end {
        let at = (start + step).min(end) - 1;
        match keys[at].borrow().cmp(key) {
            Ordering::Less => start = at + 1,
            Ordering::Equal => return Ok(at),
            Ordering::Greater => (end, step) = (at, 1),
        }
    }
    Err(start)
}

/// Position of the child of a branch that may hold `key`.
fn route<K: Borrow<Q>, Q: Ord + ?Sized>(lows: &[K], key: &Q) -> usize {
    match find(lows, key) {
        Ok(at) => at + 1,
        Err(at) => at,
    }
}

/// Inserts into a leaf. If the leaf is full, it is split, and the upper part is returned. On the right edge
/// of the tree the upper part is only the new entry, so that ascending keys leave full leaves behind.
fn insert_entry<K: Clone, V: Stamped>(
    keys: &mut Vec<K>,
    values: &mut Vec<V>,
    at: usize,
    (key, value): (K, V),
    last: bool,
    separator: Separator<K>,
) -> Option<Split<K, V>> {
    if keys.len() < LEAF_MAX {
        insert_at(keys, at, key);
        insert_at(values, at, value);
        return None;
    }
    let middle = if last && at == LEAF_MAX { LEAF_MAX } else { LEAF_MAX / 2 };
    let mut right_keys = split(keys, middle);
    let mut right_values = split(values, middle);
    if middle == LEAF_MAX {
        right_keys.reserve_exact(LEAF_MAX);
        right_values.reserve_exact(LEAF_MAX);
    }
    if at < middle {
        insert_at(keys, at, key);
        insert_at(values, at, value);
    } else {
        insert_at(&mut right_keys, at - middle, key);
        insert_at(&mut right_values, at - middle, value);
    }
    let low = separator.unwrap_or(K::clone)(&right_keys[0]);
    Some((low, Child::new(TreeNode::Leaf { keys: right_keys, values: right_values })))
}

/// Inserts the upper part of child `at` after it. If the branch is then too wide, it is split, and the upper
/// part is returned. The branch is split like a leaf.
fn insert_child<K: Ord + Clone, V: Clone + Stamped>(
    lows: &mut Arc<Vec<K>>,
    children: &mut Vec<Child<K, V>>,
    at: usize,
    (low, right): Split<K, V>,
    last: bool,
) -> Option<Split<K, V>> {
    insert_at(Arc::make_mut(lows), at, low);
    insert_at(children, at + 1, right);
    merge_if_fits(lows, children, at + 1);
    if at > 0 {
        merge_if_fits(lows, children, at - 1);
    }
    if children.len() <= BRANCH_MAX {
        return None;
    }
    let middle = if last { BRANCH_MAX } else { BRANCH_MAX / 2 };
    let lows = Arc::make_mut(lows);
    let right = TreeNode::Branch { lows: Arc::new(split(lows, middle)), children: split(children, middle) };
    lows.pop().map(|low| (low, Child::new(right)))
}

/// Repairs the branch after a removal below child `at`: drops the child if it is empty, or merges it with a
/// neighbour if it is small and both fit into one node.
fn drop_or_merge<K: Ord + Clone, V: Clone + Stamped>(
    lows: &mut Arc<Vec<K>>,
    children: &mut Vec<Child<K, V>>,
    at: usize,
) {
    let width = children[at].node.width();
    let max = children[at].node.width_max();
    if width == 0 {
        children.remove(at);
        if !lows.is_empty() {
            Arc::make_mut(lows).remove(at.saturating_sub(1));
        }
    } else if width < max / 4 && (at == 0 || !merge_if_fits(lows, children, at - 1)) {
        merge_if_fits(lows, children, at);
    }
}

/// Merges child `left` with the next one, if there is one and both fit into one node. True if it did.
fn merge_if_fits<K: Ord + Clone, V: Clone + Stamped>(
    lows: &mut Arc<Vec<K>>,
    children: &mut Vec<Child<K, V>>,
    left: usize,
) -> bool {
    let room = children[left].node.width_max() - children[left].node.width();
    if children.get(left + 1).is_none_or(|right| right.node.width() > room) {
        return false;
    }
    let low = Arc::make_mut(lows).remove(left);
    let right = children.remove(left + 1);
    let into = &mut children[left];
    into.summary = into.summary.and(right.summary);
    Arc::make_mut(&mut into.node).append(low, Arc::unwrap_or_clone(right.node));
    true
}

/// Takes the items from `middle` on. Neither part has unused capacity.
fn split<T>(items: &mut Vec<T>, middle: usize) -> Vec<T> {
    let right = items.split_off(middle);
    if items.capacity() > middle {
        // Not `shrink_to_fit`: an allocator may keep a block of which half is still used.
        let mut left = Vec::with_capacity(middle);
        left.append(items);
        *items = left;
    }
    right
}

fn insert_at<T>(items: &mut Vec<T>, at: usize, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(GROWTH);
    }
    items.insert(at, item);
}

fn append<T>(items: &mut Vec<T>, right: Vec<T>) {
    items.reserve_exact(right.len());
    items.extend(right);
}

fn copy<T: Clone>(items: &[T]) -> Vec<T> {
    let mut copy = Vec::with_capacity((items.len() + 1).next_multiple_of(GROWTH).min(LEAF_MAX));
    copy.extend_from_slice(items);
    copy
}

/// Helper for the tests.
#[cfg(test)]
impl<K: Ord + std::fmt::Debug, V: Stamped> TreeNode<K, V> {
    /// Number of leaves, and of the entries for which they have memory.
    pub(super) fn leaves_and_capacity(&self) -> (usize, usize) {
        match self {
            Self::Leaf { keys, .. } => (1, keys.capacity()),
            Self::Branch { children, .. } => {
                let parts = children.iter().map(|child| child.node.leaves_and_capacity());
                parts.fold((0, 0), |sum, part| (sum.0 + part.0, sum.1 + part.1))
            }
        }
    }

    /// Asserts the invariants of this subtree and returns its height.
    pub(super) fn check(&self, root: bool, low: Option<&K>, high: Option<&K>) -> usize {
        assert!(self.width() <= self.width_max());
        match self {
            Self::Leaf { keys, values } => {
                assert_eq!(keys.len(), values.len());
                assert!(root || !keys.is_empty());
                assert!(keys.is_sorted_by(|one, two| one < two));
                assert!(keys.iter().all(|key| low.is_none_or(|low| key >= low)));
                assert!(keys.iter().all(|key| high.is_none_or(|high| key < high)));
                0
            }
            Self::Branch { lows, children } => {
                assert!(children.len() >= if root { 2 } else { 1 });
                assert_eq!(lows.len() + 1, children.len());
                let heights: Vec<_> = (0..children.len())
                    .map(|at| {
                        let child = &children[at];
                        let low = if at == 0 { low } else { Some(&lows[at - 1]) };
                        let high = lows.get(at).or(high);
                        assert_eq!(child.summary, child.node.summarize());
                        child.node.check(false, low, high)
                    })
                    .collect();
                assert!(heights.iter().all(|height| *height == heights[0]));
                heights[0] + 1
            }
        }
    }
}
