//! Lists of the keys with a prefix, which are read piece by piece from the store as it was.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{KeyRange, Kv, KvRow, Record, tables::RowTree};
use crate::id::Key;

/// Keys with a prefix, in byte order. With a separator, all keys that have the same name up to it are one entry,
/// a folder.
#[derive(Clone, Debug)]
pub struct KeyListing {
    rows: RowTree,
    prefix_bytes: usize,
    separator: Option<Bytes>,
    /// Interval of the entries that weren't taken yet. `None` after the last one.
    rest: Option<KeyRange>,
    /// For each of these entries, whether it is listed. `None`: all are.
    listed: Option<VecDeque<bool>>,
}

/// Key or folder.
#[derive(Clone, Copy)]
struct Entry<'a> {
    name: &'a [u8],
    /// Record of the key, or of the first key in the folder.
    first: &'a Record,
    is_folder: bool,
}

impl Kv {
    /// Lists the keys with a prefix. An empty separator is none.
    pub(crate) fn listing(&self, prefix: &Key, separator: Option<Bytes>) -> KeyListing {
        KeyListing {
            rows: self.rows.tree().clone(),
            prefix_bytes: prefix.len(),
            separator: separator.filter(|separator| !separator.is_empty()),
            rest: Some(KeyRange::prefix(prefix.clone())),
            listed: None,
        }
    }
}

impl KeyListing {
    /// True if no entry is left.
    pub fn is_empty(&self) -> bool {
        self.listed_entries().next().is_none()
    }

    /// Bytes of memory that it has besides the store.
    pub fn memory(&self) -> usize {
        self.listed.as_ref().map_or(0, VecDeque::capacity)
    }

    /// Passes the next names to `take`, until they end or it returns false. A folder comes with the row of its
    /// first key. Returns true if more may follow.
    pub fn take_rows(&mut self, mut take: impl FnMut(&Key, &KvRow) -> bool) -> bool {
        let mut listed = self.listed.take();
        let mut is_last = |entry: &Entry<'_>| {
            let is_listed = listed.as_mut().is_none_or(|listed| listed.pop_front() == Some(true));
            is_listed && {
                let (key, row) = entry.first.key_and_row();
                !take(&key.slice(..entry.name.len()), &row)
            }
        };
        let last = self.entries().find(|entry| is_last(entry));
        self.rest = last.and_then(|last| self.after(last));
        self.listed = listed;
        self.rest.is_some()
    }

    /// Names of the remaining entries.
    pub(crate) fn names(&self) -> impl Iterator<Item = Key> {
        self.listed_entries().map(|entry| Key::copy_from_slice(entry.name))
    }

    /// Keeps the entries that `keeps` accepts. It learns whether an entry is or leads to a readable key.
    pub(crate) fn retain(&mut self, is_readable: impl Fn(&Key) -> bool, keeps: impl Fn(bool) -> bool) {
        let is_listed = |entry: Entry<'_>| {
            let name = Key::copy_from_slice(entry.name);
            let leads_on =
                || self.rows.records(&KeyRange::prefix(name.clone())).any(|row| is_readable(&row.to_key()));
            keeps(is_readable(&name) || entry.is_folder && leads_on())
        };
        self.listed = Some(self.entries().map(is_listed).collect());
    }

    fn listed_entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let is_listed = |position| self.listed.as_ref().is_none_or(|listed| listed[position]);
        self.entries().enumerate().filter_map(move |(position, entry)| is_listed(position).then_some(entry))
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut records = self.rest.as_ref().map(|rest| self.rows.records(rest));
        std::iter::from_fn(move || {
            let first = records.as_mut()?.next()?;
            let key = first.key();
            let folder_bytes = self.separator.as_deref().and_then(|separator| {
                let at =
                    key[self.prefix_bytes..].windows(separator.len()).position(|part| part == separator)?;
                Some(self.prefix_bytes + at + separator.len())
            });
            let entry = Entry {
                name: &key[..folder_bytes.unwrap_or(key.len())],
                first,
                is_folder: folder_bytes.is_some(),
            };
            if entry.is_folder {
                records = self.after(entry).map(|rest| self.rows.records(&rest));
            }
            Some(entry)
        })
    }

    /// Interval of the entries after one.
    fn after(&self, entry: Entry<'_>) -> Option<KeyRange> {
        let name = Key::copy_from_slice(entry.name);
        let own = if entry.is_folder { KeyRange::prefix(name) } else { KeyRange::one(name) };
        Some(KeyRange { start: own.end?, end: self.rest.as_ref()?.end.clone() })
            .filter(|rest| !rest.is_empty())
    }
}
