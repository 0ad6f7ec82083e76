//! Execution of nested transactions.

use std::sync::Arc;

use super::State;
use crate::{
    codec,
    command::{Guard, Put, Repeat},
    etcd::{EtcdRejection, KeyDelete, KeyOp, KeyOpResult, KeyPut, LeaseChoice, NestedTxn, TxnResult},
    id::Key,
    kv::{Compare, Kv, KvRow, OpenRevision, PastIndex, RangeRead, Selection, TxnBudget},
    limits,
    outcome::Rejection,
    replay,
    time::WallTime,
    writer::Writer,
};

/// Transaction in progress.
struct Execution<'a> {
    state: &'a mut State,
    w: &'a mut Writer,
    /// Keys before the transaction. `None` while nothing can follow the first write. That is the common case,
    /// in which the write needn't copy the nodes that this clone would share.
    before: Option<Kv>,
    /// Index for its reads at older revisions, if there are many.
    past: Option<&'a PastIndex<'a>>,
    open_revision: OpenRevision,
    budget: TxnBudget,
}

impl State {
    /// Executes a transaction completely, or not at all.
    pub(super) fn nested_txn(&mut self, w: &mut Writer, txn: &NestedTxn) -> Result<TxnResult, Rejection> {
        self.bound_work(|counter| counter.nested_txn(txn))?;
        let budget = TxnBudget::new(limits::NESTED_TXN_ROWS_MAX, limits::NESTED_TXN_ANSWER_BYTES_MAX);
        self.execute_within(budget, w, txn)
    }

    /// Executes a transaction without writes. It delays no other request, so its limits are wider.
    pub(crate) fn read_nested_txn(&self, txn: &NestedTxn) -> Result<TxnResult, Rejection> {
        if !txn.is_read_only() {
            return Err(Rejection::invalid("the transaction is not read-only"));
        }
        txn.check()?;
        let mut w = Writer::new(self.index, self.time, WallTime::default());
        let budget = TxnBudget::new(limits::READ_TXN_ROWS_MAX, limits::READ_TXN_ANSWER_BYTES_MAX);
        self.clone().execute_within(budget, &mut w, txn)
    }

    fn execute_within(
        &mut self,
        budget: TxnBudget,
        w: &mut Writer,
        txn: &NestedTxn,
    ) -> Result<TxnResult, Rejection> {
        let events = w.events.len();
        let past_reads = txn.past_reads();
        let indexed = self.kv.needs_index(&past_reads).then(|| self.kv.clone());
        let past = indexed.as_ref().map(|kv| PastIndex::new(kv, &past_reads));
        let mut execution = Execution {
            state: self,
            w,
            before: None,
            past: past.as_ref(),
            open_revision: OpenRevision::default(),
            budget,
        };
        let result = execution.txn(txn);
        if let (Err(_), Some(before)) = (&result, execution.before) {
            self.kv = before;
            w.events.truncate(events);
        }
        result
    }
}

