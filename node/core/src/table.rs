//! Tables of the state: persistent ordered maps that know their digest and size.

use std::{borrow::Borrow, ops::RangeBounds};

use serde::Serialize;

use crate::{
    codec,
    id::Index,
    tree::{Iter, Stamped, Tree},
};

/// Table of rows in key order. Each change updates the digest and the encoded size.
#[derive(Clone, Debug)]
pub struct Table<K, V> {
    rows: Tree<K, V>,
    digest: u128,
    bytes: u64,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { rows: Tree::new(), digest: 0, bytes: 0 }
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Stamped + Serialize> Table<K, V> {
    /// Row of `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key)
    }

    /// True if `key` has a row.
    pub fn contains(&self, key: &K) -> bool {
        self.rows.contains_key(key)
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// True if there are no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// All rows, in key order.
    #[expect(clippy::iter_without_into_iter, reason = "no caller loops over a whole table")]
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.rows.iter()
    }

    /// Rows of an interval, in key order.
    pub fn range(&self, range: impl RangeBounds<K>) -> Iter<'_, K, V> {
        self.rows.range(range)
    }

    /// Number of rows in an interval.
    pub fn count(&self, range: impl RangeBounds<K>) -> usize {
        self.rows.count(range)
    }

    /// Greatest index of the rows in an interval.
    pub fn newest(&self, range: impl RangeBounds<K>) -> Option<Index> {
        self.rows.newest(range)
    }

    /// Stores a row and returns the previous one.
    pub fn put(&mut self, key: K, value: V) -> Option<V> {
        self.count_in(&key, &value);
        let (key, before) = self.rows.store(key, value, None)?;
        self.uncount(&key, &before);
        Some(before)
    }

    /// Stores a row whose key holds content: see [`Tree::replace`].
    pub(crate) fn replace(&mut self, key: K, value: V, separator: fn(&K) -> K) {
        self.count_in(&key, &value);
        if let Some((key, before)) = self.rows.replace(key, value, separator) {
            self.uncount(&key, &before);
        }
    }

    /// Removes a row and returns it.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.remove_by(key)
    }

    /// Like [`remove`](Self::remove), by a borrowed form of the key.
    pub(crate) fn remove_by<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (key, before) = self.rows.remove_entry(key)?;
        self.uncount(&key, &before);
        Some(before)
    }

    /// Map of the rows.
    pub(crate) fn tree(&self) -> &Tree<K, V> {
        &self.rows
    }

    /// Map of the rows, to take rows out of it. Digest and size still include them until
    /// [`uncount`](Self::uncount) is called for each.
    pub(crate) fn tree_to_take_from(&mut self) -> &mut Tree<K, V> {
        &mut self.rows
    }

    /// Adds a row to digest and size. The row needn't be in the table.
    pub(crate) fn count_in(&mut self, key: &K, value: &V) {
        let (digest, bytes) = fingerprint(key, value);
        self.digest = self.digest.wrapping_add(digest);
        self.bytes += bytes;
    }

    /// Hash of the rows. It doesn't depend on the order in which they were stored.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    /// Encoded size of the rows, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Subtracts a row from digest and size.
    pub(crate) fn uncount(&mut self, key: &K, value: &V) {
        let (digest, bytes) = fingerprint(key, value);
        self.digest = self.digest.wrapping_sub(digest);
        self.bytes -= bytes;
    }
}

fn fingerprint<K: Serialize, V: Serialize>(key: &K, value: &V) -> (u128, u64) {
    let row = codec::encode_transient(&(key, value));
    (row_digest(&row), row.len() as u64)
}

/// Contribution of an encoded row (key and value) to the digest of its table.
pub(crate) fn row_digest(row: &[u8]) -> u128 {
    xxhash_rust::xxh3::xxh3_128(row)
}

/// Tombstones: for each removed key of a table, the index of its removal. They keep the newest index of an
/// interval from falling after a removal. Their number is bounded. Dropping the oldest one raises `floor`,
/// which then counts as a removal in every interval. This can cause a needless wake-up, but never a missed
/// one.
#[derive(Clone, Debug)]
pub struct Tombstones<K> {
    pub(crate) by_key: Tree<K, Index>,
    by_age: Tree<(Index, K), ()>,
    pub(crate) floor: Index,
}

impl<K> Default for Tombstones<K> {
    fn default() -> Self {
        Self { by_key: Tree::new(), by_age: Tree::new(), floor: Index(0) }
    }
}

impl<K: Ord + Clone> Tombstones<K> {
    /// Records the removal of `key` at `index`.
    pub fn insert(&mut self, key: K, index: Index) {
        self.remove(&key);
        self.by_age.insert((index, key.clone()), ());
        self.by_key.insert(key, index);
        while self.by_key.len() > crate::limits::TOMBSTONES_MAX {
            let ((index, oldest), ()) = self.by_age.first().expect("both maps hold the same");
            let index = *index;
            let oldest = oldest.clone();
            self.remove(&oldest);
            self.floor = self.floor.max(index);
        }
    }

    /// Drops the tombstone of `key`, because the key exists again and its row has a newer index.
    pub fn remove(&mut self, key: &K) {
        if let Some(index) = self.by_key.remove(key) {
            self.by_age.remove(&(index, key.clone()));
        }
    }

    /// Index of the newest removal in an interval.
    pub fn newest(&self, range: impl RangeBounds<K>) -> Index {
        self.by_key.newest(range).unwrap_or_default().max(self.floor)
    }
}
