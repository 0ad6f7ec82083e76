//! Reads at older revisions: finds the newest version of each key up to a revision, in the table, in the
//! history and in deletions that are not archived yet.

use std::{
    collections::BTreeMap,
    iter::Peekable,
    ops::{Range, RangeBounds},
    sync::Arc,
};

use super::{ByVersion, KeyRange, Kv, KvRow, Page, RangeRead, ReadContent, Record};
use crate::{
    id::{Key, Revision},
    outcome::Rejection,
    work::LOOKUP,
};

/// Version of a key. `row` is `None` if it is a tombstone.
#[derive(Clone, Copy)]
struct KeyVersion<'a> {
    key: &'a [u8],
    revision: Revision,
    row: Option<&'a Record>,
}

type Versions<'a> = Box<dyn Iterator<Item = KeyVersion<'a>> + 'a>;

impl<'a> KeyVersion<'a> {
    fn of(record: &'a Record) -> Self {
        Self { key: record.key(), revision: record.revision(), row: record.if_row() }
    }
}

fn up_to<'a>(at: Revision, versions: impl Iterator<Item = KeyVersion<'a>> + 'a) -> Peekable<Versions<'a>> {
    let versions: Versions<'a> = Box::new(versions.filter(move |version| version.revision <= at));
    versions.peekable()
}

impl Kv {
    /// The rows of an interval as they were at a revision.
    pub fn list_at(&self, range: &KeyRange, at: Revision, limit: Option<usize>) -> Result<Page, Rejection> {
        let rows = self.first_at(range, at, limit.unwrap_or(usize::MAX))?;
        let count = match limit {
            Some(limit) if rows.len() == limit => self.count_at(range, at),
            _ => rows.len() as u64,
        };
        Ok(Page { more: count > rows.len() as u64, rows, count, revision: self.revision })
    }

    /// First rows of an interval as they were at a revision. The remaining rows are not counted.
    pub(crate) fn first_at(
        &self,
        range: &KeyRange,
        at: Revision,
        limit: usize,
    ) -> Result<Vec<(Key, Arc<KvRow>)>, Rejection> {
        self.check_readable(at)?;
        let rows = self.merged(range, at).take(limit);
        Ok(rows.map(Record::entry).collect())
    }

    /// Versions of a key that a read at some revision returns, the newest first.
    pub(crate) fn history_of(&self, key: &Key) -> Vec<(Revision, Option<Arc<KvRow>>)> {
        let mut versions = BTreeMap::new();
        for version in
            self.versions(&KeyRange::one(key.clone()), self.revision, self.revision).into_iter().flatten()
        {
            versions.insert(version.revision, version.row.map(Record::shared_row));
        }
        // Compacted versions stay in the table until they are swept.
        let newer = versions.split_off(&self.compacted.next());
        newer.into_iter().rev().chain(versions.pop_last()).collect()
    }

    /// Row of a key at a readable revision.
    pub(crate) fn row_at(&self, key: &[u8], at: Revision) -> Option<&Record> {
        let present = self.record(key);
        if at == self.revision || present.is_some_and(|row| row.revision() <= at) {
            return present;
        }
        // The same sources in the same order as in `versions`.
        let next = (at.next(), 0);
        let deleted = self.deletions.range(..next).filter(|(_, deletion)| deletion.rows.contains_key(key));
        let tombstones = deleted.map(|((revision, _), _)| (*revision, None));
        let archived =
            self.history.range(ByVersion::at(key, Revision(0))..=ByVersion::at(key, at)).next_back();
        let archived = archived.map(|(ByVersion(record), ())| (record.revision(), record.if_row()));
        let deleted_later =
            self.deletions.range(next..).filter_map(|(_, deletion)| deletion.rows.record(key));
        tombstones
            .chain(archived)
            .chain(deleted_later.map(|row| (row.revision(), Some(row))))
            .filter(|(revision, _)| *revision <= at)
            .max_by_key(|(revision, _)| *revision)?
            .1
    }

