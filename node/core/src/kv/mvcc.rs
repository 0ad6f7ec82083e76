//! Multi-version storage of keys.
//!
//! `rows` holds the present rows. `history` holds versions that a later put replaced, and tombstones.
//! `revisions` holds the key that each revision changed, in order. A compaction raises the floor of readable
//! revisions at once. Later entries drop the versions below it, a bounded number each. Rows of a deletion of
//! many keys are first moved to `deletions`: see [`Deletion`].

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Deletion, KeyRange, KvRow};
use crate::{
    command::{Delete, Guard, Put, Repeat},
    event::{Change, Delta},
    id::{Index, Key, LeaseId, Revision},
    outcome::{Outcome, Rejection, Unmet},
    table::{Table, Tombstones},
    tree::{Stamped, Tree},
    writer::Writer,
};

/// Version that was replaced, or a tombstone (`None`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version(pub(crate) Option<Arc<KvRow>>);

impl Stamped for Version {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for Key {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Rows of an interval of keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// Keys with their rows, in byte order.
    pub rows: Vec<(Key, Arc<KvRow>)>,
    /// Number of keys in the interval, regardless of the limit.
    pub count: u64,
    /// True if the limit left out some keys.
    pub more: bool,
    /// Revision of the store.
    pub revision: Revision,
}

/// Key/value store.
#[derive(Clone, Debug)]
pub struct Kv {
    pub(crate) rows: Table<Key, Arc<KvRow>>,
    pub(crate) history: Table<(Key, Revision), Version>,
    /// Deletions with rows that are not archived yet. The key is the position of the first of these rows: the
    /// revision, and the number of the change within it.
    pub(crate) deletions: Tree<(Revision, u32), Deletion>,
    pub(crate) revisions: Tree<(Revision, u32), Key>,
    pub(crate) tombstones: Tombstones<Key>,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    /// Position in `revisions` at which the sweep of compacted versions continues.
    pub(crate) swept: (Revision, u32),
    pub(super) by_lease: Tree<(LeaseId, Key), ()>,
    /// Fencing number of each locked key: the index at which the lock was acquired.
    pub(crate) fences: Table<Key, Index>,
    by_lock: Tree<(LeaseId, Key), ()>,
}

/// Revision that a request is writing. The field is the number of its changes so far. The first change raises
/// the revision of the store.
#[derive(Debug, Default)]
pub(crate) struct OpenRevision(pub(super) u32);

/// New content of a key's row.
pub(super) struct RowContent {
    pub(super) value: Bytes,
    pub(super) flags: u64,
    pub(super) lease: Option<LeaseId>,
    pub(super) lock: Option<LeaseId>,
}

impl Default for Kv {
    fn default() -> Self {
        Self {
            rows: Table::default(),
            history: Table::default(),
            deletions: Tree::new(),
            revisions: Tree::new(),
            tombstones: Tombstones::default(),
            // A new store of etcd is at revision 1.
            revision: Revision(1),
            compacted: Revision(0),
            swept: (Revision(0), 0),
            by_lease: Tree::new(),
            fences: Table::default(),
            by_lock: Tree::new(),
        }
    }
}

impl Kv {
    /// Revision of the store.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Oldest readable revision.
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// True if there is no key.
    pub fn is_empty(&self) -> bool {
        self.rows.len() == 0
    }

    /// Row of a key.
    pub fn get(&self, key: &Key) -> Option<&Arc<KvRow>> {
        self.rows.get(key)
    }

    /// Number of keys in an interval.
    pub fn count(&self, range: &KeyRange) -> u64 {
        self.rows.count(range.bounds()) as u64
    }

    /// Iterates over the rows of an interval.
    pub fn rows(&self, range: &KeyRange) -> impl Iterator<Item = (&Key, &Arc<KvRow>)> + use<'_> {
        self.rows.range(range.bounds())
    }

    /// Newest index of an interval, deletions included.
    pub fn newest(&self, range: &KeyRange) -> Index {
        let deletions = self.deletions.iter().map(|(_, deletion)| deletion);
        let deleted = deletions.filter(|deletion| deletion.rows.count(range.bounds()) > 0);
        self.rows
            .newest(range.bounds())
            .unwrap_or_default()
            .max(self.tombstones.newest(range.bounds()))
            .max(deleted.map(|deletion| deletion.index).max().unwrap_or_default())
    }

