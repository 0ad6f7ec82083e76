//! Sets whose credentials are revoked, and errors planted in them.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::script::{HistoryBuilder, ms};
use crate::history::{Call, History, Operation, Outcome, Response};

/// Rounds, each with a set and a credential.
const ROUNDS: u64 = 4;
/// Length of a round, in milliseconds. The credential is revoked in its middle.
const ROUND: u64 = 1_000;

/// Creates a history in which additions succeed until the credential is revoked, and fail after that.
pub(super) fn good(seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut builder = HistoryBuilder::default();
    for round in 0..ROUNDS {
        let set = format!("c/{round}/");
        let mut members = Vec::new();
        let begin = round * ROUND;
        let revoked = begin + ROUND / 2;
        for member in 0..40 {
            let at = begin + member * ROUND / 40;
            let times = (ms(at), ms(at + 5));
            let call = Call::Add { set: set.clone(), member };
            let outcome = if at > revoked {
                Outcome::Fail("403 Permission denied".to_owned())
            } else if rng.random_bool(0.1) {
                Outcome::Unknown("timeout".to_owned())
            } else {
                members.push(member);
                Outcome::Ok(written(at))
            };
            builder.operation(&mut rng, times, call, outcome);
        }
        let call = Call::RevokeCredential { set: set.clone(), credential: String::new() };
        let times = (ms(revoked), ms(revoked + 10));
        builder.operation(&mut rng, times, call, Outcome::Ok(written(revoked)));
        let read = |last, stale| Call::Members { set: set.clone(), stale, last };
        let out = Response::Members { members: members.clone(), applied: None };
        builder.answered(&mut rng, ms(revoked + 20), read(false, false), out.clone());
        for (number, node) in ["n1", "n2", "n3"].into_iter().enumerate() {
            for stale in [false, true] {
                let at = ms(ROUNDS * ROUND + 10 * round + number as u64);
                builder.answered(&mut rng, at, read(true, stale), out.clone());
                let operation = builder.history.operations.last_mut().expect("it was just added");
                node.clone_into(&mut operation.node);
            }
        }
    }
    builder.end()
}

/// Response to a write. The time in milliseconds serves as its index.
fn written(index: u64) -> Response {
    Response::Written { done: true, index: Some(index) }
}

/// Chooses an operation for which `holds` is true.
pub(super) fn pick<'a>(
    history: &'a mut History,
    rng: &mut StdRng,
    holds: fn(&Operation) -> bool,
) -> Option<&'a mut Operation> {
    let operations = history.operations.iter_mut();
    let found: Vec<_> = operations.filter(|operation| holds(operation)).collect();
    let count = found.len();
    found.into_iter().nth(rng.random_range(0..count.max(1)))
}

/// Changes the members in the final reads of the set to which `call` adds.
fn add_to_last_reads(history: &mut History, call: &Call) {
    let Call::Add { set, member } = call else {
        return;
    };
    for operation in &mut history.operations {
        let is_meant = matches!(&operation.call, Call::Members { set: read, last: true, .. } if read == set);
        if let Outcome::Ok(Response::Members { members, .. }) = &mut operation.outcome
            && is_meant
        {
            members.push(*member);
            members.sort_unstable();
        }
    }
}

/// The server acknowledges a write under a revoked credential, and stores it.
pub(super) fn write_accepted(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let operation = pick(history, rng, Operation::failed)?;
    operation.outcome = Outcome::Ok(written(operation.start.0 / 1_000));
    let call = operation.call.clone();
    add_to_last_reads(history, &call);
    Some(())
}

/// A write whose outcome was unknown takes effect after the revocation.
pub(super) fn late_effect(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let call = pick(history, rng, Operation::is_unknown)?.call.clone();
    add_to_last_reads(history, &call);
    Some(())
}

/// A write that was on its way during the revocation is applied after it.
pub(super) fn applied_after(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let added = |operation: &Operation| {
        matches!(operation.call, Call::Add { .. }) && matches!(operation.outcome, Outcome::Ok(_))
    };
    pick(history, rng, added)?.outcome = Outcome::Ok(written(ROUNDS * ROUND));
    Some(())
}
