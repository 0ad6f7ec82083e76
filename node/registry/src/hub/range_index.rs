//! Index of intervals of keys, which finds those that contain a key.

use std::collections::BTreeMap;

use spine_core::{DeletedKeys, Key, KeyRange};

/// Values by interval and id. Nearly all intervals are one key or a prefix, and are found by the prefixes of
/// a key. The others are checked one by one.
pub(super) struct RangeIndex<T> {
    exact: BTreeMap<(Key, u64), T>,
    prefix: BTreeMap<(Key, u64), T>,
    other: BTreeMap<(KeyRange, u64), T>,
}

impl<T> Default for RangeIndex<T> {
    fn default() -> Self {
        Self { exact: BTreeMap::new(), prefix: BTreeMap::new(), other: BTreeMap::new() }
    }
}

enum Shape {
    Exact,
    Prefix,
    Other,
}

impl Shape {
    fn of(range: &KeyRange) -> Self {
        if range.single_key().is_some() {
            Self::Exact
        } else if *range == KeyRange::prefix(range.start.clone()) {
            Self::Prefix
        } else {
            Self::Other
        }
    }
}

impl<T> RangeIndex<T> {
    pub(super) fn insert(&mut self, range: &KeyRange, id: u64, value: T) {
        match Shape::of(range) {
            Shape::Exact => self.exact.insert((range.start.clone(), id), value),
            Shape::Prefix => self.prefix.insert((range.start.clone(), id), value),
            Shape::Other => self.other.insert((range.clone(), id), value),
        };
    }

    pub(super) fn remove(&mut self, range: &KeyRange, id: u64) {
        match Shape::of(range) {
            Shape::Exact => self.exact.remove(&(range.start.clone(), id)),
            Shape::Prefix => self.prefix.remove(&(range.start.clone(), id)),
            Shape::Other => self.other.remove(&(range.clone(), id)),
        };
    }

    /// True if there is a value for exactly this interval.
    pub(super) fn has(&self, range: &KeyRange) -> bool {
        match Shape::of(range) {
            Shape::Exact => at(&self.exact, &range.start).next().is_some(),
            Shape::Prefix => at(&self.prefix, &range.start).next().is_some(),
            Shape::Other => at(&self.other, range).next().is_some(),
        }
    }

    /// Calls `found` for each interval that contains the key.
    pub(super) fn containing(&self, key: &Key, mut found: impl FnMut(u64, &T)) {
        if !self.exact.is_empty() {
            at(&self.exact, key).for_each(|(id, value)| found(id, value));
        }
        // Only prefixes that are in the index are examined. Each step finds the longest one that does not
        // sort after the current part of the key.
        let mut end = (!self.prefix.is_empty()).then_some(key.len());
        while let Some(part) = end.map(|end| key.slice(..end))
            && let Some(((start, _), _)) = self.prefix.range(..=(part.clone(), u64::MAX)).next_back()
        {
            let common = start.iter().zip(&part).take_while(|(a, b)| a == b).count();
            end = Some(common);
            if common == start.len() {
                at(&self.prefix, start).for_each(|(id, value)| found(id, value));
                end = common.checked_sub(1);
            }
        }
        for ((range, id), value) in &self.other {
            if range.contains(key) {
                found(*id, value);
            }
        }
    }

    /// Calls `found` for each interval that contains one of these keys. It iterates over the intervals,
    /// because there are usually fewer of them than keys.
    pub(super) fn containing_any(&self, keys: &DeletedKeys, found: impl FnMut(&T)) {
        let (first, last) = keys.span().into_inner();
        let exact = self.exact.range((first.clone(), 0)..=(last.clone(), u64::MAX));
        let exact = exact.filter(|((key, _), _)| keys.contains(key));
        let prefix = self.prefix.range(..=(last.clone(), u64::MAX));
        let prefix = prefix.filter(|((start, _), _)| keys.any_in(&KeyRange::prefix(start.clone())));
        let other = self.other.iter().filter(|((range, _), _)| keys.any_in(range));
        let by_start = exact.chain(prefix).map(|(_, value)| value);
        by_start.chain(other.map(|(_, value)| value)).for_each(found);
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.exact.values().chain(self.prefix.values()).chain(self.other.values())
    }

    /// Interval of each value.
    pub(super) fn ranges(&self) -> impl Iterator<Item = KeyRange> {
        let exact = self.exact.keys().map(|(key, _)| KeyRange::one(key.clone()));
        let prefix = self.prefix.keys().map(|(key, _)| KeyRange::prefix(key.clone()));
        exact.chain(prefix).chain(self.other.keys().map(|(range, _)| range.clone()))
    }
}

fn at<'a, K: Ord + Clone, T>(
    map: &'a BTreeMap<(K, u64), T>,
    key: &'a K,
) -> impl Iterator<Item = (u64, &'a T)> {
    let from = map.range((key.clone(), 0)..);
    from.map_while(move |((other, id), value)| (other == key).then_some((*id, value)))
}