    /// The rows of an interval.
    pub fn list(&self, range: &KeyRange, limit: Option<usize>) -> Page {
        let rows = self.rows.range(range.bounds()).take(limit.unwrap_or(usize::MAX));
        let rows: Vec<_> = rows.map(|(key, row)| (key.clone(), row.clone())).collect();
        let count = match limit {
            Some(limit) if rows.len() == limit => self.count(range),
            _ => rows.len() as u64,
        };
        Page { more: count > rows.len() as u64, rows, count, revision: self.revision }
    }

    /// Names of the keys with a prefix. With a separator, each name is cut after the first separator after
    /// the prefix.
    pub fn names(&self, prefix: &Key, separator: Option<&[u8]>) -> Vec<Key> {
        let range = KeyRange::prefix(prefix.clone());
        let Some(separator) = separator.filter(|separator| !separator.is_empty()) else {
            return self.rows.range(range.bounds()).map(|(key, _)| key.clone()).collect();
        };
        let mut names = Vec::new();
        let mut rest = range.clone();
        while let Some((key, _)) = self.rows.range(rest.bounds()).next() {
            let past = &key[prefix.len()..];
            let found = past.windows(separator.len()).position(|window| window == separator);
            // Skips all keys with the same cut name.
            let (name, next) = match found {
                Some(at) => {
                    let name = key.slice(..prefix.len() + at + separator.len());
                    (name.clone(), KeyRange::prefix(name).end)
                }
                None => (key.clone(), KeyRange::one(key.clone()).end),
            };
            names.push(name);
            let Some(next) = next else { break };
            rest.start = next;
        }
        names
    }

    /// Keys that end with a lease, in byte order.
    pub fn of_lease(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        of(&self.by_lease, lease)
    }

    /// Number of keys that end with a lease.
    pub fn count_of_lease(&self, lease: LeaseId) -> usize {
        count_of(&self.by_lease, lease)
    }

    /// Keys whose lock a lease holds, in byte order.
    pub fn locked_by(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        of(&self.by_lock, lease)
    }

    /// Number of locks that a lease holds.
    pub fn count_locked_by(&self, lease: LeaseId) -> usize {
        count_of(&self.by_lock, lease)
    }

    /// Fencing number of a key's lock: the index at which it was acquired. A later holder has a greater
    /// number. `None` if no lease holds the lock.
    pub fn fence(&self, key: &Key) -> Option<Index> {
        self.fences.get(key).copied()
    }

    /// Number of locked keys.
    pub fn locks(&self) -> usize {
        self.fences.len()
    }

    /// Encoded size of the old versions and tombstones, in bytes.
    pub fn history_bytes(&self) -> u64 {
        self.history.bytes()
    }

    pub(crate) fn put(&mut self, w: &mut Writer, open_revision: &mut OpenRevision, put: &Put) -> Outcome {
        let before = self.rows.get(&put.key);
        if !put.guard.holds(before.map(|row| &**row)) {
            return Outcome::GuardFailed { revision: self.revision };
        }
        let content = RowContent {
            value: put.value.clone(),
            flags: put.flags,
            lease: put.lease,
            lock: before.and_then(|row| row.lock),
        };
        let written = self.store(w, open_revision, &put.key, content, put.repeat);
        Outcome::Put { revision: self.revision, written }
    }

    /// Stores a row. Returns false if the key already has this content and `repeat` says that it isn't
    /// written again.
    pub(super) fn store(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        key: &Key,
        content: RowContent,
        repeat: Repeat,
    ) -> bool {
        let before = self.rows.get(key).cloned();
        let RowContent { value, flags, lease, lock } = content;
        let unchanged = before.as_ref().is_some_and(|row| {
            row.value == value && row.flags == flags && row.lease == lease && row.lock == lock
        });
        if unchanged && repeat == Repeat::Skip {
            return false;
        }
        let revision = self.revision_for_write(open_revision);
        let (held, taken) = before.as_ref().map_or((None, 0), |row| (row.lock, row.lock_index));
        let row = KvRow {
            value,
            flags,
            lease,
            lock,
            lock_index: taken + u64::from(lock.is_some() && lock != held),
            create_revision: before.as_ref().map_or(revision, |row| row.create_revision),
            mod_revision: revision,
            version: before.as_ref().map_or(1, |row| row.version + 1),
            create_index: before.as_ref().map_or(w.index, |row| row.create_index),
            modify_index: w.index,
        };
        self.write(w, open_revision, key, before, Some(Arc::new(row)));
        true
    }

