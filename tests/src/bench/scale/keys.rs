//! Keys that fill a large state, and puts that show how long other work makes clients wait.

use std::time::{Duration, Instant};

use spine_tests::cluster::SERVERS;

use super::{
    BenchContext,
    callers::{CallRate, Callers, Calls},
};
use crate::BenchResult;

const PREFIX: &str = "keys/";
/// Number of writers that measure how long other clients wait.
const PROBES: usize = 64;
const PROBES_PER_SECOND: u32 = 100;

/// Puts every key once, then overwrites some of them.
pub(super) fn fill(context: &BenchContext<'_>) -> BenchResult<Calls> {
    let keys = context.plan.keys;
    let writers = context.writers(CallRate::FlatOut, context.plan.value_bytes, move |number| {
        key(if number < keys { number } else { scattered(number, keys) })
    });
    writers.make(context.runtime.handle(), keys + context.plan.overwritten)
}

/// Key of a number.
fn key(number: usize) -> String {
    format!("{PREFIX}{number:09}")
}

/// Existing key. Consecutive numbers give keys that are far apart.
pub(super) fn any_key(number: usize, keys: usize) -> String {
    key(scattered(number, keys))
}

fn scattered(number: usize, keys: usize) -> usize {
    number.wrapping_mul(7_368_787) % keys
}

/// Runs `work` while other clients put keys, and adds the longest latency of their puts. Returns the duration
/// of `work`.
pub(super) fn beside_probes(
    context: &mut BenchContext<'_>,
    what: &str,
    work: impl Future<Output = spine_client::Result<()>>,
) -> BenchResult<Duration> {
    let pace = CallRate::PerSecond(PROBES_PER_SECOND);
    let probes = Callers::writers(context.servers(), PROBES, pace, 100, |number| {
        format!("probe/{}", number % SERVERS)
    });
    let probing = probes.start(context.runtime.handle())?;
    std::thread::sleep(context.plan.phase / 2);
    let began = Instant::now();
    context.runtime.block_on(work)?;
    let took = began.elapsed();
    std::thread::sleep(context.plan.phase / 2);
    let longest = probing.stop()?.figures().percentile_ms(100);
    context.table.add(format!("{what}: longest put beside it, ms"), longest);
    Ok(took)
}

#[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
pub(super) fn count(number: usize) -> f64 {
    number as f64
}
