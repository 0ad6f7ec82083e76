//! Histories of requests through sidecars, and errors to plant in them.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    revocation::pick,
    script::{HistoryBuilder, ms},
};
use crate::history::{Call, History, MeshAction, Outcome, Response};

/// A split each second, which the sidecars follow. Now and then the service itself fails.
pub(super) fn good(seed: u64) -> History {
    let (mut builder, rng) = (HistoryBuilder::default(), &mut StdRng::seed_from_u64(seed));
    for number in 0..60 {
        let (at, action) = (number * 1_000, MeshAction::Split(number));
        builder.answered(rng, ms(at), Call::Mesh { action }, Response::Written { done: true, index: None });
        let outcome = if rng.random_bool(0.1) {
            Outcome::Fail("503".into())
        } else {
            Outcome::Ok(Response::Served { split: Some(number) })
        };
        for action in [MeshAction::Proxied, MeshAction::Direct] {
            builder.operation(rng, (ms(at + 100), ms(at + 110)), Call::Mesh { action }, outcome.clone());
        }
    }
    builder.end()
}

/// A request fails although the service answers.
pub(super) fn request_fails(history: &mut History, rng: &mut StdRng) -> Option<()> {
    const PROXIED: Call = Call::Mesh { action: MeshAction::Proxied };
    pick(history, rng, |one| one.call == PROXIED && !one.failed())?.outcome = Outcome::Fail("503".into());
    Some(())
}

/// One sidecar keeps its first split.
pub(super) fn sidecar_stands_still(history: &mut History, rng: &mut StdRng) -> Option<()> {
    let sidecar = pick(history, rng, |_| true)?.node.clone();
    for operation in history.operations.iter_mut().filter(|one| one.node == sidecar) {
        if let Outcome::Ok(Response::Served { split }) = &mut operation.outcome {
            *split = Some(0);
        }
    }
    Some(())
}
