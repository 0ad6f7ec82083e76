//! Memory and processor time of servers without clients.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{
    figure::{Figure, Target},
    float,
    processes::Processes,
    step::Step,
};
use crate::BenchResult;

/// Targets for servers without clients.
#[derive(Clone, Copy, Default)]
pub(crate) struct IdleTargets {
    pub(crate) cpu: Option<Target>,
    pub(crate) memory: Option<Target>,
    pub(crate) peak: Option<Target>,
}

/// Measures two clusters that have just started.
pub(crate) async fn empty(step: &mut Step<'_>, sides: [&Processes; 2], targets: IdleTargets) -> BenchResult {
    let (peer, time) = (step.options.peer.name(), step.plan.turn * 2);
    sleep(time).await;
    step.alternate("idle cluster", peer, sides, async |side| turn(side, time, targets).await).await
}

/// Takes all turns of one side, whose load has just ended. If the sides alternated, the one that was loaded
/// first would have had the time of the other's load to give memory back.
pub(crate) async fn after_load(
    step: &Step<'_>,
    side: &Processes,
    targets: IdleTargets,
) -> BenchResult<Vec<Vec<Figure>>> {
    // The first rest may end with a checkpoint, whose memory is given back in the second.
    side.await_rest().await;
    side.await_rest().await;
    let mut turns = Vec::new();
    for _ in 0..step.pairs {
        turns.push(turn(side, step.plan.turn / 2, targets).await?);
    }
    Ok(turns)
}

async fn turn(side: &Processes, time: Duration, targets: IdleTargets) -> BenchResult<Vec<Figure>> {
    let (began, before) = (Instant::now(), side.threads());
    sleep(time).await;
    let (seconds, used) = (began.elapsed().as_secs_f64(), side.threads().since(&before));
    Ok(vec![
        Figure::cost("memory of a server", "MiB", side.mean(|usage| usage.rss_mib)?).target(targets.memory),
        Figure::cost("peak memory of a server", "MiB", side.mean(|usage| usage.peak_mib)?)
            .target(targets.peak),
        Figure::cost("anonymous memory of a server", "MiB", side.mean(|usage| usage.anonymous_mib)?),
        Figure::cost("CPU of all servers", "% of a core", used.time.as_secs_f64() * 100.0 / seconds)
            .target(targets.cpu),
        Figure::cost("thread wakeups", "1/s", float(used.wakeups) / seconds),
    ])
}
