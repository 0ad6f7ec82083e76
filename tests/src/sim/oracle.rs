//! Checks of the clients' observations against the true history. They share no code with the node's core, on
//! purpose.
//!
//! Every response names the index of its state, and the audit names the index of every change. So one pass in
//! the order of indexes checks the history: each response must match the state that the changes up to its
//! index produce, and the order of indexes must agree with the order of time. An order that agrees with time
//! and explains every response is the definition of linearizability. A stale read must still match a single
//! state.

mod expiry;
mod keys;
mod watches;

use crate::{
    audit::KeyHistory,
    history::{Op, WatchRecord},
    leaderless::Outages,
};

/// Checks all observations of the clients.
///
/// # Errors
/// The first contradiction.
pub(crate) fn judge(
    ops: &[Op],
    streams: &[WatchRecord],
    truth: &KeyHistory,
    outages: &Outages,
) -> Result<(), String> {
    keys::effects(ops, truth)?;
    keys::answers(ops, truth)?;
    keys::order(ops)?;
    watches::judge(streams, truth)?;
    expiry::judge(ops, outages)
}
