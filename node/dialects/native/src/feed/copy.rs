//! A client's copy of one list, from the updates of a subscription with `stored`.

use std::collections::BTreeMap;

use spine_core::{Endpoint, Index, InstanceId, InstanceKey, NodeName, WallTime, codec::DecodeError};
use spine_proto::v1;

use super::stored::decode_stored;

/// List of a service. It only ever shows a state that a server had.
#[derive(Debug, Default)]
pub struct ListCopy {
    head: Option<ListHead>,
    rows: BTreeMap<InstanceKey, CopiedRow>,
    /// Changes of the pieces since the last complete one. `None` removes an instance.
    pieces: BTreeMap<InstanceKey, Option<CopiedRow>>,
    /// True if the pieces replace the list.
    is_reset: bool,
    bytes: u64,
}

/// Properties of a complete list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListHead {
    /// Index of a server's answer with this list.
    pub index: Index,
    /// True if instances are left out because the credential may not read them.
    pub is_restricted: bool,
    /// Digest with which another stream resumes.
    pub digest: u64,
    /// Time at which the credential expires.
    pub credential_expires: Option<WallTime>,
}

#[derive(Debug)]
struct CopiedRow {
    endpoint: Endpoint,
    bytes: u64,
}

impl ListCopy {
    /// Takes a piece. Returns true if it was complete, so that the list is a newer one now.
    ///
    /// # Errors
    /// An instance can't be decoded. The copy must not be used any more.
    pub fn apply(&mut self, update: v1::ListUpdate) -> Result<bool, DecodeError> {
        if update.reset {
            self.interrupt();
            self.is_reset = true;
        }
        for v1::InstanceRef { node, id } in update.removed {
            let (Ok(node), Ok(id)) = (NodeName::parse(&node), InstanceId::parse(&id)) else {
                return Err(DecodeError::Malformed("a removed instance has an invalid name".into()));
            };
            self.collect(InstanceKey { node, id }, None);
        }
        for stored in update.stored {
            let row = CopiedRow { endpoint: decode_stored(&stored)?, bytes: stored.len() as u64 };
            self.collect(row.endpoint.instance.key(), Some(row));
        }
        if update.complete {
            self.complete();
            self.head = Some(ListHead {
                index: Index(update.index),
                is_restricted: update.restricted,
                digest: update.digest,
                credential_expires: Some(WallTime(update.credential_expires_ms)).filter(|at| at.0 > 0),
            });
        }
        Ok(update.complete)
    }

    /// Forgets the pieces of a stream that has ended.
    pub fn interrupt(&mut self) {
        self.bytes -= std::mem::take(&mut self.pieces).values().flatten().map(|row| row.bytes).sum::<u64>();
        self.is_reset = false;
    }

    /// Properties of the list. `None` until one was complete.
    pub fn head(&self) -> Option<ListHead> {
        self.head
    }

    /// Instances in the order of a server's answer.
    pub fn endpoints(&self) -> impl ExactSizeIterator<Item = &Endpoint> + Clone {
        self.rows.values().map(|row| &row.endpoint)
    }

    /// Encoded size of the list and the pieces.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn collect(&mut self, key: InstanceKey, row: Option<CopiedRow>) {
        self.bytes += row.as_ref().map_or(0, |row| row.bytes);
        self.bytes -= self.pieces.insert(key, row).flatten().map_or(0, |row| row.bytes);
    }

    fn complete(&mut self) {
        if std::mem::take(&mut self.is_reset) {
            self.bytes -= std::mem::take(&mut self.rows).values().map(|row| row.bytes).sum::<u64>();
        }
        for (key, row) in std::mem::take(&mut self.pieces) {
            let replaced = match row {
                Some(row) => self.rows.insert(key, row),
                None => self.rows.remove(&key),
            };
            self.bytes -= replaced.map_or(0, |row| row.bytes);
        }
    }
}
