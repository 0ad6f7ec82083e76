//! Rows of a state as a snapshot has them, so that no table can be overlooked.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use spine_core::{CheckKey, InstanceKey, Key, LeaseId, NodeName, State, codec, snapshot};

pub(super) const KEYS: u8 = 1;
pub(super) const NODES: u8 = 5;
pub(super) const INSTANCES: u8 = 6;
pub(super) const CHECKS: u8 = 7;
pub(super) const LEASES: u8 = 8;

/// Encoded row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    /// Number of its table in `state/tables.rs`.
    pub(super) table: u8,
    /// Key and value.
    body: Vec<u8>,
}

impl Row {
    /// Decodes the beginning of the row: its key, or its key and its value.
    pub(super) fn read<T: DeserializeOwned>(&self) -> T {
        self.prefix::<T>().0
    }

    fn prefix<T: DeserializeOwned>(&self) -> (T, usize) {
        let decoded = |length| Some((codec::decode_row(&self.body[..length]).ok()?, length));
        (1..=self.body.len()).find_map(decoded).expect("the row has this type")
    }

    /// The row without its value. `None` for tables that clients don't see.
    fn without_value(&self) -> Option<Self> {
        let length = match self.table {
            KEYS => self.prefix::<Key>().1,
            NODES => self.prefix::<NodeName>().1,
            INSTANCES => self.prefix::<InstanceKey>().1,
            CHECKS => self.prefix::<CheckKey>().1,
            LEASES => self.prefix::<LeaseId>().1,
            _ => return None,
        };
        Some(Self { table: self.table, body: self.body[..length].to_vec() })
    }
}

/// All rows of a state.
pub(super) struct Rows(BTreeSet<Row>);

impl Rows {
    pub(super) fn of(state: &State) -> Self {
        let mut rows = BTreeSet::new();
        for chunk in snapshot::chunks(state) {
            let mut rest = &chunk[..];
            while let Some((length, after)) = rest.split_first_chunk() {
                let (row, after) = after.split_at(u32::from_le_bytes(*length) as usize);
                rows.insert(Row { table: row[0], body: row[1..].to_vec() });
                rest = after;
            }
        }
        Self(rows)
    }

    /// Old and new forms of the rows that differ.
    pub(super) fn changed(&self, other: &Self) -> Vec<Row> {
        self.0.symmetric_difference(&other.0).cloned().collect()
    }

    /// Keys, rows of the catalog and leases that only one of two states has.
    pub(super) fn added_or_removed(&self, other: &Self) -> Vec<Row> {
        let keys = |rows: &Self, other: &Self| {
            let differing = rows.0.difference(&other.0);
            Self(differing.filter_map(Row::without_value).collect())
        };
        keys(self, other).changed(&keys(other, self))
    }
}