    pub(crate) fn delete(&mut self, w: &mut Writer, delete: &Delete) -> Outcome {
        if self.unmet_delete_guard(delete).is_some() {
            return Outcome::GuardFailed { revision: self.revision };
        }
        let count = self.remove_range(w, &mut OpenRevision::default(), &delete.range);
        Outcome::Deleted { count, revision: self.revision }
    }

    /// Reason why the guard of a deletion doesn't hold. With a guard the range is one key. A missing key
    /// counts as deleted, whatever the guard.
    pub(super) fn unmet_delete_guard(&self, delete: &Delete) -> Option<Unmet> {
        let row = self.rows.get(&delete.range.start)?;
        (!delete.guard.holds(Some(row)))
            .then_some(Unmet::Changed { modify_index: row.modify_index, mod_revision: row.mod_revision })
    }

    pub(crate) fn remove_range(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        range: &KeyRange,
    ) -> u64 {
        let count = self.rows.count(range.bounds());
        let newest = self.rows.newest(range.bounds()).unwrap_or_default();
        if self.archives_later(w, count, newest) {
            let rows = self.rows.take_range(range.bounds());
            return self.delete_taken(w, open_revision, rows);
        }
        let keys: Vec<_> = self.rows.range(range.bounds()).map(|(key, _)| key.clone()).collect();
        self.remove_each(w, open_revision, &keys)
    }

    /// Deletes keys and returns the number of those that existed.
    pub(super) fn remove_all(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        keys: &[Key],
    ) -> u64 {
        let rows = keys.iter().filter_map(|key| self.rows.get(key));
        let newest = rows.map(|row| row.modify_index).max().unwrap_or_default();
        if self.archives_later(w, keys.len(), newest) {
            let take = |key: &Key| Some((key.clone(), self.rows.take(key)?));
            let rows = keys.iter().filter_map(take).collect();
            return self.delete_taken(w, open_revision, rows);
        }
        self.remove_each(w, open_revision, keys)
    }

    fn remove_each(&mut self, w: &mut Writer, open_revision: &mut OpenRevision, keys: &[Key]) -> u64 {
        let mut count = 0;
        for key in keys {
            let Some(row) = self.rows.get(key).cloned() else {
                continue;
            };
            self.revision_for_write(open_revision);
            self.write(w, open_revision, key, Some(row), None);
            count += 1;
        }
        count
    }

    /// Ends a lease in one revision: deletes the keys attached to it and releases its locks. With `delete`
    /// the locked keys are deleted as well. Returns the number of deleted keys, and the keys that were
    /// locked.
    pub(crate) fn end_lease(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        lease: LeaseId,
        delete: bool,
    ) -> (u64, Vec<Key>) {
        let locked: Vec<_> = self.locked_by(lease).cloned().collect();
        let attached: Vec<_> = self.of_lease(lease).cloned().collect();
        let mut deleted = self.remove_all(w, open_revision, &attached);
        if delete {
            deleted += self.remove_all(w, open_revision, &locked);
        }
        for key in &locked {
            let Some(row) = self.rows.get(key) else { continue };
            let content =
                RowContent { value: row.value.clone(), flags: row.flags, lease: row.lease, lock: None };
            self.store(w, open_revision, key, content, Repeat::Skip);
        }
        (deleted, locked)
    }

    /// Revision for the next change of a request. The first change raises the revision of the store.
    pub(super) fn revision_for_write(&mut self, open_revision: &OpenRevision) -> Revision {
        if open_revision.0 == 0 {
            self.revision = self.revision.next();
        }
        self.revision
    }

    /// Writes one change of the present revision.
    pub(super) fn write(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        key: &Key,
        before: Option<Arc<KvRow>>,
        after: Option<Arc<KvRow>>,
    ) {
        if let Some(row) = &before {
            self.history.put((key.clone(), row.mod_revision), Version(Some(row.clone())));
        }
        self.revisions.insert((self.revision, open_revision.0), key.clone());
        open_revision.0 += 1;
        self.record_lock_change(w, key, before.as_deref(), after.as_deref());
        if let Some(lease) = before.as_ref().and_then(|row| row.lease) {
            self.by_lease.remove(&(lease, key.clone()));
        }
        if let Some(row) = &after {
            self.tombstones.remove(key);
            self.load_row(key.clone(), row.clone());
        } else {
            self.history.put((key.clone(), self.revision), Version(None));
            self.rows.remove(key);
            self.tombstones.insert(key.clone(), w.index);
        }
        w.emit(Change::Key(key.clone(), Delta { before, after }));
    }

