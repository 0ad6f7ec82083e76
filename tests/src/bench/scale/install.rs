//! A server that lost its disk joins a cluster with a million keys, while clients write.

use std::time::{Duration, Instant};

use spine_client::{Client, proto::Role};
use spine_tests::{cluster::SERVERS, wait};

use super::{
    BenchContext,
    callers::{Call, CallRate, Callers, figures},
    keys,
    said::ServerLog,
};
use crate::BenchResult;

/// Time limit for a server to catch up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_mins(3);
/// Timeout of a request to a server that may still be starting. The request is repeated.
const ASK_WITHIN: Duration = Duration::from_millis(500);
/// Time limit for all logs to be purged up to a checkpoint.
const CUT_WITHIN: Duration = Duration::from_mins(2);

pub(super) fn measure(context: &mut BenchContext<'_>) -> BenchResult {
    let filled = keys::fill(context)?;
    context.table.add("load keys, s", filled.time.as_secs_f64());
    if context.plan.needs_snapshot {
        cut_log(context)?;
    }
    let plan = context.plan;
    join(context, "steady", CallRate::PerSecond(plan.steady_rate))?;
    join(context, "flat out", CallRate::FlatOut)
}

/// Writes until each server has purged its log up to a checkpoint, so that an empty server needs a snapshot.
fn cut_log(context: &BenchContext<'_>) -> BenchResult {
    let plan = context.plan;
    let keys = plan.keys;
    let writers =
        context.writers(CallRate::FlatOut, plan.value_bytes, move |number| keys::any_key(number, keys));
    // The log is purged up to the older of two checkpoints.
    let is_cut = |said: &ServerLog| said.checkpoints >= 2;
    if context.server_logs().iter().all(is_cut) {
        return Ok(());
    }
    let calling = writers.start(context.runtime.handle())?;
    wait::until_true("each server has two checkpoints", CUT_WITHIN, || {
        context.server_logs().iter().all(is_cut)
    });
    calling.stop().map(drop)
}

/// Deletes the disk of a follower and lets the server join again, while clients write to the other servers.
fn join(context: &mut BenchContext<'_>, load: &str, pace: CallRate) -> BenchResult {
    let plan = context.plan;
    let (keys, leader, lost) = (plan.keys, context.cluster.leader(), context.follower());
    let others = (0..SERVERS).filter(|at| *at != lost);
    let others = others.map(|at| context.cluster.grpc(at)).collect();
    let writers = Callers::writers(others, plan.writers, pace, plan.value_bytes, move |number| {
        keys::any_key(number, keys)
    });
    let installed_before = installed(context).len();
    let calling = writers.start(context.runtime.handle())?;
    std::thread::sleep(plan.phase);
    let began = Instant::now();
    context.cluster.kill(lost);
    context.cluster.wipe(lost);
    context.cluster.spawn(lost);
    let client = impatient_client(context, lost)?;
    wait::until_true("the server has caught up", CAUGHT_UP_WITHIN, || {
        context.runtime.block_on(votes(&client))
    });
    let caught_up = Instant::now();
    std::thread::sleep(plan.phase);
    let puts = calling.stop()?;
    let phase_of = |put: &&Call| match put.due {
        due if due < began => "before",
        due if due < caught_up => "during",
        _ => "after",
    };
    for when in ["before", "during", "after"] {
        let figures = figures(puts.made.iter().filter(|put| phase_of(put) == when));
        for (name, percent) in [("p50", 50), ("p99", 99), ("longest", 100)] {
            context.table.add(format!("{load}: put {name} {when}, ms"), figures.percentile_ms(percent));
        }
    }
    let took = (caught_up - began).as_secs_f64();
    context.table.add(format!("{load}: join to caught up, s"), took);
    let installed = installed(context).split_off(installed_before);
    context.table.add(format!("{load}: snapshots installed"), keys::count(installed.len()));
    for (at, bytes) in installed {
        let after = at.saturating_duration_since(began).as_secs_f64();
        context.table.add(format!("{load}: join to snapshot durable, s"), after);
        context.table.add(format!("{load}: snapshot, MiB"), bytes / 1_048_576.0);
    }
    for (who, at) in [("leader", leader), ("server that joined", lost)] {
        let peak = context.usages()?.swap_remove(at).peak_mib;
        context.table.add(format!("{load}: greatest memory of the {who}, MiB"), peak);
    }
    Ok(())
}

/// Snapshots that were installed so far: time, and size in bytes.
fn installed(context: &BenchContext<'_>) -> Vec<(Instant, f64)> {
    let said = context.server_logs();
    let installed = said.iter().flat_map(|said| &said.installed);
    let mut installed: Vec<_> =
        installed.map(|it| (it.at, keys::count(usize::try_from(it.bytes).unwrap_or(usize::MAX)))).collect();
    installed.sort_by_key(|(at, _)| *at);
    installed
}

/// Client with a short deadline.
fn impatient_client(context: &BenchContext<'_>, at: usize) -> BenchResult<Client> {
    let _entered = context.runtime.enter();
    let builder = Client::builder(&context.cluster.grpc(at).to_string());
    Ok(builder.deadline(ASK_WITHIN).wait_for_server(false).build()?)
}

/// Returns whether a server is ready and a voter. It becomes a voter once it has caught up.
async fn votes(client: &Client) -> bool {
    let Ok(status) = client.members.server_status().await else {
        return false;
    };
    status.ready && matches!(status.role(), Role::Follower | Role::Leader)
}
