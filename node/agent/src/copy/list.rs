//! The list of one service, from the updates of the feed. Nothing here blocks.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use spine_core::{Endpoint, InstanceId, InstanceKey, NodeName, WallTime};
use spine_dns::copied::has_only_ipv4;
use spine_native::feed::decode_stored;
use spine_proto::{split::VersionShares, v1};

/// Memory of a decoded row is estimated as this, plus three times its encoding.
const ROW_BYTES: usize = 1 << 10;

/// Decoded rows by the hash of their encoding. The lists of one service for several credentials share them.
static SHARED_ROWS: Mutex<SharedRows> = Mutex::new(SharedRows { rows: BTreeMap::new(), prune_at: 0 });

struct SharedRows {
    rows: BTreeMap<[u8; 32], Weak<Endpoint>>,
    /// Number of rows at which those are removed that no list has any more.
    prune_at: usize,
}

/// List that only ever shows a state which a server had.
#[derive(Default)]
pub(super) struct List {
    /// `None` until an update was complete.
    pub(super) head: Option<ListHead>,
    /// By node and id. A reader keeps the version that it took.
    pub(super) endpoints: Arc<Vec<Arc<Endpoint>>>,
    /// Memory of each of them.
    sizes: Vec<u32>,
    /// Number of those that have more than an address of IPv4.
    beyond_ipv4: usize,
    pub(super) shares: Arc<VersionShares>,
    bytes: usize,
    pieces: PendingChanges,
}

/// Properties of a complete list.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListHead {
    pub(super) index: u64,
    pub(super) is_restricted: bool,
    pub(super) digest: u64,
    pub(super) credential_expires: Option<WallTime>,
}

/// Changes since the last complete update.
#[derive(Default)]
struct PendingChanges {
    is_reset: bool,
    changes: Vec<Change>,
    bytes: usize,
}

enum Change {
    Remove(InstanceKey),
    Put(Arc<Endpoint>, u32),
}

/// An update has a row of a later release, or is malformed. The list must not be used any more.
#[derive(Debug)]
pub(super) struct Unreadable;

impl List {
    /// Takes a piece of an update. The list changes with the last one.
    pub(super) fn apply(&mut self, update: &v1::ListUpdate) -> Result<(), Unreadable> {
        if update.reset {
            self.pieces = PendingChanges { is_reset: true, ..PendingChanges::default() };
        }
        for removed in &update.removed {
            let node = NodeName::parse(&removed.node).map_err(|_| Unreadable)?;
            let id = InstanceId::parse(&removed.id).map_err(|_| Unreadable)?;
            self.pieces.changes.push(Change::Remove(InstanceKey { node, id }));
            self.pieces.bytes += ROW_BYTES;
        }
        for stored in &update.stored {
            let bytes = ROW_BYTES + 3 * stored.len();
            let size = bytes.try_into().map_err(|_| Unreadable)?;
            self.pieces.changes.push(Change::Put(shared_row(stored)?, size));
            self.pieces.bytes += bytes;
        }
        if update.complete {
            self.complete();
            self.shares = VersionShares(update.version_shares.clone()).into();
            self.head = Some(ListHead {
                index: update.index,
                is_restricted: update.restricted,
                digest: update.digest,
                credential_expires: Some(WallTime(update.credential_expires_ms)).filter(|at| at.0 > 0),
            });
        }
        Ok(())
    }

    /// Forgets the pieces of a stream that has ended.
    pub(super) fn interrupt(&mut self) {
        self.pieces = PendingChanges::default();
    }

    /// Estimate of the memory, with the pieces.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.pieces.bytes
    }

    pub(super) fn has_only_ipv4(&self) -> bool {
        self.beyond_ipv4 == 0
    }

    fn complete(&mut self) {
        let PendingChanges { is_reset, changes, .. } = std::mem::take(&mut self.pieces);
        if is_reset {
            *self = Self::default();
        }
        for change in changes {
            let (key, new) = match change {
                Change::Remove(key) => (key, None),
                Change::Put(endpoint, size) => (endpoint.instance.key(), Some((endpoint, size))),
            };
            let endpoints = Arc::make_mut(&mut self.endpoints);
            let place = endpoints.binary_search_by(|row| {
                (&row.instance.node, &row.instance.service.id).cmp(&(&key.node, &key.id))
            });
            let (Ok(at) | Err(at)) = place;
            let old = at..at + usize::from(place.is_ok());
            let (endpoint, size) = new.unzip();
            self.bytes += size.map_or(0, |size| size as usize);
            self.beyond_ipv4 += usize::from(!has_only_ipv4(endpoint.as_slice()));
            self.beyond_ipv4 -= usize::from(!has_only_ipv4(&endpoints[old.clone()]));
            endpoints.splice(old.clone(), endpoint);
            self.bytes -= self.sizes.splice(old, size).map(|size| size as usize).sum::<usize>();
        }
    }
}

fn shared_row(stored: &[u8]) -> Result<Arc<Endpoint>, Unreadable> {
    let hash: [u8; 32] = Sha256::digest(stored).into();
    if let Some(known) = SHARED_ROWS.lock().rows.get(&hash).and_then(Weak::upgrade) {
        return Ok(known);
    }
    let endpoint = Arc::new(decode_stored(stored).map_err(|_| Unreadable)?);
    let mut shared = SHARED_ROWS.lock();
    if shared.rows.len() >= shared.prune_at {
        shared.rows.retain(|_, row| row.strong_count() > 0);
        shared.prune_at = 2 * shared.rows.len() + 64;
    }
    shared.rows.insert(hash, Arc::downgrade(&endpoint));
    Ok(endpoint)
}
