//! Building the store from the versions of keys that another store has written.

use super::{Kv, KvRow, Record, tables::KeyOf};
use crate::id::{Key, Revision};

impl Kv {
    /// Adds a change with the revision that it had in the other store. `after` is `None` for a deletion.
    /// Changes must come in their order. Versions that a compaction at `floor` would drop aren't stored.
    pub(crate) fn import(&mut self, floor: Revision, revision: Revision, key: &Key, after: Option<&KvRow>) {
        self.revision = revision;
        let before = self.record(key).cloned();
        self.index_leases(key, before.as_ref().map(Record::head).as_ref(), after);
        if let Some(before) = before.filter(|_| revision > floor) {
            self.history.put_record(before);
        }
        let record = after.map_or_else(|| Record::tombstone(key, revision), |row| Record::of_row(key, row));
        // Changes of the floor's own revision can still be watched.
        if revision >= floor {
            let last = self.revisions.last().filter(|((of, _), _)| *of == revision);
            let number = last.map_or(0, |((_, number), _)| number + 1);
            self.revisions.insert((revision, number), KeyOf(record.clone()));
            if after.is_none() {
                self.history.put_record(record.clone());
            }
        }
        if after.is_some() {
            self.rows.put_record(record);
        } else {
            self.rows.remove_by(&key[..]);
        }
    }

    /// Takes a key from its lease, without a new revision.
    pub(crate) fn import_without_lease(&mut self, key: &Key) {
        let Some(before) = self.record(key).map(Record::row) else { return };
        let after = KvRow { lease: None, ..before.clone() };
        self.index_leases(key, Some(&before), Some(&after));
        self.rows.put_record(Record::of_row(key, &after));
    }
}
