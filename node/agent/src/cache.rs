//! A map with a limit of bytes.

use std::{
    collections::{BTreeMap, HashMap},
    hash::Hash,
};

/// Map that drops its least recently used entries when it exceeds a limit of bytes.
#[derive(Debug)]
pub(super) struct Cache<K, V> {
    bytes_max: usize,
    bytes: usize,
    entries: HashMap<K, Entry<V>>,
    /// Keys by the number of their last use.
    by_use: BTreeMap<u64, K>,
    uses: u64,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    used: u64,
    bytes: usize,
}

impl<K: Clone + Eq + Hash, V> Cache<K, V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, entries: HashMap::new(), by_use: BTreeMap::new(), uses: 0 }
    }

    /// Replaces the value of a key. An entry of more `bytes` than the limit only removes the earlier value.
    pub(super) fn insert(&mut self, key: K, value: V, bytes: usize) {
        self.remove(&key);
        if bytes > self.bytes_max {
            return;
        }
        self.uses += 1;
        self.by_use.insert(self.uses, key.clone());
        self.entries.insert(key, Entry { value, used: self.uses, bytes });
        self.bytes += bytes;
        while self.bytes > self.bytes_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(&oldest);
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some(entry) = self.entries.remove(key) {
            self.by_use.remove(&entry.used);
            self.bytes -= entry.bytes;
        }
    }

    /// Drops the least recently used entries while they are expired.
    pub(super) fn drop_oldest_while(&mut self, is_expired: impl Fn(&V) -> bool) {
        while let Some(oldest) = self.by_use.first_entry()
            && is_expired(&self.entries[oldest.get()].value)
        {
            let key = oldest.remove();
            self.remove(&key);
        }
    }

    /// Returns the value of a key, and counts that as a use.
    pub(super) fn get(&mut self, key: &K) -> Option<&mut V> {
        let entry = self.entries.get_mut(key)?;
        self.by_use.remove(&entry.used);
        self.uses += 1;
        entry.used = self.uses;
        self.by_use.insert(self.uses, key.clone());
        Some(&mut entry.value)
    }

    /// Returns the value of a key, without counting that as a use.
    pub(super) fn peek(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|entry| &entry.value)
    }

    /// Entries in the order of their use, the last one at the end.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.by_use.values().map(|key| (key, &self.entries[key].value))
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &K> {
        self.by_use.values()
    }

    #[cfg(test)]
    pub(super) fn is_within_limit(&self) -> bool {
        self.bytes <= self.bytes_max && self.by_use.len() == self.entries.len()
    }
}
