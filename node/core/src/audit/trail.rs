//! Table of audit records.
//!
//! The hash of each record covers the one before. Invariant: the chain is cut only at its beginning, and the hash
//! before the cut is kept.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{AuditRecord, ChainHash, LinkedRecord};
use crate::{
    codec::{self, DecodeError},
    id::Index,
    limits,
    table::Table,
    tagged::tagged_fields,
    time::{Time, Ttl},
    tree::Stamped,
};

/// Newest records of requests that changed something, with the hash chain that links them.
#[derive(Clone, Debug, Default)]
pub struct AuditTrail {
    pub(crate) records: Table<Index, Arc<AuditRow>>,
    scalars: AuditScalars,
}

tagged_fields! {
    /// Values of the audit trail that are no records, as they are stored.
    pub(crate) AuditScalars encoded as AuditScalar {
        /// Hash of the newest dropped record.
        dropped: ChainHash => Dropped,
        /// Index of the newest record, dropped ones included.
        newest: Index => Newest,
        /// Part of the records that is kept.
        retention: AuditRetention => Retention,
        /// Bytes of records that fit the memory of the servers. Since level 11.
        bound: Option<u64> => Bound,
    }
}

/// Stored record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuditRow {
    /// Cluster time of the request. The age of the record is counted from there, not from its wall time, so
    /// that a clock that jumps drops nothing.
    time: Time,
    hash: ChainHash,
    /// Encoded record. It takes less memory than the record itself, and is hashed and written as it is.
    record: Bytes,
}

impl AuditRow {
    pub(super) fn record(&self) -> AuditRecord {
        codec::decode_row(&self.record).expect("a row is written by `append` or checked by `load`")
    }
}

impl Stamped for AuditRow {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Part of the records that is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRetention {
    /// Greatest number of records.
    pub records: u64,
    /// Greatest age of a record.
    pub age: Ttl,
}

/// Bounds of a trail at a cluster time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrailBounds {
    pub(crate) now: Time,
    pub(crate) retention: AuditRetention,
    pub(crate) bytes: u64,
}

impl Default for AuditRetention {
    fn default() -> Self {
        Self { records: limits::AUDIT_RECORDS_DEFAULT as u64, age: limits::AUDIT_AGE_DEFAULT }
    }
}

impl AuditTrail {
    /// Index of the newest record, also if it is dropped already.
    pub fn newest(&self) -> Index {
        self.scalars.newest
    }

    /// Part of the records that is kept.
    pub fn retention(&self) -> AuditRetention {
        self.scalars.retention
    }

    /// Number of records.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// True if there are no records.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Records from an index on, the oldest first.
    pub fn records(&self, from: Index) -> impl Iterator<Item = LinkedRecord> {
        let before = self.records.range(..from).next_back();
        let mut previous = before.map_or(self.scalars.dropped, |(_, row)| row.hash);
        self.records.range(from..).map(move |(_, row)| LinkedRecord {
            record: row.record(),
            previous: std::mem::replace(&mut previous, row.hash),
            hash: row.hash,
        })
    }

    /// Record of the request with this index.
    pub(crate) fn at(&self, index: Index) -> Option<AuditRecord> {
        self.records.get(&index).map(|row| row.record())
    }

    /// Records before an index, the newest first.
    pub(crate) fn before(&self, index: Index) -> impl Iterator<Item = AuditRecord> {
        self.records.range(..index).rev().map(|(_, row)| row.record())
    }

    /// Appends a record at a cluster time.
    pub(crate) fn append(&mut self, record: &AuditRecord, time: Time) {
        let newest = self.records.iter().next_back();
        let previous = newest.map_or(self.scalars.dropped, |(_, row)| row.hash);
        let encoded = codec::encode_row(record);
        let row = AuditRow { time, hash: previous.followed_by(&encoded), record: encoded.into() };
        self.records.put(record.index, Arc::new(row));
        self.scalars.newest = record.index;
    }

    /// Sets the part of the records that is kept.
    pub(crate) fn set_retention(&mut self, retention: AuditRetention) {
        self.scalars.retention = retention;
    }

    /// Encoded size of the records, in bytes.
    pub fn bytes(&self) -> u64 {
        self.records.bytes()
    }

    /// Bytes of records that fit the memory of the servers. `None` if no leader has said so.
    pub fn bound(&self) -> Option<u64> {
        self.scalars.bound
    }

    pub(crate) fn set_bound(&mut self, bytes: u64) {
        self.scalars.bound = Some(bytes);
    }

    /// Greatest size of the records in a state with this quota, in bytes.
    pub fn bytes_max(&self, quota: u64) -> u64 {
        (limits::AUDIT_BYTES_MAX * quota / limits::STATE_BYTES_MAX)
            .min(self.scalars.bound.unwrap_or(u64::MAX))
    }

    /// Drops the oldest record if there are too many, or it is too old, or they are too large.
    pub(crate) fn drop_surplus(&mut self, bounds: TrailBounds) -> Option<Arc<AuditRow>> {
        let TrailBounds { now, retention, bytes } = bounds;
        let (index, oldest) = self.records.iter().next()?;
        let has_surplus = self.records.len() as u64 > retention.records
            || self.records.bytes() > bytes
            || now.since(oldest.time) > retention.age;
        let index = has_surplus.then_some(*index)?;
        self.scalars.dropped = oldest.hash;
        self.records.remove(&index)
    }

    pub(crate) fn scalars(&self) -> &AuditScalars {
        &self.scalars
    }

    pub(crate) fn load_scalars(&mut self, scalars: AuditScalars) {
        self.scalars = scalars;
    }

    pub(crate) fn load(&mut self, index: Index, row: Arc<AuditRow>) -> Result<AuditRecord, DecodeError> {
        let record = codec::decode_row(&row.record)?;
        self.records.put(index, row);
        Ok(record)
    }
}
