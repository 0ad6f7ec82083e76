//! Puts at a steady interval, which show how other work delays writes.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream::FuturesUnordered};
use tokio::time::MissedTickBehavior;

use super::{calls::KeySet, grpc::Channel};
use crate::{BenchResult, paired::turn::Calls};

const INTERVAL: Duration = Duration::from_millis(5);

/// Starts a put at a steady interval while `work` runs, whether or not earlier ones are answered. So a stall
/// shows in every put that it delays.
pub(crate) async fn puts_during<T>(
    channel: &Channel,
    work: impl Future<Output = BenchResult<T>>,
) -> BenchResult<(T, Calls)> {
    let put = async |number: usize| {
        let sent = Instant::now();
        channel.put(&KeySet("steady").put(number % 100)).await?;
        BenchResult::Ok(sent..Instant::now())
    };
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut work, mut pending, mut calls) = (pin!(work), FuturesUnordered::from_iter([put(0)]), Vec::new());
    let outcome = loop {
        tokio::select! {
            biased;
            Some(call) = pending.next() => calls.push(call?),
            _ = ticks.tick() => pending.push(put(calls.len() + pending.len())),
            outcome = &mut work => break outcome?,
        }
    };
    calls.extend(pending.try_collect::<Vec<_>>().await?);
    Ok((outcome, Calls(calls)))
}

/// Returns the p99 of steady puts without other work.
pub(crate) async fn put_p99_at_rest(channel: &Channel, time: Duration) -> BenchResult<f64> {
    let rest = async {
        tokio::time::sleep(time).await;
        Ok(())
    };
    Ok(puts_during(channel, rest).await?.1.latency_ms(990))
}
