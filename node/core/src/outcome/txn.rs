//! Results of the operations of transactions.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Rejection;
use crate::{
    catalog::{Instance, Node},
    health::Check,
    id::{Index, Key, LeaseId, Revision},
    kv::KvRow,
};

/// Result of one operation of a catalog transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogDone {
    /// Result of an operation on keys.
    Keys(OpDone),
    /// A node was read or registered.
    Node(Arc<Node>),
    /// An instance was read or registered.
    Instance(Arc<Instance>),
    /// A check was read or registered. The second field is the instance that it monitors, if any.
    Check(Arc<Check>, Option<Arc<Instance>>),
    /// A row was removed.
    Removed {
        /// True if the row existed.
        found: bool,
    },
    /// A lease was revoked.
    LeaseEnded {
        /// True if the lease existed.
        found: bool,
    },
}

/// Failed operation of a catalog transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogOpUnmet {
    /// Position of the operation in the list, from 0.
    pub op: u32,
    /// Reason of the failure.
    pub why: CatalogUnmet,
}

/// Reason why an operation of a catalog transaction failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogUnmet {
    /// The condition of an operation on keys is unmet.
    Keys(Unmet),
    /// The row does not exist.
    Absent,
    /// The row exists and was last changed at this index, which the guard doesn't allow.
    Changed(Index),
    /// The operation was rejected, as it would be as a command of its own.
    Refused(Box<Rejection>),
}

/// Result of one operation of a key transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpDone {
    /// Keys were read.
    Read {
        /// Keys with their rows, in byte order.
        rows: Vec<(Key, Arc<KvRow>)>,
        /// Number of keys in the interval, regardless of the limit.
        count: u64,
        /// True if the limit left out some keys.
        more: bool,
    },
    /// A key was put, or its lock was acquired or released. Also used if the key already had this content.
    Put {
        /// Row of the key, without its value.
        row: Arc<KvRow>,
        /// True if the operation changed anything.
        written: bool,
        /// Fencing number of the key's lock, if a lease holds it.
        fence: Option<Index>,
    },
    /// Keys were deleted.
    Deleted {
        /// Number of deleted keys.
        count: u64,
    },
    /// A condition held.
    Checked {
        /// Row of the first key in the interval, without its value.
        row: Option<Arc<KvRow>>,
    },
}

/// Operation of a key transaction with an unmet condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpUnmet {
    /// Position of the operation in the list, from 0.
    pub op: u32,
    /// State of the key that doesn't meet the condition.
    pub why: Unmet,
}

/// State of a key that doesn't meet a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unmet {
    /// The key does not exist.
    Absent,
    /// The key exists and was last changed at another index or revision.
    Changed {
        /// Index of its last change.
        modify_index: Index,
        /// Revision of its last change.
        mod_revision: Revision,
    },
    /// No lease holds the key's lock.
    Unlocked,
    /// This lease holds the key's lock.
    Locked(LeaseId),
    /// The lock delay runs: the lease that held the lock ended a short time ago, so no lease can acquire it
    /// yet.
    LockDelay,
}
