//! Benchmark of the most expensive accepted form of each command, and of the queries, in a state of 1,000,000
//! keys and 100,000 instances.
//!
//! `cargo run --release -p spine-core --example worst_cases` fills an entry with each form as the leader
//! does, and prints the time of [`State::apply`](spine_core::State::apply), the worst first. It needs 4 GB of
//! memory.
// A benchmark measures and prints. The bans on both are for the core itself.
#![allow(clippy::print_stdout, clippy::disallowed_types, clippy::disallowed_methods)]

mod commands;
mod fixture;
mod queries;

use std::time::{Duration, Instant};

use self::fixture::Fixture;

/// Number of runs of each case. The fastest counts.
const RUNS: usize = 3;
/// Number of cases that are listed as the worst.
const WORST: usize = 10;

fn main() {
    let fixture = Fixture::new(1_000_000);
    let mut entries = Vec::new();
    for case in commands::all(&fixture) {
        let (entry, steps) = case.entry();
        let time = fastest(|| {
            // The node keeps the published state while it makes the next.
            let mut state = case.state.clone();
            (fixture::apply(&mut state, &entry), state)
        });
        let requests = entry.requests.len();
        entries.push((time, format!("{} | {requests} | {steps}", case.name)));
    }
    print("entry | requests | counted steps", entries);
    let queries = queries::all(&fixture).into_iter();
    print("query", queries.map(|(name, ask)| (fastest(&*ask), name.into())).collect());
}

fn print(heading: &str, mut rows: Vec<(Duration, String)>) {
    rows.sort_unstable();
    println!("\n| {heading} | ms |");
    for (rank, (time, row)) in rows.iter().rev().enumerate() {
        if rank == WORST {
            println!("the others:");
        }
        println!("| {row} | {:.1} |", time.as_secs_f64() * 1e3);
    }
}

/// Shortest time of some runs, without the time in which other programs had the processor.
fn fastest<T>(run: impl Fn() -> T) -> Duration {
    let once = |_| {
        let (begin, waited) = (Instant::now(), time_waited());
        let _result = run();
        let waited = time_waited().saturating_sub(waited);
        begin.elapsed().saturating_sub(waited)
    };
    (0..RUNS).map(once).min().unwrap_or_default()
}

/// Time for which this thread has waited for a processor. It is 0 where the system doesn't tell.
fn time_waited() -> Duration {
    let numbers = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = numbers.split(' ').nth(1).and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}
