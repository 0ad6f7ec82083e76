//! Changes that a stream has brought, and that the copy doesn't have yet. Pure.
//!
//! Each stream begins with a snapshot. It is compared with the copy, so an equal one writes nothing.
//!
//! Invariants:
//! - Only complete lists count. The pieces of one that is on its way are kept apart.
//! - A list that doesn't fit is refused as a whole, before any of its rows is written.
//! - New rows are written before any removal, so a list that is replaced is never empty in between.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use spine_core::{
    Endpoint, InstanceKey, ServiceName, codec,
    limits::{IMPORT_BYTES_MAX, IMPORT_ROWS_MAX},
    link::{CopyKey, LinkCopy},
};

/// Size at which a batch takes no further row. With the largest row it is still within the limit.
const BATCH_BYTES: u64 = IMPORT_BYTES_MAX as u64 / 4;
/// Greatest encoded size of a link's name, which the key of each row has.
const LINK_NAME_BYTES: u64 = 64;
/// Memory of a name that a piece brings.
const NAME_BYTES: u64 = 1_200;

/// Piece of a service's list, or of its changes.
#[derive(Debug)]
pub(super) struct Piece {
    /// In lower case.
    pub(super) service: ServiceName,
    /// True if the list begins anew.
    pub(super) reset: bool,
    pub(super) removed: Vec<InstanceKey>,
    /// Instances of that service.
    pub(super) rows: Vec<Endpoint>,
    /// True if the list is now one that the exporter had.
    pub(super) complete: bool,
}

/// Size of rows, or the room for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size {
    /// Encoded, as the quota counts them.
    pub(super) bytes: u64,
    pub(super) memory: u64,
}

impl Size {
    /// Size of a copy once these rows are written. What leaves doesn't count, because it is removed later.
    fn with<'a>(copy: &LinkCopy, rows: impl Iterator<Item = &'a Endpoint>) -> Self {
        let mut size = Self { bytes: copy.bytes(), memory: copy.memory() };
        for row in rows {
            let key = CopyKey::of(row);
            let (bytes, memory) =
                copy.get(&key).map_or((0, 0), |stored| (codec::encoded_len(stored), stored.copy_memory()));
            let key_bytes = if bytes == 0 { codec::encoded_len(&key) + LINK_NAME_BYTES } else { 0 };
            size.bytes += key_bytes + codec::encoded_len(row).saturating_sub(bytes);
            size.memory += row.copy_memory().saturating_sub(memory);
        }
        size
    }
}

/// Changes of one stream.
#[derive(Debug)]
pub(super) struct Pending {
    open: BTreeMap<ServiceName, OpenList>,
    open_memory: u64,
    puts: BTreeMap<CopyKey, Arc<Endpoint>>,
    removals: BTreeSet<CopyKey>,
    /// Services of the copy of which the snapshot has had no list yet.
    unmentioned: BTreeSet<ServiceName>,
    /// Services whose lists didn't fit. Their later changes are ignored.
    refused: BTreeSet<ServiceName>,
}

/// Pieces of a list that isn't complete.
#[derive(Debug, Default)]
struct OpenList {
    reset: bool,
    /// `None` for an instance that has left.
    rows: BTreeMap<InstanceKey, Option<Endpoint>>,
    memory: u64,
}

impl Pending {
    pub(super) fn new(copy: &LinkCopy) -> Self {
        let unmentioned = copy.services_after(&ServiceName::least()).cloned().collect();
        Self {
            open: BTreeMap::new(),
            open_memory: 0,
            puts: BTreeMap::new(),
            removals: BTreeSet::new(),
            unmentioned,
            refused: BTreeSet::new(),
        }
    }

