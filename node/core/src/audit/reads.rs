//! Records of the reads of secrets: the first one of each version by each credential.
//!
//! They are a trail of their own, with its own hash chain and its own bound, so no reader can push out the record of a
//! change. Once a record is dropped, the next such read is recorded again.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    AuditRecord, AuditTrail, ChangedItem, ItemKind,
    trail::{AuditRow, TrailBounds},
};
use crate::{
    access::{CredentialId, RequestAuthor},
    codec::DecodeError,
    id::{Index, check_name},
    outcome::Rejection,
    time::{Time, WallTime},
    tree::Tree,
};

/// Change of the audit trails that a server proposes. Since level 11.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditUpdate {
    /// Record a read, unless the same one is recorded.
    Read(SecretRead),
    /// Keep no more than so many bytes of records of changes.
    Bound(u64),
}

/// Read of a secret's value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRead {
    /// Name of the secret.
    pub name: Arc<str>,
    /// Number of the version.
    pub version: u64,
    /// Index at which the version was written. A secret that is deleted and stored again repeats its numbers.
    pub written: Index,
    /// Sender of the request.
    pub reader: RequestAuthor,
    /// Wall time of the read.
    pub wall: WallTime,
}

/// Identity of a read: name, version, and the credential. A narrowed grant counts as its original.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(Vec<Bytes>, Option<CredentialId>);

/// Trail of the reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecretReads {
    pub(crate) trail: AuditTrail,
    /// Index of the newest record of each read. Derived from the trail.
    recorded: Tree<ReadId, Index>,
}

impl AuditUpdate {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        match self {
            Self::Read(read) => Ok(check_name("secret name", &read.name)?),
            Self::Bound(_) => Ok(()),
        }
    }
}

impl SecretRead {
    /// Name of the command in the record of a read.
    pub const COMMAND: &str = "read_secret";

    /// Identity of the read.
    pub fn id(&self) -> ReadId {
        ReadId::of(&self.record(Index(0)))
    }

    pub(crate) fn record(&self, index: Index) -> AuditRecord {
        let item =
            |kind, name: String| ChangedItem { kind, name: name.into(), range: None, is_removed: false };
        let items = vec![
            item(ItemKind::Secret, self.name.to_string()),
            item(ItemKind::Version, self.version.to_string()),
        ];
        AuditRecord {
            index,
            wall: self.wall,
            author: self.reader.clone(),
            command: Self::COMMAND.into(),
            items,
        }
    }
}

impl ReadId {
    fn of(record: &AuditRecord) -> Self {
        Self(
            record.items.iter().map(|item| item.name.clone()).collect(),
            record.author.credentials.first().cloned(),
        )
    }
}

impl SecretReads {
    /// True if the same read is recorded.
    pub(crate) fn has(&self, read: &SecretRead) -> bool {
        self.recorded.get(&read.id()).is_some_and(|recorded| *recorded > read.written)
    }

    /// Appends a record at a cluster time.
    pub(crate) fn append(&mut self, record: &AuditRecord, time: Time) {
        self.trail.append(record, time);
        self.recorded.insert(ReadId::of(record), record.index);
    }

    /// Drops the records beyond the bounds, up to a number.
    pub(crate) fn prune(&mut self, bounds: TrailBounds, budget: usize) {
        for row in std::iter::from_fn(|| self.trail.drop_surplus(bounds)).take(budget) {
            let record = row.record();
            let id = ReadId::of(&record);
            if self.recorded.get(&id) == Some(&record.index) {
                self.recorded.remove(&id);
            }
        }
    }

    pub(crate) fn load(&mut self, index: Index, row: Arc<AuditRow>) -> Result<(), DecodeError> {
        let record = self.trail.load(index, row)?;
        self.recorded.insert(ReadId::of(&record), index);
        Ok(())
    }
}
