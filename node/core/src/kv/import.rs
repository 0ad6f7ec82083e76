//! Building the store from the versions of keys that another store has written.

use std::sync::Arc;

use super::{Kv, KvRow, mvcc::Version};
use crate::id::{Key, Revision};

impl Kv {
    /// Adds a change with the revision that it had in the other store. `after` is `None` for a deletion.
    /// Changes must come in their order. Versions that a compaction at `floor` would drop aren't stored.
    pub(crate) fn import(&mut self, floor: Revision, revision: Revision, key: Key, after: Option<KvRow>) {
        self.revision = revision;
        let before = self.rows.get(&key).cloned();
        if let Some(lease) = before.as_ref().and_then(|row| row.lease) {
            self.by_lease.remove(&(lease, key.clone()));
        }
        if let Some(row) = before.filter(|_| revision > floor) {
            self.history.put((key.clone(), row.mod_revision), Version(Some(row)));
        }
        // Changes of the floor's own revision can still be watched.
        if revision >= floor {
            let last = self.revisions.last().filter(|((of, _), _)| *of == revision);
            let number = last.map_or(0, |((_, number), _)| number + 1);
            self.revisions.insert((revision, number), key.clone());
            if after.is_none() {
                self.history.put((key.clone(), revision), Version(None));
            }
        }
        match after {
            Some(row) => self.load_row(key, Arc::new(row)),
            None => drop(self.rows.remove(&key)),
        }
    }

    /// Takes a key from its lease, without a new revision.
    pub(crate) fn import_without_lease(&mut self, key: &Key) {
        let Some(row) = self.rows.get(key).cloned() else { return };
        if let Some(lease) = row.lease {
            self.by_lease.remove(&(lease, key.clone()));
        }
        self.rows.put(key.clone(), Arc::new(KvRow { lease: None, ..KvRow::clone(&row) }));
    }
}