    /// Takes a piece. `copy` has all batches that were taken out. If it completes a list for which there is no room, the
    /// error is the size that the copy would have.
    pub(super) fn add(&mut self, piece: Piece, copy: &LinkCopy, room: Size) -> Result<(), Size> {
        let Piece { service, reset, removed, rows, complete } = piece;
        if self.refused.contains(&service) {
            return Ok(());
        }
        let mut list = self.open.remove(&service).unwrap_or_default();
        self.open_memory -= list.memory;
        if reset {
            list = OpenList { reset, ..OpenList::default() };
        }
        list.memory +=
            NAME_BYTES * (1 + removed.len() as u64) + rows.iter().map(Endpoint::copy_memory).sum::<u64>();
        list.rows.extend(removed.into_iter().map(|key| (key, None)));
        list.rows.extend(rows.into_iter().map(|row| (row.instance.key(), Some(row))));
        if !complete {
            self.open_memory += list.memory;
            self.open.insert(service, list);
            return Ok(());
        }
        let needed =
            Size::with(copy, self.puts.values().map(Arc::as_ref).chain(list.rows.values().flatten()));
        if needed.bytes > room.bytes.max(copy.bytes()) || needed.memory > room.memory.max(copy.memory()) {
            self.refused.insert(service);
            return Err(needed);
        }
        // The first list of a stream is a whole one, whatever it says.
        if self.unmentioned.remove(&service) | list.reset {
            self.remove_all(&service, copy);
        }
        for (instance, row) in list.rows {
            self.set(CopyKey { service: service.clone(), instance }, row, copy);
        }
        Ok(())
    }

    /// Takes the end of the snapshot. Only now a service that it hasn't mentioned is known to be gone.
    ///
    /// A service whose list was refused keeps its rows if the copy is being read. Otherwise they make room.
    pub(super) fn end_snapshot(&mut self, copy: &LinkCopy, is_read: bool) {
        for service in std::mem::take(&mut self.unmentioned) {
            if !(is_read && self.refused.contains(&service)) {
                self.remove_all(&service, copy);
            }
        }
    }

    fn remove_all(&mut self, service: &ServiceName, copy: &LinkCopy) {
        let unwritten: Vec<_> =
            self.puts.range(CopyKey::of_service(service)).map(|(key, _)| key.clone()).collect();
        for key in copy.of_service(service).map(|row| CopyKey::of(row)).chain(unwritten) {
            self.set(key, None, copy);
        }
    }

    fn set(&mut self, key: CopyKey, row: Option<Endpoint>, copy: &LinkCopy) {
        self.puts.remove(&key);
        self.removals.remove(&key);
        match (copy.get(&key), row) {
            (Some(stored), Some(row)) if **stored == row => {}
            (_, Some(row)) => drop(self.puts.insert(key, row.into())),
            (Some(_), None) => drop(self.removals.insert(key)),
            (None, None) => {}
        }
    }

    /// Memory of the lists that aren't complete, and of the names of the refused ones.
    pub(super) fn open_memory(&self) -> u64 {
        self.open_memory + NAME_BYTES * self.refused.len() as u64
    }

    /// True if a whole batch waits. No further piece should be read then.
    pub(super) fn is_full(&self) -> bool {
        let mut bytes = 0;
        self.puts.len() >= IMPORT_ROWS_MAX
            || self.puts.values().any(|row| {
                bytes += codec::encoded_len(row);
                bytes >= BATCH_BYTES
            })
    }

    /// True if a batch would have no row.
    pub(super) fn is_empty(&self, may_remove: bool) -> bool {
        self.puts.is_empty() && (self.removals.is_empty() || !may_remove)
    }

    /// Takes the rows and removals of the next import out.
    pub(super) fn batch(&mut self, may_remove: bool) -> (Vec<Arc<Endpoint>>, Vec<CopyKey>) {
        let (mut puts, mut removals, mut bytes) = (Vec::<Arc<Endpoint>>::new(), Vec::new(), 0);
        while bytes < BATCH_BYTES && puts.len() + removals.len() < IMPORT_ROWS_MAX {
            // Readers see each batch, so only a list of more than half a batch is split.
            let next = self.puts.first_key_value().map(|(key, _)| &key.service);
            let begins_list =
                puts.last().zip(next).is_some_and(|(last, next)| CopyKey::of(last).service != *next);
            if begins_list && (2 * bytes >= BATCH_BYTES || 2 * puts.len() >= IMPORT_ROWS_MAX) {
                break;
            }
            if let Some((_, row)) = self.puts.pop_first() {
                bytes += codec::encoded_len(&row);
                puts.push(row);
            } else if may_remove && let Some(key) = self.removals.pop_first() {
                bytes += codec::encoded_len(&key);
                removals.push(key);
            } else {
                break;
            }
        }
        (puts, removals)
    }
}

#[cfg(test)]
mod tests;
