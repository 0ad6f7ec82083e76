//! Key transactions: conditions and operations on keys, executed atomically in one request and one revision.
//!
//! A transaction has two lists of operations, and its conditions choose one of them. The operations are
//! executed in order, and each sees the effects of those before it. An operation may have its own condition.
//! If one of these is unmet, the whole transaction is undone, and the outcome lists all unmet ones. This
//! covers etcd's transactions (conditions and plain operations) and Consul's (operations with conditions).

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Kv, KvRow, OpenRevision, Record, mvcc::RowContent};
use crate::{
    command::{Delete, Put, Repeat},
    id::{Index, Key, LeaseId, Revision},
    kv::KeyRange,
    limits,
    outcome::{OpDone, Rejection, Unmet},
    writer::Writer,
};

/// Conditions and operations on keys, executed atomically.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Txn {
    /// Conditions. If all hold, `then` is executed, else `otherwise`. Without conditions `then` is executed.
    pub when: Vec<Compare>,
    /// Operations to execute if all conditions hold.
    pub then: Vec<TxnOp>,
    /// Operations to execute if a condition doesn't hold.
    pub otherwise: Vec<TxnOp>,
}

/// Condition on keys. Each key of the interval must meet it. An interval without keys counts as one key that
/// does not exist.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Compare {
    /// Interval of keys.
    pub range: KeyRange,
    /// Relation between the key's attribute and the operand.
    pub relation: Relation,
    /// Attribute of the key, with the value to compare it to.
    pub operand: Operand,
}

/// Relation between an attribute of a key and an operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The key's attribute equals the operand.
    Equal,
    /// The key's attribute differs from the operand.
    NotEqual,
    /// The key's attribute is greater than the operand.
    Greater,
    /// The key's attribute is less than the operand.
    Less,
}

/// Attribute of a key, with the value to compare it to. A key that does not exist has number 0 and no lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    /// Value, compared in byte order. For a key that does not exist the condition never holds, whatever the
    /// relation.
    Value(Bytes),
    /// Number of changes since the key was created.
    Version(u64),
    /// Revision at which the key was created.
    CreateRevision(Revision),
    /// Revision of the last change.
    ModRevision(Revision),
    /// Index at which the key was created.
    CreateIndex(Index),
    /// Index of the last change.
    ModifyIndex(Index),
    /// Lease with which the key ends.
    Lease(Option<LeaseId>),
    /// Lease that holds the key's lock.
    Lock(Option<LeaseId>),
}

/// Operation of a key transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TxnOp {
    /// Read keys.
    Read(ReadKeys),
    /// Store a value. The guard is the operation's condition.
    Put(Put),
    /// Delete keys. The guard is the operation's condition.
    Delete(Delete),
    /// Acquire a key's lock, or keep it. The condition is that no other lease holds the lock and no lock
    /// delay runs.
    Lock(Locking),
    /// Release a key's lock. The condition is that the lease holds it.
    Unlock(Locking),
    /// Only check a condition.
    Check(Compare),
}

/// Read of an interval of keys within a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReadKeys {
    /// Interval of keys.
    pub range: KeyRange,
    /// Revision to read at. `None` reads the keys as they are at this step of the transaction.
    pub revision: Option<Revision>,
    /// Greatest number of keys in the result. `None` gives all.
    pub limit: Option<u32>,
    /// True if the operation has the condition that the interval is not empty.
    pub required: bool,
}

/// Acquisition or release of a key's lock, optionally with a write of the key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Locking {
    /// Key to lock or unlock.
    pub key: Key,
    /// Lease that acquires or holds the lock.
    pub lease: LeaseId,
    /// Value and flags to store. `None` keeps the key's content. A key that does not exist is then created
    /// with an empty value.
    pub content: Option<(Bytes, u64)>,
}

impl Txn {
    /// Operations of both lists, `then` first.
    pub fn ops(&self) -> impl Iterator<Item = &TxnOp> {
        self.then.iter().chain(&self.otherwise)
    }

