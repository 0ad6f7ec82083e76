//! Steady state: clients overwrite keys and compact the history, and Spine's servers write checkpoints.
//!
//! Spine's cost for the disk comes in checkpoints, so its turn is a *cycle*: it lasts until each server has
//! written one. Only the servers' metrics tell when they do.

use std::{
    cell::Cell,
    net::SocketAddr,
    ops::Range,
    time::{Duration, Instant},
};

use spine_etcd_proto::etcdserverpb::PutRequest;
use spine_tests::cluster::SERVERS;

use super::{
    NAME,
    calls::{KeySet, value},
    cluster::Cluster,
    credentials::User,
    grpc::Channel,
    state::KEYS,
    steady_puts::puts_during,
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
/// Size and interval of the puts that make checkpoints of a large state due. Saturated servers would hide a
/// stall, and at a rate below that, each checkpoint would take minutes with values of the usual size.
const FILLING_BYTES: usize = 16 << 10;
const FILLING_INTERVAL: Duration = Duration::from_millis(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Measures the bytes that reach the disk while the state keeps its size.
pub(crate) async fn disk(step: &mut Step<'_>, clusters: &[Cluster; 2], keys: usize) -> BenchResult {
    let (name, plan) = (format!("{keys} keys, overwritten"), step.plan);
    if !step.wants(&name) {
        return Ok(());
    }
    let sides = both(clusters.each_ref(), async |cluster| {
        let channels = cluster.channels(0..plan.clients(CLIENTS)).await?;
        let writers = Writers { cluster, channels, keys, made: Cell::new(0) };
        // Log files are reused only after the second checkpoint, and etcd's pages after a compaction.
        for _ in 0..2 {
            writers.cycle(plan).await?;
        }
        writers.await_last_writes().await;
        Ok(writers)
    })
    .await?;
    step.alternate(&name, NAME, sides, async |writers| {
        let processes = &writers.cluster.processes;
        let (before, made_before) = (processes.written_bytes()?, writers.made.get());
        writers.cycle(plan).await?;
        writers.await_last_writes().await;
        let payload = float(SERVERS * (writers.made.get() - made_before) * KEYS.payload_bytes());
        let written = (processes.written_bytes()? - before) / payload;
        let figure = Figure::cost("disk writes of a server for each byte of payload", "B", written);
        Ok(vec![figure.target(Target::MedianRatio(1.0))])
    })
    .await
}

/// Compares Spine's steady puts during each checkpoint with those while no server writes one. etcd has no
/// such phases.
pub(crate) async fn checkpoints(step: &mut Step<'_>, spine: &Cluster, keys: usize) -> BenchResult {
    let (name, plan, count) = (format!("{keys} keys, checkpoints"), step.plan, step.pairs);
    if !step.wants(&name) {
        return Ok(());
    }
    let leader = spine.leader().await?;
    let fillers = spine.channels(std::iter::repeat_n(leader, plan.clients(20))).await?;
    let filled = async {
        tokio::select! {
            checkpoints = await_checkpoints(&spine.http, plan, count) => checkpoints,
            Err(error) = fill_log(&fillers) => Err(error),
        }
    };
    let channel = spine.channel(leader, User::Client).await?;
    let (checkpoints, puts) =
        within(LONG_TURN_WITHIN, "the checkpoints", puts_during(&channel, filled)).await?;
    let otherwise = undisturbed(&puts, &checkpoints).latency_ms(990);
    for checkpoint in checkpoints.iter().flatten() {
        let during = Calls(puts.0.iter().filter(|put| overlap(put, checkpoint)).cloned().collect());
        let p99 = during.latency_ms(990);
        let figures = vec![
            Figure::cost("put p99 during one, against that otherwise", "times", p99 / otherwise)
                .target(Target::Median(2.0)),
            Figure::cost("put p99 during one", "ms", p99),
            Figure::cost("longest put during one", "ms", during.latency_ms(1000)),
            Figure::cost("put p99 otherwise", "ms", otherwise),
            Figure::cost("duration", "s", (checkpoint.end - checkpoint.start).as_secs_f64()),
        ];
        step.add_own(&name, figures);
    }
    Ok(())
}

/// Lets the log grow at a fixed rate, while the state keeps its size. Ends only with an error.
async fn fill_log(channels: &[Channel]) -> BenchResult {
    turn::at_interval(channels, FILLING_INTERVAL, usize::MAX, async |channel, number| {
        let value = value(number, FILLING_BYTES);
        let revision = channel.put(&PutRequest { value, ..KeySet("filling").put(number % 100) }).await?;
        if number.is_multiple_of(1_000) { channel.compact(revision).await } else { Ok(()) }
    })
    .await
}

/// Puts during which no server wrote a checkpoint. After the last finished checkpoint of a server, that is
/// unknown: it may have begun another.
fn undisturbed(puts: &Calls, checkpoints: &[Vec<Range<Instant>>]) -> Calls {
    let is_undisturbed = |put: &&Range<Instant>| {
        checkpoints.iter().all(|of_server| {
            of_server.last().is_some_and(|last| put.end <= last.end)
                && !of_server.iter().any(|checkpoint| overlap(put, checkpoint))
        })
    };
    Calls(puts.0.iter().filter(is_undisturbed).cloned().collect())
}

fn overlap(one: &Range<Instant>, other: &Range<Instant>) -> bool {
    one.start < other.end && other.start < one.end
}

/// Clients of one side, which overwrite the keys in turn.
struct Writers<'a> {
    cluster: &'a Cluster,
    channels: Vec<Channel>,
    keys: usize,
    /// Number of puts in all cycles so far.
    made: Cell<usize>,
}

impl Writers<'_> {
    /// Writes until each of Spine's servers has finished a checkpoint, but at least from one compaction to
    /// the next.
    async fn cycle(&self, plan: &Plan) -> BenchResult {
        // Each client has several puts between two compactions, so that these can't overtake each other.
        let compacted_every = (self.keys / 10).max(self.channels.len() * 10);
        let (least, are_written) = (self.made.get() + compacted_every, Cell::new(false));
        let writers = turn::all(self.channels.iter().map(async |channel| {
            while !are_written.get() || self.made.get() < least {
                let number = self.made.replace(self.made.get() + 1);
                let revision = channel.put(&KEYS.put(number % self.keys)).await?;
                if number.is_multiple_of(compacted_every) {
                    channel.compact(revision).await?;
                }
            }
            Ok(())
        }));
        let observed = async {
            let checkpoints = await_checkpoints(&self.cluster.http, plan, 0).await;
            are_written.set(true);
            checkpoints
        };
        tokio::try_join!(observed, writers).map(drop)
    }

    /// Waits until a cycle has left nothing to write. The disk has one counter for both sides, so a
    /// checkpoint that Spine begins at rest would count for etcd.
    async fn await_last_writes(&self) {
        if self.cluster.is_etcd {
            self.cluster.processes.await_idle().await;
        } else {
            self.cluster.processes.await_rest().await;
        }
    }
}

