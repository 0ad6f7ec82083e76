//! Loads of one turn. All clients are futures of one task, on one thread.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
    time::{Duration, Instant},
};

use futures::{TryStreamExt, stream::FuturesUnordered};

use super::{
    figure::{Figure, Target},
    float,
    processes::Processes,
    threads::Threads,
};
use crate::{
    BenchResult,
    load::{millis, percentile},
    server::Usage,
};

/// Endings of the names of rows that the plots show.
pub(crate) const THROUGHPUT: &str = "throughput";
pub(crate) const P50: &str = "p50";
pub(crate) const P99: &str = "p99";

/// Start and end of each call, in the order of their ends.
#[derive(Default)]
pub(crate) struct Calls(pub(super) Vec<Range<Instant>>);

impl Calls {
    /// Time from the first start to the last end.
    pub(crate) fn seconds(&self) -> f64 {
        let first = self.0.iter().map(|call| call.start).min();
        first.zip(self.0.last()).map_or(f64::NAN, |(first, last)| (last.end - first).as_secs_f64())
    }

    /// Latency that this many calls of a thousand don't exceed. NaN if there are no calls.
    pub(crate) fn latency_ms(&self, per_mille: usize) -> f64 {
        let mut latencies: Vec<_> = self.0.iter().map(|call| call.end - call.start).collect();
        latencies.sort_unstable();
        percentile(&latencies, per_mille).map_or(f64::NAN, millis)
    }
}

/// Targets for the figures of a turn.
#[derive(Clone, Copy)]
pub(crate) struct Targets {
    pub(crate) throughput: Option<Target>,
    pub(crate) p50: Option<Target>,
    pub(crate) p99: Option<Target>,
    pub(crate) cpu: Option<Target>,
}

impl Targets {
    pub(crate) const NONE: Self = Self { throughput: None, p50: None, p99: None, cpu: None };

    pub(crate) const fn throughput(ratio: f64) -> Self {
        Self { throughput: Some(Target::Ratio(ratio)), ..Self::NONE }
    }
}

/// Processor times and wakeups at the start of a turn.
pub(crate) struct Meter<'a> {
    processes: &'a Processes,
    servers: f64,
    generator: f64,
    threads: Threads,
}

impl<'a> Meter<'a> {
    pub(crate) fn start(processes: &'a Processes) -> BenchResult<Self> {
        Ok(Self {
            processes,
            threads: processes.threads(),
            servers: processes.cpu_seconds()?,
            generator: Usage::of(std::process::id())?.cpu_seconds,
        })
    }

    /// Waits until the servers are idle, and returns the figures of the turn. `operations` includes the
    /// warm-up, as the processor time does.
    pub(crate) async fn finish(
        self,
        calls: &Calls,
        rate: f64,
        operations: usize,
        targets: Targets,
    ) -> BenchResult<Vec<Figure>> {
        let generator = Usage::of(std::process::id())?.cpu_seconds - self.generator;
        let wakeups = self.processes.threads().since(&self.threads).wakeups;
        self.processes.await_idle().await;
        let servers = self.processes.cpu_seconds()? - self.servers;
        let each = |seconds: f64| seconds * 1e6 / float(operations);
        Ok(vec![
            Figure::rate(THROUGHPUT, rate).target(targets.throughput),
            Figure::cost(P50, "ms", calls.latency_ms(500)).target(targets.p50),
            Figure::cost(P99, "ms", calls.latency_ms(990)).target(targets.p99),
            Figure::cost("p99.9", "ms", calls.latency_ms(999)),
            Figure::cost("server CPU", "us/op", each(servers)).target(targets.cpu),
            Figure::cost("generator CPU", "us/op", each(generator)),
            Figure::cost("thread wakeups", "1/op", float(wakeups) / float(operations)),
        ])
    }
}

/// Clients of one side. Each makes its next call when the last one is answered.
pub(crate) struct Clients<'a, C> {
    processes: &'a Processes,
    states: Vec<C>,
    /// Number of calls in all turns so far.
    made: Cell<usize>,
}

impl<'a, C> Clients<'a, C> {
    pub(crate) fn new(processes: &'a Processes, states: impl IntoIterator<Item = C>) -> Self {
        Self { processes, states: states.into_iter().collect(), made: Cell::new(0) }
    }

    /// Runs one turn. `call` gets the state of a client, and the number of the call.
    pub(crate) async fn turn(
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

/// Makes one call for each number. Each client takes the next number when its last call is answered.
pub(crate) async fn each_once<C>(
    clients: impl IntoIterator<Item = C>,
    numbers: Range<usize>,
    call: impl AsyncFn(&mut C, usize) -> BenchResult,
) -> BenchResult<Calls> {
    let (numbers, calls) = (RefCell::new(numbers), RefCell::new(Calls::default()));
    let next = || numbers.borrow_mut().next();
    all(clients.into_iter().map(async |mut client| {
        while let Some(number) = next() {
            let sent = Instant::now();
            call(&mut client, number).await?;
            calls.borrow_mut().0.push(sent..Instant::now());
        }
        Ok(())
    }))
    .await?;
    Ok(calls.take())
}

/// Makes `count` calls, one every `interval`. Calls for which no client was free are made up for.
pub(crate) async fn at_interval<C>(
    clients: impl IntoIterator<Item = C>,
    interval: Duration,
    count: usize,
    call: impl AsyncFn(&mut C, usize) -> BenchResult,
) -> BenchResult {
    let began = tokio::time::Instant::now();
    let when_due = async |client: &mut C, number: usize| {
        tokio::time::sleep_until(began + interval * u32::try_from(number)?).await;
        call(client, number).await
    };
    each_once(clients, 0..count, when_due).await.map(drop)
}

/// Runs all futures at the same time, until the first error.
pub(crate) async fn all(futures: impl Iterator<Item = impl Future<Output = BenchResult>>) -> BenchResult {
    futures.collect::<FuturesUnordered<_>>().try_collect().await
}

/// Fails if `work` takes longer than `limit`.
pub(crate) async fn within<T>(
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
