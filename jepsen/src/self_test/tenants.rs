//! Requests of tenants that keep apart, and errors planted in them.

use rand::{SeedableRng, rngs::StdRng};

use super::{
    CheckerTest,
    revocation::pick,
    script::{HistoryBuilder, ms},
    secrets::fail,
};
use crate::{
    checker,
    history::{
        Call,
        Effect::{self, Change, Read, Renew, Watch},
        History, Operation, Outcome, Response,
        Tenant::{self, A, Anonymous, B},
        TenantCall,
    },
};

pub(super) const CHECKER_TEST: CheckerTest = CheckerTest {
    name: "tenants",
    good,
    check: checker::tenants::check,
    errors: &[
        ("read without a credential", |history, rng| {
            respond(pick(history, rng, |one| is(one, Anonymous, A, Read)), true, &[A])
        }),
        ("A's data in B's own list", |history, rng| {
            respond(pick(history, rng, |one| is(one, B, B, Read)), true, &[A, B])
        }),
        ("marker in an error", |history, rng| {
            fail(pick(history, rng, |one| is(one, B, A, Watch))?, "500 bWFya2VyLW9mLWEt")
        }),
        ("change accepted", |history, rng| {
            respond(pick(history, rng, |one| is(one, B, A, Change)), true, &[])
        }),
        ("renewal accepted", |history, rng| {
            respond(pick(history, rng, |one| is(one, B, A, Renew)), true, &[])
        }),
        ("overwritten", |history, rng| respond(pick(history, rng, |one| is(one, A, A, Read)), true, &[A, B])),
        ("deleted", |history, rng| respond(pick(history, rng, |one| is(one, A, A, Read)), true, &[])),
        ("lease revoked", |history, rng| respond(pick(history, rng, |one| is(one, A, A, Renew)), false, &[])),
        ("token unknown", |history, rng| {
            fail(pick(history, rng, |one| is(one, A, A, Read))?, "403 ACL not found")
        }),
        ("malformed request", |history, _| never_answered(history, B)),
        ("no answer", |history, _| never_answered(history, A)),
        ("no final round", |history, _| {
            history.operations.retain(|one| one.start < ms(1_000));
            Some(())
        }),
    ],
};

/// Each second, each sender sends a request of each effect. Others get empty reads, and no writes. The
/// final round begins in second 3, and has its answers at the second attempt.
fn good(seed: u64) -> History {
    let (mut builder, rng) = (HistoryBuilder::default(), &mut StdRng::seed_from_u64(seed));
    for second in 0..5 {
        for effect in [Read, Watch, Renew, Change] {
            for (sender, owner) in [(A, A), (B, A), (Anonymous, A), (B, B)] {
                let outcome = match effect {
                    _ if second == 3 => Outcome::Unknown("500 No cluster leader".to_owned()),
                    _ if sender == owner => marked(true, &[owner]),
                    Read | Watch => marked(true, &[]),
                    Renew | Change => Outcome::Fail("403 Permission denied".to_owned()),
                };
                let (request, last) = (format!("{effect:?}"), second >= 3);
                let call =
                    TenantCall { sender, owner, request, effect, stale: false, through_agent: false, last };
                builder.operation(
                    rng,
                    (ms(second * 1_000), ms(second * 1_000 + 1)),
                    Call::Tenant(call),
                    outcome,
                );
            }
        }
    }
    builder.end()
}

fn marked(done: bool, markers: &[Tenant]) -> Outcome {
    Outcome::Ok(Response::Marked { done, markers: markers.to_vec() })
}

fn is(operation: &Operation, sender: Tenant, owner: Tenant, effect: Effect) -> bool {
    let Call::Tenant(call) = &operation.call else { return false };
    (call.sender, call.owner, call.effect) == (sender, owner, effect)
}

fn respond(operation: Option<&mut Operation>, done: bool, markers: &[Tenant]) -> Option<()> {
    operation?.outcome = marked(done, markers);
    Some(())
}

/// In the final round, all reads of B about the things of this owner fail.
fn never_answered(history: &mut History, owner: Tenant) -> Option<()> {
    let reads = history.operations.iter_mut().filter(|one| is(one, B, owner, Read) && one.start >= ms(3_000));
    reads.filter_map(|read| fail(read, "400 Bad request")).reduce(|(), ()| ())
}
