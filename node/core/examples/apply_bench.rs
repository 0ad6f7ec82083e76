//! Benchmark of puts in [`State::apply`]: values of 256 bytes under random keys, 64 requests in an entry.
//!
//! `cargo run --release -p spine-core --example apply_bench` prints the microseconds for each put, of new
//! keys and of existing ones. It measures with and without a clone of the state held after each entry, as the
//! node publishes it, and with an audit record for each put.
// A benchmark measures and prints. The bans on both are for the core itself.
#![allow(clippy::print_stdout, clippy::cast_precision_loss)]
#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

use std::time::Instant;

use bytes::Bytes;
use spine_core::{
    Command, Entry, GovernanceChange, GovernanceUpdate, Guard, Put, Repeat, Request, State, Time, WallTime,
    access::{AccessSettings, Mode},
};

const KEYS: u64 = 100_000;
const ENTRY_REQUESTS: usize = 64;
const ROUNDS: u32 = 4;

fn main() {
    let mut state = State::new().with_newest_rules();
    let keys: Vec<_> = (0..KEYS).map(key).collect();
    println!("new keys: {:.2} us", measure(&mut state, &keys, false));
    for round in 1..ROUNDS {
        // Each round has another order.
        let keys: Vec<_> = (0..KEYS).map(|n| key(scatter(n + u64::from(round)) % KEYS)).collect();
        println!("old keys: {:.2} us", measure(&mut state, &keys, false));
    }
    let keys: Vec<_> = (0..KEYS).map(|n| key(scatter(n) % KEYS)).collect();
    println!("old keys, published: {:.2} us", measure(&mut state, &keys, true));
    govern(&mut state);
    println!("old keys, recorded: {:.2} us", measure(&mut state, &keys, false));
    println!("{} bytes of state, digest {:032x}", state.bytes(), state.digest());
}

/// Switches to the mode `writes`, in which each write gets an audit record.
fn govern(state: &mut State) {
    let mut settings = AccessSettings::default();
    settings.mode = Mode::Writes;
    let change = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
    let requests = vec![Request::internal(Command::Governance(Box::new(change)))];
    state.apply(&Entry { time: Time(0), wall: WallTime(0), requests });
}

/// Puts each key once. Returns the microseconds for each put.
fn measure(state: &mut State, keys: &[Bytes], publish: bool) -> f64 {
    let entries: Vec<_> = keys.chunks(ENTRY_REQUESTS).map(entry).collect();
    let mut published = None;
    let begin = Instant::now();
    for entry in &entries {
        let batch = state.apply(entry);
        assert!(batch.applied.iter().all(|applied| applied.result.is_ok()));
        if publish {
            published = Some(state.clone());
        }
    }
    let spent = begin.elapsed();
    drop(published);
    spent.as_secs_f64() * 1e6 / keys.len() as f64
}

fn entry(keys: &[Bytes]) -> Entry {
    let put = |key: &Bytes| {
        Request::internal(Command::Put(Put {
            key: key.clone(),
            value: Bytes::from(vec![7; 256]),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Write,
        }))
    };
    Entry { time: Time(0), wall: WallTime(0), requests: keys.iter().map(put).collect() }
}

fn key(number: u64) -> Bytes {
    format!("registry/{:016x}", scatter(number)).into()
}

/// Returns a number far from those of its neighbours (Knuth's multiplicative hash).
fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(31)
}
