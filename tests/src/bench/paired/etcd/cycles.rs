//! Steady state: 100 clients overwrite keys in turn, and one of them compacts the history.
//!
//! Spine's cost for the disk comes in checkpoints, so its turn is a *cycle*: it lasts until each server has
//! written one. Only the servers' metrics tell when they do.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    ops::Range,
    time::{Duration, Instant},
};

use spine_etcd_proto::etcdserverpb::PutRequest;
use spine_tests::cluster::SERVERS;

use super::{
    NAME,
    calls::{VALUE_BYTES, value},
    cluster::Cluster,
    grpc::Channel,
    state::KEYS,
};
use crate::{
    BenchResult,
    http::Connection,
    paired::{
        figure::{Figure, Target},
        float,
        plan::Plan,
        step::{LONG_TURN_WITHIN, Step, both},
        turn::{self, Calls, within},
    },
};

const CLIENTS: usize = 100;
/// Size of the values under which checkpoints of a large state are awaited. With the usual size, each would
/// take a minute to become due.
const FILLING_BYTES: usize = 1 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Measures the bytes that reach the disk while the state keeps its size.
pub(crate) async fn disk(step: &mut Step<'_>, clusters: &[Cluster; 2], keys: usize) -> BenchResult {
    let (name, plan) = (format!("{keys} keys, overwritten"), step.plan);
    if !step.wants(&name) {
        return Ok(());
    }
    let sides = both(clusters.each_ref(), async |cluster| {
        let writers = Writers::connect(cluster, plan, keys, VALUE_BYTES).await?;
        // Log files are reused only after the second checkpoint, and etcd's pages after a compaction.
        for _ in 0..2 {
            writers.cycle(plan).await?;
        }
        cluster.processes.await_idle().await;
        Ok(writers)
    })
    .await?;
    step.alternate(&name, NAME, sides, async |writers| {
        let processes = &writers.cluster.processes;
        let before = processes.written_bytes()?;
        let puts = writers.cycle(plan).await?.puts;
        processes.await_idle().await;
        let payload = float(SERVERS * puts.0.len() * KEYS.payload_bytes());
        let written = (processes.written_bytes()? - before) / payload;
        let figure = Figure::cost("disk writes of a server for each byte of payload", "B", written);
        Ok(vec![figure.target(Target::MedianRatio(1.0))])
    })
    .await
}

/// Compares Spine's puts while any server writes a checkpoint with the other puts of the same cycle. etcd has
/// no such phases.
pub(crate) async fn checkpoints(step: &mut Step<'_>, spine: &Cluster, keys: usize) -> BenchResult {
    let (name, plan) = (format!("{keys} keys, checkpoints"), step.plan);
    if !step.wants(&name) {
        return Ok(());
    }
    let writers = Writers::connect(spine, plan, keys / 10, FILLING_BYTES).await?;
    for _ in 0..step.pairs {
        let Cycle { puts, checkpoints } = within(LONG_TURN_WITHIN, "a cycle", writers.cycle(plan)).await?;
        let meets =
            |put: &Range<Instant>| checkpoints.iter().any(|it| put.start < it.end && it.start < put.end);
        let (during, otherwise) = puts.0.into_iter().partition(meets);
        let [during, otherwise] = [during, otherwise].map(|puts| Calls(puts).latency_ms(990));
        let longest = checkpoints.iter().map(|it| (it.end - it.start).as_secs_f64()).fold(f64::NAN, f64::max);
        let figures = vec![
            Figure::cost("put p99 during them, against that otherwise", "times", during / otherwise)
                .target(Target::Median(2.0)),
            Figure::cost("put p99 during them", "ms", during),
            Figure::cost("put p99 otherwise", "ms", otherwise),
            Figure::cost("duration", "s", longest),
        ];
        step.add_own(&name, figures);
    }
    Ok(())
}

