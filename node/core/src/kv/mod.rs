//! Key/value store: rows, revisions, history, compaction, locks, transactions.

mod changes;
mod delayed_place;
mod deletion;
mod import;
mod listing;
mod load;
mod mvcc;
mod past;
mod past_index;
mod range;
mod recent;
mod record;
mod replace_range;
mod selection;
mod tables;
#[cfg(test)]
mod tests;
mod txn;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::{
    changes::{KeyChange, KeyChanges},
    deletion::DeletedKeys,
    listing::KeyListing,
    mvcc::{Kv, Page},
    range::KeyRange,
    selection::{RangeRead, ReadContent, Selection, SortField, SortOrder},
    txn::{Compare, Locking, Operand, ReadKeys, Relation, Txn, TxnOp},
};
pub(crate) use self::{
    deletion::{Deletion, DeletionRow},
    mvcc::OpenRevision,
    past_index::PastIndex,
    recent::top_folders,
    record::{Record, Slice},
    tables::{ByKey, ByVersion},
    txn::TxnBudget,
};
use crate::{
    id::{Index, LeaseId, Revision},
    tree::Stamped,
};

/// Row of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvRow {
    /// Value, stored byte for byte.
    pub value: Bytes,
    /// Number chosen by the client.
    pub flags: u64,
    /// Lease with which the key ends.
    pub lease: Option<LeaseId>,
    /// Lease that holds the key's lock.
    pub lock: Option<LeaseId>,
    /// Number of times that the lock was acquired.
    pub lock_index: u64,
    /// Revision at which the key was created.
    pub create_revision: Revision,
    /// Revision of the last change.
    pub mod_revision: Revision,
    /// Number of changes, starting with 1 when the key is created. Puts count, and so do acquiring and
    /// releasing the lock.
    pub version: u64,
    /// Index at which the key was created.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
}

impl KvRow {
    /// True if the key is locked, or ends with a lease, as the keys of native locks and of etcd's do.
    pub fn is_held(&self) -> bool {
        self.lock.is_some() || self.lease.is_some()
    }

    fn without_value(&self) -> Self {
        Self { value: Bytes::new(), ..*self }
    }
}

impl Stamped for KvRow {
    fn index(&self) -> Index {
        self.modify_index
    }
}
