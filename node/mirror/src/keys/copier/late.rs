//! Late writes: changes in the old registry of keys that Spine owns.
//!
//! The old registry has acknowledged them, but a copy to Spine would give the key two owners. So the value is saved
//! to a file, and then replaced on the condition that the key still has it.

use std::{collections::BTreeSet, path::PathBuf};

use futures::future::try_join_all;
use spine_core::{Key, mirror::Side};

use super::{KeyCopier, REQUESTS_AT_ONCE};
use crate::{
    Result,
    keys::{Changes, Keys, Write, counted, quoted},
    note::Note,
};

/// Late writes under one root.
#[derive(Default)]
pub(super) struct LateWrites {
    /// Keys whose state in the old registry may not come from the mirror.
    pending: BTreeSet<Key>,
    /// Those of them that changed again while they were undone.
    contested: BTreeSet<Key>,
    /// Number of reported late writes.
    count: u64,
    /// Key of the last one.
    last: Key,
    /// File to which values were last saved.
    file: Option<PathBuf>,
}

impl LateWrites {
    /// True if a write to this key in the old registry may undo a late write.
    pub(super) fn may_have(&self, key: &Key) -> bool {
        self.pending.contains(key)
    }

    /// Records that a key is equal on both sides.
    pub(super) fn settle(&mut self, key: &Key) {
        self.pending.remove(key);
    }

    /// Note for the operator, if there were any.
    pub(super) fn note(&self) -> Option<String> {
        let saved = self.file.as_ref().map(|path| format!("; undone values are in {}", path.display()));
        let text =
            format!("{}, the last one to {}{}", self.count, quoted(&self.last), saved.unwrap_or_default());
        (self.count > 0).then(|| Note::LateWrites(&text).to_string())
    }
}

impl KeyCopier<'_> {
    /// Finds the late writes among changes of the old registry that aren't known yet.
    pub(super) fn note_late_writes(&mut self, changes: &Changes) {
        for key in self.known.late_writes(&self.ownership, changes) {
            // At the first read, a late write looks like an outdated copy. It is saved then, but not reported.
            if self.has_read && !self.is_held_after_restore() {
                tracing::warn!(
                    "late write: a client changed {} in the old registry, but Spine owns it",
                    quoted(&key)
                );
                self.late.count += 1;
                self.late.last = key.clone();
            }
            self.late.pending.insert(key);
        }
    }

    /// Saves the values that these writes to the old registry replace, and then sends the writes.
    pub(super) async fn undo_late_writes(&mut self, undos: &[Write]) -> Result<()> {
        let value = |(key, _): &Write| Some((key.clone(), self.known.0.old.get(key)?.clone()));
        let values: Keys = undos.iter().filter_map(value).collect();
        if let Some(first) = values.keys().next() {
            let path = self.stores.exports.append_late_writes(&values).await?;
            tracing::info!(
                "saved {} of the old registry to {}, such as {}",
                counted(values.len()),
                path.display(),
                quoted(first)
            );
            self.late.file = Some(path);
        }
        let old = self.stores.old;
        for undos in undos.chunks(REQUESTS_AT_ONCE) {
            let answers =
                try_join_all(undos.iter().map(|undo| old.write_if(undo, values.get(&undo.0)))).await?;
            let mut written = Vec::new();
            for (undo, is_written) in undos.iter().zip(answers) {
                if is_written {
                    self.late.settle(&undo.0);
                    written.push(undo.clone());
                } else {
                    self.late.contested.insert(undo.0.clone());
                }
            }
            self.record_written(Side::Old, written);
        }
        Ok(())
    }

    /// Tries again to undo the contested writes. No update tells of a key that has its saved value again.
    pub(super) async fn repeat_undos(&mut self) -> Result<()> {
        let contested = std::mem::take(&mut self.late.contested);
        if !contested.is_empty() {
            self.copy(contested).await?;
        }
        Ok(())
    }
}
