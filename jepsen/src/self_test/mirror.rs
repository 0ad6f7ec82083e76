//! Histories of a migration, and errors to plant in them.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    CheckerTest,
    revocation::pick,
    script::{HistoryBuilder, ms},
};
use crate::{
    checker::{self, CheckContext},
    history::{
        Call, Disturbance, History, KEY_MIRRORED, MirrorEvent, OLD_REGISTRY, Observation, Operation, Outcome,
        Response, Row, Side,
    },
};

pub(super) const CHECKER_TEST: CheckerTest = CheckerTest {
    name: "mirror",
    good,
    check: |history| checker::mirror::check(history, CheckContext::faults(&[])),
    errors: &[
        ("key lost", |history, rng| show(history, rng, "kept", None)),
        ("key lost after it was read", |history, rng| show(history, rng, "unknown", None)),
        ("older value", |history, rng| show(history, rng, "kept", Some("first"))),
        ("deletion undone", |history, rng| show(history, rng, "deleted", Some("first"))),
        ("refused write stored", |history, rng| show(history, rng, "refused", Some("first"))),
        ("write to a copy", write_to_a_copy),
        ("copy stays outdated", copy_stays_outdated),
        ("no final list", |history, _| history.operations.pop().map(drop)),
        ("cutover never ends", |history, _| add(history, owned_by(None))),
        ("mirror panics", |history, _| add(history, MirrorEvent::Panic(String::new()))),
        ("disturbance without effect", disturbance_without_effect),
        ("Spine never refuses", |history, _| leave_out(history, Operation::failed)),
        ("nothing is deleted", |history, _| {
            leave_out(history, |one| matches!(one.call, Call::Delete { .. }))
        }),
    ],
};

const PREFIX: &str = "p/";
/// Rounds of one second. Each begins with a cutover, and has keys of its own. The last owner is the old
/// registry.
const ROUNDS: u64 = 5;
const END_MS: u64 = ROUNDS * 1_000;
const DONE: Response = Response::Written { done: true, index: None };

/// In each round a key is overwritten, one is deleted, and one is written with an unknown outcome. The copies
/// lag by a round.
fn good(seed: u64) -> History {
    let mut script = Script { builder: HistoryBuilder::default(), rng: StdRng::seed_from_u64(seed), now: 0 };
    let mut values = BTreeMap::new();
    let mut owner = Side::Spine;
    for round in 0..ROUNDS {
        (script.now, owner) = (round * 1_000, owner.other());
        script.event(owned_by(None));
        script.event(owned_by(Some(owner)));
        let copies = values.clone();
        let key = |kind: &str| format!("{PREFIX}{round}/{kind}");
        let write = |kind, value: &str| Call::Write { key: key(kind), value: value.to_owned() };
        let deletion = Call::Delete { key: key("deleted") };
        for call in [write("kept", "first"), write("kept", "second"), write("deleted", "first"), deletion] {
            script.call(owner, call, Outcome::Ok(DONE));
        }
        values.insert(key("kept"), "second");
        script.call(owner, write("unknown", "first"), Outcome::Unknown("timeout".to_owned()));
        if script.rng.random() {
            values.insert(key("unknown"), "first");
        }
        if owner == Side::Old {
            script.call(Side::Spine, write("refused", "first"), Outcome::Fail(KEY_MIRRORED.to_owned()));
        }
        script.list(owner, &values);
        script.list(owner.other(), &copies);
    }
    for of in Disturbance::ALL {
        script.event(MirrorEvent::Effect { of, evidence: String::new() });
    }
    script.now = END_MS;
    script.event(MirrorEvent::Calm);
    for side in Side::BOTH {
        script.list(side, &values);
    }
    script.builder.end()
}

/// History in which one thing happens after another.
struct Script {
    builder: HistoryBuilder,
    rng: StdRng,
    /// Time in milliseconds.
    now: u64,
}

impl Script {
    fn event(&mut self, event: MirrorEvent) {
        self.now += 10;
        self.builder.history.saw(ms(self.now), "", Observation::Mirror { event });
    }

    fn call(&mut self, side: Side, call: Call, outcome: Outcome) {
        self.now += 10;
        self.builder.operation(&mut self.rng, (ms(self.now), ms(self.now + 5)), call, outcome);
        if let (Side::Old, Some(added)) = (side, self.builder.history.operations.last_mut()) {
            OLD_REGISTRY.clone_into(&mut added.node);
        }
    }

    fn list(&mut self, side: Side, values: &BTreeMap<String, &str>) {
        let rows = values.iter().map(|(key, value)| row(key, value)).collect();
        let call = Call::List { prefix: PREFIX.to_owned(), stale: false };
        self.call(side, call, Outcome::Ok(Response::Rows { rows, applied: None }));
    }
}

fn owned_by(side: Option<Side>) -> MirrorEvent {
    MirrorEvent::Owner { prefix: PREFIX.to_owned(), side }
}

fn row(key: &str, value: &str) -> Row {
    Row { key: key.to_owned(), value: value.to_owned(), modify: 0 }
}

fn rows(list: &mut Operation) -> Option<&mut Vec<Row>> {
    match &mut list.outcome {
        Outcome::Ok(Response::Rows { rows, .. }) => Some(rows),
        _ => None,
    }
}

/// From a later round on, both sides agree on another value for a key of the first round.
fn show(history: &mut History, rng: &mut StdRng, kind: &str, value: Option<&str>) -> Option<()> {
    let (key, from) = (format!("{PREFIX}0/{kind}"), ms(rng.random_range(1..=ROUNDS) * 1_000));
    for rows in history.operations.iter_mut().filter(|one| one.start > from).filter_map(rows) {
        let before = rows.iter().position(|row| row.key == key).map(|place| rows.remove(place).value);
        if before.as_deref() == value {
            return None;
        }
        rows.extend(value.map(|value| row(&key, value)));
    }
    Some(())
}

/// Spine accepts the deletion of a key that it doesn't own. The key doesn't exist, so no list shows that.
fn write_to_a_copy(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let refused = pick(history, rng, Operation::failed)?;
    refused.call = Call::Delete { key: format!("{PREFIX}absent") };
    refused.outcome = Outcome::Ok(DONE);
    Some(())
}

fn copy_stays_outdated(history: &mut History, _: &mut StdRng) -> Option<()> {
    rows(history.operations.last_mut()?)?.pop().map(drop)
}

fn disturbance_without_effect(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let of = Disturbance::ALL[rng.random_range(0..Disturbance::ALL.len())];
    let effect = Observation::Mirror { event: MirrorEvent::Effect { of, evidence: String::new() } };
    let place = history.observations.iter().position(|record| record.observation == effect)?;
    history.observations.remove(place);
    Some(())
}

/// Adds an event behind all others.
fn add(history: &mut History, event: MirrorEvent) -> Option<()> {
    history.saw(history.operations.last()?.end, "", Observation::Mirror { event });
    Some(())
}

/// Removes the keys of some operations from a history, with all their changes.
fn leave_out(history: &mut History, holds: fn(&Operation) -> bool) -> Option<()> {
    let key = |one: &Operation| match &one.call {
        Call::Write { key, .. } | Call::Delete { key } => Some(key.clone()),
        _ => None,
    };
    let keys: Vec<_> = history.operations.iter().filter(|one| holds(one)).map(key).collect();
    history.operations.retain(|one| !keys.contains(&key(one)));
    keys.first().map(drop)
}
