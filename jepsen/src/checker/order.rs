//! Compares every response with a replay of all changes, in the order that the cluster claims.

use super::{
    Findings,
    ledger::{Change, Ledger},
};
use crate::{
    clock::Micros,
    history::{Call, Expect, History, Observation, Operation, Response, Row},
};

/// Checks all responses about keys, and the claimed order against the clock.
pub fn check(history: &History, ledger: &Ledger<'_>, findings: &mut Findings) {
    real_time(history, ledger, findings);
    for operation in &history.operations {
        let Some(out) = operation.response() else { continue };
        let check_of = ResponseCheck { ledger, operation };
        let complaint = match (&operation.call, out) {
            (Call::Read { key, stale }, Response::Row { row, applied }) => {
                check_of.read(key, row.as_ref(), *applied, *stale)
            }
            (Call::List { prefix, stale }, Response::Rows { rows, applied }) => {
                check_of.list(prefix, rows, *applied, *stale)
            }
            (Call::Block { key, recurse, .. }, Response::Changed { rows, .. }) => {
                if *recurse {
                    check_of.list(key, rows, None, false)
                } else {
                    check_of.read(key, rows.first(), None, false)
                }
            }
            (Call::Cas { key, expect, .. }, Response::Written { done, index: Some(index) }) => {
                check_of.cas(key, expect, *done, *index)
            }
            (Call::Delete { key }, Response::Deleted { count: Some(count), index: Some(index) }) => {
                check_of.delete(key, *count, *index)
            }
            (Call::DeletePrefix { prefix }, Response::Deleted { count: Some(count), index: Some(index) }) => {
                check_of.delete_prefix(prefix, *count, *index)
            }
            _ => None,
        };
        if let Some(Complaint(rule, detail)) = complaint {
            findings.violation(rule, format!("{detail}: {}", operation.describe()));
        }
    }
}

struct Complaint(&'static str, String);

/// Check of one response against the ledger.
struct ResponseCheck<'a> {
    ledger: &'a Ledger<'a>,
    operation: &'a Operation,
}

impl ResponseCheck<'_> {
    fn read(&self, key: &str, row: Option<&Row>, applied: Option<u64>, stale: bool) -> Option<Complaint> {
        if row.is_some_and(|row| row.key != key) {
            return Some(Complaint("wrong key", format!("{key} was asked for")));
        }
        if let Some(applied) = applied {
            return self.as_of(key, row, applied);
        }
        self.not_from_the_future(row).or_else(|| if stale { None } else { self.fresh(key, row) })
    }

    fn list(&self, prefix: &str, rows: &[Row], applied: Option<u64>, stale: bool) -> Option<Complaint> {
        let mut seen = rows.iter().map(|row| row.key.as_str()).collect::<Vec<_>>();
        if !seen.is_sorted_by(|a, b| a < b) || seen.iter().any(|key| !key.starts_with(prefix)) {
            return Some(Complaint("wrong keys", format!("rows below {prefix}, each once, in order")));
        }
        seen.extend(self.ledger.keys_below(prefix));
        seen.sort_unstable();
        seen.dedup();
        let row_of = |key: &str| rows.iter().find(|row| row.key == key);
        seen.into_iter().find_map(|key| self.read(key, row_of(key), applied, stale))
    }

    /// The row must be that of the key at the index that was read.
    fn as_of(&self, key: &str, row: Option<&Row>, applied: u64) -> Option<Complaint> {
        let expected = self.ledger.at(key, applied);
        let expected_row = expected.and_then(|(since, change)| Some((since, change.after?)));
        let found = row.map(|row| (row.modify, row.value.as_str()));
        if found == expected_row {
            return None;
        }
        let change = expected.map(|(_, change)| change);
        if found.is_none() && self.ledger.may_be_deleted(key, change, self.operation.end) {
            return None;
        }
        let detail = format!("{key} at index {applied} is {expected_row:?}, not {found:?}");
        Some(Complaint("wrong read", detail))
    }

    /// A value must not be read before its write has begun.
    fn not_from_the_future(&self, row: Option<&Row>) -> Option<Complaint> {
        let row = row?;
        let by = self.ledger.operation(self.ledger.at(&row.key, row.modify)?.1)?;
        (by.start > self.operation.end)
            .then(|| Complaint("read before written", format!("written by {}", by.describe())))
    }

    /// No change that was acknowledged before the read began may be missing.
    fn fresh(&self, key: &str, row: Option<&Row>) -> Option<Complaint> {
        let known_before = |change: Change<'_>| {
            let by = self.ledger.operation(change);
            by.is_some_and(|by| by.end < self.operation.start)
        };
        if let Some(row) = row {
            // The search ends at a change that began after the read. `real_time` judges those behind it.
            let mut later = self.ledger.behind(key, row.modify).take_while(|(_, change)| {
                self.ledger.operation(*change).is_none_or(|by| by.start <= self.operation.end)
            });
            let (index, _) = later.find(|(_, change)| known_before(*change))?;
            let detail = format!("{key} was read as of {} and had changed at {index}", row.modify);
            return Some(Complaint("stale read", detail));
        }
        // The key was absent. So it must have been deleted after its last change that was acknowledged before
        // the read.
        let mut undeleted = self.ledger.behind(key, 0).rev().take_while(|(_, change)| change.after.is_some());
        let (index, last) = undeleted.find(|(_, change)| known_before(*change))?;
        (!self.ledger.may_be_deleted(key, Some(last), self.operation.end))
            .then(|| Complaint("stale read", format!("{key} was written at {index} and not deleted")))
    }

    fn cas(&self, key: &str, expect: &Expect, done: bool, index: u64) -> Option<Complaint> {
        if !self.ledger.is_certain(key, self.operation.end) {
            return None;
        }
        let before = self.ledger.value_before(key, index).map_or(0, |(since, _)| since);
        (done != (before == expect.index)).then(|| {
            let verb = if done { "was done" } else { "was refused" };
            let detail =
                format!("expecting {} it {verb} at {index}, where {key} is of {before}", expect.index);
            Complaint("wrong compare-and-set", detail)
        })
    }

    fn delete(&self, key: &str, count: u64, index: u64) -> Option<Complaint> {
        let there = u64::from(self.ledger.value_before(key, index).is_some());
        (there != count && self.ledger.is_certain(key, self.operation.end)).then(|| {
            let detail = format!("{key} was there {there} times before {index}");
            Complaint("wrong deletion", detail)
        })
    }

    fn delete_prefix(&self, prefix: &str, count: u64, index: u64) -> Option<Complaint> {
        let mut there = 0_u64;
        for key in self.ledger.keys_below(prefix) {
            if !self.ledger.is_certain(key, self.operation.end) {
                return None;
            }
            there += u64::from(self.ledger.value_before(key, index).is_some());
        }
        (there != count).then(|| {
            let detail = format!("{there} keys were below {prefix} before {index}");
            Complaint("wrong deletion", detail)
        })
    }
}

