//! Work of operations on keys. Both lists of a transaction count, because the conditions aren't evaluated
//! yet.

use bytes::Bytes;

use super::WorkCounter;
use crate::{
    command::{Compare, Locking, Operand, ReadKeys, Txn, TxnOp},
    etcd::{KeyOp, NestedTxn},
    id::Key,
    kv::{KeyRange, RangeRead, ReadContent, SortField},
    limits,
    outcome::Rejection,
    state::State,
    work::{self, LOOKUP, ROW_READ, ROW_WRITE},
};

impl WorkCounter<'_> {
    /// Counts a plain transaction.
    pub(in crate::state) fn txn(&mut self, txn: &Txn) -> Result<(), Rejection> {
        self.rows_left = limits::TXN_ROWS_MAX as u64;
        txn.when.iter().try_for_each(|compare| self.compare(compare))?;
        txn.ops().try_for_each(|op| self.txn_op(op))
    }

    /// Counts a nested transaction.
    pub(in crate::state) fn nested_txn(&mut self, txn: &NestedTxn) -> Result<(), Rejection> {
        self.rows_left = limits::NESTED_TXN_ROWS_MAX as u64;
        self.inner_txn(txn)
    }

    pub(super) fn txn_op(&mut self, op: &TxnOp) -> Result<(), Rejection> {
        match op {
            TxnOp::Read(read) => self.plain_read(read),
            TxnOp::Check(compare) => self.compare(compare),
            TxnOp::Put(put) => self.add(write(self.state, &put.key, Some(&put.value))),
            TxnOp::Lock(Locking { key, content, .. }) | TxnOp::Unlock(Locking { key, content, .. }) => {
                self.add(write(self.state, key, content.as_ref().map(|(value, _)| value)))
            }
            TxnOp::Delete(delete) => {
                self.delete(&delete.range);
                Ok(())
            }
        }
    }

    fn inner_txn(&mut self, txn: &NestedTxn) -> Result<(), Rejection> {
        txn.when.iter().try_for_each(|compare| self.compare(compare))?;
        txn.ops().try_for_each(|op| match op {
            KeyOp::Read(read) => self.range_read(read),
            KeyOp::Put(put) => self.add(write(self.state, &put.key, put.value.as_ref())),
            KeyOp::Delete(delete) => {
                self.delete(&delete.range);
                Ok(())
            }
            KeyOp::Txn(inner) => {
                self.exempt += ROW_READ;
                self.inner_txn(inner)
            }
        })
    }

    fn delete(&mut self, range: &KeyRange) {
        // A higher count changes nothing.
        if self.exempt <= limits::ENTRY_WORK_MAX {
            self.exempt += deletion(self.state, range);
        }
    }

    /// Counts rows that are compared or returned, as far as the transaction gets. Returns their number.
    fn visit(&mut self, rows: u64) -> Result<u64, Rejection> {
        let rows = rows.min(self.rows_left);
        self.rows_left -= rows;
        self.add(2 * LOOKUP + rows * ROW_READ).map(|()| rows)
    }

    /// Upper bound of the number of keys in an interval.
    fn keys_in(&self, range: &KeyRange) -> u64 {
        range.single_key().map_or_else(|| self.state.kv.count(range), |_| 1)
    }

    fn compare(&mut self, compare: &Compare) -> Result<(), Rejection> {
        let rows = self.keys_in(&compare.range);
        self.visit(rows)?;
        match &compare.operand {
            Operand::Value(value) => self.add(rows * work::of_bytes(value.len())),
            _ => Ok(()),
        }
    }

    fn plain_read(&mut self, read: &ReadKeys) -> Result<(), Rejection> {
        let limit = read.limit.map_or(u64::MAX, u64::from);
        self.visit(self.keys_in(&read.range).min(limit))?;
        // Also the newest revision is an older one once the transaction has written something.
        let past = read.revision.map(|_| self.state.kv.scan_steps(&read.range));
        self.add(2 * past.unwrap_or(0))
    }

    fn range_read(&mut self, read: &RangeRead) -> Result<(), Rejection> {
        let kv = &self.state.kv;
        self.add(kv.past_steps(read))?;
        let keys = self.keys_in(&read.range);
        if read.content == ReadContent::Count {
            return self.visit(0).map(drop);
        }
        let limit = read.limit.filter(|_| !read.visits_all());
        self.visit(keys.min(limit.unwrap_or(u64::MAX)))?;
        // A read at a revision that can't be read fails at once. Nothing was counted for a scan, so none may
        // follow here.
        let at = read.revision.unwrap_or(kv.revision());
        let is_readable = (kv.compacted()..=kv.revision()).contains(&at);
        if read.order.by != SortField::Value || !is_readable || read.range.single_key().is_some() {
            return Ok(());
        }
        // Sorting compares each value with about log2(n) others.
        let rows = kv.rows_at(&read.range, at).zip(0..limits::NESTED_TXN_ROWS_MAX as u64);
        let (rows, bytes) =
            rows.fold((0_u64, 0), |(rows, bytes), (row, _)| (rows + 1, bytes + row.value().len()));
        self.add(rows + work::of_bytes(bytes) * u64::from(rows.max(1).ilog2()))
    }
}

/// Steps to write a key. Without a new value the key keeps its own, which is hashed again.
pub(super) fn write(state: &State, key: &Key, value: Option<&Bytes>) -> u64 {
    let before = state.kv.record(key).map_or(0, |row| row.value().len());
    ROW_WRITE + work::of_bytes(8 * key.len() + before + value.map_or(before, Bytes::len))
}

/// Steps to delete an interval, if its rows can't be left to later entries.
pub(super) fn deletion(state: &State, range: &KeyRange) -> u64 {
    let first = state.kv.records(range).take(limits::DELETE_ARCHIVED_AT_ONCE_MAX);
    let bytes = first.map(|row| 8 * row.key().len() + row.value().len()).sum();
    4 * LOOKUP + ROW_WRITE * state.kv.count(range) + work::of_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, Guard, Put, Repeat},
        id::{Index, Revision},
        kv::OpenRevision,
        time::{Time, WallTime},
        work::visits,
        writer::Writer,
    };

    #[test]
    fn counting_visits_no_more_rows_than_it_counts_steps() {
        let (mut state, mut w) =
            (State::new().with_newest_rules(), Writer::new(Index(1), Time(0), WallTime(0)));
        for number in 0..1_000 {
            let put = Put {
                key: format!("{number:04}").into(),
                value: Bytes::new(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            };
            state.kv.put(&mut w, &mut OpenRevision::default(), &put);
        }
        state.kv.compact(Revision(2)).unwrap();
        for revision in [1, 2, 1_001, 2_000] {
            let mut read = RangeRead::of(KeyRange::all());
            (read.revision, read.order.by) = (Some(Revision(revision)), SortField::Value);
            let command = Command::NestedTxn(KeyOp::Read(read).into());
            let (work, visited) = visits::during(|| state.check_work(&command).unwrap());
            assert!(visited <= work.0, "{visited} rows at revision {revision}");
        }
    }
}
