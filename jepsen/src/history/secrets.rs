//! Operations of the workload `secrets`.

use serde::{Deserialize, Serialize};

/// Operation on a secret. In its response, the field for an index holds the number of the version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretAction {
    /// Store this value as the next version.
    Put(String),
    /// Read a version.
    Get {
        /// Its number; `None`: the newest one.
        version: Option<u64>,
        /// True for a stale read.
        stale: bool,
        /// True for a final read: no fault is active, and no server has an old sealing key.
        last: bool,
    },
}
