//! Nested transactions on keys.
//!
//! They differ from [`Txn`](crate::Txn) as etcd's differ from Consul's: an operation may be a transaction
//! itself, may return the rows that it replaces, and has no condition of its own. All conditions, those of
//! inner transactions too, are evaluated on the keys as they were before the request. No key is written
//! twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::EtcdRejection;
use crate::{
    codec,
    id::{Key, LeaseId, Revision},
    kv::{Compare, KeyRange, KvRow, RangeRead},
    limits,
    outcome::Rejection,
    validate::check_key,
};

/// Conditions and operations on keys, executed atomically in one revision.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NestedTxn {
    /// Conditions.
    pub when: Vec<Compare>,
    /// Operations to execute if all conditions hold.
    pub then: Vec<KeyOp>,
    /// Operations to execute if a condition doesn't hold.
    pub otherwise: Vec<KeyOp>,
}

/// Operation of a nested transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum KeyOp {
    /// Read keys, with the effects of the operations before.
    Read(RangeRead),
    /// Write a key.
    Put(KeyPut),
    /// Delete keys.
    Delete(KeyDelete),
    /// Execute an inner transaction.
    Txn(NestedTxn),
}

/// Write of a key. It makes a new revision even if nothing changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyPut {
    /// Key to write.
    pub key: Key,
    /// New value. `None` keeps the value and the flags; the key must exist then.
    pub value: Option<Bytes>,
    /// Lease with which the key ends.
    pub lease: LeaseChoice,
    /// True if the result has the row before the write.
    pub returns_previous: bool,
}

/// Lease of a key after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChoice {
    /// The key has this lease, or none.
    Set(Option<LeaseId>),
    /// The key keeps its lease. It must exist.
    Keep,
}

/// Deletion of keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyDelete {
    /// Interval of keys.
    pub range: KeyRange,
    /// True if the result has the deleted rows.
    pub returns_previous: bool,
}

/// Result of a nested transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResult {
    /// True if the conditions held.
    pub held: bool,
    /// Result of each executed operation, with the revision of the store after it.
    pub results: Vec<(Revision, KeyOpResult)>,
    /// Revision of the store after the transaction.
    pub revision: Revision,
}

/// Result of an operation of a nested transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOpResult {
    /// Keys were read.
    Read {
        /// Keys with their rows.
        rows: Vec<(Key, Arc<KvRow>)>,
        /// Number of keys in the interval, regardless of filters and limit.
        count: u64,
        /// True if the limit left out some keys.
        more: bool,
    },
    /// A key was written. Contains its previous row, if there was one and it was asked for.
    Put(Option<(Key, Arc<KvRow>)>),
    /// Keys were deleted.
    Deleted {
        /// Number of deleted keys.
        count: u64,
        /// Their rows, if they were asked for.
        previous: Vec<(Key, Arc<KvRow>)>,
    },
    /// An inner transaction was executed.
    Txn(TxnResult),
}

impl From<KeyOp> for NestedTxn {
    fn from(op: KeyOp) -> Self {
        Self { then: vec![op], ..Self::default() }
    }
}

impl NestedTxn {
    /// Operations of both lists, without those inside inner transactions.
    pub(crate) fn ops(&self) -> impl Iterator<Item = &KeyOp> {
        self.then.iter().chain(&self.otherwise)
    }

    /// True if no operation can change the state.
    pub fn is_read_only(&self) -> bool {
        !self.has(|op| matches!(op, KeyOp::Put(_) | KeyOp::Delete(_)))
    }

    /// Reads that name a revision, those of inner transactions too.
    pub(crate) fn past_reads(&self) -> Vec<&RangeRead> {
        let mut reads = Vec::new();
        self.add_past_reads(&mut reads);
        reads
    }

    fn add_past_reads<'a>(&'a self, reads: &mut Vec<&'a RangeRead>) {
        for op in self.ops() {
            match op {
                KeyOp::Read(read) if read.revision.is_some() => reads.push(read),
                KeyOp::Txn(inner) => inner.add_past_reads(reads),
                KeyOp::Read(_) | KeyOp::Put(_) | KeyOp::Delete(_) => {}
            }
        }
    }

    pub(crate) fn grows(&self) -> bool {
        self.has(|op| matches!(op, KeyOp::Put(_)))
    }

    fn has(&self, is_wanted: fn(&KeyOp) -> bool) -> bool {
        self.ops().any(|op| is_wanted(op) || matches!(op, KeyOp::Txn(inner) if inner.has(is_wanted)))
    }

    /// Validates both lists, regardless of the state.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        if codec::encoded_len(self) > limits::TXN_BYTES_MAX as u64 {
            return Err(EtcdRejection::RequestTooLarge.into());
        }
        self.writes(limits::TXN_OPS_MAX).map(drop)
    }

    /// Writes of both lists. Inner transactions get the part of `ops_max` that the longest list leaves.
    fn writes(&self, ops_max: usize) -> Result<Writes<'_>, Rejection> {
        let longest = self.when.len().max(self.then.len()).max(self.otherwise.len());
        let left = ops_max.checked_sub(longest).ok_or(EtcdRejection::TooManyOperations)?;
        // Only one of the lists is executed, so they may share keys.
        let mut writes = Writes::of(&self.then, left)?;
        writes.add(Writes::of(&self.otherwise, left)?);
        Ok(writes)
    }
}

