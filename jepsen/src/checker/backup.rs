//! Checks snapshots and the servers that are restored from them.
//!
//! The checker replays all changes up to the snapshot's index ([`Ledger`]) and compares the result with the
//! rows on the restored server. A snapshot must contain every change that was acknowledged before the
//! snapshot was requested, and no change that began after it was saved. The old cluster continues beside the
//! restored one, and both must never assign the same index or revision.

use std::{collections::BTreeMap, path::Path};

use super::{
    Findings,
    ledger::{self, Ledger},
    order,
};
use crate::{
    clock::Micros,
    history::{Call, History, Observation, Operation, Response, Row},
};

/// Prefix of the workload's keys.
const PREFIX: &str = "b/";

/// Checks all snapshots, and the reads and writes around them in the claimed order.
pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let ledger = Ledger::of(history, &mut findings);
    order::check(history, &ledger, &mut findings);
    let mut snapshots: BTreeMap<&Path, Snapshot<'_>> = BTreeMap::new();
    for operation in &history.operations {
        if let (Call::Save { file, stale }, Some(Response::Saved { index, revision })) =
            (&operation.call, operation.response())
        {
            let snapshot = Snapshot { operation, index: *index, revision: *revision };
            snapshot.check_age(history, *stale, &mut findings);
            snapshots.insert(file, snapshot);
        }
    }
    for record in &history.observations {
        match &record.observation {
            Observation::Restored { file, rows, applied, next, told } => {
                let Some(snapshot) = snapshots.get(file.as_path()) else {
                    continue;
                };
                snapshot.check_rows(&ledger, rows, &mut findings);
                snapshot.check_counters(history, *applied, *next, &mut findings);
                if let Some(told) = told {
                    let detail = format!("{told:?}: {}", snapshot.operation.describe());
                    findings.violation("watch continues after restore", detail);
                }
            }
            Observation::NotRestored { file, error } => {
                findings.violation("not restored", format!("{}: {error}", file.display()));
            }
            _ => {}
        }
    }
    if history.observations.is_empty() {
        findings.undecided("no snapshot was restored");
    }
    findings
}

/// Saved snapshot.
struct Snapshot<'a> {
    operation: &'a Operation,
    index: u64,
    revision: u64,
}

impl Snapshot<'_> {
    /// A snapshot must show a state between its request and its response. A stale snapshot may show an
    /// earlier state.
    fn check_age(&self, history: &History, stale: bool, findings: &mut Findings) {
        let Operation { start, end, .. } = self.operation;
        for change in &history.operations {
            let Some(index) = ledger::stated_index(change) else {
                continue;
            };
            if change.end < *start && index > self.index && !stale {
                let (own, change) = (self.operation.describe(), change.describe());
                findings.violation("snapshot too old", format!("{own}; before it, {change}"));
            }
            if change.start > *end && index <= self.index {
                let (own, change) = (self.operation.describe(), change.describe());
                findings.violation("snapshot of the future", format!("{own}; after it, {change}"));
            }
        }
    }

    /// Every restored key must have the value that it had at the snapshot's index.
    fn check_rows(&self, ledger: &Ledger<'_>, rows: &[Row], findings: &mut Findings) {
        let rows: BTreeMap<&str, &Row> = rows.iter().map(|row| (row.key.as_str(), row)).collect();
        let mut keys: Vec<&str> = ledger.keys_below(PREFIX).chain(rows.keys().copied()).collect();
        keys.sort_unstable();
        keys.dedup();
        for key in keys {
            let expected = ledger.at(key, self.index);
            let expected_row = expected.and_then(|(since, change)| Some((since, change.after?)));
            let found = rows.get(key).map(|row| (row.modify, row.value.as_str()));
            let change = expected.map(|(_, change)| change);
            let may_be_gone = found.is_none() && ledger.may_be_deleted(key, change, Micros::NEVER);
            if found != expected_row && !may_be_gone {
                let own = self.operation.describe();
                let detail = format!(
                    "{key} was {expected_row:?} at {}, and is restored as {found:?}: {own}",
                    self.index
                );
                findings.violation("wrong row restored", detail);
            }
        }
    }

    /// The restored cluster must continue with an index and a revision above all that the old cluster has
    /// assigned.
    fn check_counters(&self, history: &History, applied: u64, next: (u64, u64), findings: &mut Findings) {
        let Self { index, revision, .. } = self;
        let saved = format!("saved at index {index}, revision {revision}");
        if applied < *index || next.0 <= *index || next.1 <= *revision {
            let detail = format!("{saved}; restored it is at index {applied}, and a write is at {next:?}");
            findings.violation("index or revision falls", detail);
            return;
        }
        let given = |change: &&Operation| {
            ledger::stated_index(change).is_some_and(|stated_index| stated_index >= next.0)
        };
        if let Some(change) = history.operations.iter().find(given) {
            let detail = format!("{saved}; restored, a write is at {next:?}; {}", change.describe());
            findings.violation("index assigned again", detail);
        }
        // The history has no revisions of writes, so the old cluster's later snapshots stand for them.
        let has_reached = |save: &&Operation| match save.response() {
            Some(Response::Saved { revision, .. }) => *revision >= next.1,
            _ => false,
        };
        if let Some(save) = history.operations.iter().find(has_reached) {
            let detail = format!("{saved}; restored, a write is at {next:?}; {}", save.describe());
            findings.violation("revision assigned again", detail);
        }
    }
}
