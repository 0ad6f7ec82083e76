//! Records as entries of the store's three tables. Each type gives a [`Record`] the order that its table
//! needs, and the encoding that the table has in snapshots and digests.
//!
//! | table | entry | order | encoding |
//! |---|---|---|---|
//! | `rows` | [`ByKey`] and [`Stamp`] | key | key, row |
//! | `history` | [`ByVersion`] | key, revision | key, revision, row or none |
//! | `revisions` | position and [`KeyOf`] | position | position, key |

use std::{borrow::Borrow, cmp::Ordering};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::{
    KeyRange,
    record::{EncodedRow, Record, Slice},
};
use crate::{
    id::{Index, Revision},
    table::Table,
    tree::{Stamped, Tree},
};

/// Rows in the order of their keys.
pub(crate) type RowTree = Tree<ByKey, Stamp>;

/// Record of a row, ordered by its key.
#[derive(Clone, Debug)]
pub(crate) struct ByKey(pub(crate) Record);

/// Index of a row's last change. It repeats that of the record, so that the tree finds the newest index of a
/// leaf without visiting the records. It adds nothing to the encoding.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Stamp(#[serde(serialize_with = "nothing")] Index);

/// Record of an old row or a tombstone, ordered by key and revision.
#[derive(Clone, Debug)]
pub(crate) struct ByVersion(pub(crate) Record);

/// Record of which only the key counts.
#[derive(Clone, Debug)]
pub(crate) struct KeyOf(pub(super) Record);

impl RowTree {
    /// Record of a key.
    pub(super) fn record(&self, key: &[u8]) -> Option<&Record> {
        self.get_entry(key).map(|(row, _)| &row.0)
    }

    /// Records of an interval.
    pub(super) fn records(&self, range: &KeyRange) -> impl Iterator<Item = &Record> + use<'_> {
        self.range(range.slices()).map(|(row, _)| &row.0)
    }

    /// All records.
    pub(super) fn all_records(&self) -> impl Iterator<Item = &Record> {
        self.iter().map(|(row, _)| &row.0)
    }

    /// Number of keys in an interval.
    pub(super) fn count_within(&self, range: &KeyRange) -> usize {
        self.count(range.slices())
    }
}

impl Table<ByKey, Stamp> {
    /// Stores a row in place of that of the same key.
    pub(super) fn put_record(&mut self, record: Record) {
        let stamp = Stamp::of(&record);
        self.replace(ByKey(record), stamp, |row| ByKey(row.0.without_row()));
    }
}

impl Table<ByVersion, ()> {
    /// Stores a version in place of that of the same key and revision.
    pub(super) fn put_record(&mut self, record: Record) {
        self.replace(ByVersion(record), (), |version| ByVersion(version.0.without_row()));
    }

    /// Version of a key that a revision wrote.
    pub(super) fn record(&self, key: &[u8], revision: Revision) -> Option<&Record> {
        self.tree().get_entry(&ByVersion::at(key, revision)).map(|(version, ())| &version.0)
    }
}

impl ByVersion {
    /// Position in the history, for a search.
    pub(super) fn at(key: &[u8], revision: Revision) -> Self {
        Self(Record::tombstone(key, revision))
    }
}

impl Stamp {
    pub(super) fn of(record: &Record) -> Self {
        Self(record.head().modify_index)
    }
}

impl Stamped for Stamp {
    fn index(&self) -> Index {
        self.0
    }
}

impl Stamped for KeyOf {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Borrow<[u8]> for ByKey {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.0.key()
    }
}

/// Implements the comparisons of a type by a function of two records.
macro_rules! ordered_by {
    ($type:ident, $compare:expr) => {
        impl Ord for $type {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                $compare(&self.0, &other.0)
            }
        }

        impl PartialOrd for $type {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl Eq for $type {}
    };
}

ordered_by!(ByKey, Record::cmp_keys);
ordered_by!(KeyOf, Record::cmp_keys);
ordered_by!(ByVersion, Record::cmp_versions);

fn nothing<T, S: Serializer>(_: &T, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_unit()
}

impl Serialize for ByKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (Slice(self.0.key()), self.0.encoded_row()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ByKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (Slice(key), row) = <(_, EncodedRow<'_>)>::deserialize(deserializer)?;
        Ok(Self(row.pack(key)))
    }
}

impl Serialize for ByVersion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let row = self.0.if_row().map(Record::encoded_row);
        (Slice(self.0.key()), self.0.revision(), row).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ByVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (Slice(key), revision, row) = <(_, _, Option<EncodedRow<'_>>)>::deserialize(deserializer)?;
        let record = row.map_or_else(|| Record::tombstone(key, revision), |row| row.pack(key));
        if record.revision() != revision {
            return Err(Error::custom("an old version under another revision than its own"));
        }
        Ok(Self(record))
    }
}

impl Serialize for KeyOf {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.key())
    }
}
