//! Choice of the instances for an answer. They are read in a random order, page by page, until the answer is
//! full, so that it costs what it contains.

use std::{collections::BTreeSet, ops::Range};

use hickory_proto::rr::RecordType;

use super::lookup::{Found, Item};

/// Factor by which each page ends later than the one before. A service whose instances give few records is
/// read in few pages.
const PAGE_GROWTH: usize = 4;

/// Records of the instances that were read so far.
pub(super) struct Choice {
    items_max: usize,
    /// End of the last page.
    read: usize,
    /// True if an instance is served, with or without a record.
    exists: bool,
    /// The records. One more than the answer may have shows that it is cut.
    items: Vec<Item>,
    seen: BTreeSet<String>,
    /// True while all served instances are of the reserve.
    has_only_reserve: bool,
}

impl Choice {
    pub(super) fn new(items_max: usize) -> Self {
        Self {
            items_max,
            read: 0,
            exists: false,
            items: Vec::new(),
            seen: BTreeSet::new(),
            has_only_reserve: true,
        }
    }

    /// Positions that are read next.
    pub(super) fn next_page(&mut self) -> Range<usize> {
        let start = self.read;
        self.read = (start * PAGE_GROWTH).max(self.items_max + 1);
        start..self.read
    }

    /// Adds a served instance, with its record if it has one. The first one replaces the reserve.
    pub(super) fn add(&mut self, item: impl FnOnce() -> Option<Item>) {
        if std::mem::take(&mut self.has_only_reserve) {
            self.items.clear();
            self.seen.clear();
        }
        self.push(item);
    }

    /// Adds an instance that is served only if there is no other.
    pub(super) fn add_reserve(&mut self, item: impl FnOnce() -> Option<Item>) {
        if self.has_only_reserve {
            self.push(item);
        }
    }

    /// Instances with the same address, or with the same address and port, give one record.
    fn push(&mut self, item: impl FnOnce() -> Option<Item>) {
        self.exists = true;
        if !self.is_cut() {
            self.items.extend(item().filter(|item| self.seen.insert(item.answer.data.to_string())));
        }
    }

    fn is_cut(&self) -> bool {
        self.items.len() > self.items_max
    }

    /// True if no further instance gets into the answer.
    pub(super) fn is_full(&self) -> bool {
        !self.has_only_reserve && self.is_cut()
    }

    /// True if there are instances, and none of them has a record.
    pub(super) fn lacks_records(&self) -> bool {
        self.exists && self.items.is_empty()
    }

    /// The answer. Without any instance, the name doesn't exist.
    pub(super) fn found(self) -> Found {
        let is_cut = self.is_cut();
        let mut items = self.items;
        items.truncate(self.items_max);
        // A name has either one alias or other records.
        let is_alias = |item: &Item| item.answer.record_type() == RecordType::CNAME;
        if items.iter().all(is_alias) {
            items.truncate(1);
        } else {
            items.retain(|item| !is_alias(item));
        }
        Found { exists: self.exists, items, is_cut, ..Found::default() }
    }
}
