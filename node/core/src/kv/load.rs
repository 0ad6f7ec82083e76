//! Loading the store from a snapshot, so that it shares its records as the saved store did.
//!
//! A snapshot repeats each key in the list of revisions. To find the record of each revision by its key would
//! cost a search through the whole table, in random order. So the loaded records are sorted by revision once.

use super::{ByKey, ByVersion, Kv, Record, Slice, tables::KeyOf};
use crate::id::Revision;

/// Loaded records that the list of revisions may point to. Empty unless a snapshot is being loaded.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadedRecords(Vec<(Revision, Record)>);

impl Kv {
    /// Loads a present row.
    pub(crate) fn load_row(&mut self, ByKey(record): ByKey) {
        self.note_loaded(&record);
        self.index_leases(record.key(), None, Some(&record.head()));
        self.rows.put_record(record);
    }

    /// Loads an old version or a tombstone.
    pub(crate) fn load_version(&mut self, ByVersion(record): ByVersion) {
        self.note_loaded(&record);
        self.history.put_record(record);
    }

    fn note_loaded(&mut self, record: &Record) {
        let revision = record.revision();
        // Older revisions have left the list, or are about to.
        if revision >= self.compacted {
            self.loaded.0.push((revision, record.clone()));
        }
    }

    /// Loads the key that a revision changed. Rows and history must be loaded before.
    pub(crate) fn load_revision(&mut self, position: (Revision, u32), Slice(key): Slice<'_>) {
        let loaded = &mut self.loaded.0;
        if self.revisions.is_empty() {
            loaded.sort_unstable_by(|one, other| one.0.cmp(&other.0).then_with(|| one.1.cmp_keys(&other.1)));
        }
        let found = loaded.binary_search_by(|(revision, record)| {
            revision.cmp(&position.0).then_with(|| record.key().cmp(key))
        });
        let record = found.map_or_else(|_| Record::tombstone(key, position.0), |at| loaded[at].1.clone());
        self.revisions.insert(position, KeyOf(record));
    }

    /// Frees what only the loading needed.
    pub(crate) fn finish_loading(&mut self) {
        self.loaded = LoadedRecords::default();
    }
}
