//! Secrets through a rotation of the sealing key, and errors planted in them.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    CheckerTest, fault,
    revocation::pick,
    script::{HistoryBuilder, ms},
};
use crate::{
    checker::{self, CheckContext, Findings},
    fault::Fault,
    history::{Call, History, Observation, Operation, Outcome, Response, Row, SecretAction},
};

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
const NO_KEY: &str = "no_seal_key: the data key is sealed with another key";

pub(super) const CHECKER_TEST: CheckerTest = CheckerTest {
    name: "secrets",
    good,
    check,
    errors: &[
        ("old version", |history, rng| {
            let read = pick(history, rng, |one| reads(one, false) && version_of(one) > Some(1))?;
            change_row(read, |row| *row = version(&row.key, 1))
        }),
        ("value of another secret", |history, rng| {
            change_row(pick(history, rng, is_last)?, |row| row.value = version("other", 1).value)
        }),
        ("value of another version", |history, rng| {
            let read = pick(history, rng, is_last)?;
            change_row(read, |row| row.value = version(&row.key, row.modify % 10 + 1).value)
        }),
        ("version lost on a server", |history, rng| {
            pick(history, rng, is_last)?.outcome = Outcome::Ok(Response::Row { row: None, applied: None });
            Some(())
        }),
        ("not read at the end", |history, rng| fail(pick(history, rng, is_last)?, "timeout")),
        ("key missing", |history, rng| {
            fail(pick(history, rng, |one| reads(one, false) && one.start > ms(13_000))?, NO_KEY)
        }),
        ("key missing on another server", |history, rng| {
            "n1".clone_into(&mut pick(history, rng, Operation::failed)?.node);
            Some(())
        }),
        ("value in a log", |history, _| searched(history, |values, _| values.push("n2.log".to_owned()))),
        ("search finds nothing", |history, _| searched(history, |_, names| drop(names.pop()))),
        ("no rotation ends", |history, _| {
            history.observations.retain(|one| !matches!(one.observation, Observation::SealRotated { .. }));
            Some(())
        }),
        ("fault before the rotation", |history, _| {
            let mut observations = history.observations.iter_mut().map(|one| &mut one.observation);
            let rotation = observations.find(|one| matches!(one, Observation::SealRotated { .. }))?;
            *rotation = Observation::SealRotated { began: ms(13_000) };
            Some(())
        }),
    ],
};

/// A fault damages the key of n2, which a step of the rotation restores.
fn check(history: &History) -> Findings {
    let evidence = Some("it ended".to_owned());
    let step = Fault { fault: Fault::ROTATION.to_owned(), evidence: evidence.clone(), ..fault(14, 15) };
    checker::secrets::check(history, CheckContext::faults(&[Fault { evidence, ..fault(10, 11) }, step]))
}

/// Three secrets get a version each second.
fn good(seed: u64) -> History {
    let (mut builder, rng) = (HistoryBuilder::default(), &mut StdRng::seed_from_u64(seed));
    let get = |name: &str, version, last| Call::Secret {
        name: name.to_owned(),
        action: SecretAction::Get { version, stale: false, last },
    };
    for write in 0..30 {
        let (name, number, at) = (format!("s{}", write / 10), write % 10 + 1, write * 1_000);
        let row = version(&name, number);
        let call = Call::Secret { name: name.clone(), action: SecretAction::Put(row.value.clone()) };
        builder.answered(rng, ms(at), call, Response::Written { done: true, index: Some(number) });
        let found = Response::Row { row: Some(row), applied: None };
        let later = at + rng.random_range(10..900);
        builder.answered(rng, ms(later), get(&name, None, false), found.clone());
        for server in SERVERS {
            builder.answered(rng, ms(40_000 + write), get(&name, Some(number), true), found.clone());
            server.clone_into(&mut builder.history.operations.last_mut().expect("it was just added").node);
        }
    }
    builder.operation(rng, (ms(11_500), ms(11_501)), get("s0", None, false), Outcome::Fail(NO_KEY.into()));
    "n2".clone_into(&mut builder.history.operations.last_mut().expect("it was just added").node);
    let names = SERVERS.map(|server| format!("{server}/data/log")).into();
    builder.history.saw(ms(12_000), "n2", Observation::SealKeyRestored);
    builder.history.saw(ms(20_000), "", Observation::SealRotated { began: ms(5_000) });
    builder.history.saw(ms(50_000), "", Observation::Searched { values: Vec::new(), names });
    builder.end()
}

fn version(name: &str, number: u64) -> Row {
    Row { key: name.to_owned(), value: format!("{name}.{number}"), modify: number }
}

fn reads(operation: &Operation, at_the_end: bool) -> bool {
    let Call::Secret { action: SecretAction::Get { last, .. }, .. } = operation.call else { return false };
    last == at_the_end
}

fn is_last(operation: &Operation) -> bool {
    reads(operation, true)
}

fn version_of(read: &Operation) -> Option<u64> {
    let Response::Row { row, .. } = read.response()? else { return None };
    row.as_ref().map(|row| row.modify)
}

fn change_row(read: &mut Operation, change: fn(&mut Row)) -> Option<()> {
    let Outcome::Ok(Response::Row { row, .. }) = &mut read.outcome else { return None };
    row.as_mut().map(change)
}

/// Replaces a response by an error.
pub(super) fn fail(operation: &mut Operation, error: &str) -> Option<()> {
    operation.response()?;
    operation.outcome = Outcome::Fail(error.to_owned());
    Some(())
}

fn searched(history: &mut History, change: fn(&mut Vec<String>, &mut Vec<String>)) -> Option<()> {
    let Observation::Searched { values, names } = &mut history.observations.last_mut()?.observation else {
        return None;
    };
    change(values, names);
    Some(())
}
