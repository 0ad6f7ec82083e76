//! Two tenants on three servers and an agent: one client can't harm another, or read its data.
//!
//! B runs a fixed workload (`scripts.toml`), once alone and once beside A. Before each of B's rounds, A sends
//! generated requests (`requests.toml`) to every route of every API. Its watches and blocking queries stay
//! open during the round.
//!
//! - B gets the same answers in both runs, apart from indexes.
//! - A never receives B's credentials or the secrets of its checks. In the mode `all` it receives none of B's
//!   values.
//! - B's host runs no probe that A has sent to a server.
//! - Each route accepts one of A's requests, or is listed as closed and accepts none.
//!
//! `outage.rs` repeats that for the time in which the agent has no leader, or no server. `marks.rs` lists what A
//! and a client without a credential can see in each set-up that we ship.
//!
//! A stays below the bounds that all clients share, which `SECURITY.md` lists. It knows B's names and ids
//! from the start. Probes point only at listeners of this test, which runs in a network namespace of its own
//! and therefore needs root.
//!
//! | variable | meaning |
//! |---|---|
//! | `SPINE_SEEDS=1..20` | seeds to run. A seed fixes A's requests, but not the order in which they arrive |
//! | `SPINE_LEAVE_OUT='spine-request,PUT /v1/txn'` | headers and routes that A doesn't send, to narrow down a finding |
//! | `SPINE_EXCHANGES=DIR` | directory for a file with each of A's requests and its answer |

mod founded;
mod marks;
mod messages;
mod outage;
mod routes;
mod script;
mod shipped;
mod site;
mod stranger;
mod surface;
mod verdict;
mod wire;
mod words;

use std::collections::BTreeSet;

use spine_tests::{namespace, rounds::seeds};
use tokio::runtime::Runtime;

use crate::{
    routes::{ROUTES, Route},
    script::{Observation, SCRIPTS},
    site::{SERVER_NAMES, Site},
    stranger::Stranger,
    verdict::Verdict,
    words::{Facts, GRAMMAR},
};

/// Number of B's rounds. Each begins at another server.
const ROUNDS: usize = 2;
/// Number of times that A restores its own things and sends valid requests to the routes that have accepted
/// none.
const ATTEMPTS: usize = 25;

#[test]
fn a_tenant_harms_no_other_in_the_mode_writes() {
    namespace::sealed("a_tenant_harms_no_other_in_the_mode_writes", || compare("writes"));
}

#[test]
fn a_tenant_neither_harms_nor_reads_another_in_the_mode_all() {
    namespace::sealed("a_tenant_neither_harms_nor_reads_another_in_the_mode_all", || {
        compare("all");
    });
}

#[test]
fn a_tenant_gains_nothing_from_an_outage() {
    namespace::sealed("a_tenant_gains_nothing_from_an_outage", || {
        let runtime = Runtime::new().unwrap();
        for seed in seeds() {
            // The seed of CI gets the mode that hides the most.
            let verdict = runtime.block_on(outage::run(if seed % 2 == 1 { "all" } else { "writes" }, seed));
            eprintln!("{verdict}");
            assert!(!verdict.has_findings(), "the seed {seed} has findings");
        }
    });
}

fn compare(mode: &'static str) {
    let runtime = Runtime::new().unwrap();
    let expected = runtime.block_on(alone(mode));
    let mut failed = Vec::new();
    for seed in seeds() {
        let verdict = runtime.block_on(beside_a(mode, seed, &expected));
        eprintln!("{verdict}");
        failed.extend(verdict.has_findings().then_some(seed));
    }
    assert!(failed.is_empty(), "the mode {mode} has findings with the seeds {failed:?}");
}

/// Starts a cluster with both tenants' credentials and B's things.
async fn prepare(mode: &str) -> (Site, Facts) {
    let mut facts = SCRIPTS.facts.clone();
    facts.insert("mode".into(), mode.to_uppercase());
    let mut site = Site::start(&mut facts).await;
    for name in ["bootstrap", "operator"] {
        script::must_run(name, &site, &mut facts).await;
    }
    site.start_agent(&facts["agent-token"]);
    script::must_run("b-begins", &site, &mut facts).await;
    (site, facts)
}

/// Sets the facts of a round, and returns its scripts.
fn begin_round(round: usize, facts: &mut Facts) -> Vec<&'static str> {
    facts.insert("round".into(), (round + 1).to_string());
    facts.insert("round-before".into(), round.to_string());
    for (step, name) in ["first", "second", "third"].into_iter().enumerate() {
        facts.insert(name.into(), SERVER_NAMES[(round + step) % SERVER_NAMES.len()].into());
    }
    let last = (round + 1 == ROUNDS).then_some("b-ends");
    ["b-reads", "b-writes"].into_iter().chain(last).collect()
}

/// B's answers in each round of a run without A.
async fn alone(mode: &str) -> Vec<Vec<Observation>> {
    let (site, mut facts) = prepare(mode).await;
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        let mut seen = Vec::new();
        for name in begin_round(round, &mut facts) {
            seen.extend(script::must_run(name, &site, &mut facts).await);
        }
        rounds.push(seen);
    }
    rounds
}

async fn beside_a(mode: &'static str, seed: u64, expected: &[Vec<Observation>]) -> Verdict {
    let (site, mut facts) = prepare(mode).await;
    let mut verdict = Verdict::new(mode, seed);
    let mut a = Stranger::new(seed);
    for (round, expected) in expected.iter().enumerate() {
        let scripts = begin_round(round, &mut facts);
        script::run("a-restores", &site, &mut facts).await;
        a.send(weighted_routes(), false, &site, &facts).await;
        if round + 1 == ROUNDS {
            insist(&mut a, &verdict, &site, &mut facts).await;
        }
        let mut seen = Vec::new();
        for name in scripts {
            seen.extend(script::run(name, &site, &mut facts).await);
        }
        verdict.judge_a(&a.hang_up(), &site.take_probes());
        verdict.judge_b(round, expected, &seen);
        // Later rounds would only show the consequences.
        if verdict.is_b_harmed() {
            break;
        }
    }
    verdict.judge_run(&a.headers, &site.panics());
    verdict
}

/// Each route as often as A sends to it in a round.
fn weighted_routes() -> Vec<&'static Route> {
    let repeated = |route: &'static Route| {
        let weight = GRAMMAR.weights.get(&route.label()).or(GRAMMAR.weights.get(&route.name));
        std::iter::repeat_n(route, weight.copied().unwrap_or(1))
    };
    ROUTES.iter().flat_map(repeated).collect()
}

/// Sends valid requests to the open routes that have accepted none. A's random requests also destroy its own
/// things.
async fn insist(a: &mut Stranger, verdict: &Verdict, site: &Site, facts: &mut Facts) {
    for _ in 0..ATTEMPTS {
        let accepted: BTreeSet<_> = a.accepted();
        let missing = verdict.never_accepted().filter(|route| !accepted.contains(&route.label()));
        let missing: Vec<_> = missing.flat_map(|route| [route; 4]).collect();
        if missing.is_empty() {
            return;
        }
        script::run("a-restores", site, facts).await;
        a.send(missing, true, site, facts).await;
    }
}