    /// True if no operation of the transaction can change the state.
    pub fn is_read_only(&self) -> bool {
        self.ops().all(|op| matches!(op, TxnOp::Read(_) | TxnOp::Check(_)))
    }

    /// True if the transaction makes the state grow.
    pub(crate) fn grows(&self) -> bool {
        self.ops().any(TxnOp::grows)
    }

    /// All intervals of keys on which the result may depend.
    pub fn ranges(&self) -> impl Iterator<Item = KeyRange> {
        let when = self.when.iter().map(|compare| compare.range.clone());
        when.chain(self.ops().map(TxnOp::range))
    }

    /// First key that one list of operations puts twice, or both puts and deletes. Spine allows this, and the
    /// later operation wins. APIs whose revisions hold at most one change of a key reject it.
    pub fn repeated_key(&self) -> Option<&Key> {
        [&self.then, &self.otherwise].into_iter().find_map(|ops| repeated_key(ops))
    }
}

fn repeated_key(ops: &[TxnOp]) -> Option<&Key> {
    let mut put = std::collections::BTreeSet::new();
    for op in ops {
        let key = match op {
            TxnOp::Put(Put { key, .. })
            | TxnOp::Lock(Locking { key, .. })
            | TxnOp::Unlock(Locking { key, .. }) => key,
            TxnOp::Read(_) | TxnOp::Delete(_) | TxnOp::Check(_) => continue,
        };
        if !put.insert(key) {
            return Some(key);
        }
    }
    let deleted =
        |key: &&&Key| ops.iter().any(|op| matches!(op, TxnOp::Delete(delete) if delete.range.contains(key)));
    put.iter().find(deleted).copied()
}

impl TxnOp {
    /// Interval of keys that the operation reads or writes.
    pub fn range(&self) -> KeyRange {
        match self {
            Self::Read(ReadKeys { range, .. })
            | Self::Delete(Delete { range, .. })
            | Self::Check(Compare { range, .. }) => range.clone(),
            Self::Put(Put { key, .. })
            | Self::Lock(Locking { key, .. })
            | Self::Unlock(Locking { key, .. }) => KeyRange::one(key.clone()),
        }
    }

    /// True if the operation makes the state grow. Releasing a lock doesn't count, even if it writes a value:
    /// other clients wait for the lock, and it is released only once for each time that it is acquired.
    pub(crate) fn grows(&self) -> bool {
        match self {
            Self::Put(_) | Self::Lock(_) => true,
            Self::Read(_) | Self::Delete(_) | Self::Unlock(_) | Self::Check(_) => false,
        }
    }
}

/// Rows that a transaction has accessed and bytes that it returns, with their limits.
pub(crate) struct TxnBudget {
    rows: usize,
    rows_max: usize,
    bytes: u64,
    bytes_max: u64,
}

impl Default for TxnBudget {
    fn default() -> Self {
        Self::new(limits::TXN_ROWS_MAX, limits::TXN_ANSWER_BYTES_MAX)
    }
}

impl TxnBudget {
    pub(crate) fn new(rows_max: usize, bytes_max: usize) -> Self {
        Self { rows: 0, rows_max, bytes: 0, bytes_max: bytes_max as u64 }
    }

    /// Counts rows that are accessed.
    pub(crate) fn rows(&mut self, count: usize) -> Result<(), Rejection> {
        self.has_room(count as u64)?;
        self.rows += count;
        Ok(())
    }

    /// Checks that this number of further rows may be accessed.
    pub(crate) fn has_room(&self, count: u64) -> Result<(), Rejection> {
        if count > (self.rows_max - self.rows) as u64 {
            return Err(Rejection::too_many("rows of one transaction", self.rows_max));
        }
        Ok(())
    }

    /// Counts bytes of the response.
    pub(crate) fn answer(&mut self, size: u64) -> Result<(), Rejection> {
        if size > self.bytes_max - self.bytes {
            return Err(Rejection::TooLarge {
                what: "answer of the transaction".into(),
                size: self.bytes + size,
                limit: self.bytes_max,
            });
        }
        self.bytes += size;
        Ok(())
    }
}