/// Clients of one side.
struct Writers<'a> {
    cluster: &'a Cluster,
    channels: Vec<Channel>,
    keys: usize,
    value_bytes: usize,
    /// Number of puts in all cycles so far.
    made: Cell<usize>,
}

struct Cycle {
    puts: Calls,
    checkpoints: Vec<Range<Instant>>,
}

impl<'a> Writers<'a> {
    async fn connect(
        cluster: &'a Cluster,
        plan: &Plan,
        keys: usize,
        value_bytes: usize,
    ) -> BenchResult<Self> {
        let channels = cluster.channels(0..plan.clients(CLIENTS)).await?;
        Ok(Self { cluster, channels, keys, value_bytes, made: Cell::new(0) })
    }

    /// Writes until each of Spine's servers has finished a checkpoint, but at least from one compaction to
    /// the next.
    async fn cycle(&self, plan: &Plan) -> BenchResult<Cycle> {
        // Each client has several puts between two compactions, so that these can't overtake each other.
        let compacted_every = (self.keys / 10).max(self.channels.len() * 10);
        let least = self.made.get() + compacted_every;
        let (puts, are_written) = (RefCell::new(Calls::default()), Cell::new(false));
        let writers = turn::all(self.channels.iter().map(async |channel| {
            while !are_written.get() || self.made.get() < least {
                let number = self.made.replace(self.made.get() + 1);
                let key = number % self.keys;
                let request = PutRequest { value: value(key, self.value_bytes), ..KEYS.put(key) };
                let sent = Instant::now();
                let revision = channel.put(&request).await?;
                puts.borrow_mut().0.push(sent..Instant::now());
                if number.is_multiple_of(compacted_every) {
                    channel.compact(revision).await?;
                }
            }
            Ok(())
        }));
        let observed = async {
            let checkpoints = await_checkpoints(&self.cluster.http, plan).await;
            are_written.set(true);
            checkpoints
        };
        let (checkpoints, ()) = tokio::try_join!(observed, writers)?;
        Ok(Cycle { puts: puts.take(), checkpoints })
    }
}

/// Waits until each server has finished a checkpoint, and returns the times of all that were finished
/// meanwhile. A check for errors writes too little for one, and only reads the metrics.
async fn await_checkpoints(servers: &[SocketAddr], plan: &Plan) -> BenchResult<Vec<Range<Instant>>> {
    let mut observed = Vec::new();
    for &server in servers {
        let mut connection = Connection::open(server).await?;
        let written = Written::read(&mut connection).await?;
        observed.push((connection, written, false));
    }
    let mut checkpoints = Vec::new();
    while plan.is_measurement && observed.iter().any(|(_, _, has_written)| !has_written) {
        tokio::time::sleep(POLL_INTERVAL).await;
        for (connection, before, has_written) in &mut observed {
            let now = Written::read(connection).await?;
            if now.count > before.count {
                let took = Duration::try_from_secs_f64(now.seconds - before.seconds)?;
                checkpoints.extend(now.ended.checked_sub(took).map(|began| began..now.ended));
                *has_written = true;
            }
            *before = now;
        }
    }
    Ok(checkpoints)
}

/// Checkpoints of one server so far.
struct Written {
    count: f64,
    /// Duration of all.
    seconds: f64,
    /// End of the last one.
    ended: Instant,
}

impl Written {
    async fn read(connection: &mut Connection) -> BenchResult<Self> {
        let metrics = connection.text("GET", "/metrics", "").await?;
        let metric = |name: &str| -> BenchResult<f64> {
            let number = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            Ok(number.ok_or_else(|| format!("the metric {name} is missing"))?.parse()?)
        };
        let age = Duration::try_from_secs_f64(metric("spine_checkpoint_age_seconds")?)?;
        Ok(Self {
            count: metric("spine_checkpoint_duration_seconds_count")?,
            seconds: metric("spine_checkpoint_duration_seconds_sum")?,
            ended: Instant::now().checked_sub(age).ok_or("a checkpoint is older than the clock")?,
        })
    }
}