/// Event with its index in the claimed order, and the interval in which it got the index.
struct OrderedEvent<'a> {
    start: Micros,
    end: Micros,
    index: u64,
    kind: EventKind<'a>,
}

#[derive(Clone, Copy)]
enum EventKind<'a> {
    /// Change that got the index for itself: everything known before must have a lower index.
    Change(&'a Operation),
    /// Linearizable read at the index: everything known before must have the same index or a lower one.
    FreshRead(&'a Operation),
    /// Observation that the order has reached the index. The observation may itself be late.
    Observed,
}

/// An event that ended before another began must not come after it in the claimed order.
fn real_time(history: &History, ledger: &Ledger<'_>, findings: &mut Findings) {
    let mut ordered_events = ordered_events(history, ledger);
    ordered_events.sort_by_key(|event| event.start);
    let mut ends: Vec<usize> = (0..ordered_events.len()).collect();
    ends.sort_by_key(|at| ordered_events[*at].end);
    let mut ended = ends.into_iter().peekable();
    let mut known: Option<usize> = None;
    for event in &ordered_events {
        while let Some(at) = ended.next_if(|at| ordered_events[*at].end < event.start) {
            if known.is_none_or(|known| ordered_events[known].index < ordered_events[at].index) {
                known = Some(at);
            }
        }
        let Some(known) = known.map(|known| &ordered_events[known]) else {
            continue;
        };
        let (late, operation) = match event.kind {
            EventKind::Change(operation) => (event.index <= known.index, operation),
            EventKind::FreshRead(operation) => (event.index < known.index, operation),
            EventKind::Observed => continue,
        };
        if late {
            let before = match known.kind {
                EventKind::Change(operation) | EventKind::FreshRead(operation) => operation.describe(),
                EventKind::Observed => format!("seen at {}", known.end),
            };
            let detail = format!(
                "index {} after index {}: {}; before it: {before}",
                event.index,
                known.index,
                operation.describe()
            );
            findings.violation("order contradicts the clock", detail);
        }
    }
}

fn ordered_events<'a>(history: &'a History, ledger: &Ledger<'_>) -> Vec<OrderedEvent<'a>> {
    let mut ordered_events = Vec::new();
    for operation in &history.operations {
        let event = match operation.response() {
            Some(
                Response::Row { applied: Some(index), .. } | Response::Rows { applied: Some(index), .. },
            ) => Some((*index, read_kind(operation))),
            Some(Response::Row { row: Some(row), .. }) => Some((row.modify, EventKind::Observed)),
            Some(Response::Changed { rows, .. } | Response::Rows { rows, .. }) => {
                let newest = rows.iter().map(|row| row.modify).max();
                newest.map(|index| (index, EventKind::Observed))
            }
            _ => ledger.index_of(operation).map(|index| (index, EventKind::Change(operation))),
        };
        ordered_events.extend(event.map(|(index, kind)| OrderedEvent {
            start: operation.start,
            end: operation.end,
            index,
            kind,
        }));
    }
    ordered_events.extend(history.observations.iter().filter_map(|record| {
        let Observation::WatchBatch { events, .. } = &record.observation else {
            return None;
        };
        Some(OrderedEvent {
            start: record.at,
            end: record.at,
            index: events.iter().map(|event| event.index).max()?,
            kind: EventKind::Observed,
        })
    }));
    ordered_events
}

fn read_kind(operation: &Operation) -> EventKind<'_> {
    match operation.call {
        Call::Read { stale: true, .. } | Call::List { stale: true, .. } => EventKind::Observed,
        _ => EventKind::FreshRead(operation),
    }
}