impl Kv {
    /// Evaluates a condition.
    pub(crate) fn holds(&self, compare: &Compare, budget: &mut TxnBudget) -> Result<bool, Rejection> {
        self.holds_by(Compare::meets, compare, budget)
    }

    /// Evaluates a condition with the given test of one row.
    pub(crate) fn holds_by(
        &self,
        meets: impl Fn(&Compare, Option<&KvRow>) -> bool,
        compare: &Compare,
        budget: &mut TxnBudget,
    ) -> Result<bool, Rejection> {
        let mut rows = self.records(&compare.range).peekable();
        if rows.peek().is_none() {
            budget.rows(1)?;
            return Ok(meets(compare, None));
        }
        for record in rows {
            budget.rows(1)?;
            let row = if matches!(compare.operand, Operand::Value(_)) { record.row() } else { record.head() };
            if !meets(compare, Some(&row)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Executes a read operation.
    pub(crate) fn read(
        &self,
        read: &ReadKeys,
        budget: &mut TxnBudget,
    ) -> Result<Result<OpDone, Unmet>, Rejection> {
        let limit = read.limit.map(|limit| limit as usize);
        let present = self.count(&read.range).min(limit.map_or(u64::MAX, |limit| limit as u64));
        budget.rows(usize::try_from(present).unwrap_or(usize::MAX).max(1))?;
        let page = match read.revision {
            None => self.list(&read.range, limit),
            Some(revision) => self.list_at(&read.range, revision, limit)?,
        };
        if read.required && page.count == 0 {
            return Ok(Err(Unmet::Absent));
        }
        for (key, row) in &page.rows {
            budget.answer((row.value.len() + key.len()) as u64)?;
        }
        Ok(Ok(OpDone::Read { rows: page.rows, count: page.count, more: page.more }))
    }

    /// Executes a put operation. The caller has checked that the lease exists.
    pub(crate) fn put_within(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        put: &Put,
    ) -> Result<OpDone, Unmet> {
        let written = self.store_guarded(w, open_revision, put)?;
        Ok(self.put_result(&put.key, written))
    }

    /// Executes a delete operation.
    pub(crate) fn delete_within(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        delete: &Delete,
        budget: &mut TxnBudget,
    ) -> Result<Result<OpDone, Unmet>, Rejection> {
        if let Some(unmet) = self.unmet_delete_guard(delete) {
            return Ok(Err(unmet));
        }
        budget.rows(usize::try_from(self.count(&delete.range)).unwrap_or(usize::MAX))?;
        let count = self.remove_range(w, open_revision, &delete.range);
        Ok(Ok(OpDone::Deleted { count }))
    }

    /// Acquires or keeps a lock. The caller has checked that the lease exists and no lock delay runs.
    pub(crate) fn lock(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        locking: &Locking,
    ) -> Result<OpDone, Unmet> {
        let present = self.record(&locking.key).cloned();
        let before = present.as_ref().map(Record::row);
        if let Some(holder) =
            before.as_ref().and_then(|row| row.lock).filter(|&holder| holder != locking.lease)
        {
            return Err(Unmet::Locked(holder));
        }
        let content = RowContent::of_locking(before.as_ref(), locking, Some(locking.lease));
        let written = self.store(w, open_revision, &locking.key, present.as_ref(), content, Repeat::Skip);
        Ok(self.put_result(&locking.key, written))
    }

    /// Releases a lock.
    pub(crate) fn unlock(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        locking: &Locking,
    ) -> Result<OpDone, Unmet> {
        let present = self.record(&locking.key).cloned();
        let before = present.as_ref().map(Record::row);
        if before.as_ref().and_then(|row| row.lock) != Some(locking.lease) {
            return Err(match before.map(|row| row.lock) {
                None => Unmet::Absent,
                Some(None) => Unmet::Unlocked,
                Some(Some(holder)) => Unmet::Locked(holder),
            });
        }
        let content = RowContent::of_locking(before.as_ref(), locking, None);
        let written = self.store(w, open_revision, &locking.key, present.as_ref(), content, Repeat::Skip);
        Ok(self.put_result(&locking.key, written))
    }

    /// Executes an operation that only checks a condition.
    pub(crate) fn check(
        &self,
        compare: &Compare,
        budget: &mut TxnBudget,
    ) -> Result<Result<OpDone, Unmet>, Rejection> {
        let row = self.records(&compare.range).next().map(Record::head);
        if self.holds(compare, budget)? {
            return Ok(Ok(OpDone::Checked { row: row.map(Arc::new) }));
        }
        Ok(Err(match compare.operand {
            Operand::Lock(_) => match row.map(|row| row.lock) {
                None => Unmet::Absent,
                Some(None) => Unmet::Unlocked,
                Some(Some(holder)) => Unmet::Locked(holder),
            },
            _ => Unmet::of(row.as_ref()),
        }))
    }

    fn put_result(&self, key: &Key, written: bool) -> OpDone {
        let row = self.head(key).expect("it was just stored");
        OpDone::Put { row: Arc::new(row), written, fence: self.fence(key) }
    }
}

impl RowContent {
    fn of_locking(before: Option<&KvRow>, locking: &Locking, lock: Option<LeaseId>) -> Self {
        let (value, flags) = locking.content.clone().unwrap_or_else(|| {
            before.map_or_else(|| (Bytes::new(), 0), |row| (row.value.clone(), row.flags))
        });
        Self { value, flags, lease: before.and_then(|row| row.lease), lock }
    }
}

impl Unmet {
    /// Reason why the guard of a row, or of a missing row, doesn't hold.
    pub(super) fn of(row: Option<&KvRow>) -> Self {
        row.map_or(Self::Absent, |row| Self::Changed {
            modify_index: row.modify_index,
            mod_revision: row.mod_revision,
        })
    }
}

impl Compare {
    /// Like [`meets`](Self::meets), but leases have the order of the ids that etcd's API shows: signed
    /// numbers of 64 bits, with 0 for none.
    pub(crate) fn meets_with_signed_leases(&self, row: Option<&KvRow>) -> bool {
        let Operand::Lease(asked) = self.operand else { return self.meets(row) };
        #[expect(clippy::cast_possible_truncation, reason = "the whole id decides if these bits are equal")]
        let signed = |lease: Option<LeaseId>| (lease.map_or(0, |id| (id.0 as u64).cast_signed()), lease);
        self.relation.holds(&signed(row.and_then(|row| row.lease)), &signed(asked))
    }

    fn meets(&self, row: Option<&KvRow>) -> bool {
        let number = |of: fn(&KvRow) -> u64| row.map_or(0, of);
        match &self.operand {
            Operand::Value(value) => row.is_some_and(|row| self.relation.holds(&row.value, value)),
            Operand::Version(version) => self.relation.holds(&number(|row| row.version), version),
            Operand::CreateRevision(revision) => {
                self.relation.holds(&number(|row| row.create_revision.0), &revision.0)
            }
            Operand::ModRevision(revision) => {
                self.relation.holds(&number(|row| row.mod_revision.0), &revision.0)
            }
            Operand::CreateIndex(index) => self.relation.holds(&number(|row| row.create_index.0), &index.0),
            Operand::ModifyIndex(index) => self.relation.holds(&number(|row| row.modify_index.0), &index.0),
            Operand::Lease(lease) => self.relation.holds(&row.and_then(|row| row.lease), lease),
            Operand::Lock(lease) => self.relation.holds(&row.and_then(|row| row.lock), lease),
        }
    }
}

impl Relation {
    fn holds<T: Ord>(self, has: &T, asked: &T) -> bool {
        match self {
            Self::Equal => has == asked,
            Self::NotEqual => has != asked,
            Self::Greater => has > asked,
            Self::Less => has < asked,
        }
    }
}
