//! A million keys: written as fast as possible, with the checkpoints that this causes; a checkpoint of all
//! keys under a steady load; restarts; and one log entry that deletes all keys.

use std::time::{Duration, Instant};

use spine_client::KeyRange;
use spine_tests::{cluster::SERVERS, wait};

use super::{
    BenchContext,
    callers::{Call, CallRate, Callers, Calls, figures},
    said::{Checkpoint, ServerLog},
};
use crate::BenchResult;

const PREFIX: &str = "keys/";
/// Time limit for the checkpoint that a steady load makes due.
const CHECKPOINT_WITHIN: Duration = Duration::from_mins(3);
/// Number of writers that measure how long other clients wait.
const PROBES: usize = 64;
const PROBES_PER_SECOND: u32 = 100;

pub(super) fn measure(context: &mut BenchContext<'_>) -> BenchResult {
    flat_out(context)?;
    if context.plan.checkpoint_bytes > 0 {
        steady(context)?;
    }
    restart(context)?;
    delete(context)
}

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

fn flat_out(context: &mut BenchContext<'_>) -> BenchResult {
    let before = context.cpu_seconds()?;
    let puts = fill(context)?;
    let cpu_seconds = context.cpu_seconds()? - before;
    let all = puts.figures();
    let table = &mut context.table;
    table.add("flat out: puts/s", all.rate());
    table.add("flat out: put p50, ms", all.percentile_ms(50));
    table.add("flat out: put p99, ms", all.percentile_ms(99));
    table.add("flat out: longest put, ms", all.percentile_ms(100));
    table.add("flat out: CPU of all servers a put, us", cpu_seconds * 1e6 / all.count());
    context.add_memory("with all keys")?;
    let said = context.server_logs();
    for said in &said {
        context.table.add("checkpoints of a server", count(said.checkpoints.len()));
    }
    let installed = said.iter().map(|said| said.installed.len()).sum();
    context.table.add("snapshots installed", count(installed));
    beside_checkpoints(context, "flat out", &puts, &checkpoints(&said));
    Ok(())
}

/// Writes at a steady rate until every server has written a checkpoint of all keys meanwhile.
fn steady(context: &mut BenchContext<'_>) -> BenchResult {
    let (keys, rate) = (context.plan.keys, context.plan.steady_rate);
    let writers = context.writers(CallRate::PerSecond(rate), context.plan.checkpoint_bytes, move |number| {
        any_key(number, keys)
    });
    let (began, calling) = (Instant::now(), writers.start(context.runtime.handle())?);
    let of_now = |checkpoint: &&Checkpoint| checkpoint.began > began;
    wait::until_true("each server writes a checkpoint", CHECKPOINT_WITHIN, || {
        let said = context.server_logs();
        said.iter().all(|said| said.checkpoints.iter().any(|it| of_now(&it)))
    });
    std::thread::sleep(context.plan.phase);
    let puts = calling.stop()?;
    let checkpoints = checkpoints(&context.server_logs());
    let checkpoints: Vec<_> = checkpoints.iter().filter(of_now).copied().collect();
    for checkpoint in &checkpoints {
        context.table.add("checkpoint of all keys, s", checkpoint.took.as_secs_f64());
    }
    beside_checkpoints(context, "steady", &puts, &checkpoints);
    Ok(())
}

fn checkpoints(said: &[ServerLog]) -> Vec<Checkpoint> {
    said.iter().flat_map(|said| said.checkpoints.clone()).collect()
}

/// Adds the latencies of the puts during checkpoints, and of all other puts.
fn beside_checkpoints(context: &mut BenchContext<'_>, what: &str, puts: &Calls, checkpoints: &[Checkpoint]) {
    let beside = |put: &&Call| {
        let mut checkpoints = checkpoints.iter();
        checkpoints.any(|checkpoint| put.meets(checkpoint.began, checkpoint.ended()))
    };
    let (beside, otherwise): (Vec<_>, Vec<_>) = puts.made.iter().partition(beside);
    for (when, puts) in [("while a checkpoint is written", beside), ("otherwise", otherwise)] {
        let figures = figures(puts);
        if figures.is_empty() {
            continue;
        }
        for percent in [50, 99] {
            context.table.add(format!("{what}: put p{percent} {when}, ms"), figures.percentile_ms(percent));
        }
    }
}

fn restart(context: &mut BenchContext<'_>) -> BenchResult {
    let at = context.follower();
    let began = Instant::now();
    context.cluster.ask_to_stop(at);
    context.cluster.await_stopped(at);
    context.table.add("orderly stop, s", began.elapsed().as_secs_f64());
    let again = |context: &mut BenchContext<'_>| {
        let began = Instant::now();
        context.cluster.spawn(at);
        context.cluster.await_ready(at);
        began.elapsed().as_secs_f64()
    };
    let ready = again(context);
    context.table.add("restart after SIGTERM to ready, s", ready);
    context.cluster.kill(at);
    let ready = again(context);
    context.table.add("restart after kill -9 to ready, s", ready);
    let usage = context.usages()?.swap_remove(at);
    context.table.add("memory after restart, MiB", usage.rss_mib);
    Ok(())
}

/// Deletes all keys by one log entry. Other clients' puts wait behind it.
fn delete(context: &mut BenchContext<'_>) -> BenchResult {
    let client = context.client(context.cluster.leader())?;
    let all = || KeyRange::Prefix(PREFIX.into());
    let found = context.runtime.block_on(client.kv.count(all()))?;
    if found != context.plan.keys as u64 {
        return Err(format!("{found} keys of {}", context.plan.keys).into());
    }
    let took = beside_probes(context, "range delete", async { client.kv.delete(all()).await.map(drop) })?;
    context.table.add("range delete of all keys, s", took.as_secs_f64());
    let left = context.runtime.block_on(client.kv.count(all()))?;
    if left != 0 {
        return Err(format!("{left} keys are left").into());
    }
    Ok(())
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
