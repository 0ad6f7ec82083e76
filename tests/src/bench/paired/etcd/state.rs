//! Cost of holding keys: memory with none, with many and after their deletion, and the time of a restart.
//!
//! Keys are loaded once for all pairs, by single puts. Transactions would be faster, but etcd keeps its last
//! thousands of entries in memory, whatever their size.

use std::{ops::Range, time::Instant};

use spine_etcd_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use spine_testbed::process::Signal;
use spine_tests::cluster::SERVERS;
use tokio::time::{sleep, sleep_until};

use super::{
    NAME,
    calls::{KeySet, revision},
    cluster::Cluster,
    credentials::User,
    cycles,
};
use crate::{
    BenchResult,
    paired::{
        ensure,
        figure::{Figure, Target},
        plan::Plan,
        step::{LONG_TURN_WITHIN, Step},
        turn::{self, IdleTargets, millis, within},
    },
};

pub(crate) const KEYS: KeySet = KeySet("keys");

pub(crate) async fn idle(step: &mut Step<'_>) -> BenchResult {
    let (clusters, time) = (Cluster::pair(step).await?, step.plan.turn * 2);
    sleep(time).await;
    let targets = IdleTargets { cpu: None, memory: Some(Target::MedianRatio(1.0)) };
    step.alternate("idle cluster", NAME, clusters, async |side| {
        turn::idle(&side.processes, time, targets).await
    })
    .await
}

pub(crate) async fn small(step: &mut Step<'_>) -> BenchResult {
    let keys = step.plan.keys / 10;
    let clusters = loaded(step, keys).await?;
    cycles::disk(step, &clusters, keys).await
}

pub(crate) async fn large(step: &mut Step<'_>) -> BenchResult {
    let keys = step.plan.keys;
    let [spine, _] = loaded(step, keys).await?;
    cycles::checkpoints(step, &spine, keys).await
}

/// Starts and loads both clusters, and measures their memory and restarts.
async fn loaded(step: &mut Step<'_>, keys: usize) -> BenchResult<[Cluster; 2]> {
    let (mut clusters, plan) = (Cluster::pair(step).await?, step.plan);
    step.pairs = plan.long_pairs;
    step.has_full_size = plan.keys == Plan::WHOLE.keys;
    // Each turn puts the last of the keys, so that it reads the memory of a server that has just written.
    // Overwriting would need a compaction, which maps etcd's whole database into its resident set.
    let each = (keys / 500).div_ceil(step.pairs);
    let first = keys.saturating_sub(each * step.pairs).max(1);
    for cluster in &clusters {
        load(cluster, plan, 0..first).await?;
    }
    let sides = clusters.each_ref().map(|cluster| (cluster, first));
    step.alternate(&format!("{keys} keys"), NAME, sides, async |(cluster, loaded)| {
        load(cluster, plan, *loaded..*loaded + each).await?;
        *loaded += each;
        let [now, peak] =
            [cluster.processes.mean(|it| it.rss_mib)?, cluster.processes.mean(|it| it.peak_mib)?];
        Ok(vec![
            Figure::cost("memory of a server", "MiB", now).target(Target::MedianRatio(1.0)),
            Figure::cost("peak memory of a server", "MiB", peak).target(Target::MedianRatio(1.3)),
        ])
    })
    .await?;
    let name = format!("{keys} keys, restart after kill -9");
    step.alternate(&name, NAME, clusters.each_mut(), async |side| restart(side).await).await?;
    Ok(clusters)
}

/// Puts keys by 1,000 clients on 100 connections to the leader, which is the fastest way for both sides.
async fn load(cluster: &Cluster, plan: &Plan, numbers: Range<usize>) -> BenchResult {
    let leader = cluster.leader().await?;
    let channels = cluster.channels(std::iter::repeat_n(leader, plan.clients(100))).await?;
    let clients = channels.iter().cycle().take(plan.clients(1_000));
    within(LONG_TURN_WITHIN, "the load", cluster.fill_by(clients, KEYS, numbers)).await?;
    drop(channels);
    cluster.processes.await_idle().await;
    Ok(())
}

async fn restart(cluster: &mut Cluster) -> BenchResult<Vec<Figure>> {
    let follower = (cluster.leader().await? + 1) % SERVERS;
    let before = cluster.channel(follower, User::Client).await?.count(KEYS).await?;
    cluster.processes.stop(follower, Signal::KILL).await?;
    let took = millis(cluster.restart(follower).await?);
    cluster.processes.await_idle().await;
    let memory = cluster.processes.usage(follower)?.rss_mib;
    let after = cluster.channel(follower, User::Client).await?.count(KEYS).await?;
    ensure(after == before, || format!("{after} keys of {before} after the restart"))?;
    Ok(vec![
        Figure::cost("time to a linearizable read", "ms", took).target(Target::MedianRatio(0.6)),
        Figure::cost("memory of the server", "MiB", memory).target(Target::MedianRatio(1.0)),
    ])
}

/// Measures the memory that Spine keeps after all keys are deleted and compacted. The clusters of all turns
/// wait at the same time.
pub(crate) async fn deletion(step: &mut Step<'_>) -> BenchResult {
    let (plan, keys) = (step.plan, step.plan.keys / 10);
    step.has_full_size = plan.keys == Plan::WHOLE.keys;
    let emptied = async || {
        let cluster = Cluster::of(step, &step.options.spine).await?;
        let empty = cluster.processes.mean(|usage| usage.rss_mib)?;
        load(&cluster, plan, 0..keys).await?;
        delete_all(&cluster, keys).await?;
        BenchResult::Ok((cluster, empty, Instant::now()))
    };
    let mut clusters = Vec::new();
    for _ in 0..plan.long_pairs {
        clusters.push(emptied().await?);
    }
    for (cluster, empty, deleted) in clusters {
        sleep_until((deleted + plan.given_back_within).into()).await;
        let kept = cluster.processes.mean(|usage| usage.rss_mib)? - empty;
        let figure = Figure::cost("memory of a server above an empty one", "MiB", kept);
        step.add_own(
            &format!("{keys} keys deleted and compacted"),
            vec![figure.target(Target::Median(30.0))],
        );
    }
    Ok(())
}

async fn delete_all(cluster: &Cluster, keys: usize) -> BenchResult {
    let (channel, all) = (cluster.channel(0, User::Root).await?, KEYS.range());
    let request = DeleteRangeRequest { key: all.key, range_end: all.range_end, prev_kv: false };
    let response: DeleteRangeResponse = channel.call("/etcdserverpb.KV/DeleteRange", &request).await?;
    ensure(usize::try_from(response.deleted)? == keys, || {
        format!("{keys} keys were deleted as {response:?}")
    })?;
    // The history of a deletion ends with a compaction at a later revision.
    let later = channel.put(&KeySet("later").put(0)).await?;
    ensure(later > revision(response.header)?, || "a put after the deletion has no later revision".into())?;
    channel.compact(later).await
}
