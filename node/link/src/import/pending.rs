//! Changes that a stream has brought, and that the copy doesn't have yet. Pure.
//!
//! Each stream begins with a snapshot. It is compared with the copy, so an equal one writes nothing.
//!
//! Invariants:
//! - Only complete lists count. The pieces of one that is on its way are kept apart.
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

/// Changes of one stream.
#[derive(Debug)]
pub(super) struct Pending {
    open: BTreeMap<ServiceName, OpenList>,
    open_memory: u64,
    puts: BTreeMap<CopyKey, Arc<Endpoint>>,
    removals: BTreeSet<CopyKey>,
    /// Services of the copy of which the snapshot has had no list yet.
    unmentioned: BTreeSet<ServiceName>,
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
        }
    }

    /// Takes a piece. `copy` has all batches that were taken out.
    pub(super) fn add(&mut self, Piece { service, reset, removed, rows, complete }: Piece, copy: &LinkCopy) {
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
            return;
        }
        // The first list of a stream is a whole one, whatever it says.
        if self.unmentioned.remove(&service) | list.reset {
            self.remove_all(&service, copy);
        }
        for (instance, row) in list.rows {
            self.set(CopyKey { service: service.clone(), instance }, row, copy);
        }
    }

    /// Takes the end of the snapshot. Only now a service that it hasn't mentioned is known to be gone.
    pub(super) fn end_snapshot(&mut self, copy: &LinkCopy) {
        for service in std::mem::take(&mut self.unmentioned) {
            self.remove_all(&service, copy);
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

    /// Forgets the new and changed rows, and keeps the removals.
    pub(super) fn drop_new_rows(&mut self) {
        self.puts.clear();
    }

    /// Memory of the lists that aren't complete.
    pub(super) fn open_memory(&self) -> u64 {
        self.open_memory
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
        let (mut puts, mut removals, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < BATCH_BYTES && puts.len() + removals.len() < IMPORT_ROWS_MAX {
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
