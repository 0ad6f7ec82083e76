//! Rows of answers that may hold something which needs a right in the mode `writes`, too.

use std::sync::Arc;

use crate::{
    event::Event,
    stored::{ConfigEntry, StoredRow},
};

/// Function that finds such rows in a value.
pub type FindProtected<T> = fn(&mut T) -> ProtectedRows<'_>;

/// Rows of an answer that are checked against the reader's rights in every mode but `open`.
#[derive(Debug)]
pub enum ProtectedRows<'a> {
    /// No rows.
    None,
    /// Config entries, which may hold private keys and shared secrets.
    ConfigEntries(&'a mut [Arc<StoredRow<ConfigEntry>>]),
    /// Events, which may name secrets and rows of the governance tables.
    Events(&'a mut Vec<Event>),
}
