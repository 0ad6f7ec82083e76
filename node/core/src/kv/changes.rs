//! Changes of keys by revision, read from the history. They reach back to the last compaction.

use std::{collections::BTreeSet, sync::Arc};

use super::{KeyRange, Kv, KvRow, Record};
use crate::{
    id::{Key, Revision},
    limits,
    outcome::Rejection,
};

/// Effect of one revision on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// Revision of the change.
    pub revision: Revision,
    /// Changed key.
    pub key: Key,
    /// Row before the change. `None` if the key didn't exist, or that revision is compacted.
    pub before: Option<Arc<KvRow>>,
    /// Row after the change. `None` if the key was deleted.
    pub after: Option<Arc<KvRow>>,
}

/// Changes of consecutive revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChanges {
    /// Changes in the order in which they were made. A revision is never split.
    pub changes: Vec<KeyChange>,
    /// Revision up to which all changes are included.
    pub through: Revision,
}

impl Kv {
    /// Reads a bounded batch of the changes from revision `from` on, of the keys that `is_wanted` accepts.
    ///
    /// # Errors
    /// [`Rejection::Compacted`].
    pub fn changes_from(
        &self,
        from: Revision,
        is_wanted: &dyn Fn(&Key) -> bool,
    ) -> Result<KeyChanges, Rejection> {
        self.check_readable(from.min(self.revision))?;
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut through = from;
        // A transaction of another API may write a key several times in one revision.
        let mut seen = BTreeSet::new();
        for (scanned, (revision, key)) in self.changed_keys(from).enumerate() {
            if revision > through {
                if changes.len() >= limits::CHANGES_READ_MAX
                    || bytes >= limits::CHANGES_READ_BYTES_MAX
                    || scanned >= limits::CHANGES_SCANNED_MAX
                {
                    return Ok(KeyChanges { changes, through });
                }
                through = revision;
                seen.clear();
            }
            let owned = Key::copy_from_slice(key);
            if is_wanted(&owned)
                && seen.insert(key)
                && let Some(change) = self.change_of(owned, revision)
            {
                let rows = change.before.iter().chain(&change.after);
                bytes += rows.map(|row| key.len() + row.value.len()).sum::<usize>();
                changes.push(change);
            }
        }
        let through = self.revision;
        Ok(KeyChanges { changes, through })
    }

    /// Change of a key. `None` if the revision has both created and deleted it.
    fn change_of(&self, key: Key, revision: Revision) -> Option<KeyChange> {
        let before = (revision > self.compacted).then(|| self.row_at(&key, Revision(revision.0 - 1)));
        let after = self.row_at(&key, revision);
        (after.is_some() || before != Some(None)).then(|| KeyChange {
            revision,
            key,
            before: before.flatten().map(Record::shared_row),
            after: after.map(Record::shared_row),
        })
    }

    /// Keys that the revisions from `from` on have changed, in order. Includes deletions that aren't archived
    /// yet.
    fn changed_keys(&self, from: Revision) -> impl Iterator<Item = (Revision, &[u8])> {
        let mut listed =
            self.revisions.range((from, 0)..).map(|(position, key)| (position, &key.0)).peekable();
        let deletions = self.deletions.range((from, 0)..);
        let mut deleted = deletions
            .flat_map(|(first, deletion)| deletion.rows.all_records().map(move |record| (first, record)))
            .peekable();
        std::iter::from_fn(move || {
            let earlier = deleted.next_if(|(first, _)| listed.peek().is_none_or(|(next, _)| first < next));
            let ((revision, _), record) = earlier.or_else(|| listed.next())?;
            Some((*revision, record.key()))
        })
    }

    /// Number of keys in an interval at a readable revision. It corrects the present number by the changes
    /// since, unless counting the keys is less work.
    pub(super) fn count_at(&self, range: &KeyRange, at: Revision) -> u64 {
        if at == self.revision {
            return self.count(range);
        }
        if self.correction_steps(range, at) > self.scan_steps(range) {
            return self.rows_at(range, at).count() as u64;
        }
        self.corrected_count(range, at)
    }

    pub(super) fn corrected_count(&self, range: &KeyRange, at: Revision) -> u64 {
        let present = self.count(range);
        let changed = self.changed_keys(at.next()).map(|(_, key)| key);
        let changed: BTreeSet<_> = changed.filter(|key| range.contains(key)).collect();
        let existing = |at| changed.iter().filter(|key| self.row_at(key, at).is_some()).count() as u64;
        present + existing(at) - existing(self.revision)
    }

    /// Steps to correct the present number of keys in an interval by the changes after a revision.
    pub(super) fn correction_steps(&self, range: &KeyRange, at: Revision) -> u64 {
        let since = (at.next(), 0)..;
        let deleted = self.deletions.range(since.clone());
        let changes =
            self.revisions.count(since) + deleted.map(|(_, deletion)| deletion.rows.len()).sum::<usize>();
        let keys = (changes as u64).min(self.versions_in(range));
        changes as u64 + 2 * (1 + keys) * self.search_steps()
    }
}
