//! Order of the appends to each key, as the lists show it. Also finds lists that are wrong in any order of
//! the transactions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::SentTransaction;
use crate::{checker::Findings, history::Step};

/// Order of the appends, by key.
pub(super) struct Versions<'a> {
    keys: BTreeMap<&'a str, KeyList<'a>>,
    /// Position of the transaction that appended each number, by key and number.
    writers: HashMap<(&'a str, u64), usize>,
}

/// Longest list of one key.
#[derive(Default)]
pub(super) struct KeyList<'a> {
    /// The longest list that any transaction read.
    pub(super) longest: &'a [u64],
    /// Position of the transaction that read it first.
    reader: usize,
    /// Position of each number in the list.
    positions: HashMap<u64, usize>,
}

impl KeyList<'_> {
    /// Returns whether the list contains a number.
    pub(super) fn has(&self, element: u64) -> bool {
        self.positions.contains_key(&element)
    }
}

impl<'a> Versions<'a> {
    pub(super) fn of(transactions: &[SentTransaction<'a>], findings: &mut Findings) -> Self {
        let mut versions = Self { keys: BTreeMap::new(), writers: HashMap::new() };
        for (at, one) in transactions.iter().enumerate() {
            for (key, elements) in one.transaction.appends() {
                versions.keys.entry(key).or_default();
                versions.writers.extend(elements.iter().map(|element| ((key, *element), at)));
            }
        }
        versions.take_lists(transactions, findings);
        for one in transactions {
            versions.check_reads(one, transactions, findings);
            check_own(one, findings);
        }
        Self::check_lost(transactions, findings);
        versions
    }

    /// Returns all keys with their longest lists.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&'a str, &KeyList<'a>)> {
        self.keys.iter().map(|(key, what)| (*key, what))
    }

    /// Returns the longest list of a key.
    pub(super) fn key(&self, key: &str) -> Option<&KeyList<'a>> {
        self.keys.get(key)
    }

    /// Returns the position of the transaction that appended a number.
    pub(super) fn writer(&self, key: &'a str, element: u64) -> Option<usize> {
        self.writers.get(&(key, element)).copied()
    }

    /// Finds the longest list of each key. Every other list that was read must be a prefix of it.
    fn take_lists(&mut self, transactions: &[SentTransaction<'a>], findings: &mut Findings) {
        for (at, one) in transactions.iter().enumerate() {
            for (key, list) in one.reads() {
                let known = self.keys.entry(key).or_default();
                if list.len() > known.longest.len() {
                    (known.longest, known.reader) = (list, at);
                }
            }
        }
        for (key, known) in &mut self.keys {
            known.positions =
                known.longest.iter().enumerate().map(|(position, one)| (*one, position)).collect();
            if known.positions.len() != known.longest.len() {
                let reader = transactions[known.reader].operation.describe();
                findings.violation("appended twice", format!("{key}: a number twice in one list: {reader}"));
            }
        }
        for one in transactions {
            for (key, list) in one.reads() {
                let known = &self.keys[key];
                if !known.longest.starts_with(list) {
                    let (reader, other) =
                        (one.operation.describe(), transactions[known.reader].operation.describe());
                    let detail = format!(
                        "{key}: {reader} and {other} read lists of which neither is a prefix of the other"
                    );
                    findings.violation("incompatible lists", detail);
                }
            }
        }
    }

    /// Every number in a list must come from a transaction that did not fail and that began before the read
    /// ended. An append must be visible as a whole.
    fn check_reads(
        &self,
        one: &SentTransaction<'a>,
        transactions: &[SentTransaction<'a>],
        findings: &mut Findings,
    ) {
        for (key, list) in one.reads() {
            let reader = || one.operation.describe();
            for element in list {
                match self.writer(key, *element).map(|writer| &transactions[writer]) {
                    None => {
                        let detail = format!("{key}: no operation appended {element}: {}", reader());
                        findings.violation("phantom", detail);
                    }
                    Some(writer) if writer.operation.failed() => {
                        let writer = writer.operation.describe();
                        findings.violation(
                            "G1a",
                            format!("{key}: {element} of a failed {writer} was read by {}", reader()),
                        );
                    }
                    Some(writer) if writer.operation.start > one.operation.end => {
                        let writer = writer.operation.describe();
                        let detail = format!("{key}: {element} was read by {} before {writer}", reader());
                        findings.violation("read of the future", detail);
                    }
                    Some(_) => {}
                }
            }
            let Some(last) = list.last() else { continue };
            let Some(writer) = self.writer(key, *last).map(|writer| &transactions[writer]) else {
                continue;
            };
            let mut appends = writer.transaction.appends();
            let whole = appends.any(|(appended, elements)| appended == key && elements.last() == Some(last));
            if !whole {
                let writer = writer.operation.describe();
                findings.violation("G1b", format!("{key}: {} read a part of {writer}", reader()));
            }
        }
    }

    /// Every acknowledged append must be in all lists of its key that are read later.
    fn check_lost(transactions: &[SentTransaction<'a>], findings: &mut Findings) {
        // Lists of each key, in the order in which their reads began.
        let mut reads: BTreeMap<&str, Vec<(&SentTransaction<'_>, &[u64])>> = BTreeMap::new();
        for one in transactions {
            for (key, list) in one.reads() {
                reads.entry(key).or_default().push((one, list));
            }
        }
        for writer in transactions.iter().filter(|one| one.lists.is_some()) {
            for (key, elements) in writer.transaction.appends() {
                let behind = reads.get(key).into_iter().flatten();
                let mut behind = behind.filter(|(read, _)| read.operation.start > writer.operation.end);
                let lacks = |list: &[u64]| elements.iter().any(|element| !list.contains(element));
                if let Some((read, _)) = behind.find(|(_, list)| lacks(list)) {
                    let (writer, read) = (writer.operation.describe(), read.operation.describe());
                    findings.violation("lost append", format!("{key}: {writer}; not in it for {read}"));
                }
            }
        }
    }
}

/// A transaction must see its own appends: at the end of its later reads of the key, and not in its earlier
/// reads. Two reads of a key without an own append in between must return the same list.
fn check_own(one: &SentTransaction<'_>, findings: &mut Findings) {
    let Some(lists) = one.lists else { return };
    let mut lists = lists.iter();
    let mut appended: BTreeMap<&str, &[u64]> = BTreeMap::new();
    let mut known: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let all: BTreeSet<u64> =
        one.transaction.appends().flat_map(|(_, elements)| elements.iter().copied()).collect();
    for step in &one.transaction.steps {
        match step {
            Step::Append { key, elements } => {
                appended.insert(key, elements);
                if let Some(list) = known.get_mut(key.as_str()) {
                    list.extend(elements);
                }
            }
            Step::Read { key } => {
                let Some(list) = lists.next() else { return };
                let own: &[u64] = appended.get(key.as_str()).copied().unwrap_or_default();
                let early = own.is_empty() && list.iter().any(|element| all.contains(element));
                let repeats = known.get(key.as_str()).is_none_or(|known| known == list);
                if !list.ends_with(own) || early || !repeats {
                    let detail = format!("{key}: {}", one.operation.describe());
                    findings.violation("contradicts itself", detail);
                }
                known.insert(key, list.clone());
            }
        }
    }
}
