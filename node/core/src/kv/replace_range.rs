//! Execution of [`KeysRestore`]: replaces the keys of an interval by those of a snapshot.

use std::collections::BTreeSet;

use super::{Kv, KvRow, OpenRevision, Record};
use crate::{command::KeysRestore, id::Key, outcome::Outcome, writer::Writer};

impl Kv {
    /// Replaces the keys of an interval, in one revision. A key that has the same content already isn't
    /// written.
    pub(crate) fn restore(&mut self, w: &mut Writer, restore: &KeysRestore) -> Outcome {
        let kept: BTreeSet<_> = restore.keys.iter().map(|restored| &restored.key[..]).collect();
        let present = self.records(&restore.range);
        let extra: Vec<Key> =
            present.filter(|record| !kept.contains(record.key())).map(Record::to_key).collect();
        let mut revision = OpenRevision::default();
        let removed = self.remove_all(w, &mut revision, &extra);
        let mut written = 0;
        for restored in &restore.keys {
            let present = self.record(&restored.key).cloned();
            let before = present.as_ref().map(Record::row);
            let lock_index = before.as_ref().map_or(0, |row| row.lock_index).max(restored.lock_index);
            let is_same = |row: &KvRow| {
                row.value == restored.value
                    && row.flags == restored.flags
                    && row.lock_index == lock_index
                    && row.lease.is_none()
                    && row.lock.is_none()
            };
            if before.as_ref().is_some_and(is_same) {
                continue;
            }
            let at = self.revision_for_write(&revision);
            let row = KvRow {
                value: restored.value.clone(),
                flags: restored.flags,
                lease: None,
                lock: None,
                lock_index,
                create_revision: before.as_ref().map_or(at, |row| row.create_revision),
                mod_revision: at,
                version: before.as_ref().map_or(1, |row| row.version + 1),
                create_index: before.as_ref().map_or(w.index, |row| row.create_index),
                modify_index: w.index,
            };
            self.write(w, &mut revision, &restored.key, present.as_ref(), Some(row));
            written += 1;
        }
        Outcome::KeysRestored { written, removed }
    }
}
