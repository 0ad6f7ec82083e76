//! A cluster that has accepted a state can serve, save, restore, send and reopen it within its memory.
//!
//! Three servers run with `--memory-limit`. An agent and the commands have 128 MiB each. A watchdog kills each
//! process that passes its limit. The cluster is filled until it refuses growth: with small keys, with large
//! values, or with instances. These steps follow:
//!
//! | step | does |
//! |---|---|
//! | `lists` | reads all keys in each dialect, and through the agent |
//! | `alone` | sends each request that lists or streams (`calls.rs`), one after another |
//! | `crowds` | sends each from 50 clients, of which most are slow or stop reading |
//! | `old-states` | overwrites the state while clients that have stopped reading hold earlier ones |
//! | `watches`, `puts`, `connections` | floods the leader and the agent |
//! | `long-values` | sends a long value to 1,000 streams of each kind, which have a connection each |
//! | `commands` | runs `kv list`, `kv export`, `kv import` (of at most 10,000 keys) and `snapshot save` |
//! | `restore` | saves, overwrites, and restores into the running cluster |
//! | `restart` | kills each server, and starts it again |
//! | `catch-up` | lets a follower with an old state catch up by a snapshot |
//! | `replace` | replaces a server with a new one |
//! | `delete` | deletes all keys at once, and asks for their values |
//!
//! Throughout:
//! - No process is killed, or ends by itself.
//! - After each step, the cluster has every acknowledged write.
//! - Leases that are renewed live, and no renewal is refused for memory.
//! - A request that is sent alone is neither cut nor refused for load, except for `whole_messages` in `calls.toml`.
//! - A response is whole, a refusal in its dialect's form, or a broken transport. It is never a shorter list.
//!
//! | variable | meaning |
//! |---|---|
//! | `SPINE_MEMORY_FILLINGS=small,large,instances` | fillings to run |
//! | `SPINE_MEMORY_STEPS=alone,restore` | steps that follow the filling |
//! | `SPINE_MEMORY_ROUTES='GET /v1/kv/,KV/Range'` | parts of the names of the routes that the steps read |
//! | `SPINE_MEMORY_LIMIT=512` | limit of a server, in MiB |
//! | `SPINE_MEMORY_PERCENT=5` | share of the filling and of the floods, for a quick run |
//! | `SPINE_MEMORY_SPARE=1` | a process that passes its limit is reported, and killed only at 4 GiB |
//! | `SPINE_BIN=FILE` | binary under test. One without `--memory-limit` gets the state that the limit should hold |

mod calls;
mod commands;
mod fill;
mod floods;
mod journal;
mod leases;
mod ledger;
mod lists;
#[expect(dead_code, reason = "only the test of tenants generates messages")]
#[path = "../tenants/messages.rs"]
mod messages;
mod plan;
mod reads;
mod recovery;
#[path = "../tenants/routes.rs"]
mod routes;
mod site;
mod watchdog;
mod wire;
#[expect(dead_code, reason = "only the test of tenants sends headers")]
#[path = "../tenants/words.rs"]
mod words;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{
    plan::{Filling, Plan},
    site::Site,
};

/// Part of a run that follows the filling.
struct Step {
    name: &'static str,
    run: fn(&mut Site),
}

const STEPS: [Step; 14] = [
    Step { name: "lists", run: lists::read_in_each_dialect },
    Step { name: "alone", run: reads::alone },
    Step { name: "crowds", run: reads::crowds },
    Step { name: "old-states", run: reads::hold_old_states },
    Step { name: "watches", run: floods::watches },
    Step { name: "long-values", run: floods::long_values },
    Step { name: "puts", run: floods::puts },
    Step { name: "connections", run: floods::connections },
    Step { name: "commands", run: commands::run_all },
    Step { name: "restore", run: recovery::restore },
    Step { name: "restart", run: recovery::restart },
    Step { name: "catch-up", run: recovery::catch_up },
    Step { name: "replace", run: recovery::replace },
    Step { name: "delete", run: fill::delete_keys },
];

#[test]
fn each_filling_stays_within_the_limits() {
    search(&Plan::from_environment());
}

#[test]
fn the_short_case_stays_within_the_limits() {
    search(&Plan::short());
}

fn search(plan: &Plan) {
    let results: Vec<_> = plan.fillings.iter().map(|filling| run(plan, *filling)).collect();
    let mut findings = Vec::new();
    for (table, found) in results {
        eprintln!("\n{table}");
        findings.extend(found);
    }
    assert!(findings.is_empty(), "findings:\n{}", findings.join("\n"));
}

/// Runs the steps on one filling until one can't go on. Returns the table of peaks and the findings.
fn run(plan: &Plan, filling: Filling) -> (String, Vec<String>) {
    let mut site = Site::new(plan, filling);
    let ended = catch_unwind(AssertUnwindSafe(|| {
        site.step("start", Site::start);
        site.step("fill", fill::fill);
        for step in STEPS.iter().filter(|step| plan.steps.contains(&step.name)) {
            site.step(step.name, |site| {
                (step.run)(site);
                lists::verify(site, site.next_server());
                leases::verify(site);
            });
        }
    }));
    if let Err(panic) = ended {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        if let Some(text) = text.or(panic.downcast_ref::<&str>().copied()) {
            site.journal.fail(text);
        }
    }
    site.end()
}
