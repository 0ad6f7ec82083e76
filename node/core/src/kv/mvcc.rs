//! Multi-version storage of keys.
//!
//! `rows` holds the present rows. `history` holds versions that a later put replaced, and tombstones.
//! `revisions` holds the key that each revision changed, in order. A compaction raises the floor of readable
//! revisions at once. Later entries drop the versions below it, a bounded number each. Rows of a deletion of
//! many keys are first moved to `deletions`: see [`Deletion`].
//!
//! A version is one [`Record`], to which all three point. The sweep drops a change from `revisions` before it
//! drops the version from `history`, so `revisions` keeps no value alive that the quota doesn't count.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;

use super::{
    ByKey, ByVersion, Deletion, KeyRange, KvRow, Record,
    load::LoadedRecords,
    tables::{KeyOf, Stamp},
};
use crate::{
    command::{Delete, Guard, Put, Repeat},
    event::{Change, Delta},
    id::{Index, Key, LeaseId, Revision},
    outcome::{Outcome, Rejection, Unmet},
    table::{Table, Tombstones},
    tree::{Stamped, Tree},
    writer::Writer,
};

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
    pub(crate) rows: Table<ByKey, Stamp>,
    pub(crate) history: Table<ByVersion, ()>,
    /// Deletions with rows that are not archived yet. The key is the position of the first of these rows: the
    /// revision, and the number of the change within it.
    pub(crate) deletions: Tree<(Revision, u32), Deletion>,
    pub(crate) revisions: Tree<(Revision, u32), KeyOf>,
    pub(crate) tombstones: Tombstones<Key>,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    /// Position in `revisions` at which the sweep of compacted versions continues.
    pub(crate) swept: (Revision, u32),
    by_lease: Tree<(LeaseId, Key), ()>,
    /// Fencing number of each locked key: the index at which the lock was acquired.
    pub(crate) fences: Table<Key, Index>,
    by_lock: Tree<(LeaseId, Key), ()>,
    pub(super) loaded: LoadedRecords,
}

