//! All changes of all keys, in the order that the cluster claims for them.
//!
//! The index of a change comes from the response to its request, if the response states one. Otherwise it
//! comes from an observation: a row states the index of its last change, and an event that of its request. No
//! two writes store the same value under the same key, so every observed value identifies its write. A change
//! has no known index if its response was lost or states none, and nobody observed the change. The checkers
//! report nothing that such a change could explain.

use std::collections::{BTreeMap, HashMap};

use super::Findings;
use crate::{
    clock::Micros,
    history::{Call, History, KeyEvent, Observation, Operation, Outcome, Response, Row},
};

/// The changes, by key and index.
#[derive(Debug)]
pub struct Ledger<'a> {
    history: &'a History,
    keys: BTreeMap<&'a str, BTreeMap<u64, Change<'a>>>,
    writes: HashMap<(&'a str, &'a str), SentWrite>,
    /// Position of the operation that each index belongs to.
    requests: BTreeMap<u64, usize>,
    /// Deletions of single keys without a known index, by key.
    unindexed_key_deletions: HashMap<&'a str, Vec<&'a Operation>>,
    /// Deletions of prefixes without a known index.
    unindexed_prefix_deletions: Vec<&'a Operation>,
    /// Start of the first write without a known index, by key.
    unindexed_writes: HashMap<&'a str, Micros>,
}

/// State of a key from an index on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The value; `None`: the key was deleted.
    pub after: Option<&'a str>,
    /// Position in the history of the operation that made the change, if known.
    pub by: Option<usize>,
}

/// Write that a client sent.
#[derive(Clone, Copy, Debug)]
struct SentWrite {
    by: usize,
    index: Option<u64>,
}

impl<'a> Ledger<'a> {
    /// Builds the ledger of a history. Contradictions among the indexes and values are added to the findings.
    pub fn of(history: &'a History, findings: &mut Findings) -> Self {
        let mut ledger = Self {
            history,
            keys: BTreeMap::new(),
            writes: HashMap::new(),
            requests: BTreeMap::new(),
            unindexed_key_deletions: HashMap::new(),
            unindexed_prefix_deletions: Vec::new(),
            unindexed_writes: HashMap::new(),
        };
        ledger.collect_writes(findings);
        ledger.collect_observations(findings);
        ledger.collect_prefix_deletions();
        ledger.collect_unindexed();
        ledger
    }

    /// Returns the state of a key at an index, and the index of its last change. `None`: the key had not been
    /// touched yet.
    pub fn at(&self, key: &str, index: u64) -> Option<(u64, Change<'a>)> {
        let (since, change) = self.keys.get(key)?.range(..=index).next_back()?;
        Some((*since, *change))
    }

    /// Returns the value of a key at an index, and the index of its last change.
    pub fn value_at(&self, key: &str, index: u64) -> Option<(u64, &'a str)> {
        let (since, change) = self.at(key, index)?;
        Some((since, change.after?))
    }

    /// Returns the value of a key just before an index, and the index of its last change.
    pub fn value_before(&self, key: &str, index: u64) -> Option<(u64, &'a str)> {
        self.value_at(key, index.checked_sub(1)?)
    }

    /// Returns the changes of a key after an index.
    pub fn behind(&self, key: &str, index: u64) -> impl DoubleEndedIterator<Item = (u64, Change<'a>)> {
        let changes = self.keys.get(key).into_iter();
        changes
            .flat_map(move |changes| changes.range(index.saturating_add(1)..))
            .map(|(index, change)| (*index, *change))
    }

