//! Catalog transactions. Each operation changes the tables like the corresponding command. If any operation
//! fails, the previous state is restored.

use super::{State, work::WorkCounter};
use crate::{
    codec,
    command::{CatalogKey, CatalogOp, CatalogRow, CatalogTxn, Command, Guard},
    id::LeaseId,
    kv::{OpenRevision, TxnBudget},
    limits,
    outcome::{CatalogDone, CatalogOpUnmet, CatalogUnmet, Outcome, Rejection},
    time::WallTime,
    writer::Writer,
};

/// Result of an operation, or the reason why it failed.
type OpResult = Result<CatalogDone, CatalogUnmet>;

impl State {
    /// Executes a transaction completely, or not at all.
    pub(super) fn catalog_txn(&mut self, w: &mut Writer, txn: &CatalogTxn) -> Result<Outcome, Rejection> {
        self.bound_work(|counter| counter.catalog_txn(txn))?;
        let before = self.clone();
        let events = w.events.len();
        let outcome = self.try_catalog_txn(w, txn);
        if matches!(outcome, Outcome::CatalogTxnUnmet { .. }) {
            *self = before;
            w.events.truncate(events);
        }
        Ok(outcome)
    }

    /// Executes a read-only catalog transaction.
    ///
    /// # Errors
    /// Same as when the transaction is applied.
    pub(crate) fn read_catalog_txn(&self, txn: &CatalogTxn) -> Result<Outcome, Rejection> {
        if !txn.is_read_only() {
            return Err(Rejection::invalid("the transaction is not read-only"));
        }
        Command::CatalogTxn(txn.clone()).check()?;
        WorkCounter::new(self, limits::READ_TXN_WORK_MAX).catalog_txn(txn)?;
        let mut w = Writer::new(self.index, self.time, WallTime::default());
        // The clone is cheap, because it shares all data and nothing is written.
        Ok(self.clone().try_catalog_txn(&mut w, txn))
    }

    /// Tries all operations, even after a failure, so that the outcome lists all failures.
    fn try_catalog_txn(&mut self, w: &mut Writer, txn: &CatalogTxn) -> Outcome {
        let mut budget = TxnBudget::default();
        let mut open_revision = OpenRevision::default();
        let mut done = Vec::new();
        let mut unmet = Vec::new();
        for (op, position) in txn.ops.iter().zip(0..) {
            let step = self.catalog_op(w, &mut open_revision, op, &mut budget);
            match step.unwrap_or_else(|rejection| Err(CatalogUnmet::Refused(Box::new(rejection)))) {
                Ok(result) => done.push(result),
                Err(why) => unmet.push(CatalogOpUnmet { op: position, why }),
            }
        }
        if unmet.is_empty() {
            let revision = self.kv.revision();
            Outcome::CatalogTxn { done, revision }
        } else {
            Outcome::CatalogTxnUnmet { unmet }
        }
    }

    fn catalog_op(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        op: &CatalogOp,
        budget: &mut TxnBudget,
    ) -> Result<OpResult, Rejection> {
        match op {
            CatalogOp::Keys(op) => {
                let step = self.run_op(w, open_revision, op, budget)?;
                Ok(step.map(CatalogDone::Keys).map_err(CatalogUnmet::Keys))
            }
            CatalogOp::Read(key) => {
                budget.rows(1)?;
                let Some(found) = self.catalog_row(&self.resolve_row(key)) else {
                    return Ok(Err(CatalogUnmet::Absent));
                };
                budget.answer(codec::encoded_len(&found))?;
                Ok(Ok(found))
            }
            CatalogOp::Set(row, guard) => {
                budget.rows(1)?;
                self.set_row(w, row, *guard)
            }
            CatalogOp::Remove(key, guard) => self.remove_row(w, key, *guard, budget),
            CatalogOp::EndLease(id) => self.end_lease_within(w, open_revision, *id, budget),
        }
    }

