//! Checks that transactions on lists are strictly serializable: equivalent to running one after another, in
//! an order that agrees with the clock.
//!
//! The checker doesn't trust the order claimed by the cluster. The lists are enough ([`versions`]): no number
//! is appended twice, so the longest list of a key gives the order of its appends, and every shorter list
//! that was read must be a prefix of it. From the lists and the clock follow the dependencies between
//! transactions:
//!
//! * `ww`: one appended to a list after the other.
//! * `wr`: one read an element that the other appended.
//! * `rw`: one read a list before the other appended to it.
//! * Real time: one ended before the other began.
//!
//! If the dependencies form a cycle, no order explains the responses ([`cycles`]).

mod cycles;
mod versions;

use super::Findings;
use crate::history::{History, Operation, Response, Transaction};

/// Checks all transactions.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let transactions: Vec<SentTransaction<'_>> =
        history.operations.iter().filter_map(SentTransaction::of).collect();
    let versions = versions::Versions::of(&transactions, &mut findings);
    cycles::check(&transactions, &versions, &mut findings);
    findings
}

/// Transaction that a client sent.
struct SentTransaction<'a> {
    operation: &'a Operation,
    transaction: &'a Transaction,
    /// Lists that its read steps returned; `None`: there was no response.
    lists: Option<&'a [Vec<u64>]>,
}

impl<'a> SentTransaction<'a> {
    fn of(operation: &'a Operation) -> Option<Self> {
        let crate::history::Call::Transact(transaction) = &operation.call else {
            return None;
        };
        let lists = match operation.response() {
            Some(Response::Transacted { lists, .. }) => Some(lists.as_slice()),
            _ => None,
        };
        Some(Self { operation, transaction, lists })
    }

    /// Returns the lists that it read, with their keys.
    fn reads(&self) -> impl Iterator<Item = (&'a str, &'a [u64])> {
        let lists = self.lists.unwrap_or_default().iter().map(Vec::as_slice);
        self.transaction.reads().zip(lists)
    }
}
