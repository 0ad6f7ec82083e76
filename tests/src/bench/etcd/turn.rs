//! Loads of one turn. All clients are futures of one task, on one thread.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    pin::pin,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream::FuturesUnordered};
use tokio::time::MissedTickBehavior;

use super::{
    calls::KeySet,
    figure::{Figure, Target},
    float,
    grpc::Channel,
    processes::Processes,
};
use crate::{BenchResult, server::Usage};

/// Endings of the names of rows that the plots show.
pub(super) const THROUGHPUT: &str = "throughput";
pub(super) const P50: &str = "p50";
pub(super) const P99: &str = "p99";
/// Interval of the puts that show how other work delays writes.
const STEADY_INTERVAL: Duration = Duration::from_millis(5);

/// Start and end of each call, in the order of their ends.
#[derive(Default)]
pub(super) struct Calls(pub(super) Vec<Range<Instant>>);

impl Calls {
    /// Time from the first start to the last end.
    pub(super) fn seconds(&self) -> f64 {
        let first = self.0.iter().map(|call| call.start).min();
        first.zip(self.0.last()).map_or(f64::NAN, |(first, last)| (last.end - first).as_secs_f64())
    }

    /// Latency that this many calls of a thousand don't exceed. NaN if there are no calls.
    pub(super) fn latency_ms(&self, per_mille: usize) -> f64 {
        let mut latencies: Vec<_> = self.0.iter().map(|call| call.end - call.start).collect();
        let rank = (latencies.len() * per_mille).div_ceil(1000).checked_sub(1);
        rank.map_or(f64::NAN, |rank| millis(*latencies.select_nth_unstable(rank).1))
    }
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Targets for the figures of a turn, as ratios to the peer.
#[derive(Clone, Copy)]
pub(super) struct Targets {
    pub(super) throughput: Option<f64>,
    pub(super) p50: Option<f64>,
    pub(super) p99: Option<f64>,
    pub(super) cpu: Option<f64>,
}

impl Targets {
    pub(super) const NONE: Self = Self { throughput: None, p50: None, p99: None, cpu: None };

    pub(super) const fn throughput(ratio: f64) -> Self {
        Self { throughput: Some(ratio), ..Self::NONE }
    }
}

/// Processor times at the start of a turn.
pub(super) struct Meter<'a> {
    processes: &'a Processes,
    servers: f64,
    generator: f64,
}

impl<'a> Meter<'a> {
    pub(super) fn start(processes: &'a Processes) -> BenchResult<Self> {
        Ok(Self {
            processes,
            servers: processes.cpu_seconds()?,
            generator: Usage::of(std::process::id())?.cpu_seconds,
        })
    }

    /// Waits until the servers are idle, and returns the figures of the turn. `operations` includes the
    /// warm-up, as the processor time does.
    pub(super) async fn finish(
        self,
        calls: &Calls,
        rate: f64,
        operations: usize,
        targets: Targets,
    ) -> BenchResult<Vec<Figure>> {
        let generator = Usage::of(std::process::id())?.cpu_seconds - self.generator;
        self.processes.await_idle().await;
        let servers = self.processes.cpu_seconds()? - self.servers;
        let each = |seconds: f64| seconds * 1e6 / float(operations);
        Ok(vec![
            Figure::rate(THROUGHPUT, rate).target(targets.throughput.map(Target::Ratio)),
            Figure::cost(P50, "ms", calls.latency_ms(500)).target(targets.p50.map(Target::Ratio)),
            Figure::cost(P99, "ms", calls.latency_ms(990)).target(targets.p99.map(Target::Ratio)),
            Figure::cost("p99.9", "ms", calls.latency_ms(999)),
            Figure::cost("server CPU", "us/op", each(servers)).target(targets.cpu.map(Target::Ratio)),
            Figure::cost("generator CPU", "us/op", each(generator)),
        ])
    }
}

/// Clients of one side. Each makes its next call when the last one is answered.
pub(super) struct Clients<'a, C> {
    processes: &'a Processes,
    states: Vec<C>,
    /// Number of calls in all turns so far.
    made: Cell<usize>,
}

impl<'a, C> Clients<'a, C> {
    pub(super) fn new(processes: &'a Processes, states: impl IntoIterator<Item = C>) -> Self {
        Self { processes, states: states.into_iter().collect(), made: Cell::new(0) }
    }

