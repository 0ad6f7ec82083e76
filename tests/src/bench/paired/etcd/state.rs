//! Cost of holding keys: memory with none, with many and after their deletion, and the time of a restart.
//!
//! Keys are loaded once for all pairs, by single puts. Transactions would be faster, but etcd keeps its last
//! thousands of entries in memory, whatever their size.

use std::time::Instant;

use spine_etcd_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use spine_testbed::process::Signal;
use spine_tests::cluster::SERVERS;
use tokio::time::sleep_until;

use super::{
    NAME,
    calls::{KeySet, revision},
    cluster::Cluster,
    credentials::User,
    cycles,
};
use crate::{
    BenchResult,
    load::millis,
    paired::{
        ensure,
        figure::{Figure, Target},
        idle::{self, IdleTargets},
        plan::Plan,
        step::{LONG_TURN_WITHIN, Step},
        turn::within,
    },
};

pub(crate) const KEYS: KeySet = KeySet("keys");

pub(crate) async fn idle(step: &mut Step<'_>) -> BenchResult {
    let [spine, etcd] = Cluster::pair(step).await?;
    let targets = IdleTargets { memory: Some(Target::MedianRatio(1.0)), ..IdleTargets::default() };
    idle::empty(step, [&spine.processes, &etcd.processes], targets).await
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
    let targets = IdleTargets {
        cpu: None,
        memory: Some(Target::MedianRatio(1.0)),
        peak: Some(Target::MedianRatio(1.3)),
    };
    let (mut restarts, mut memory) = ([vec![], vec![]], [vec![], vec![]]);
    for (side, cluster) in clusters.iter_mut().enumerate() {
        load(cluster, plan, keys).await?;
        // Under load a server has the longest log to replay. The memory is that of the other two servers.
        restarts[side].push(restart(cluster).await?);
        memory[side] = idle::after_load(step, &cluster.processes, targets).await?;
    }
    step.add_pairs(&format!("{keys} keys"), memory);
    step.add_pairs(&format!("{keys} keys, restart after kill -9 right after the load"), restarts);
    let name = format!("{keys} keys, restart after kill -9 at rest");
    // Each side rests during the other's turn, too.
    let sides = clusters.each_mut().map(|cluster| (cluster, Instant::now()));
    step.alternate(&name, NAME, sides, async |(cluster, rested)| {
        sleep_until((*rested).into()).await;
        cluster.processes.await_idle().await;
        let figures = restart(cluster).await?;
        *rested = Instant::now() + plan.rest;
        Ok(figures)
    })
    .await?;
    Ok(clusters)
}

/// Puts keys by 1,000 clients on 100 connections to the leader, which is the fastest way for both sides.
async fn load(cluster: &Cluster, plan: &Plan, keys: usize) -> BenchResult {
    let leader = cluster.leader().await?;
    let channels = cluster.channels(std::iter::repeat_n(leader, plan.clients(100))).await?;
    let clients = channels.iter().cycle().take(plan.clients(1_000));
    within(LONG_TURN_WITHIN, "the load", cluster.fill_by(clients, KEYS, 0..keys)).await.map(drop)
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
        load(&cluster, plan, keys).await?;
        cluster.processes.await_idle().await;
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
