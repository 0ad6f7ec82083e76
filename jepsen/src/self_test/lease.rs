//! Valid leases, and errors planted in the responses about them.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{
    CheckerTest,
    script::{HistoryBuilder, ms},
};
use crate::{
    checker::{self, CheckContext},
    clock::Micros,
    fault::Fault,
    history::{Call, History, KeyEvent, Observation, Operation, Outcome, Response, Row},
};

/// Time to live of each lease, in milliseconds.
const TTL: u64 = 2_000;
const LEASES: u64 = 6;
/// Time for which each lease is read after it should have ended, in milliseconds.
const AFTER: u64 = 4_000;

/// Creates several leases at the same time, each with two keys.
pub(super) fn good(seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut builder = HistoryBuilder::default();
    for number in 0..LEASES {
        one_lease(&mut builder, &mut rng, number);
    }
    builder.end()
}

fn one_lease(builder: &mut HistoryBuilder, rng: &mut StdRng, number: u64) {
    let lease = format!("lease{number}");
    let mut now = 10 + rng.random_range(0..3_000);
    let granted = Response::Granted { lease: lease.clone(), ttl_ms: TTL };
    let call = Call::Grant { lease: lease.clone(), ttl_ms: TTL, lock_delay_ms: 0, deletes: true };
    builder.answered(rng, ms(now), call, granted);
    let call =
        Call::Attach { lease: lease.clone(), keys: rows(&lease).into_iter().map(|row| row.key).collect() };
    builder.answered(rng, ms(now + 2), call, done());
    // Time of the last renewal, even if its response was lost.
    let mut renewed = now;
    let mut looks = Vec::new();
    for _ in 0..rng.random_range(0..4) {
        let next = now + rng.random_range(400..900);
        looks.extend((now + 5..next).step_by(90));
        now = next;
        let call = Call::Renew { lease: lease.clone() };
        if rng.random_bool(0.1) {
            let lost = Outcome::Unknown("no answer".to_owned());
            builder.operation(rng, (ms(now), ms(now)), call, lost);
        } else {
            builder.answered(rng, ms(now), call, Response::Lives { alive: true });
        }
        // A renewal without a response has taken effect here.
        renewed = now;
    }
    let mut gone = renewed + TTL + rng.random_range(1..600);
    if rng.random_bool(0.3) {
        gone = now + 200;
        let call = Call::Revoke { lease: lease.clone() };
        builder.answered(rng, ms(gone), call, done());
        gone += 1;
    }
    looks.extend((now + 5..gone.max(renewed + TTL) + AFTER).step_by(90));
    for at in looks.into_iter().filter(|at| at.abs_diff(gone) > 3) {
        let there = at < gone;
        if rng.random_bool(0.5) {
            let (lease, stale) = (lease.clone(), false);
            builder.answered(rng, ms(at), Call::Alive { lease, stale }, Response::Lives { alive: there });
        } else {
            let (prefix, stale) = (format!("l/{lease}/"), false);
            let rows = if there { rows(&lease) } else { Vec::new() };
            builder.answered(
                rng,
                ms(at),
                Call::List { prefix, stale },
                Response::Rows { rows, applied: None },
            );
        }
    }
    for watcher in 1..=2 {
        let index = 100 + number;
        let ended = |row: Row| KeyEvent { index, key: row.key.clone(), before: Some(row), after: None };
        let events = rows(&lease).into_iter().map(ended).collect();
        let batch = Observation::WatchBatch { watcher, index, events };
        builder.history.saw(ms(gone + watcher), "n1", batch);
    }
}

fn rows(lease: &str) -> Vec<Row> {
    let row = |key: u64| Row { key: format!("l/{lease}/{key}"), value: lease.to_owned(), modify: 7 };
    (0..2).map(row).collect()
}

fn done() -> Response {
    Response::Written { done: true, index: None }
}

/// Returns the lease that an operation reads.
fn looked_at(operation: &Operation) -> Option<&str> {
    match &operation.call {
        Call::Alive { lease, .. } => Some(lease),
        Call::List { prefix, .. } => prefix.strip_prefix("l/")?.strip_suffix('/'),
        _ => None,
    }
}

/// Returns whether the response shows the lease as alive.
fn shows(operation: &Operation) -> bool {
    match operation.response() {
        Some(Response::Lives { alive }) => *alive,
        Some(Response::Rows { rows, .. }) => !rows.is_empty(),
        _ => false,
    }
}

/// Makes the response show the lease as alive, or as ended.
fn show(operation: &mut Operation, there: bool) {
    let lease = looked_at(operation).unwrap_or_default().to_owned();
    match &mut operation.outcome {
        Outcome::Ok(Response::Lives { alive }) => *alive = there,
        Outcome::Ok(Response::Rows { rows: shown, .. }) => {
            *shown = if there { rows(&lease) } else { Vec::new() };
        }
        _ => {}
    }
}

fn is_revoked(history: &History, lease: &str) -> bool {
    let mut all = history.operations.iter();
    all.any(|one| matches!(&one.call, Call::Revoke { lease: revoked } if revoked == lease))
}

/// Returns the time until which a lease must live.
fn promised(history: &History, lease: &str) -> Micros {
    let renewals = history.operations.iter().filter(|one| match (&one.call, one.response()) {
        (Call::Grant { lease: granted, .. }, Some(_)) => granted == lease,
        (Call::Renew { lease: renewed }, Some(_)) => renewed == lease,
        _ => false,
    });
    let last = renewals.map(|one| one.start).max().unwrap_or_default();
    last.after(Duration::from_millis(TTL))
}

