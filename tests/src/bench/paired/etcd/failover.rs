//! Gap in the writes when the leader is killed, or hands leadership over.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use futures::{StreamExt, stream::FuturesUnordered};
use spine_etcd_proto::etcdserverpb::MoveLeaderRequest;
use spine_testbed::process::Signal;
use spine_tests::cluster::SERVERS;
use tokio::time::{MissedTickBehavior, sleep};

use super::{
    NAME,
    calls::KeySet,
    cluster::{Cluster, SPINE_ELECTION},
    credentials::User,
    grpc::Channel,
};
use crate::{
    BenchResult,
    load::millis,
    paired::{
        ensure,
        figure::{Figure, Target},
        plan::Plan,
        step::Step,
    },
};

/// Intervals of the puts, and so the resolution of the gaps.
const KILL_INTERVAL: Duration = Duration::from_millis(5);
const HANDOVER_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) async fn measure(step: &mut Step<'_>) -> BenchResult {
    let plan = step.plan;
    step.pairs = plan.failover_pairs;
    let [mut spine, mut etcd] = Cluster::pair(step).await?;
    step.alternate("planned handover", NAME, [&spine, &etcd], async |side| hand_over(side, plan).await)
        .await?;
    let (name, target) = ("kill -9 of the leader, at defaults", Target::Median(400.0));
    step.alternate(name, NAME, [&mut spine, &mut etcd], async |side| kill(side, plan, target).await).await?;
    let (name, target) = ("kill -9 of the leader, at equal election settings", Target::Ratio(0.8));
    if !step.wants(name) {
        return Ok(());
    }
    drop(etcd);
    let mut etcd =
        Cluster::start(step.options, &step.options.peer_program, step.column, SPINE_ELECTION).await?;
    step.alternate(name, NAME, [&mut spine, &mut etcd], async |side| kill(side, plan, target).await).await
}

async fn kill(cluster: &mut Cluster, plan: &Plan, target: Target) -> BenchResult<Vec<Figure>> {
    // Timers of the last election run out meanwhile.
    sleep(plan.turn).await;
    let leader = cluster.leader().await?;
    let writer = cluster.channel(leader + 1, User::Client).await?;
    let gap = write_gap(&writer, KILL_INTERVAL, cluster.processes.stop(leader, Signal::KILL)).await?;
    cluster.restart(leader).await?;
    cluster.processes.await_idle().await;
    Ok(vec![gap.target(target)])
}

async fn hand_over(cluster: &Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    sleep(plan.turn).await;
    let leader = cluster.leader().await?;
    let successor = (leader + 1) % SERVERS;
    let request = MoveLeaderRequest { target_id: cluster.member_ids(successor).await?.own };
    let root = cluster.channel(leader, User::Root).await?;
    let writer = cluster.channel(leader + 2, User::Client).await?;
    let gap =
        write_gap(&writer, HANDOVER_INTERVAL, root.call("/etcdserverpb.Maintenance/MoveLeader", &request))
            .await?;
    ensure(cluster.leader().await? == successor, || "the chosen server hasn't become leader".into())?;
    Ok(vec![gap.target(Target::Own(20.0))])
}

/// Measures the longest time without an acknowledged put, from the start of `event` until a put that was sent
/// after its end is acknowledged.
///
/// Puts start at an interval, whether or not earlier ones are answered. etcd drops puts on their way to a
/// former leader, and a client that waited for those would measure its own timeout.
async fn write_gap(
    writer: &Channel,
    interval: Duration,
    event: impl Future<Output = BenchResult>,
) -> BenchResult<Figure> {
    let request = &KeySet("failover").put(0);
    writer.put(request).await?;
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut event, mut pending, mut is_over) = (pin!(event), FuturesUnordered::new(), false);
    let (mut acknowledged, mut gap) = (Instant::now(), Duration::ZERO);
    loop {
        tokio::select! {
            outcome = &mut event, if !is_over => {
                outcome?;
                is_over = true;
            }
            _ = ticks.tick() => pending.push(async move { writer.put(request).await.map(|_| is_over) }),
            Some(outcome) = pending.next() => {
                let Ok(was_sent_after) = outcome else { continue };
                gap = gap.max(acknowledged.elapsed());
                acknowledged = Instant::now();
                if was_sent_after {
                    return Ok(Figure::cost("write gap", "ms", millis(gap)));
                }
            }
        }
    }
}