/// Waits until each server has finished a checkpoint, and all together at least `count`. Returns the times of
/// each server's. A check for errors writes too little for one, and only reads the metrics.
async fn await_checkpoints(
    servers: &[SocketAddr],
    plan: &Plan,
    count: usize,
) -> BenchResult<Vec<Vec<Range<Instant>>>> {
    let mut observed = Vec::new();
    for &server in servers {
        let mut connection = Connection::open(server).await?;
        let written = Written::read(&mut connection).await?;
        observed.push((connection, written));
    }
    let mut checkpoints = vec![Vec::new(); servers.len()];
    let are_missing = |all: &[Vec<_>]| all.iter().any(Vec::is_empty) || all.iter().flatten().count() < count;
    while plan.is_measurement && are_missing(&checkpoints) {
        tokio::time::sleep(POLL_INTERVAL).await;
        for ((connection, before), of_server) in observed.iter_mut().zip(&mut checkpoints) {
            let now = Written::read(connection).await?;
            if now.count > before.count {
                let took = Duration::try_from_secs_f64(now.seconds - before.seconds)?;
                of_server.extend(now.ended.checked_sub(took).map(|began| began..now.ended));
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

#[cfg(test)]
mod tests {
    use super::{Calls, Duration, Instant, undisturbed};

    #[test]
    fn a_put_that_may_have_met_a_checkpoint_is_not_undisturbed() {
        let now = Instant::now();
        let span = |start, end| now + Duration::from_secs(start)..now + Duration::from_secs(end);
        let puts = Calls([0, 2, 4, 6, 8, 10].map(|start| span(start, start + 1)).into());
        // The second server may have begun another checkpoint after its first.
        let checkpoints = [vec![span(2, 3), span(10, 11)], vec![span(6, 7)]];
        assert_eq!(undisturbed(&puts, &checkpoints).0, [span(0, 1), span(4, 5)]);
    }
}