/// Revision that a request is writing. The first change raises the revision of the store.
#[derive(Debug, Default)]
pub(crate) struct OpenRevision {
    /// Number of its changes so far.
    pub(super) changes: u32,
    /// True if it has changed a key twice.
    has_repeats: bool,
}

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
            loaded: LoadedRecords::default(),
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
    pub fn get(&self, key: &Key) -> Option<Arc<KvRow>> {
        self.record(key).map(Record::shared_row)
    }

    /// Record of a key's row.
    pub(crate) fn record(&self, key: &[u8]) -> Option<&Record> {
        self.rows.tree().record(key)
    }

    /// Row of a key, with an empty value.
    pub(crate) fn head(&self, key: &[u8]) -> Option<KvRow> {
        self.record(key).map(Record::head)
    }

    /// Number of keys in an interval.
    pub fn count(&self, range: &KeyRange) -> u64 {
        self.rows.tree().count_within(range) as u64
    }

    /// Iterates over the rows of an interval.
    pub fn rows(&self, range: &KeyRange) -> impl Iterator<Item = (Key, Arc<KvRow>)> + use<'_> {
        self.records(range).map(Record::entry)
    }

    /// Iterates over the records of an interval's rows.
    pub(crate) fn records(&self, range: &KeyRange) -> impl Iterator<Item = &Record> + use<'_> {
        self.rows.tree().records(range)
    }

    /// Records of the rows of a key's change: the store's own, unless it no longer has them.
    pub(crate) fn records_of(&self, key: &[u8], delta: &Delta<Arc<KvRow>>) -> Delta<Record> {
        let record = |row: &KvRow, present: Option<&Record>| {
            let has_row = |record: &&Record| record.holds(row);
            let old = || self.history.record(key, row.mod_revision).filter(has_row);
            present.filter(has_row).or_else(old).cloned().unwrap_or_else(|| Record::of_row(key, row))
        };
        Delta {
            before: delta.before.as_ref().map(|row| record(row, None)),
            after: delta.after.as_ref().map(|row| record(row, self.record(key))),
        }
    }

    /// Newest index of an interval, deletions included.
    pub fn newest(&self, range: &KeyRange) -> Index {
        let deletions = self.deletions.iter().map(|(_, deletion)| deletion);
        let deleted = deletions.filter(|deletion| deletion.rows.count_within(range) > 0);
        self.rows
            .tree()
            .newest(range.slices())
            .unwrap_or_default()
            .max(self.tombstones.newest(range.bounds()))
            .max(deleted.map(|deletion| deletion.index).max().unwrap_or_default())
    }

    /// The rows of an interval.
    pub fn list(&self, range: &KeyRange, limit: Option<usize>) -> Page {
        let rows: Vec<_> = self.rows(range).take(limit.unwrap_or(usize::MAX)).collect();
        let count = match limit {
            Some(limit) if rows.len() == limit => self.count(range),
            _ => rows.len() as u64,
        };
        Page { more: count > rows.len() as u64, rows, count, revision: self.revision }
    }

    /// Names of the keys with a prefix. With a separator, each name is cut after the first separator after
    /// the prefix.
    pub fn names(&self, prefix: &Key, separator: Option<&[u8]>) -> Vec<Key> {
        self.listing(prefix, separator.map(Bytes::copy_from_slice)).names().collect()
    }

    /// Keys that end with a lease, in byte order.
    pub fn of_lease(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        of(&self.by_lease, lease)
    }

    /// Number of keys that end with a lease.
    pub(crate) fn count_of_lease(&self, lease: LeaseId) -> usize {
        count_of(&self.by_lease, lease)
    }

    /// Keys whose lock a lease holds, in byte order.
    pub fn locked_by(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        of(&self.by_lock, lease)
    }

    /// Number of locks that a lease holds.
    pub(crate) fn count_locked_by(&self, lease: LeaseId) -> usize {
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

    /// Number of old versions, with those of the deletions that aren't archived yet.
    pub(crate) fn old_versions(&self) -> u64 {
        (self.history.len() + self.deletions.iter().map(|(_, deletion)| deletion.rows.len()).sum::<usize>())
            as u64
    }

    /// Memory of the indexes by lease and by lock. Each entry has a copy of its key.
    pub(crate) fn index_memory(&self) -> u64 {
        let key_bytes = (self.rows.bytes() / self.rows.len().max(1) as u64).min(256);
        (self.by_lease.len() + self.by_lock.len()) as u64 * (128 + key_bytes)
    }

    pub(crate) fn put(&mut self, w: &mut Writer, open_revision: &mut OpenRevision, put: &Put) -> Outcome {
        match self.store_guarded(w, open_revision, put) {
            Ok(written) => Outcome::Put { revision: self.revision, written },
            Err(_) => Outcome::GuardFailed { revision: self.revision },
        }
    }

    /// [Stores](Self::store) the row of a put, if its guard holds. The key keeps its lock.
    pub(super) fn store_guarded(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        put: &Put,
    ) -> Result<bool, Unmet> {
        let present = self.record(&put.key).cloned();
        let before = present.as_ref().map(Record::head);
        if !put.guard.holds(before.as_ref()) {
            return Err(Unmet::of(before.as_ref()));
        }
        let lock = before.and_then(|row| row.lock);
        let content = RowContent { value: put.value.clone(), flags: put.flags, lease: put.lease, lock };
        Ok(self.store(w, open_revision, &put.key, present.as_ref(), content, put.repeat))
    }

    /// Stores a row in place of `present`. Returns false if the key already has this content and `repeat`
    /// says that it isn't written again.
    pub(super) fn store(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        key: &Key,
        present: Option<&Record>,
        content: RowContent,
        repeat: Repeat,
    ) -> bool {
        let before = present.map(Record::head);
        let RowContent { value, flags, lease, lock } = content;
        let is_same = |record: &Record| {
            let (row, stored) = record.head_and_value();
            value == stored && row.flags == flags && row.lease == lease && row.lock == lock
        };
        if repeat == Repeat::Skip && present.is_some_and(is_same) {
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
        self.write(w, open_revision, key, present, Some(row));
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
        let row = self.head(&delete.range.start)?;
        (!delete.guard.holds(Some(&row)))
            .then_some(Unmet::Changed { modify_index: row.modify_index, mod_revision: row.mod_revision })
    }

    pub(crate) fn remove_range(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        range: &KeyRange,
    ) -> u64 {
        let count = self.rows.tree().count_within(range);
        let newest = self.rows.tree().newest(range.slices()).unwrap_or_default();
        if self.archives_later(w, count, newest) {
            let rows = self.rows.tree_to_take_from().take_range(range.slices());
            return self.delete_taken(w, open_revision, rows);
        }
        let keys: Vec<_> = self.records(range).map(Record::to_key).collect();
        self.remove_each(w, open_revision, &keys)
    }

    /// Deletes keys and returns the number of those that existed.
    pub(super) fn remove_all(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        keys: &[Key],
    ) -> u64 {
        let rows = keys.iter().filter_map(|key| self.head(key));
        let newest = rows.map(|row| row.modify_index).max().unwrap_or_default();
        if self.archives_later(w, keys.len(), newest) {
            let take = |key: &Key| self.rows.tree_to_take_from().remove_entry(&key[..]);
            let rows = keys.iter().filter_map(take).collect();
            return self.delete_taken(w, open_revision, rows);
        }
        self.remove_each(w, open_revision, keys)
    }

    fn remove_each(&mut self, w: &mut Writer, open_revision: &mut OpenRevision, keys: &[Key]) -> u64 {
        let mut count = 0;
        for key in keys {
            let Some(record) = self.record(key).cloned() else {
                continue;
            };
            self.revision_for_write(open_revision);
            self.write(w, open_revision, key, Some(&record), None);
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
            let Some(record) = self.record(key).cloned() else { continue };
            let KvRow { value, flags, lease, .. } = record.row();
            let content = RowContent { value, flags, lease, lock: None };
            self.store(w, open_revision, key, Some(&record), content, Repeat::Skip);
        }
        (deleted, locked)
    }

    /// Revision for the next change of a request. The first change raises the revision of the store.
    pub(super) fn revision_for_write(&mut self, open_revision: &OpenRevision) -> Revision {
        if open_revision.changes == 0 {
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
        before: Option<&Record>,
        after: Option<KvRow>,
    ) {
        if let Some(before) = before {
            self.history.put_record(before.clone());
            if before.revision() == self.revision && !open_revision.has_repeats {
                open_revision.has_repeats = true;
                self.list_without_rows(self.revision);
            }
        }
        let record = match &after {
            Some(row) => Record::of_row(key, row),
            None => Record::tombstone(key, self.revision),
        };
        let listed = if open_revision.has_repeats { record.without_row() } else { record.clone() };
        self.revisions.insert((self.revision, open_revision.changes), KeyOf(listed));
        open_revision.changes += 1;
        let before = before.map(Record::shared_row);
        self.follow_leases(w, key, before.as_deref(), after.as_ref());
        if after.is_some() {
            self.tombstones.remove(key);
            self.rows.put_record(record);
        } else {
            self.history.put_record(record);
            self.rows.remove_by(&key[..]);
            self.tombstones.insert(key.clone(), w.index);
        }
        w.emit(Change::Key(key.clone(), Delta { before, after: after.map(Arc::new) }));
    }

    /// Makes the changes of a revision in `revisions` point to their keys alone. The history keeps only one
    /// version of a key for each revision, and the others must not stay alive.
    fn list_without_rows(&mut self, revision: Revision) {
        let listed = self.revisions.range((revision, 0)..);
        let keys: Vec<_> = listed.map(|(position, key)| (*position, KeyOf(key.0.without_row()))).collect();
        self.revisions.extend(keys);
    }

    /// Updates the fencing number, and the indexes by lease and by lock, after a change of a key.
    pub(super) fn follow_leases(
        &mut self,
        w: &Writer,
        key: &[u8],
        before: Option<&KvRow>,
        after: Option<&KvRow>,
    ) {
        self.index_leases(key, before, after);
        let holds = after.and_then(|row| row.lock);
        if before.and_then(|row| row.lock) != holds {
            match holds {
                Some(_) => self.fences.put(Key::copy_from_slice(key), w.index),
                None => self.fences.remove_by(key),
            };
        }
    }

    /// Updates the indexes by lease and by lock after a change of a key.
    pub(super) fn index_leases(&mut self, key: &[u8], before: Option<&KvRow>, after: Option<&KvRow>) {
        let leases = |row: Option<&KvRow>| row.map_or((None, None), |row| (row.lease, row.lock));
        let (before, after) = (leases(before), leases(after));
        move_key(&mut self.by_lease, key, before.0, after.0);
        move_key(&mut self.by_lock, key, before.1, after.1);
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
            let key = key.0.key();
            let oldest = self.history.range(ByVersion::at(key, Revision(0))..).next();
            let oldest =
                oldest.map(|(version, ())| version).filter(|version| version.0.key() == key).cloned();
            if let Some(older) = oldest.as_ref().filter(|version| version.0.revision() < position.0) {
                // Older versions can't be read, because this version is at or below the floor.
                self.history.remove(older);
            } else if position.0 < self.compacted {
                let is_its_tombstone = |ByVersion(record): &ByVersion| {
                    record.revision() == position.0 && record.if_row().is_none()
                };
                if let Some(tombstone) = oldest.filter(is_its_tombstone) {
                    self.history.remove(&tombstone);
                }
                self.revisions.remove(&position);
            } else {
                // Changes of the floor's own revision can still be watched. The next compaction drops them.
                self.swept = (position.0, position.1 + 1);
            }
            budget -= 1;
        }
    }
}

/// Moves a key from one lease to another in an index by lease.
fn move_key(index: &mut Tree<(LeaseId, Key), ()>, key: &[u8], from: Option<LeaseId>, to: Option<LeaseId>) {
    if from == to {
        return;
    }
    if let Some(lease) = from {
        index.remove(&(lease, Key::copy_from_slice(key)));
    }
    if let Some(lease) = to {
        index.insert((lease, Key::copy_from_slice(key)), ());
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
