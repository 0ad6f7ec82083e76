//! Reads of an interval with a revision, filters, an order and a limit.

use std::{cmp::Ordering, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

use super::{KeyRange, Kv, KvRow, PastIndex, Record};
use crate::{
    id::{Key, Revision},
    outcome::Rejection,
};

/// Number of rows up to which a selection copies them instead of keeping the store.
const COPIED_ROWS: u64 = 64;

/// Read of an interval. The steps are: filter, sort, cut to the limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeRead {
    /// Interval of keys.
    pub range: KeyRange,
    /// Revision to read at. `None` is the newest.
    pub revision: Option<Revision>,
    /// Revisions in which the selected keys were created.
    pub created: Option<RangeInclusive<Revision>>,
    /// Revisions in which the selected keys were last changed.
    pub modified: Option<RangeInclusive<Revision>>,
    /// Order of the rows. Rows that are equal in it stay in the order of their keys.
    pub order: SortOrder,
    /// Greatest number of rows. `None` gives all.
    pub limit: Option<u64>,
    /// Parts of the result.
    pub content: ReadContent,
}

/// Order of rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortOrder {
    /// Attribute that is compared.
    pub by: SortField,
    /// True if the greatest comes first.
    pub descending: bool,
}

/// Attribute by which rows are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortField {
    /// Key.
    #[default]
    Key,
    /// Number of changes.
    Version,
    /// Revision of the creation.
    Created,
    /// Revision of the last change.
    Modified,
    /// Value.
    Value,
}

/// Parts of a read's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadContent {
    /// Keys with their rows.
    Rows,
    /// The same without values.
    Keys,
    /// Only the number of keys.
    Count,
}

/// Result of a [`RangeRead`]. Many rows in key order aren't copied: they are taken piece by piece from the
/// store as it was.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Number of keys in the interval, regardless of filters and limit.
    pub count: u64,
    /// True if the limit left out some keys.
    pub more: bool,
    /// Number of rows that weren't taken yet.
    remaining: u64,
    content: ReadContent,
    source: RowSource,
}

#[derive(Clone, Debug)]
enum RowSource {
    Copied(std::vec::IntoIter<Record>),
    Store { kv: Box<Kv>, rest: KeyRange, at: Revision },
}

impl RangeRead {
    /// Read of the present rows of an interval.
    pub fn of(range: KeyRange) -> Self {
        Self {
            range,
            revision: None,
            created: None,
            modified: None,
            order: SortOrder::default(),
            limit: None,
            content: ReadContent::Rows,
        }
    }

    /// True if rows are filtered by their revisions.
    pub fn has_filters(&self) -> bool {
        self.created.is_some() || self.modified.is_some()
    }

    /// True if every key of the interval must be looked at, whatever the limit.
    pub(crate) fn visits_all(&self) -> bool {
        self.has_filters() || self.order != SortOrder::default()
    }

    fn accepts(&self, record: &Record) -> bool {
        self.created.as_ref().is_none_or(|created| created.contains(&record.head().create_revision))
            && self.modified.as_ref().is_none_or(|modified| modified.contains(&record.revision()))
    }
}

impl SortOrder {
    fn compare(self, one: &Record, other: &Record) -> Ordering {
        let ascending = match self.by {
            SortField::Key => one.cmp_keys(other),
            SortField::Version => one.head().version.cmp(&other.head().version),
            SortField::Created => one.head().create_revision.cmp(&other.head().create_revision),
            SortField::Modified => one.revision().cmp(&other.revision()),
            SortField::Value => one.value().cmp(other.value()),
        };
        if self.descending { ascending.reverse() } else { ascending }
    }
}

impl Kv {
    /// Executes a read.
    ///
    /// # Errors
    /// The revision is compacted or in the future.
    pub fn select(&self, read: &RangeRead) -> Result<Selection, Rejection> {
        self.select_if(read, None, |_| Ok(()))
    }

    /// Executes a read, if `allows` accepts the number of keys in its interval. `past` must have been made
    /// for this read.
    pub(crate) fn select_if(
        &self,
        read: &RangeRead,
        past: Option<&PastIndex<'_>>,
        allows: impl FnOnce(u64) -> Result<(), Rejection>,
    ) -> Result<Selection, Rejection> {
        let at = read.revision.unwrap_or(self.revision);
        self.check_readable(at)?;
        let limit = match read.content {
            ReadContent::Count => 0,
            ReadContent::Rows | ReadContent::Keys => read.limit.unwrap_or(u64::MAX),
        };
        let selection = |count, matching: u64, source| Selection {
            count,
            more: matching > limit && read.content != ReadContent::Count,
            remaining: matching.min(limit),
            content: read.content,
            source,
        };
        if let Some(key) = read.range.single_key() {
            let found = self.row_at(key, at);
            let matching = found.filter(|row| read.accepts(row));
            return Ok(selection(found.is_some().into(), matching.is_some().into(), copied(matching, limit)));
        }
        let count = past.map_or_else(|| self.count_at(&read.range, at), |past| past.count(&read.range, at));
        allows(count)?;
        if count.min(limit) == 0 {
            return Ok(selection(count, count, copied(None, 0)));
        }
        let rows = match past {
            Some(past) => Box::new(past.rows(&read.range, at).into_iter()),
            None => self.rows_at(&read.range, at),
        };
        if read.visits_all() {
            let mut rows: Vec<_> = rows.filter(|row| read.accepts(row)).collect();
            rows.sort_by(|one, other| read.order.compare(one, other));
            return Ok(selection(count, rows.len() as u64, copied(rows, limit)));
        }
        let source = if count.min(limit) <= COPIED_ROWS || past.is_some() {
            copied(rows, count.min(limit))
        } else {
            let kv = Box::new(self.clone());
            let rest = read.range.clone();
            RowSource::Store { kv, rest, at }
        };
        Ok(selection(count, count, source))
    }
}

fn copied<'a>(rows: impl IntoIterator<Item = &'a Record>, limit: u64) -> RowSource {
    let first = (0..limit).zip(rows);
    let rows: Vec<_> = first.map(|(_, record)| record.clone()).collect();
    RowSource::Copied(rows.into_iter())
}

impl Selection {
    /// Number of rows that weren't taken yet.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Bytes of memory that it has besides the store.
    pub fn memory(&self) -> usize {
        match &self.source {
            RowSource::Copied(rows) => rows.len() * size_of::<Record>(),
            RowSource::Store { .. } => 0,
        }
    }

    /// Passes the next rows to `take`, until they end or it returns false.
    pub fn take_rows(&mut self, mut take: impl FnMut(&Key, &KvRow) -> bool) {
        if self.remaining == 0 {
            return;
        }
        let mut is_last = |record: &&Record| {
            self.remaining -= 1;
            let (key, row) = match self.content {
                ReadContent::Rows => record.key_and_row(),
                ReadContent::Keys | ReadContent::Count => (record.to_key(), record.head()),
            };
            !take(&key, &row) || self.remaining == 0
        };
        match &mut self.source {
            RowSource::Copied(rows) => drop(rows.find(|record| is_last(&record))),
            RowSource::Store { kv, rest, at } => {
                let last = kv.rows_at(rest, *at).find(is_last);
                let key = last.expect("the rows were counted in the same store").key();
                rest.start = [key, &b"\0"[..]].concat().into();
            }
        }
    }
}
