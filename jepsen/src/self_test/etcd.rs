//! Histories in which clients of etcd's dialect share keys with the others, and errors that only those
//! clients see.

use std::mem::take;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    CheckerTest, PlantError, good, plant_keys,
    plant_watch::{self, batch_mut, pick},
    watch,
};
use crate::{
    checker::{Findings, counters, coverage, register::by_order},
    history::{
        Call, Counter, Dialect, History, KeyEvent, OLD_REGISTRY, Observation, Operation, Outcome, Response,
    },
};

/// Distance between the index of a change and its revision. A checker that confuses them fails on valid
/// histories.
const OFFSET: u64 = 7;

/// Restricts a planted error to the operations and streams of etcd's dialect.
macro_rules! in_etcd {
    ($plant:path) => {
        |history, rng| plant_in_etcd(history, rng, $plant)
    };
}

pub(super) const CHECKER_TESTS: &[CheckerTest] = &[
    CheckerTest {
        name: "etcd order",
        good: |seed| mixed(good::register(seed), seed),
        check: by_order,
        errors: &[
            ("stale read", in_etcd!(plant_keys::stale_read)),
            ("revisions swapped", in_etcd!(plant_keys::indexes_swapped)),
            ("revision assigned twice", in_etcd!(plant_keys::index_given_twice)),
        ],
    },
    CheckerTest {
        name: "etcd watch",
        good: watched,
        check: watch,
        errors: &[
            ("events swapped", in_etcd!(plant_watch::events_swapped)),
            ("event sent twice", in_etcd!(plant_watch::event_told_twice)),
            ("event dropped", in_etcd!(plant_watch::event_dropped)),
            ("other dialect's write unsent", foreign_write_unsent),
            ("revision in two responses", in_etcd!(revision_split)),
            ("resumed too late", in_etcd!(resumed_too_late)),
            ("resumed too early", in_etcd!(resumed_too_early)),
            ("never resumed elsewhere", in_etcd!(never_moves)),
            ("notice ahead of events", in_etcd!(notice_ahead)),
            ("no progress notice", in_etcd!(no_notice)),
            ("prev_kv missing", in_etcd!(plant_watch::row_before_missing)),
            ("prev_kv is the new row", in_etcd!(new_row_as_previous)),
        ],
    },
    CheckerTest {
        name: "counters",
        good: watched,
        check: same_order,
        errors: &[("two orders", in_etcd!(plant_keys::indexes_swapped))],
    },
    CheckerTest {
        name: "coverage",
        good: |seed| mixed(good::set(seed), seed),
        check: coverage::check_calls,
        errors: &[
            ("a dialect refuses all writes", in_etcd!(writes_refused)),
            ("only the old registry writes", in_etcd!(only_old_registry_writes)),
        ],
    },
];

/// Compares the orders by indexes and by revisions, and ignores all other rules.
fn same_order(history: &History) -> Findings {
    let mut findings = counters::check(history, |_, _, _, _| {});
    findings.ignore(|rule| rule != counters::ORDERS_DIFFER);
    findings
}

/// Moves half of the native operations to etcd's dialect.
fn mixed(mut history: History, seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    for operation in &mut history.operations {
        if operation.dialect == Dialect::Native && rng.random_bool(0.5) {
            translate(operation);
        }
    }
    history
}

fn translate(operation: &mut Operation) {
    operation.dialect = Dialect::Etcd;
    if let Call::Cas { expect, .. } = &mut operation.call
        && expect.index > 0
    {
        expect.index += OFFSET;
    }
    let Outcome::Ok(response) = &mut operation.outcome else {
        return;
    };
    let (number, rows) = match response {
        Response::Written { done: false, index } | Response::Deleted { count: Some(0), index } => {
            *index = None;
            return;
        }
        Response::Written { index, .. } | Response::Deleted { index, .. } => (index, &mut [][..]),
        Response::Row { row, applied } => (applied, row.as_mut_slice()),
        Response::Rows { rows, applied } => (applied, rows.as_mut_slice()),
        _ => return,
    };
    *number = number.map(|index| index + OFFSET);
    for row in rows {
        row.modify += OFFSET;
    }
}

/// Creates changes through all dialects. Two native watchers become etcd's: they get progress notices, and
/// resume at another server.
fn watched(seed: u64) -> History {
    let mut history = mixed(good::watch(seed), seed);
    history.operations.retain(|one| !matches!(one.call, Call::Block { .. }));
    for mut record in take(&mut history.observations) {
        let mut notice = None;
        match &mut record.observation {
            Observation::WatchStart { watcher: 1 | 2, dialect, from, resumed, .. } => {
                (*dialect, *from) = (Dialect::Etcd, *from + OFFSET);
                if *resumed {
                    "n1".clone_into(&mut record.node);
                }
            }
            Observation::WatchBatch { watcher: watcher @ (1 | 2), index, events } => {
                *index += OFFSET;
                for KeyEvent { index, before, after, .. } in events {
                    *index += OFFSET;
                    before.iter_mut().chain(after).for_each(|row| row.modify += OFFSET);
                }
                notice = index.is_multiple_of(5).then_some(Observation::WatchBatch {
                    watcher: *watcher,
                    index: *index,
                    events: Vec::new(),
                });
            }
            _ => {}
        }
        history.saw(record.at, &record.node, record.observation);
        if let Some(notice) = notice {
            history.saw(record.at, &record.node, notice);
        }
    }
    history
}