/// Keys that operations may write. Two of these are compared and merged in the time that the smaller one
/// takes, so that deep nesting doesn't multiply the work.
#[derive(Default)]
struct Writes<'a> {
    put: BTreeSet<&'a Key>,
    /// End of each deleted interval by its start. Overlapping intervals are merged.
    deleted: BTreeMap<&'a Key, Option<&'a Key>>,
}

impl<'a> Writes<'a> {
    fn of(ops: &'a [KeyOp], ops_max: usize) -> Result<Self, Rejection> {
        let mut all = Self::default();
        for op in ops {
            let mut next = Self::default();
            match op {
                KeyOp::Read(_) => continue,
                KeyOp::Put(put) => {
                    check_key(&put.key)?;
                    if put.value.as_ref().is_some_and(|value| value.len() > limits::LARGE_VALUE_BYTES_MAX) {
                        return Err(EtcdRejection::RequestTooLarge.into());
                    }
                    next.put.insert(&put.key);
                }
                KeyOp::Delete(delete) if delete.range.is_empty() => continue,
                KeyOp::Delete(delete) => next.delete(&delete.range.start, delete.range.end.as_ref()),
                KeyOp::Txn(inner) => next = inner.writes(ops_max)?,
            }
            if !all.put.is_disjoint(&next.put) || all.deletes_any(&next.put) || next.deletes_any(&all.put) {
                return Err(EtcdRejection::DuplicateKey.into());
            }
            all.add(next);
        }
        Ok(all)
    }

    fn add(&mut self, mut other: Self) {
        if self.put.len() < other.put.len() {
            mem::swap(&mut self.put, &mut other.put);
        }
        self.put.extend(other.put);
        if self.deleted.len() < other.deleted.len() {
            mem::swap(&mut self.deleted, &mut other.deleted);
        }
        for (start, end) in other.deleted {
            self.delete(start, end);
        }
    }

    fn delete(&mut self, start: &'a Key, mut end: Option<&'a Key>) {
        let start = self.deletion_of(start).unwrap_or(start);
        while let Some((&next, &next_end)) = self.deleted.range::<Key, _>(start..).next()
            && is_before(next, end)
        {
            end = end.zip(next_end).map(|(one, other)| one.max(other));
            self.deleted.remove(next);
        }
        self.deleted.insert(start, end);
    }

    /// Start of the deleted interval that contains a key.
    fn deletion_of(&self, key: &Key) -> Option<&'a Key> {
        let (start, end) = self.deleted.range::<Key, _>(..=key).next_back()?;
        is_before(key, *end).then_some(*start)
    }

    fn deletes_any(&self, keys: &BTreeSet<&'a Key>) -> bool {
        if keys.len() < self.deleted.len() {
            return keys.iter().any(|key| self.deletion_of(key).is_some());
        }
        self.deleted.iter().any(|(start, end)| {
            let first = keys.range::<Key, _>(*start..).next();
            first.is_some_and(|key| is_before(key, *end))
        })
    }
}

/// True if a key lies before the end of an interval.
fn is_before(key: &Key, end: Option<&Key>) -> bool {
    end.is_none_or(|end| key < end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn op() -> impl Strategy<Value = KeyOp> {
        let key = || (1..40_u8).prop_map(|byte| Key::from(vec![byte]));
        let put = key().prop_map(|key| {
            KeyOp::Put(KeyPut { key, value: None, lease: LeaseChoice::Keep, returns_previous: false })
        });
        let delete = (key(), prop::option::weighted(0.95, 0..6_u8)).prop_map(|(start, length)| {
            let end = length.map(|length| vec![start[0] + length - 1].into());
            KeyOp::Delete(KeyDelete { range: KeyRange { start, end }, returns_previous: false })
        });
        prop_oneof![1 => put, 3 => delete].prop_recursive(3, 20, 4, |op| {
            let list = || prop::collection::vec(op.clone(), 0..4);
            (list(), list()).prop_map(|(then, otherwise)| {
                let when = Vec::new();
                KeyOp::Txn(NestedTxn { when, then, otherwise })
            })
        })
    }

    /// True if both operations may write a key, and one of them puts it.
    fn collide(one: &KeyOp, other: &KeyOp) -> bool {
        match (one, other) {
            (KeyOp::Txn(txn), op) | (op, KeyOp::Txn(txn)) => txn.ops().any(|inner| collide(inner, op)),
            (KeyOp::Put(one), KeyOp::Put(other)) => one.key == other.key,
            (KeyOp::Put(put), KeyOp::Delete(delete)) | (KeyOp::Delete(delete), KeyOp::Put(put)) => {
                delete.range.contains(&put.key)
            }
            _ => false,
        }
    }

    fn has_collision(ops: &[KeyOp]) -> bool {
        ops.iter().enumerate().any(|(at, op)| {
            ops[..at].iter().any(|other| collide(op, other))
                || matches!(op, KeyOp::Txn(txn) if has_collision(&txn.then) || has_collision(&txn.otherwise))
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn duplicate_keys_are_those_of_any_two_operations(ops in prop::collection::vec(op(), 0..5)) {
            assert_eq!(Writes::of(&ops, usize::MAX).is_err(), has_collision(&ops));
        }
    }
}