impl Execution<'_> {
    fn txn(&mut self, txn: &NestedTxn) -> Result<TxnResult, Rejection> {
        let before = self.before.as_ref().unwrap_or(&self.state.kv);
        let mut held = true;
        for compare in &txn.when {
            held = held
                && if self.state.had(replay::NESTED_TXNS_ORDER_LEASES_SIGNED) {
                    before.holds_by(Compare::meets_with_signed_leases, compare, &mut self.budget)?
                } else {
                    before.holds(compare, &mut self.budget)?
                };
        }
        let ops = if held { &txn.then } else { &txn.otherwise };
        if ops.len() > 1 && self.before.is_none() {
            self.before = Some(self.state.kv.clone());
        }
        let mut results = Vec::with_capacity(ops.len());
        for op in ops {
            // An operation that fails has written nothing itself.
            self.budget.rows(1)?;
            let result = match op {
                KeyOp::Read(read) => self.read(read)?,
                KeyOp::Put(put) => self.put(put)?,
                KeyOp::Delete(delete) => self.delete(delete)?,
                KeyOp::Txn(inner) => KeyOpResult::Txn(self.txn(inner)?),
            };
            results.push((self.state.revision(), result));
        }
        let revision = self.state.revision();
        Ok(TxnResult { held, results, revision })
    }

    fn read(&mut self, read: &RangeRead) -> Result<KeyOpResult, Rejection> {
        // The revision that this transaction writes is still in the future.
        let before = self.before.as_ref().filter(|_| read.revision.is_some());
        let past = self.past.filter(|_| read.revision.is_some());
        let counts_all = read.visits_all() || read.revision.is_some();
        let has_room = |count| self.budget.has_room(if counts_all { count } else { 0 });
        let selection = before.unwrap_or(&self.state.kv).select_if(read, past, has_room)?;
        let Selection { count, more, .. } = selection;
        if counts_all {
            let skipped = count - selection.remaining();
            self.budget.rows(usize::try_from(skipped).unwrap_or(usize::MAX))?;
        }
        let rows = self.returned(selection)?;
        Ok(KeyOpResult::Read { rows, count, more })
    }

    fn put(&mut self, put: &KeyPut) -> Result<KeyOpResult, Rejection> {
        let previous = self.state.kv.get(&put.key);
        let existing = previous.as_deref().ok_or(EtcdRejection::KeyNotFound);
        let (value, flags) = match &put.value {
            Some(value) => (value.clone(), 0),
            None => (existing?.value.clone(), existing?.flags),
        };
        let write = Put {
            key: put.key.clone(),
            value,
            flags,
            lease: match put.lease {
                LeaseChoice::Set(lease) => lease,
                LeaseChoice::Keep => existing?.lease,
            },
            guard: Guard::Always,
            repeat: Repeat::Write,
        };
        self.state.check_attaching(&write)?;
        let previous = previous.filter(|_| put.returns_previous).map(|row| (put.key.clone(), row));
        self.budget.answer(codec::encoded_len(&previous))?;
        self.state.kv.put(self.w, &mut self.open_revision, &write);
        Ok(KeyOpResult::Put(previous))
    }

    fn delete(&mut self, delete: &KeyDelete) -> Result<KeyOpResult, Rejection> {
        let previous = if delete.returns_previous {
            self.returned(self.state.kv.select(&RangeRead::of(delete.range.clone()))?)?
        } else {
            Vec::new()
        };
        let count = self.state.kv.remove_range(self.w, &mut self.open_revision, &delete.range);
        Ok(KeyOpResult::Deleted { count, previous })
    }

    /// Rows for the result, if they fit into the limits.
    fn returned(&mut self, mut selection: Selection) -> Result<Vec<(Key, Arc<KvRow>)>, Rejection> {
        self.budget.rows(usize::try_from(selection.remaining()).unwrap_or(usize::MAX))?;
        let mut rows = Vec::new();
        let mut bytes = 0;
        selection.take_rows(|key, row| {
            bytes += codec::encoded_len(&(key, row));
            rows.push((key.clone(), Arc::new(row.clone())));
            true
        });
        self.budget.answer(bytes)?;
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{Index, Revision},
        kv::{KeyRange, ReadContent, SortField},
        time::Time,
        work::visits,
    };

    const KEYS: u64 = 1_000;

    fn key(number: u64) -> Key {
        format!("{number:04}").into()
    }

    /// Executes reads after the keys were written, the last one first. Also returns the number of visited
    /// rows.
    fn execute(
        reads: impl Iterator<Item = RangeRead>,
        rows_max: usize,
    ) -> (Result<TxnResult, Rejection>, u64) {
        let (mut state, mut w) =
            (State::new().with_newest_rules(), Writer::new(Index(1), Time(0), WallTime(0)));
        for number in (0..KEYS).rev() {
            let put = Put {
                key: key(number),
                value: Key::new(),
                flags: 0,
                lease: None,
                guard: Guard::Always,
                repeat: Repeat::Write,
            };
            state.kv.put(&mut w, &mut OpenRevision::default(), &put);
        }
        let txn = NestedTxn { then: reads.map(KeyOp::Read).collect(), ..NestedTxn::default() };
        visits::during(|| state.execute_within(TxnBudget::new(rows_max, usize::MAX), &mut w, &txn))
    }

    #[test]
    fn many_reads_at_old_revisions_look_at_each_key_once() {
        for (content, returned) in [(ReadContent::Count, 0), (ReadContent::Rows, 1)] {
            let read = |number| RangeRead {
                revision: Some(Revision(2 + number % 3)),
                limit: Some(1),
                content,
                ..RangeRead::of(KeyRange { start: key(number / 2), end: None })
            };
            let (result, visited) = execute((0..KEYS).map(read), usize::MAX);
            assert!(visited < 20 * KEYS, "{visited}");
            for ((_, result), number) in result.unwrap().results.into_iter().zip(0..) {
                let KeyOpResult::Read { rows, count, more } = result else { unreachable!("it is a read") };
                assert_eq!((count, rows.len()), (1 + number % 3, returned));
                assert_eq!(more, returned == 1 && count > 1);
                assert!(rows.iter().all(|(first, _)| *first == key(KEYS - count)));
            }
        }
    }

    #[test]
    fn too_many_rows_are_refused_before_they_are_sorted() {
        let mut read = RangeRead::of(KeyRange::all());
        (read.order.by, read.limit) = (SortField::Value, Some(1));
        let (result, visited) = execute([read].into_iter(), 100);
        assert_eq!(result, Err(Rejection::too_many("rows of one transaction", 100)));
        assert!(visited < 10, "{visited}");
    }
}