    /// Rows of an interval at a readable revision.
    pub(crate) fn rows_at(&self, range: &KeyRange, at: Revision) -> Box<dyn Iterator<Item = &Record> + '_> {
        if at == self.revision { Box::new(self.records(range)) } else { Box::new(self.merged(range, at)) }
    }

    pub(crate) fn check_readable(&self, at: Revision) -> Result<(), Rejection> {
        if at > self.revision {
            return Err(Rejection::FutureRevision { asked: at, newest: self.revision });
        }
        if at < self.compacted {
            return Err(Rejection::Compacted { asked: at, oldest: self.compacted });
        }
        Ok(())
    }

    /// Rows as they were at a revision: merges the sources and takes the newest version of each key.
    fn merged(&self, range: &KeyRange, at: Revision) -> impl Iterator<Item = &Record> + use<'_> {
        let mut sources = self.versions(range, at, at);
        std::iter::from_fn(move || {
            loop {
                let keys = sources.iter_mut().filter_map(|source| source.peek());
                let key = keys.map(|version| version.key).min()?;
                let mut newest: Option<KeyVersion<'_>> = None;
                for source in &mut sources {
                    while let Some(version) = source.next_if(|version| version.key == key) {
                        if newest.is_none_or(|newest| newest.revision <= version.revision) {
                            newest = Some(version);
                        }
                    }
                }
                if let Some(row) = newest.and_then(|newest| newest.row) {
                    return Some(row);
                }
            }
        })
    }

    /// Passes each version in an interval to `visit`, by key, with the revisions in which it was the newest.
    pub(super) fn each_lifetime<'a>(
        &'a self,
        range: &KeyRange,
        mut visit: impl FnMut(&'a Record, Range<Revision>),
    ) {
        let mut sources = self.versions(range, Revision(0), self.revision);
        let mut versions = Vec::new();
        loop {
            let keys = sources.iter_mut().filter_map(|source| source.peek());
            let Some(key) = keys.map(|version| version.key).min() else {
                return;
            };
            versions.clear();
            for source in &mut sources {
                versions.extend(std::iter::from_fn(|| source.next_if(|version| version.key == key)));
            }
            // The sort is stable, so the last source counts.
            versions.sort_by_key(|version| version.revision);
            let ends = versions.iter().skip(1).map(|next| next.revision);
            for (version, end) in versions.iter().zip(ends.chain([self.revision.next()])) {
                if let Some(row) = version.row {
                    visit(row, version.revision..end);
                }
            }
        }
    }

    /// Number of present rows, old versions and tombstones in an interval.
    pub(super) fn versions_in(&self, range: &KeyRange) -> u64 {
        let deleted = self.deletions.iter().map(|(_, deletion)| deletion.rows.count_within(range));
        (self.history.count(history_bounds(range)) + deleted.sum::<usize>()) as u64 + self.count(range)
    }

    /// Steps to find one key at an older revision.
    pub(super) fn search_steps(&self) -> u64 {
        LOOKUP * (2 + self.deletions.len() as u64)
    }

    /// Steps to look at all versions in an interval. Each unarchived deletion is one more source to merge.
    pub(crate) fn scan_steps(&self, range: &KeyRange) -> u64 {
        self.search_steps() + self.versions_in(range) * (1 + self.deletions.len() as u64 / 4)
    }

    /// Steps that a read needs because it is at an older revision.
    pub(crate) fn past_steps(&self, read: &RangeRead) -> u64 {
        let is_past = |at: &Revision| (self.compacted..self.revision).contains(at);
        let Some(at) = read.revision.filter(is_past) else {
            return 0;
        };
        if read.range.single_key().is_some() {
            return self.search_steps();
        }
        let scan = self.scan_steps(&read.range);
        let count = scan.min(self.correction_steps(&read.range, at));
        let rows = if read.content == ReadContent::Count { 0 } else { scan };
        count + rows + 2 * self.search_steps()
    }

    /// All sources with versions of keys, for reads from revision `from` up to `at`. Each source is ordered
    /// by key and revision.
    ///
    /// A transaction may write a key more than once in one revision. Then the version of the last source
    /// counts. Versions written after a deletion are in the history or in the table. Rows that a deletion
    /// took out of the table are newer than those in the history.
    fn versions(&self, range: &KeyRange, from: Revision, at: Revision) -> Vec<Peekable<Versions<'_>>> {
        let next = (at.next(), 0);
        let tombstones = self.deletions.range(..next).map(|(&(revision, _), deletion)| {
            let rows = deletion.rows.records(range);
            let versions = rows.map(move |row| KeyVersion { key: row.key(), revision, row: None });
            up_to(at, versions)
        });
        let history = self.history.range(history_bounds(range));
        let history = history.map(|(version, ())| KeyVersion::of(&version.0));
        let deleted_later = self.deletions.range((from.next(), 0)..).map(|(_, deletion)| &deletion.rows);
        let rows = deleted_later.chain([self.rows.tree()]).map(|rows| rows.records(range));
        tombstones
            .chain([up_to(at, history)])
            .chain(rows.map(|rows| up_to(at, rows.map(KeyVersion::of))))
            .collect()
    }
}

/// Bounds of the versions of an interval in the history.
fn history_bounds(range: &KeyRange) -> impl RangeBounds<ByVersion> + use<> {
    let (start, end) = range.bounds();
    (start.map(|key| ByVersion::at(&key, Revision(0))), end.map(|key| ByVersion::at(&key, Revision(0))))
}
