//! Command that restores keys from a snapshot into a running cluster.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{id::Key, kv::KeyRange};

/// Replace all keys of an interval by those of a snapshot. Afterwards none of them is locked or ends with a
/// lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysRestore {
    /// Interval of keys.
    pub range: KeyRange,
    /// Keys of the snapshot in this interval, in byte order.
    pub keys: Vec<RestoredKey>,
}

/// Key from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredKey {
    /// Key.
    pub key: Key,
    /// Value.
    pub value: Bytes,
    /// Number chosen by the client.
    pub flags: u64,
    /// Number of times that its lock had been acquired. The restored key has at least this number, and at
    /// least the one that it had before.
    pub lock_index: u64,
}
