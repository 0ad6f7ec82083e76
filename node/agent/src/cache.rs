//! A map with a limit of bytes.

use std::hash::Hash;

use lru::LruCache;

/// Map that drops its least recently used entries when it exceeds a limit of bytes.
#[derive(Debug)]
pub(super) struct Cache<K: Eq + Hash, V> {
    bytes_max: usize,
    bytes: usize,
    entries: LruCache<K, Entry<V>>,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    bytes: usize,
}

impl<K: Eq + Hash, V> Cache<K, V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, entries: LruCache::unbounded() }
    }

    /// Replaces the value of a key. An entry of more `bytes` than the limit only removes the earlier value.
    pub(super) fn insert(&mut self, key: K, value: V, bytes: usize) {
        self.remove(&key);
        if bytes > self.bytes_max {
            return;
        }
        self.entries.put(key, Entry { value, bytes });
        self.bytes += bytes;
        while self.bytes > self.bytes_max {
            self.drop_oldest();
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        self.bytes -= self.entries.pop(key).map_or(0, |entry| entry.bytes);
    }

    /// Drops the least recently used entries while they are expired.
    pub(super) fn drop_oldest_while(&mut self, is_expired: impl Fn(&V) -> bool) {
        while self.entries.peek_lru().is_some_and(|(_, oldest)| is_expired(&oldest.value)) {
            self.drop_oldest();
        }
    }

    /// Returns the value of a key, and counts that as a use.
    pub(super) fn get(&mut self, key: &K) -> Option<&mut V> {
        Some(&mut self.entries.get_mut(key)?.value)
    }

    /// Returns the value of a key, without counting that as a use.
    pub(super) fn peek(&self, key: &K) -> Option<&V> {
        Some(&self.entries.peek(key)?.value)
    }

    /// Entries in the order of their use, the last one at the end.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.entries.iter().rev().map(|(key, entry)| (key, &entry.value))
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &K> {
        self.entries.iter().rev().map(|(key, _)| key)
    }

    #[cfg(test)]
    pub(super) fn is_within_limit(&self) -> bool {
        self.bytes <= self.bytes_max
    }

    fn drop_oldest(&mut self) {
        self.bytes -= self.entries.pop_lru().map_or(0, |(_, entry)| entry.bytes);
    }
}
