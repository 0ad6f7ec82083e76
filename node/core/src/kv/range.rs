//! Intervals of keys.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::Key;

/// Half-open interval of keys, `[start, end)`. Without an end it includes all keys from `start` on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// First key of the interval.
    pub start: Key,
    /// First key after the interval.
    pub end: Option<Key>,
}

impl KeyRange {
    /// Interval of all keys.
    pub fn all() -> Self {
        Self { start: Bytes::new(), end: None }
    }

    /// Interval of one key. It ends at the next possible key, which has one more zero byte.
    pub fn one(key: Key) -> Self {
        let mut end = Vec::with_capacity(key.len() + 1);
        end.extend_from_slice(&key);
        end.push(0);
        Self { start: key, end: Some(end.into()) }
    }

    /// Interval of all keys with a prefix.
    pub fn prefix(prefix: Key) -> Self {
        let end = prefix.iter().rposition(|&byte| byte != 0xff).map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            Key::from(end)
        });
        Self { start: prefix, end }
    }

    /// The only key of an interval that was made by [`one`](Self::one).
    pub fn single_key(&self) -> Option<&Key> {
        let rest = self.end.as_ref()?.strip_prefix(&self.start[..]);
        (rest == Some(b"\0")).then_some(&self.start)
    }

    /// Smallest interval that includes both.
    pub(crate) fn spanning(self, other: Self) -> Self {
        Self {
            start: self.start.min(other.start),
            end: self.end.zip(other.end).map(|(one, other)| one.max(other)),
        }
    }

    /// True if the interval contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// True if the interval can't contain any key.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end <= &self.start)
    }

    /// Bounds for a [`Tree`](crate::tree::Tree) that is searched by slices.
    pub(super) fn slices(&self) -> impl RangeBounds<[u8]> {
        (Bound::Included(&self.start[..]), self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// Converts the interval to the bounds that ordered maps take.
    pub fn bounds(&self) -> (Bound<Key>, Bound<Key>) {
        if self.is_empty() {
            // A map may panic if the start is after the end.
            return (Bound::Included(self.start.clone()), Bound::Excluded(self.start.clone()));
        }
        let end = self.end.clone().map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(self.start.clone()), end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_before_the_next_prefix() {
        let range = KeyRange::prefix(Bytes::from_static(b"a\xff"));
        assert!(range.contains(b"a\xff\xff") && !range.contains(b"b") && !range.contains(b"a\xfe"));
        assert_eq!(KeyRange::prefix(Bytes::from_static(b"\xff")).end, None);
        assert_eq!(KeyRange::prefix(Bytes::new()), KeyRange::all());
    }

    #[test]
    fn one_key_has_no_neighbours() {
        let range = KeyRange::one(Bytes::from_static(b"a"));
        assert!(range.contains(b"a") && !range.contains(b"a\0") && !range.contains(b""));
    }
}