    fn set_row(&mut self, w: &mut Writer, row: &CatalogRow, guard: Guard) -> Result<OpResult, Rejection> {
        let key = self.resolve_row(&row.key());
        if let Some(unmet) = self.unmet_guard(&key, guard) {
            return Ok(Err(unmet));
        }
        self.register_for_client(w, row.detailed_registration())?;
        let set = self.catalog_row(&key).expect("it was just registered");
        Ok(Ok(set))
    }

    /// Removes a row. With a guard the row must exist.
    fn remove_row(
        &mut self,
        w: &mut Writer,
        key: &CatalogKey,
        guard: Guard,
        budget: &mut TxnBudget,
    ) -> Result<OpResult, Rejection> {
        let key = self.resolve_row(key);
        if let Some(unmet) = self.unmet_guard(&key, guard) {
            return Ok(Err(unmet));
        }
        budget.rows(self.count_removed_rows(&key))?;
        let found = match &key {
            key if self.is_members_own_row(key) => self.catalog_row(key).is_some(),
            CatalogKey::Node(node) => self.remove_node(w, node),
            CatalogKey::Instance(key) => self.remove_instance_on_purpose(w, key),
            CatalogKey::Check(key) => self.remove_check_on_purpose(w, key),
        };
        Ok(Ok(CatalogDone::Removed { found }))
    }

    fn end_lease_within(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        id: LeaseId,
        budget: &mut TxnBudget,
    ) -> Result<OpResult, Rejection> {
        budget.rows(1 + self.kv.count_of_lease(id) + self.kv.count_locked_by(id))?;
        let found = self.leases.get(id).is_some();
        if found {
            self.revoke_lease(w, open_revision, id)?;
        }
        Ok(Ok(CatalogDone::LeaseEnded { found }))
    }

    /// Reads a row as the result of an operation.
    pub(super) fn catalog_row(&self, key: &CatalogKey) -> Option<CatalogDone> {
        Some(match key {
            CatalogKey::Node(node) => CatalogDone::Node(self.catalog.node(node)?.clone()),
            CatalogKey::Instance(key) => CatalogDone::Instance(self.catalog.instance(key)?.clone()),
            CatalogKey::Check(key) => {
                let check = self.health.check(key)?.clone();
                let instance = check.instance_key().and_then(|key| self.catalog.instance(&key).cloned());
                CatalogDone::Check(check, instance)
            }
        })
    }

    /// Reason why a guard doesn't hold.
    fn unmet_guard(&self, key: &CatalogKey, guard: Guard) -> Option<CatalogUnmet> {
        let modified = match key {
            CatalogKey::Node(node) => self.catalog.node(node).map(|row| row.modify_index),
            CatalogKey::Instance(key) => self.catalog.instance(key).map(|row| row.modify_index),
            CatalogKey::Check(key) => self.health.check(key).map(|row| row.modify_index),
        };
        match (guard, modified) {
            (Guard::Always, _) | (Guard::Absent, None) => None,
            (Guard::ModifyIndex(asked), Some(index)) if asked == index => None,
            (Guard::ModifyIndex(_) | Guard::ModRevision(_), None) => Some(CatalogUnmet::Absent),
            (Guard::Absent | Guard::ModifyIndex(_) | Guard::ModRevision(_), Some(index)) => {
                Some(CatalogUnmet::Changed(index))
            }
        }
    }

    /// Number of rows that are removed with this one. Counting stops above the limit of a transaction.
    fn count_removed_rows(&self, key: &CatalogKey) -> usize {
        let enough = limits::TXN_ROWS_MAX + 1;
        1 + match key {
            CatalogKey::Node(node) => {
                self.catalog.on_node(node).take(enough).count()
                    + self.health.on_node(node).take(enough).count()
            }
            CatalogKey::Instance(key) => self.health.of(&key.node, Some(&key.id)).take(enough).count(),
            CatalogKey::Check(_) => 0,
        }
    }
}
