//! Service that loses most of its instances at once, and errors planted in the lists of its passing
//! instances.

use std::{net::SocketAddr, ops::Range};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedMutRandom};

use super::script::{HistoryBuilder, ms};
use crate::history::{Call, History, InstanceState, Observation, Outcome, Response};

/// Number of instances. One of them fails alone, and a range of them fails together.
const SIZE: usize = 40;
const ALONE: usize = 0;
const TOGETHER: Range<usize> = 1..33;
/// Times of the failures, in milliseconds.
const ALONE_DEAD: Range<u64> = 10_000..20_000;
const TOGETHER_DEAD: Range<u64> = 70_000..90_000;
const END: u64 = 100_000;
/// Time in which a change of health must have become visible, in milliseconds.
const SEEN_AFTER: u64 = 6_000;

/// Creates a history in which all instances are always listed, except the one that fails alone while it is
/// dead.
pub(super) fn good(seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut builder = HistoryBuilder::default();
    for number in 0..SIZE {
        let call = Call::RegisterInstance {
            service: "rack".to_owned(),
            id: id(number),
            address: SocketAddr::from(([127, 0, 0, 1], 80)),
            interval_ms: 1_000,
            timeout_ms: 500,
            failures: 1,
        };
        builder.answered(&mut rng, ms(10), call, Response::Registered { index: Some(1) });
    }
    let mut now = SEEN_AFTER;
    while now < END {
        let is_dead = (ALONE_DEAD.start + 1_000..ALONE_DEAD.end + 1_000).contains(&now);
        let ids = (0..SIZE).filter(|number| *number != ALONE || !is_dead).map(id);
        let call = Call::Passing { service: "rack".to_owned(), stale: rng.random_bool(0.5) };
        builder.answered(&mut rng, ms(now), call, Response::Passing { ids: ids.collect() });
        now += rng.random_range(100..300);
    }
    for number in 0..SIZE {
        let dead = match number {
            ALONE => Some(ALONE_DEAD),
            _ => TOGETHER.contains(&number).then_some(TOGETHER_DEAD),
        };
        let mut saw = |at, state| {
            builder.history.saw(ms(at), "", Observation::Instance { id: id(number), state });
        };
        saw(0, InstanceState::Up);
        if let Some(dead) = dead {
            saw(dead.start, InstanceState::Hung);
            saw(dead.end, InstanceState::Up);
        }
    }
    builder.end()
}

fn id(number: usize) -> String {
    format!("rack-{number}")
}

/// Returns the lists that were read within a range of milliseconds.
fn views(history: &mut History, within: Range<u64>) -> Vec<&mut Vec<String>> {
    let within = ms(within.start)..ms(within.end);
    let operations = history.operations.iter_mut();
    operations
        .filter(|operation| within.contains(&operation.start))
        .filter_map(|operation| match &mut operation.outcome {
            Outcome::Ok(Response::Passing { ids }) => Some(ids),
            _ => None,
        })
        .collect()
}

fn held() -> Range<u64> {
    TOGETHER_DEAD.start + SEEN_AFTER..TOGETHER_DEAD.end - 500
}

fn leaves(history: &mut History, rng: &mut StdRng, who: Range<usize>) -> Option<()> {
    let who = id(rng.random_range(who));
    views(history, held()).choose_mut(rng)?.retain(|id| *id != who);
    Some(())
}

pub(super) fn held_leaves(history: &mut History, rng: &mut StdRng) -> Option<()> {
    leaves(history, rng, TOGETHER)
}

pub(super) fn living_leaves(history: &mut History, rng: &mut StdRng) -> Option<()> {
    leaves(history, rng, TOGETHER.end..SIZE)
}

#[expect(clippy::unnecessary_wraps, reason = "all planted errors have one type")]
pub(super) fn all_held_leave(history: &mut History, _: &mut StdRng) -> Option<()> {
    for view in views(history, held()) {
        view.retain(|shown| !TOGETHER.map(id).any(|id| id == *shown));
    }
    Some(())
}

pub(super) fn dead_alone_stays(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let late = ALONE_DEAD.start + SEEN_AFTER..ALONE_DEAD.end;
    views(history, late).choose_mut(rng)?.push(id(ALONE));
    Some(())
}
