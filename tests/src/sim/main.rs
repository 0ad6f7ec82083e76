//! Simulation of the whole node: `Node::start` with a [`World`](spine_node::World) on turmoil, clients that
//! use its API, faults drawn from a seed, and checks that don't use the node's own code.
//!
//! `sim --seed N` simulates one seed in this process. `sim --seeds A..B` simulates each seed in a process of
//! its own, as many at a time as there are cores. A seed decides everything: it is enough to reproduce a
//! failure, and `--trace` shows the events that led to it.
//!
//! - `plan`: decisions of a seed. `node`: a node as a host, on a machine of [`world`]. `client`: the clients.
//! - `faults`: fault injection. `life`: membership changes. `scenario`: phases of a simulation. `invariants`,
//!   `config`: checks after every step.
//! - `revocation`: credentials that are revoked while clients write with them.
//! - `history`, `audit`, `oracle`: the clients' observations, the true history, and the comparison of the
//!   two.
//!
//! Conditions for repeatable simulations: `node/decisions/0004`.

mod audit;
mod client;
mod config;
mod cost;
mod faults;
mod fleet;
mod history;
mod invariants;
mod leaderless;
mod life;
mod many;
mod node;
mod options;
mod oracle;
mod plan;
mod revocation;
mod scenario;
mod watchdog;

use std::process::ExitCode;

use spine_tests::{trace::Trace, world};

use crate::{
    cost::Cost,
    options::{Options, Seeds},
    plan::Plan,
    watchdog::Steps,
};

/// Exit code for a simulation that doesn't count, because too little happened in it.
const VOID: u8 = 3;

fn main() -> ExitCode {
    if !cfg!(tokio_unstable) {
        eprintln!("sim: built without --cfg tokio_unstable, so nothing would repeat; run `cargo x sim`");
        return ExitCode::FAILURE;
    }
    let options = match Options::read(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("sim: {error}\n{}", options::USAGE);
            return ExitCode::from(2);
        }
    };
    match &options.seeds {
        Seeds::One(seed) => one(*seed, &options),
        Seeds::Many(seeds) => many::run(seeds.clone(), &options),
    }
}

fn one(seed: u64, options: &Options) -> ExitCode {
    if options.trace {
        options::show_events();
    }
    let plan = Plan::draw(seed, options.nodes, options.length, options.life);
    let trace = match Trace::new(options.trace_file.as_deref()) {
        Ok(trace) => trace,
        Err(error) => {
            eprintln!("sim: the trace can't be written: {error}");
            return ExitCode::FAILURE;
        }
    };
    let steps = Steps::default();
    let again = options.again(seed);
    steps.watch(move |step| {
        println!("seed {seed} FAILED it hangs in step {step}: a task loops without waiting");
        println!("seed {seed} again: cargo x sim {again} --trace");
        std::process::exit(1);
    });
    match scenario::run(plan, &trace, &steps) {
        Ok(report) => {
            println!("{report}{}", Cost::so_far(report.simulated).line());
            match report.void {
                None => ExitCode::SUCCESS,
                Some(why) => {
                    println!("seed {seed} VOID: {why}");
                    ExitCode::from(VOID)
                }
            }
        }
        Err(what) => {
            println!("seed {seed} FAILED {what}");
            println!("seed {seed} again: cargo x sim {} --trace", options.again(seed));
            ExitCode::FAILURE
        }
    }
}