    /// Returns the keys with a prefix.
    pub fn keys_below(&self, prefix: &str) -> impl Iterator<Item = &'a str> {
        let all = self.keys.keys().copied();
        all.filter(move |key| key.starts_with(prefix))
    }

    /// Returns the changes of all keys with a prefix, after the first index and up to the second, by index
    /// and key.
    pub fn between(&self, prefix: &str, behind: u64, up_to: u64) -> BTreeMap<(u64, &'a str), Change<'a>> {
        if behind >= up_to {
            return BTreeMap::new();
        }
        let keys = self.keys.iter().filter(|(key, _)| key.starts_with(prefix));
        keys.flat_map(|(key, changes)| {
            let changes = changes.range(behind + 1..=up_to);
            changes.map(|(index, change)| ((*index, *key), *change))
        })
        .collect()
    }

    /// Returns the operation that made a change, if it is known.
    pub fn operation(&self, change: Change<'a>) -> Option<&'a Operation> {
        Some(&self.history.operations[change.by?])
    }

    /// Returns the index of an operation, from its response or from an observation of its effect.
    pub fn index_of(&self, operation: &Operation) -> Option<u64> {
        stated_index(operation).or_else(|| match &operation.call {
            Call::Write { key, value } | Call::Cas { key, value, .. } => {
                self.writes.get(&(key.as_str(), value.as_str()))?.index
            }
            _ => None,
        })
    }

    /// Returns whether a deletion without a known index can have happened between a change and the end of a
    /// read.
    pub fn may_be_deleted(&self, key: &str, change: Option<Change<'a>>, read_end: Micros) -> bool {
        let begun = change.and_then(|change| self.operation(change)).map_or(Micros(0), |by| by.start);
        self.unindexed_deletions(key).any(|one| one.start <= read_end && one.end >= begun)
    }

    /// Returns whether the index is known for every change of a key that can have happened before a moment.
    pub fn is_certain(&self, key: &str, before: Micros) -> bool {
        let writes = self.unindexed_writes.get(key);
        let mut deletions = self.unindexed_deletions(key);
        writes.is_none_or(|first| *first > before) && deletions.all(|one| one.start > before)
    }

    /// Returns whether some operation can have deleted a key at an index.
    pub fn explains_deletion(&self, key: &str, index: u64) -> bool {
        let by = self.requests.get(&index).map(|at| &self.history.operations[*at]);
        by.is_some_and(|by| covers(&by.call, key)) || self.unindexed_deletions(key).next().is_some()
    }

    /// Returns the deletions without a known index that cover a key.
    fn unindexed_deletions(&self, key: &str) -> impl Iterator<Item = &'a Operation> {
        let of_prefixes = self.unindexed_prefix_deletions.iter().filter(move |one| covers(&one.call, key));
        self.unindexed_key_deletions.get(key).into_iter().flatten().chain(of_prefixes).copied()
    }

    fn collect_writes(&mut self, findings: &mut Findings) {
        for (by, operation) in self.history.operations.iter().enumerate() {
            let index = stated_index(operation);
            if let Some(index) = index
                && let Some(other) = self.requests.insert(index, by)
            {
                let other = self.history.operations[other].describe();
                let both = format!("index {index}: {}; and {other}", operation.describe());
                findings.violation("index assigned twice", both);
            }
            match &operation.call {
                Call::Write { key, value } | Call::Cas { key, value, .. } => {
                    let was_done =
                        !matches!(operation.response(), Some(Response::Written { done: false, .. }));
                    self.writes.insert((key, value), SentWrite { by, index: None });
                    if let Some(index) = index.filter(|_| was_done) {
                        self.set_write_index(key, value, index, findings);
                    }
                }
                Call::Delete { key } => {
                    if let (Some(index), Some(1)) = (index, deleted_count(operation)) {
                        let by = Some(by);
                        self.add_change(key, index, Change { after: None, by }, findings);
                    }
                }
                _ => {}
            }
        }
    }

    fn collect_observations(&mut self, findings: &mut Findings) {
        for operation in &self.history.operations {
            let rows: &[Row] = match operation.response() {
                Some(Response::Row { row: Some(row), .. }) => std::slice::from_ref(row),
                Some(Response::Rows { rows, .. } | Response::Changed { rows, .. }) => rows,
                _ => &[],
            };
            for row in rows {
                self.see(row, findings);
            }
        }
        for record in &self.history.observations {
            let (rows, events): (&[Row], &[KeyEvent]) = match &record.observation {
                Observation::WatchBatch { events, .. } => (&[], events),
                Observation::Restored { rows, told, .. } => (rows, told.as_deref().unwrap_or_default()),
                _ => continue,
            };
            for row in rows {
                self.see(row, findings);
            }
            for event in events {
                self.see_event(event, findings);
            }
        }
    }

    fn see(&mut self, row: &'a Row, findings: &mut Findings) {
        let Row { key, value, modify } = row;
        let Some(write) = self.writes.get(&(key.as_str(), value.as_str())) else {
            findings
                .violation("phantom", format!("{key} = {value:?} at {modify}, and no operation wrote it"));
            return;
        };
        let by = &self.history.operations[write.by];
        let refused = matches!(by.response(), Some(Response::Written { done: false, .. }));
        if refused || by.failed() {
            let by = by.describe();
            findings.violation("phantom", format!("{key} = {value:?} at {modify} was seen: {by}"));
        }
        self.set_write_index(key, value, *modify, findings);
    }

    fn see_event(&mut self, event: &'a KeyEvent, findings: &mut Findings) {
        if let Some(before) = &event.before {
            self.see(before, findings);
        }
        if let Some(after) = &event.after {
            self.see(after, findings);
        } else {
            let by = self.requests.get(&event.index).copied();
            self.add_change(&event.key, event.index, Change { after: None, by }, findings);
        }
    }

    fn set_write_index(&mut self, key: &'a str, value: &'a str, index: u64, findings: &mut Findings) {
        let Some(write) = self.writes.get_mut(&(key, value)) else {
            return;
        };
        let by = Some(write.by);
        match write.index {
            None => write.index = Some(index),
            Some(known) if known == index => return,
            Some(known) => {
                let detail = format!("{key} = {value:?} has index {known} and index {index}");
                findings.violation("two indexes for one write", detail);
                return;
            }
        }
        let after = Some(value);
        self.add_change(key, index, Change { after, by }, findings);
    }

    fn add_change(&mut self, key: &'a str, index: u64, change: Change<'a>, findings: &mut Findings) {
        let known = self.keys.entry(key).or_default().entry(index).or_insert(change);
        if known.after != change.after {
            let detail = format!("{key} at {index} is {:?} and {:?}", known.after, change.after);
            findings.violation("two changes at one index", detail);
        }
    }

    /// Adds the deletions of keys by prefix, in the order of their indexes. The indexes of all other changes
    /// must be known before.
    fn collect_prefix_deletions(&mut self) {
        let requests: Vec<_> = self.requests.iter().map(|(index, by)| (*index, *by)).collect();
        for (index, by) in requests {
            let Call::DeletePrefix { prefix } = &self.history.operations[by].call else {
                continue;
            };
            let below: Vec<_> = self.keys_below(prefix).collect();
            for key in below {
                if self.value_before(key, index).is_some() {
                    let changes = self.keys.get_mut(key).expect("it was just listed");
                    let by = Some(by);
                    changes.entry(index).or_insert(Change { after: None, by });
                }
            }
        }
    }

    fn collect_unindexed(&mut self) {
        for operation in &self.history.operations {
            if operation.failed() || deleted_count(operation) == Some(0) {
                continue;
            }
            match &operation.call {
                Call::Write { key, value } | Call::Cas { key, value, .. } => {
                    let has_index = self.writes[&(key.as_str(), value.as_str())].index.is_some();
                    let refused = matches!(operation.response(), Some(Response::Written { done: false, .. }));
                    if !has_index && !refused {
                        let first = self.unindexed_writes.entry(key).or_insert(operation.start);
                        *first = operation.start.min(*first);
                    }
                }
                Call::Delete { key } if stated_index(operation).is_none() => {
                    self.unindexed_key_deletions.entry(key).or_default().push(operation);
                }
                Call::DeletePrefix { .. } if stated_index(operation).is_none() => {
                    self.unindexed_prefix_deletions.push(operation);
                }
                _ => {}
            }
        }
    }
}

/// Returns the index that the response to a change states.
pub(crate) fn stated_index(operation: &Operation) -> Option<u64> {
    match &operation.outcome {
        Outcome::Ok(Response::Written { index, .. } | Response::Deleted { index, .. }) => *index,
        _ => None,
    }
}

/// Returns the number of keys that a deletion deleted, if its response states it.
pub(crate) fn deleted_count(operation: &Operation) -> Option<u64> {
    match operation.response()? {
        Response::Deleted { count, .. } => *count,
        _ => None,
    }
}

/// Returns whether a call deletes a key.
fn covers(call: &Call, key: &str) -> bool {
    match call {
        Call::Delete { key: deleted } => deleted == key,
        Call::DeletePrefix { prefix } => key.starts_with(prefix.as_str()),
        _ => false,
    }
}
