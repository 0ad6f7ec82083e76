//! Hash chain of the audit trail, and its verification.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::AuditRecord;
use crate::{codec, id::Index};

/// Hash of a record and of all records before it: SHA-256.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainHash(pub [u8; 32]);

impl ChainHash {
    /// Hash of the next record, given the record's encoded form.
    pub(super) fn followed_by(&self, record: &[u8]) -> Self {
        let hash = Sha256::new().chain_update(self.0).chain_update(record);
        Self(hash.finalize().into())
    }
}

/// Formats the hash in hexadecimal.
impl fmt::Display for ChainHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Record with its place in the hash chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkedRecord {
    /// Record.
    pub record: AuditRecord,
    /// Hash of the record before it. All zeros for the first record of a cluster.
    pub previous: ChainHash,
    /// Hash of this record.
    pub hash: ChainHash,
}

/// Place at which the hash chain is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokenLink {
    /// A record doesn't have its hash.
    #[error("the record at index {0} was changed: its content doesn't match its hash")]
    Changed(Index),
    /// A record doesn't follow from the one before it.
    #[error(
        "the record at index {next} doesn't follow the one at index {last}: records between them are missing, or a hash \
         was changed"
    )]
    Missing {
        /// Index of the last record before the break.
        last: Index,
        /// Index of the first record after the break.
        next: Index,
    },
}

/// Verifies records one by one, the oldest first.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChainVerifier {
    /// Index and hash of the last record.
    last: Option<(Index, ChainHash)>,
}

impl ChainVerifier {
    /// Verifies the next record.
    ///
    /// # Errors
    /// The record doesn't follow from the one before, or was changed.
    pub fn verify(&mut self, next: &LinkedRecord) -> Result<(), BrokenLink> {
        let index = next.record.index;
        if let Some((last, hash)) = self.last
            && (hash != next.previous || last >= index)
        {
            return Err(BrokenLink::Missing { last, next: index });
        }
        if next.previous.followed_by(&codec::encode_row(&next.record)) != next.hash {
            return Err(BrokenLink::Changed(index));
        }
        self.last = Some((index, next.hash));
        Ok(())
    }

    /// Hash of the last record. `None` if none was verified.
    pub fn last_hash(&self) -> Option<ChainHash> {
        self.last.map(|(_, hash)| hash)
    }
}
