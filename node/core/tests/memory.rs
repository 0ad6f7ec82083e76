//! Memory that keys take. The test reads the resident memory of its process, so it is alone in its program.
#![cfg(target_os = "linux")]

use bytes::Bytes;
use spine_core::{
    Command, Entry, Guard, Put, Repeat, Request, State, Time, WallTime,
    snapshot::{self, Header, Restore},
};

const KEYS: u64 = 16_000;
const KEY_BYTES: usize = 24;
const VALUE_BYTES: usize = 256;
/// Greatest cost of a version beside its key and value, in bytes: its row, its place in the table or in the
/// history, its revision, and its event, which takes about 70 as long as the change log has it. The figure
/// includes the headers and gaps of the system's allocator.
const OVERHEAD_MAX: u64 = 235;

#[test]
fn a_key_costs_little_more_than_its_bytes() {
    let scattered = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    // The first use of the code and of the allocator takes memory, too.
    let warm = restored(&filled((0..1_000).map(scattered)));
    // All states stay, so that none is built in the memory of another.
    let (ascending, of_ascending) = measured(|| filled(0..KEYS));
    let (random, of_random) = measured(|| filled((0..KEYS).map(scattered)));
    let (rewritten, of_rewritten) = measured(|| filled((0..KEYS).map(|number| scattered(number % 4_000))));
    let (random_again, of_random_again) = measured(|| restored(&random));
    let (rewritten_again, of_rewritten_again) = measured(|| restored(&rewritten));
    let overheads = [
        ("ascending", of_ascending),
        ("random", of_random),
        ("rewritten", of_rewritten),
        ("random, restored", of_random_again),
        ("rewritten, restored", of_rewritten_again),
    ];
    assert!(overheads.iter().all(|(_, bytes)| *bytes <= OVERHEAD_MAX), "{overheads:?}");
    drop((warm, ascending, random_again, rewritten_again));
}

/// Builds a state with [`KEYS`] versions. Also returns the bytes that each takes beside its key and value.
fn measured(build: impl FnOnce() -> State) -> (State, u64) {
    let before = resident_bytes();
    let state = build();
    assert_eq!(state.changes().len() as u64, KEYS);
    let each = resident_bytes().saturating_sub(before) / KEYS;
    (state, each.saturating_sub((KEY_BYTES + VALUE_BYTES) as u64))
}

fn resident_bytes() -> u64 {
    let memory = std::fs::read_to_string("/proc/self/smaps_rollup").expect("Linux has it");
    let line = memory.lines().find_map(|line| line.strip_prefix("Anonymous:")).expect("it has the line");
    line.trim_end_matches("kB").trim().parse::<u64>().expect("it is a number") << 10
}

/// Puts the keys with these numbers. A reader holds the state before each entry, as on a server.
fn filled(numbers: impl Iterator<Item = u64>) -> State {
    let mut state = State::new().with_newest_rules();
    let mut puts = numbers.map(put).peekable();
    while puts.peek().is_some() {
        let published = state.clone();
        state.apply(&Entry { time: Time(0), wall: WallTime(0), requests: puts.by_ref().take(8).collect() });
        drop(published);
    }
    state
}

/// Put whose key and value are parts of a larger buffer, as those of a decoded message are.
fn put(number: u64) -> Request {
    let mut message = format!("registry{number:016x}").into_bytes();
    message.resize(2 * VALUE_BYTES, 7);
    let message = Bytes::from(message);
    Request::internal(Command::Put(Put {
        key: message.slice(..KEY_BYTES),
        value: message.slice(VALUE_BYTES..),
        flags: 0,
        lease: None,
        guard: Guard::Always,
        repeat: Repeat::Write,
    }))
}

fn restored(state: &State) -> State {
    let mut restore = Restore::new(Header::of(state)).expect("this release wrote it");
    for chunk in snapshot::chunks(state) {
        restore.push(&chunk).expect("the chunk is intact");
    }
    restore.finish().expect("the snapshot is complete")
}