/// Chooses a read that shows its lease as alive, or as ended, and for which `holds` is true.
fn look(
    history: &History,
    rng: &mut StdRng,
    shown: bool,
    holds: impl Fn(&Operation, &str) -> bool,
) -> Option<usize> {
    let looks = history.operations.iter().enumerate();
    let looks = looks.filter(|(_, one)| {
        let lease = looked_at(one);
        lease.is_some_and(|lease| shows(one) == shown && holds(one, lease))
    });
    let looks: Vec<usize> = looks.map(|(at, _)| at).collect();
    looks.choose(rng).copied()
}

/// Lets a read miss a lease that must be alive and was not revoked.
fn gone_while_promised(history: &mut History, rng: &mut StdRng, lists: bool) -> Option<()> {
    let at = look(history, rng, true, |one, lease| {
        let is_meant = matches!(one.call, Call::List { .. }) == lists;
        is_meant && one.end < promised(history, lease) && !is_revoked(history, lease)
    })?;
    show(&mut history.operations[at], false);
    Some(())
}

pub(super) fn gone_early(history: &mut History, rng: &mut StdRng) -> Option<()> {
    gone_while_promised(history, rng, false)
}

pub(super) fn keys_go_before(history: &mut History, rng: &mut StdRng) -> Option<()> {
    gone_while_promised(history, rng, true)
}

/// Lets every read show a lease as alive, until long after its end.
pub(super) fn stays(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let is_sure = |lease: &str| {
        let mut all = history.operations.iter();
        !is_revoked(history, lease)
            && !all.any(|one| {
                matches!(&one.call, Call::Renew { lease: renewed } if renewed == lease) && one.is_unknown()
            })
    };
    let at = look(history, rng, false, |_, lease| is_sure(lease))?;
    let lease = looked_at(&history.operations[at])?.to_owned();
    for operation in &mut history.operations {
        if looked_at(operation) == Some(&lease) {
            show(operation, true);
        }
    }
    Some(())
}

pub(super) fn renewed_when_gone(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = look(history, rng, false, |_, _| true)?;
    let mut renewal = history.operations[at].clone();
    let lease = looked_at(&renewal)?.to_owned();
    renewal.call = Call::Renew { lease };
    renewal.outcome = Outcome::Ok(Response::Lives { alive: true });
    renewal.start = Micros(renewal.end.0 + 1);
    renewal.end = Micros(renewal.end.0 + 2);
    history.operations.insert(at + 1, renewal);
    Some(())
}

pub(super) fn comes_back(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = look(history, rng, false, |one, lease| {
        let mut before = history.operations.iter().filter(|other| other.end < one.start);
        before.any(|other| looked_at(other) == Some(lease) && !shows(other))
    })?;
    show(&mut history.operations[at], true);
    Some(())
}

pub(super) fn a_key_stays(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = look(history, rng, true, |one, _| matches!(one.call, Call::List { .. }))?;
    if let Outcome::Ok(Response::Rows { rows, .. }) = &mut history.operations[at].outcome {
        rows.pop();
    }
    Some(())
}

pub(super) fn two_revisions(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = rng.random_range(0..history.observations.len());
    if let Observation::WatchBatch { events, index, .. } = &mut history.observations[at].observation {
        *index += 1;
        events.last_mut()?.index += 1;
    }
    Some(())
}

pub(super) fn lives_on(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let at = look(history, rng, false, |_, lease| is_revoked(history, lease))?;
    show(&mut history.operations[at], true);
    Some(())
}

/// Start and end of the times without a quorum, in seconds. A lease is granted just before the first.
const OUTAGES: [(u64, u64); 2] = [(10, 30), (31, 35)];

pub(super) const WITHOUT_QUORUM: CheckerTest = CheckerTest {
    name: "lease",
    good: outlasts_outages,
    check: |history| {
        let fault = |(from, until)| Fault {
            no_quorum: Some(ms(from * 1_000)..ms(until * 1_000)),
            ..super::fault(from, until)
        };
        checker::lease::check(history, CheckContext::faults(&OUTAGES.map(fault)))
    },
    errors: &[
        ("time without a quorum counts", |history, rng| ends_at(history, rng.random_range(30_000..30_300))),
        ("extended again and again", |history, rng| ends_at(history, rng.random_range(45_000..50_000))),
    ],
};

/// A lease that is granted just before the outages, and ends soon after them.
fn outlasts_outages(seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut builder = HistoryBuilder::default();
    let lease = "lease0".to_owned();
    let call = Call::Grant { lease: lease.clone(), ttl_ms: TTL, lock_delay_ms: 0, deletes: true };
    builder.answered(&mut rng, ms(9_500), call, Response::Granted { lease: lease.clone(), ttl_ms: TTL });
    let end = rng.random_range(35_500..37_500);
    for at in (30_000..31_000).chain(35_000..50_000).step_by(100) {
        let call = Call::Alive { lease: lease.clone(), stale: false };
        builder.answered(&mut rng, ms(at), call, Response::Lives { alive: at < end });
    }
    builder.end()
}

/// Lets all reads show an end at this time, in milliseconds.
fn ends_at(history: &mut History, end: u64) -> Option<()> {
    let mut reads = history.operations.iter_mut().filter(|one| looked_at(one).is_some()).peekable();
    reads.peek()?;
    reads.for_each(|read| {
        let there = read.start < ms(end);
        show(read, there);
    });
    Some(())
}
