//! Key transactions: the parts that involve keys, leases and deadlines together.

use super::{State, work::WorkCounter};
use crate::{
    command::{Locking, Put, Txn, TxnOp},
    deadline::DeadlineKey,
    id::{Key, LeaseId},
    kv::{OpenRevision, TxnBudget},
    limits,
    outcome::{OpDone, OpUnmet, Outcome, Rejection, Unmet},
    time::WallTime,
    writer::Writer,
};

impl State {
    /// Executes a transaction completely, or not at all.
    pub(super) fn txn(&mut self, w: &mut Writer, txn: &Txn) -> Result<Outcome, Rejection> {
        self.bound_work(|counter| counter.txn(txn))?;
        let before = self.kv.clone();
        let events = w.events.len();
        let outcome = self.try_txn(w, txn);
        if !matches!(outcome, Ok(Outcome::Txn { .. })) {
            self.kv = before;
            w.events.truncate(events);
        }
        outcome
    }

    /// Executes a read-only transaction.
    ///
    /// # Errors
    /// Same as when the transaction is applied.
    pub fn read_txn(&self, txn: &Txn) -> Result<Outcome, Rejection> {
        if !txn.is_read_only() {
            return Err(Rejection::invalid("the transaction is not read-only"));
        }
        crate::command::Command::Txn(txn.clone()).check()?;
        WorkCounter::new(self, limits::READ_TXN_WORK_MAX).txn(txn)?;
        let mut w = Writer::new(self.index, self.time, WallTime::default());
        // The clone is cheap, because it shares all data and nothing is written.
        self.clone().try_txn(&mut w, txn)
    }

    /// Executes the transaction as far as its conditions are met. If one is unmet, there may be writes, which
    /// the caller must undo.
    fn try_txn(&mut self, w: &mut Writer, txn: &Txn) -> Result<Outcome, Rejection> {
        let mut budget = TxnBudget::default();
        let mut held = true;
        for compare in &txn.when {
            held = held && self.kv.holds(compare, &mut budget)?;
        }
        let ops = if held { &txn.then } else { &txn.otherwise };
        let mut open_revision = OpenRevision::default();
        let mut done = Vec::new();
        let mut unmet = Vec::new();
        let before = self.kv.revision();
        for (op, position) in ops.iter().zip(0..) {
            match self.run_op(w, &mut open_revision, op, &mut budget)? {
                Ok(result) => done.push(result),
                Err(why) => unmet.push(OpUnmet { op: position, why }),
            }
        }
        Ok(if unmet.is_empty() {
            Outcome::Txn { held, done, revision: self.kv.revision() }
        } else {
            Outcome::TxnUnmet { held, unmet, revision: before }
        })
    }

    pub(super) fn run_op(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        op: &TxnOp,
        budget: &mut TxnBudget,
    ) -> Result<Result<OpDone, Unmet>, Rejection> {
        match op {
            TxnOp::Read(read) => self.kv.read(read, budget),
            TxnOp::Put(put) => {
                self.check_attaching(put)?;
                Ok(self.kv.put_within(w, open_revision, put))
            }
            TxnOp::Delete(delete) => self.kv.delete_within(w, open_revision, delete, budget),
            TxnOp::Lock(locking) => {
                self.check_locking(locking)?;
                if self.has_lock_delay(w, locking) {
                    return Ok(Err(Unmet::LockDelay));
                }
                if let Some(unmet) = self.queue_refusal(locking, budget) {
                    return Ok(Err(unmet));
                }
                Ok(self.kv.lock(w, open_revision, locking))
            }
            TxnOp::Unlock(locking) => Ok(self.kv.unlock(w, open_revision, locking)),
            TxnOp::Check(compare) => self.kv.check(compare, budget),
        }
    }

    /// Checks that a put can attach its key to the lease that it names.
    pub(super) fn check_attaching(&self, put: &Put) -> Result<(), Rejection> {
        let Some(lease) = put.lease else { return Ok(()) };
        let attached = self.kv.head(&put.key).is_some_and(|row| row.lease == put.lease);
        self.check_room_on_lease(lease, attached)
    }

    fn check_locking(&self, locking: &Locking) -> Result<(), Rejection> {
        let Locking { key, lease, .. } = locking;
        let held = self.kv.head(key).is_some_and(|row| row.lock == Some(*lease));
        self.check_room_on_lease(*lease, held)?;
        let delays = self.deadlines.lock_delays();
        if !held && self.kv.locks() + delays >= limits::LOCKS_MAX {
            return Err(Rejection::too_many("locks and lock delays", limits::LOCKS_MAX));
        }
        Ok(())
    }

    fn check_room_on_lease(&self, lease: LeaseId, has_key: bool) -> Result<(), Rejection> {
        if !self.leases.holds(lease) {
            return Err(Rejection::UnknownLease(lease));
        }
        let keys = self.kv.count_of_lease(lease) + self.kv.count_locked_by(lease);
        if !has_key && keys >= limits::LEASE_KEYS_MAX {
            return Err(Rejection::too_many("keys of one lease", limits::LEASE_KEYS_MAX));
        }
        Ok(())
    }

    /// True until the pulse that ends the lock delay of a key.
    pub(crate) fn awaits_end_of_lock_delay(&self, key: &Key) -> bool {
        self.deadlines.get(&DeadlineKey::LockDelay(key.clone())).is_some()
    }

    fn has_lock_delay(&self, w: &Writer, locking: &Locking) -> bool {
        let until = self.deadlines.get(&DeadlineKey::LockDelay(locking.key.clone()));
        until.is_some_and(|until| until > w.time)
    }
}
