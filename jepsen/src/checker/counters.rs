//! Checks a history whose dialects number changes by different counters.
//!
//! The history is checked once by indexes and once by revisions. Each pass sees all writes, but only the
//! numbers, reads and streams of its own counter. It learns the number of another dialect's write from the
//! rows that show the value. Changes whose index and revision are both known must have the same order by
//! both.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, ledger::Ledger};
use crate::history::{Call, Counter, History, Observation, ObservationRecord, Operation, Outcome, Response};

/// Rule that indexes and revisions give the same order.
pub(crate) const ORDERS_DIFFER: &str = "revisions contradict indexes";

/// Name of a change that is the same by both counters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChangeId<'a> {
    Write { key: &'a str, value: &'a str },
    Deletion { key: &'a str, value: &'a str },
}

/// Runs `pass` for each counter that the history uses, and compares the two orders.
pub fn check(history: &History, pass: impl Fn(Counter, &History, &Ledger<'_>, &mut Findings)) -> Findings {
    let mut findings = Findings::default();
    let parts: Vec<_> = [Counter::Index, Counter::Revision]
        .into_iter()
        .filter(|counter| history.operations.iter().any(|one| one.dialect.counter() == *counter))
        .map(|counter| (counter, by_counter(history, counter)))
        .collect();
    let mut orders = Vec::new();
    for (counter, part) in &parts {
        let mut found = Findings::default();
        let ledger = Ledger::of(part, &mut found);
        pass(*counter, part, &ledger, &mut found);
        if *counter == Counter::Revision {
            for violation in &mut found.violations {
                violation.detail.insert_str(0, "(indexes are revisions here) ");
            }
        }
        findings.add(found);
        orders.push(numbers(part, &ledger));
    }
    if let [indexes, revisions] = &orders[..] {
        compare(indexes, revisions, &mut findings);
    }
    findings
}

/// Returns a history without the numbers of the other counter.
fn by_counter(history: &History, counter: Counter) -> History {
    let operations = history.operations.iter().filter_map(|operation| {
        if operation.dialect.counter() == counter {
            return Some(operation.clone());
        }
        (!operation.call.is_read()).then(|| without_number(operation.clone()))
    });
    History { operations: operations.collect(), observations: streams(history, counter) }
}

fn without_number(mut write: Operation) -> Operation {
    if let Outcome::Ok(Response::Written { index, .. } | Response::Deleted { index, .. }) = &mut write.outcome
    {
        *index = None;
    }
    write
}

/// Returns the observations of the watchers that use a counter.
pub(crate) fn streams(history: &History, counter: Counter) -> Vec<ObservationRecord> {
    let mut watchers = BTreeSet::new();
    let own = history.observations.iter().filter(|record| match &record.observation {
        Observation::WatchStart { watcher, dialect, .. } if dialect.counter() == counter => {
            watchers.insert(*watcher);
            true
        }
        other => other.watcher().is_some_and(|watcher| watchers.contains(&watcher)),
    });
    own.cloned().collect()
}

/// Returns the numbers of changes that a response or an event states.
fn numbers<'a>(history: &'a History, ledger: &Ledger<'_>) -> BTreeMap<ChangeId<'a>, u64> {
    let mut numbers = BTreeMap::new();
    for operation in &history.operations {
        if let Call::Write { key, value } | Call::Cas { key, value, .. } = &operation.call
            && let Some(number) = ledger.index_of(operation)
        {
            numbers.insert(ChangeId::Write { key, value }, number);
        }
    }
    for record in &history.observations {
        let Observation::WatchBatch { events, .. } = &record.observation else {
            continue;
        };
        for event in events {
            if let (Some(before), None) = (&event.before, &event.after) {
                let (key, value) = (&before.key, &before.value);
                numbers.insert(ChangeId::Deletion { key, value }, event.index);
            }
        }
    }
    numbers
}

/// A later index must have a later revision, and the changes of one index must have one revision.
fn compare(
    indexes: &BTreeMap<ChangeId<'_>, u64>,
    revisions: &BTreeMap<ChangeId<'_>, u64>,
    findings: &mut Findings,
) {
    let mut changes: Vec<_> =
        indexes.iter().filter_map(|(change, index)| Some((index, revisions.get(change)?, change))).collect();
    changes.sort_unstable();
    for pair in changes.windows(2) {
        let [(index, revision, change), (next_index, next_revision, next)] = [pair[0], pair[1]];
        if index.cmp(next_index) != revision.cmp(next_revision) {
            let detail = format!(
                "{change:?} has index {index} and revision {revision}; {next:?} has {next_index} and {next_revision}"
            );
            findings.violation(ORDERS_DIFFER, detail);
        }
    }
}
