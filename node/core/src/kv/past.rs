//! Reads at older revisions: finds the newest version of each key up to a revision, in the table, in the history and in
//! deletions that are not archived yet.

use std::{collections::BTreeMap, iter::Peekable, sync::Arc};

use super::{KeyRange, Kv, KvRow, Page};
use crate::{
    id::{Key, Revision},
    outcome::Rejection,
};

/// Version of a key. `row` is `None` if it is a tombstone.
#[derive(Clone, Copy)]
struct KeyVersion<'a> {
    key: &'a Key,
    revision: Revision,
    row: Option<&'a Arc<KvRow>>,
}

type Versions<'a> = Box<dyn Iterator<Item = KeyVersion<'a>> + 'a>;

impl<'a> KeyVersion<'a> {
    fn of_row(key: &'a Key, row: &'a Arc<KvRow>) -> Self {
        Self {
            key,
            revision: row.mod_revision,
            row: Some(row),
        }
    }
}

fn up_to<'a>(at: Revision, versions: impl Iterator<Item = KeyVersion<'a>> + 'a) -> Peekable<Versions<'a>> {
    let versions: Versions<'a> = Box::new(versions.filter(move |version| version.revision <= at));
    versions.peekable()
}

impl Kv {
    /// The rows of an interval as they were at a revision.
    pub fn list_at(&self, range: &KeyRange, at: Revision, limit: Option<usize>) -> Result<Page, Rejection> {
        self.check_readable(at)?;
        let mut page = Page {
            revision: self.revision,
            ..Page::default()
        };
        for (key, row) in self.merged(range, at) {
            page.count += 1;
            if limit.is_none_or(|limit| page.rows.len() < limit) {
                page.rows.push((key.clone(), row.clone()));
            }
        }
        page.more = page.count > page.rows.len() as u64;
        Ok(page)
    }

    /// First rows of an interval as they were at a revision. The remaining rows are not counted.
    pub fn first_at(
        &self,
        range: &KeyRange,
        at: Revision,
        limit: usize,
    ) -> Result<Vec<(Key, Arc<KvRow>)>, Rejection> {
        self.check_readable(at)?;
        let rows = self.merged(range, at).take(limit);
        Ok(rows.map(|(key, row)| (key.clone(), row.clone())).collect())
    }

    /// Versions of a key that a read at some revision returns, the newest first.
    pub(crate) fn history_of(&self, key: &Key) -> Vec<(Revision, Option<Arc<KvRow>>)> {
        let mut versions = BTreeMap::new();
        for version in self
            .versions(&KeyRange::one(key.clone()), self.revision)
            .into_iter()
            .flatten()
        {
            versions.insert(version.revision, version.row.cloned());
        }
        // Compacted versions stay in the table until they are swept.
        let newer = versions.split_off(&self.compacted.next());
        newer.into_iter().rev().chain(versions.pop_last()).collect()
    }

    /// Row of a key at a readable revision.
    pub(super) fn row_at(&self, key: &Key, at: Revision) -> Option<&Arc<KvRow>> {
        let present = self.rows.get(key);
        if at == self.revision || present.is_some_and(|row| row.mod_revision <= at) {
            return present;
        }
        // The same sources in the same order as in `versions`.
        let next = (at.next(), 0);
        let deleted = self
            .deletions
            .range(..next)
            .filter(|(_, deletion)| deletion.rows.contains_key(key));
        let tombstones = deleted.map(|((revision, _), _)| (*revision, None));
        let archived = self
            .history
            .range((key.clone(), Revision(0))..=(key.clone(), at))
            .next_back();
        let archived = archived.map(|((_, revision), version)| (*revision, version.0.as_ref()));
        let deleted_later = self
            .deletions
            .range(next..)
            .filter_map(|(_, deletion)| deletion.rows.get(key));
        tombstones
            .chain(archived)
            .chain(deleted_later.map(|row| (row.mod_revision, Some(row))))
            .filter(|(revision, _)| *revision <= at)
            .max_by_key(|(revision, _)| *revision)?
            .1
    }

    /// Rows of an interval at a readable revision.
    pub(super) fn rows_at(
        &self,
        range: &KeyRange,
        at: Revision,
    ) -> Box<dyn Iterator<Item = (&Key, &Arc<KvRow>)> + '_> {
        if at == self.revision {
            Box::new(self.rows(range))
        } else {
            Box::new(self.merged(range, at))
        }
    }

    pub(super) fn check_readable(&self, at: Revision) -> Result<(), Rejection> {
        if at > self.revision {
            return Err(Rejection::FutureRevision {
                asked: at,
                newest: self.revision,
            });
        }
        if at < self.compacted {
            return Err(Rejection::Compacted {
                asked: at,
                oldest: self.compacted,
            });
        }
        Ok(())
    }

    /// Keys with their rows as they were at a revision: merges the sources and takes the newest version of each key.
    fn merged(&self, range: &KeyRange, at: Revision) -> impl Iterator<Item = (&Key, &Arc<KvRow>)> + use<'_> {
        let mut sources = self.versions(range, at);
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
                    return Some((key, row));
                }
            }
        })
    }

    /// All sources with versions of keys up to a revision. Each source is ordered by key and revision.
    ///
    /// A transaction may write a key more than once in one revision. Then the version of the last source counts.
    /// Versions written after a deletion are in the history or in the table. Rows that a deletion took out of the table
    /// are newer than those in the history.
    fn versions(&self, range: &KeyRange, at: Revision) -> Vec<Peekable<Versions<'_>>> {
        let next = (at.next(), 0);
        let tombstones = self.deletions.range(..next).map(|(&(revision, _), deletion)| {
            let rows = deletion.rows.range(range.bounds());
            let versions = rows.map(move |(key, _)| KeyVersion {
                key,
                revision,
                row: None,
            });
            up_to(at, versions)
        });
        let (start, end) = range.bounds();
        let from = start.map(|key| (key, Revision(0)));
        let to = end.map(|key| (key, Revision(0)));
        let history = self.history.range((from, to));
        let history = history.map(|((key, revision), version)| KeyVersion {
            key,
            revision: *revision,
            row: version.0.as_ref(),
        });
        let deleted_later = self.deletions.range(next..).map(|(_, deletion)| &deletion.rows);
        let deleted_later = deleted_later.map(|rows| rows.range(range.bounds()));
        let rows = deleted_later.chain([self.rows.range(range.bounds())]);
        tombstones
            .chain([up_to(at, history)])
            .chain(rows.map(|rows| up_to(at, rows.map(|(key, row)| KeyVersion::of_row(key, row)))))
            .collect()
    }
}