    /// Removes a deleted key from the indexes by lease and by lock.
    pub(super) fn detach(&mut self, w: &Writer, key: &Key, row: &KvRow) {
        self.record_lock_change(w, key, Some(row), None);
        if let Some(lease) = row.lease {
            self.by_lease.remove(&(lease, key.clone()));
        }
    }

    /// Updates the fencing number and the index by lock after a change of a key's lock.
    fn record_lock_change(&mut self, w: &Writer, key: &Key, before: Option<&KvRow>, after: Option<&KvRow>) {
        let held = before.and_then(|row| row.lock);
        let holds = after.and_then(|row| row.lock);
        if held == holds {
            return;
        }
        if let Some(lease) = held {
            self.by_lock.remove(&(lease, key.clone()));
        }
        match holds {
            Some(_) => self.fences.put(key.clone(), w.index),
            None => self.fences.remove(key),
        };
    }

    pub(crate) fn compact(&mut self, at: Revision) -> Result<Outcome, Rejection> {
        if at > self.revision {
            return Err(Rejection::FutureRevision { asked: at, newest: self.revision });
        }
        if at <= self.compacted {
            return Err(Rejection::Compacted { asked: at, oldest: self.compacted });
        }
        self.compacted = at;
        self.swept = (Revision(0), 0);
        Ok(Outcome::Compacted)
    }

    /// True if all compacted versions are dropped and all deleted rows are archived.
    pub fn is_swept(&self) -> bool {
        let next = self.revisions.range(self.swept..).next();
        self.deletions.is_empty() && next.is_none_or(|(position, _)| position.0 > self.compacted)
    }

    /// Drops about `budget` compacted versions at most. It processes revisions in order, so it stops before a
    /// revision with rows that are not archived yet.
    pub(crate) fn sweep(&mut self, mut budget: usize) {
        while budget > 0 {
            let Some((&position, key)) = self.revisions.range(self.swept..).next() else {
                return;
            };
            let unarchived = self.deletions.first().map(|(first, _)| first.0);
            if position.0 > self.compacted || unarchived.is_some_and(|first| position.0 >= first) {
                return;
            }
            let key = key.clone();
            let older = (key.clone(), Revision(0))..(key.clone(), position.0);
            if let Some((version, _)) = self.history.range(older).next() {
                // Older versions can't be read, because this version is at or below the floor.
                let version = version.clone();
                self.history.remove(&version);
            } else if position.0 < self.compacted {
                let version = (key, position.0);
                if self.history.get(&version).is_some_and(|version| version.0.is_none()) {
                    self.history.remove(&version);
                }
                self.revisions.remove(&position);
            } else {
                // Changes of the floor's own revision can still be watched. The next compaction drops them.
                self.swept = (position.0, position.1 + 1);
            }
            budget -= 1;
        }
    }

    pub(crate) fn load_row(&mut self, key: Key, row: Arc<KvRow>) {
        if let Some(lease) = row.lease {
            self.by_lease.insert((lease, key.clone()), ());
        }
        if let Some(lease) = row.lock {
            self.by_lock.insert((lease, key.clone()), ());
        }
        self.rows.put(key, row);
    }
}

/// Keys of a lease, from an index by lease.
fn of(index: &Tree<(LeaseId, Key), ()>, lease: LeaseId) -> impl Iterator<Item = &Key> {
    index
        .range((lease, Bytes::new())..)
        .take_while(move |((of, _), ())| *of == lease)
        .map(|((_, key), ())| key)
}

fn count_of(index: &Tree<(LeaseId, Key), ()>, lease: LeaseId) -> usize {
    let after = lease.0.checked_add(1).map(|id| (LeaseId(id), Bytes::new()));
    let end = after.map_or(Bound::Unbounded, Bound::Excluded);
    index.count((Bound::Included((lease, Bytes::new())), end))
}

impl Guard {
    /// True if the row, or its absence, meets the guard.
    pub(super) fn holds(self, row: Option<&KvRow>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => row.is_none(),
            Self::ModifyIndex(index) => row.is_some_and(|row| row.modify_index == index),
            Self::ModRevision(revision) => row.is_some_and(|row| row.mod_revision == revision),
        }
    }
}