fn plant_in_etcd(history: &mut History, rng: &mut StdRng, plant: PlantError) -> Option<()> {
    let operations = history.operations.extract_if(.., |one| one.dialect == Dialect::Etcd);
    let mut part = History {
        operations: operations.collect(),
        observations: counters::streams(history, Counter::Revision),
    };
    plant(&mut part, rng)?;
    history.observations = [counters::streams(history, Counter::Index), part.observations].concat();
    history.observations.sort_by_key(|record| record.at);
    history.operations.extend(part.operations);
    history.operations.sort_by_key(|operation| operation.start);
    Some(())
}

/// Adds an acknowledged write that no response or event of etcd's dialect shows.
fn foreign_write_unsent(history: &mut History, rng: &mut StdRng) -> Option<()> {
    history.observations = counters::streams(history, Counter::Revision);
    // Without the native streams the indexes are incomplete. So no operation keeps one.
    history.operations.retain(|one| !one.call.is_read());
    history.operations.iter_mut().filter(|one| one.dialect == Dialect::Native).for_each(translate);
    let at = rng.random_range(10..50);
    let mut write = history.operations[at].clone();
    write.response()?;
    write.dialect = Dialect::Consul;
    write.call = Call::Write { key: "w/unsent".to_owned(), value: String::new() };
    write.outcome = Outcome::Ok(Response::Written { done: true, index: None });
    history.operations.insert(at, write);
    Some(())
}

/// Sends the first events of a batch in a response of their own, which claims the revision of the whole
/// batch.
fn split(history: &mut History, at: usize, first: usize) -> Option<()> {
    history.observations.insert(at, history.observations[at].clone());
    batch_mut(history, at)?.1.truncate(first);
    batch_mut(history, at + 1)?.1.drain(..first);
    Some(())
}

fn revision_split(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = pick(rng, history, |events| matches!(events, [.., one, last] if one.index == last.index))?;
    let events = batch_mut(history, at)?.1.len();
    split(history, at, events - 1)
}

fn notice_ahead(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = pick(rng, history, |events| events.len() == 1)?;
    split(history, at, 0)
}

fn new_row_as_previous(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = pick(rng, history, |events| matches!(events, [one, ..] if one.after.is_some()))?;
    let event = batch_mut(history, at)?.1.first_mut()?;
    event.before.clone_from(&event.after);
    Some(())
}

/// Returns the positions of the batches with events before and after the first resumption of watcher 1.
fn around_resumption(history: &History) -> Option<(usize, usize)> {
    let (mut before, mut is_resumed) = (None, false);
    for (at, record) in history.observations.iter().enumerate() {
        match &record.observation {
            Observation::WatchStart { watcher: 1, resumed, .. } => is_resumed = *resumed,
            Observation::WatchBatch { watcher: 1, events, .. } if !events.is_empty() => {
                if is_resumed {
                    return Some((before?, at));
                }
                before = Some(at);
            }
            _ => {}
        }
    }
    None
}

fn resumed_too_late(history: &mut History, _: &mut StdRng) -> Option<()> {
    let (_, after) = around_resumption(history)?;
    batch_mut(history, after)?.1.remove(0);
    Some(())
}

fn resumed_too_early(history: &mut History, _: &mut StdRng) -> Option<()> {
    let (before, after) = around_resumption(history)?;
    let again = batch_mut(history, before)?.1.last()?.clone();
    batch_mut(history, after)?.1.insert(0, again);
    Some(())
}

fn never_moves(history: &mut History, _: &mut StdRng) -> Option<()> {
    let server = history.observations.first()?.node.clone();
    for record in &mut history.observations {
        record.node.clone_from(&server);
    }
    Some(())
}

fn no_notice(history: &mut History, rng: &mut StdRng) -> Option<()> {
    pick(rng, history, <[KeyEvent]>::is_empty)?;
    history.observations.retain(
        |one| !matches!(&one.observation, Observation::WatchBatch { events, .. } if events.is_empty()),
    );
    Some(())
}

fn writes_refused(history: &mut History, _: &mut StdRng) -> Option<()> {
    let refusal = history.operations.iter().find(|one| one.failed())?.outcome.clone();
    for write in history.operations.iter_mut().filter(|one| !one.call.is_read()) {
        write.outcome = refusal.clone();
    }
    Some(())
}

fn only_old_registry_writes(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let place = history.operations.iter().position(|one| !one.call.is_read() && one.response().is_some())?;
    let accepted = Operation { node: OLD_REGISTRY.to_owned(), ..history.operations[place].clone() };
    writes_refused(history, rng)?;
    history.operations[place] = accepted;
    Some(())
}
