//! Benchmark of deletions of many keys: measures the delay that a deletion causes for the entries after it.
//!
//! `cargo run --release -p spine-core --example delete_bench` deletes ranges of several sizes from a state
//! with twice as many keys, and publishes the state after each entry as the node does. It prints the time of
//! the deletion itself, and of the slowest entry that archives its keys afterwards. Times are processor
//! times, so other programs don't count.
// A benchmark measures and prints. The bans on both are for the core itself.
#![allow(clippy::print_stdout, clippy::disallowed_types, clippy::disallowed_methods)]

use std::time::Duration;

use bytes::Bytes;
use spine_core::{
    Command, Delete, Entry, Guard, KeyRange, LeaseGrant, LeaseId, Put, Repeat, Request, State, Time, Ttl,
    WallTime,
};

const ENTRY_REQUESTS: u64 = 64;
const RUNS: usize = 3;

fn main() {
    println!("milliseconds, best of {RUNS} runs");
    println!("   keys  leased    deletion  publication   after it  entries");
    for (keys, leased) in [(10_000, false), (50_000, false), (100_000, false), (100_000, true)] {
        let runs: Vec<_> = (0..RUNS).map(|_| measure(keys, leased)).collect();
        let best = runs.iter().min_by_key(|run| run.deletion).expect("some runs");
        println!(
            "{keys:>7} {leased:>7} {:>11.1} {:>12.1} {:>10.1} {:>8}",
            millis(best.deletion),
            millis(best.publication),
            millis(best.after),
            best.entries
        );
    }
}

struct Run {
    /// Time to apply the deletion.
    deletion: Duration,
    /// Time to publish the state after the deletion, and to drop the previous one.
    publication: Duration,
    /// Time of the slowest entry with 64 puts after the deletion, including its publication.
    after: Duration,
    /// Number of entries until all rows were archived and the change log had dropped the deletion.
    entries: usize,
}

fn measure(keys: u64, leased: bool) -> Run {
    let mut state = filled(keys, leased);
    let mut published = state.clone();

    let begin = spent();
    let batch = state.apply(&entry([Command::Delete(Delete {
        range: KeyRange::prefix("gone/".into()),
        guard: Guard::Always,
    })]));
    let deletion = spent().saturating_sub(begin);
    assert_eq!(state.kv().len() as u64, keys);
    let deleted = state.index();
    let begin = spent();
    drop(std::mem::replace(&mut published, state.clone()));
    drop(batch);
    let publication = spent().saturating_sub(begin);

    let (mut after, mut entries) = (Duration::ZERO, 0);
    // Runs until all rows are archived and the change log has dropped the deletion.
    for number in 0.. {
        if state.kv().is_swept() && state.changes().oldest() > deleted {
            break;
        }
        let numbers = number * ENTRY_REQUESTS..(number + 1) * ENTRY_REQUESTS;
        let puts = entry(numbers.map(|number| put("kept/", number % keys, None)));
        let begin = spent();
        state.apply(&puts);
        drop(std::mem::replace(&mut published, state.clone()));
        after = after.max(spent().saturating_sub(begin));
        entries += 1;
    }
    Run { deletion, publication, after, entries }
}

/// Creates a state with this number of keys to delete, and as many others.
fn filled(keys: u64, leased: bool) -> State {
    let mut state = State::new().with_newest_rules();
    for first in (0..keys).step_by(usize::try_from(ENTRY_REQUESTS).expect("it is small")) {
        let numbers = first..keys.min(first + ENTRY_REQUESTS);
        let grants = numbers
            .clone()
            .filter(|_| leased)
            .map(|number| Command::LeaseGrant(LeaseGrant { id: lease(number), ttl: Ttl::seconds(60) }));
        state.apply(&entry(grants));
        let gone = numbers.clone().map(|number| put("gone/", number, leased.then(|| lease(number))));
        state.apply(&entry(gone));
        state.apply(&entry(numbers.map(|number| put("kept/", number, None))));
    }
    state
}

fn entry(commands: impl IntoIterator<Item = Command>) -> Entry {
    Entry {
        time: Time(0),
        wall: WallTime(0),
        requests: commands.into_iter().map(Request::internal).collect(),
    }
}

fn put(prefix: &str, number: u64, lease: Option<LeaseId>) -> Command {
    Command::Put(Put {
        key: format!("{prefix}{:016x}", scatter(number)).into(),
        value: Bytes::from(vec![7; 256]),
        flags: 0,
        lease,
        guard: Guard::Always,
        repeat: Repeat::Write,
    })
}

fn lease(number: u64) -> LeaseId {
    LeaseId(scatter(number + 1).into())
}

/// Returns a number far from those of its neighbours (Knuth's multiplicative hash).
fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(31)
}

/// Processor time that this thread has used.
fn spent() -> Duration {
    // The kernel updates the figure when the thread yields.
    std::thread::yield_now();
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux tells a thread's time");
    let nanos = times.split(' ').next().and_then(|first| first.parse().ok());
    Duration::from_nanos(nanos.expect("the first figure is nanoseconds"))
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