    /// Runs one turn. `call` gets the state of a client, and the number of the call.
    pub(super) async fn turn(
        &mut self,
        time: Duration,
        targets: Targets,
        call: impl AsyncFn(&mut C, usize) -> BenchResult,
    ) -> BenchResult<Vec<Figure>> {
        let (meter, made_before) = (Meter::start(self.processes)?, self.made.get());
        let warm = Instant::now() + time / 4;
        let (calls, rate) = (RefCell::new(Calls::default()), Cell::new(0.0));
        let (made, call, shared_calls, shared_rate) = (&self.made, &call, &calls, &rate);
        all(self.states.iter_mut().map(|state| async move {
            let (mut sent, mut first_sent, mut count) = (Instant::now(), None, 0.0);
            let first_sent = loop {
                call(state, made.replace(made.get() + 1)).await?;
                let span = sent..Instant::now();
                sent = span.end;
                if sent >= warm {
                    let first_sent = *first_sent.get_or_insert(span.start);
                    shared_calls.borrow_mut().0.push(span);
                    count += 1.0;
                    if sent >= warm + time {
                        break first_sent;
                    }
                }
            };
            // Each client's rate is taken over whole calls. Responses come in bursts, which a fixed window
            // would cut.
            shared_rate.set(shared_rate.get() + count / (sent - first_sent).as_secs_f64());
            Ok(())
        }))
        .await?;
        meter.finish(&calls.take(), rate.get(), made.get() - made_before, targets).await
    }
}

/// Makes one call for each number, with one client on each connection.
pub(super) async fn each_once(
    channels: &[Channel],
    numbers: Range<usize>,
    call: impl AsyncFn(&Channel, usize) -> BenchResult,
) -> BenchResult<Calls> {
    let (numbers, calls) = (RefCell::new(numbers), RefCell::new(Calls::default()));
    let next = || numbers.borrow_mut().next();
    all(channels.iter().map(async |channel| {
        while let Some(number) = next() {
            let sent = Instant::now();
            call(channel, number).await?;
            calls.borrow_mut().0.push(sent..Instant::now());
        }
        Ok(())
    }))
    .await?;
    Ok(calls.take())
}

/// Starts a put at a steady interval while `work` runs, whether or not earlier ones are answered. So a stall
/// shows in every put that it delays.
pub(super) async fn puts_during<T>(
    channel: &Channel,
    work: impl Future<Output = BenchResult<T>>,
) -> BenchResult<(T, Calls)> {
    let put = async |number: usize| {
        let sent = Instant::now();
        channel.put(&KeySet("steady").put(number % 100)).await?;
        BenchResult::Ok(sent..Instant::now())
    };
    let mut ticks = tokio::time::interval(STEADY_INTERVAL);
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
pub(super) async fn put_p99_at_rest(channel: &Channel, time: Duration) -> BenchResult<f64> {
    let rest = async {
        tokio::time::sleep(time).await;
        Ok(())
    };
    Ok(puts_during(channel, rest).await?.1.latency_ms(990))
}

/// Runs all futures at the same time, until the first error.
pub(super) async fn all(futures: impl Iterator<Item = impl Future<Output = BenchResult>>) -> BenchResult {
    futures.collect::<FuturesUnordered<_>>().try_collect().await
}

/// Fails if `work` takes longer than `limit`.
pub(super) async fn within<T>(
    limit: Duration,
    what: &str,
    work: impl Future<Output = BenchResult<T>>,
) -> BenchResult<T> {
    let outcome = tokio::time::timeout(limit, Box::pin(work)).await;
    outcome.map_err(|_| format!("{what} took more than {limit:?}"))?
}

#[cfg(test)]
mod tests {
    use super::{Calls, Duration, Instant};

    #[test]
    fn percentiles_are_taken_by_rank() {
        let now = Instant::now();
        let calls = Calls((1..=200).rev().map(|ms| now..now + Duration::from_millis(ms)).collect());
        let found = [500, 990, 999].map(|rank| format!("{:.0}", calls.latency_ms(rank)));
        assert_eq!(found, ["100", "198", "200"]);
        assert!(Calls::default().latency_ms(500).is_nan());
    }
}
