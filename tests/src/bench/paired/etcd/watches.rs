//! Delivery of events to watchers, and the memory of idle watchers. Each connection has one stream for all
//! its watchers, as with etcd's own client.

use std::{
    cell::{Cell, RefCell},
    time::Instant,
};

use bytes::{Buf, Bytes};
use futures::future::try_join_all;
use spine_etcd_proto::etcdserverpb::{PutRequest, WatchResponse};

use super::{
    NAME,
    calls::{KeySet, value},
    cluster::Cluster,
    grpc::{Channel, Stream},
};
use crate::{
    BenchResult,
    paired::{
        ensure,
        figure::{Figure, Target},
        float,
        loads::VALUE_BYTES,
        plan::Plan,
        step::{Step, both},
        turn::{self, Calls, Meter, Targets},
    },
};

const CONNECTIONS: usize = 100;
const WATCHED: KeySet = KeySet("watched");

/// Watchers and puts of a load. Watcher `n` watches the key `n % keys`, and put `n` writes it.
#[derive(Clone, Copy)]
struct Load {
    watchers: usize,
    keys: usize,
    /// Puts to each key in a turn. More than one needs a single writer, so that their order is known.
    rounds: usize,
    writers: usize,
    targets: Targets,
}

pub(crate) async fn events(step: &mut Step<'_>) -> BenchResult {
    let (clusters, plan) = (Cluster::pair(step).await?, step.plan);
    let single = Load { watchers: 1, keys: 1, rounds: plan.watched_puts, writers: 1, targets: Targets::NONE };
    let fan_out = Load {
        watchers: plan.clients(1_000),
        targets: Targets { p99: Some(Target::Ratio(0.5)), ..Targets::throughput(2.0) },
        ..single
    };
    let distinct = Load {
        watchers: plan.watched_keys,
        keys: plan.watched_keys,
        rounds: 1,
        writers: plan.clients(100),
        ..single
    };
    let loads = [
        ("events, 1 watcher", single),
        ("events, 1000 watchers of one key", fan_out),
        ("events, 10000 watchers of distinct keys", distinct),
    ];
    for (name, load) in loads {
        let sides = both(clusters.each_ref(), async |cluster| Side::open(cluster, plan, load).await).await?;
        step.alternate(name, NAME, sides, async |side| side.turn(load).await).await?;
    }
    Ok(())
}

/// Writers and watchers of one cluster.
struct Side<'a> {
    cluster: &'a Cluster,
    writers: Vec<Channel>,
    streams: Vec<Watchers>,
    _channels: Vec<Channel>,
}

impl<'a> Side<'a> {
    async fn open(cluster: &'a Cluster, plan: &Plan, load: Load) -> BenchResult<Self> {
        let leader = cluster.leader().await?;
        let writers = cluster.channels((leader..).take(load.writers)).await?;
        let channels =
            cluster.channels((leader..).take(plan.clients(CONNECTIONS).min(load.watchers))).await?;
        let streams = Watchers::spread(&channels, load.watchers, load.keys).await?;
        cluster.processes.await_idle().await;
        Ok(Self { cluster, writers, streams, _channels: channels })
    }

    /// Makes the puts, and waits until each watcher has all its events. A latency lasts from a put's start to
    /// an event.
    async fn turn(&mut self, load: Load) -> BenchResult<Vec<Figure>> {
        let meter = Meter::start(&self.cluster.processes)?;
        let sent = vec![Cell::new(Instant::now()); load.keys * load.rounds];
        let events = RefCell::new(Calls::default());
        let puts = turn::each_once(&self.writers, 0..sent.len(), async |channel, number| {
            let value = [&(number as u64).to_be_bytes(), &value(number, VALUE_BYTES)[8..]].concat().into();
            sent[number].set(Instant::now());
            channel.put(&PutRequest { value, ..WATCHED.put(number % load.keys) }).await.map(drop)
        });
        let record = |put: usize| events.borrow_mut().0.push(sent[put].get()..Instant::now());
        let watchers = turn::all(self.streams.iter_mut().map(|stream| stream.receive(load, record)));
        tokio::try_join!(puts, watchers)?;
        let (events, count) = (events.take(), load.watchers * load.rounds);
        meter.finish(&events, float(count) / events.seconds(), count, load.targets).await
    }
}

/// Watchers on one stream.
struct Watchers {
    stream: Stream,
    /// Number of each watcher's key, by the watcher's id.
    keys: Vec<usize>,
}

impl Watchers {
    async fn spread(channels: &[Channel], watchers: usize, keys: usize) -> BenchResult<Vec<Self>> {
        try_join_all(channels.iter().enumerate().map(async |(at, channel)| {
            let keys: Vec<_> = (at..watchers).step_by(channels.len()).map(|watcher| watcher % keys).collect();
            let names: Vec<_> = keys.iter().map(|&key| WATCHED.key(key)).collect();
            Ok(Self { stream: channel.watch(&names, Bytes::new()).await?, keys })
        }))
        .await
    }

    /// Receives the events of a turn. Each watcher must get the puts to its key once, in order.
    async fn receive(&mut self, load: Load, record: impl Fn(usize)) -> BenchResult {
        let (mut next_puts, mut received) = (self.keys.clone(), 0);
        while received < self.keys.len() * load.rounds {
            let response: WatchResponse = self.stream.must_receive().await?;
            ensure(!response.canceled, || format!("a watcher was canceled: {response:?}"))?;
            let next = next_puts
                .get_mut(usize::try_from(response.watch_id)?)
                .ok_or("an unknown watcher got events")?;
            for event in response.events {
                let put = usize::try_from(event.kv.unwrap_or_default().value.try_get_u64()?)?;
                ensure(put == *next, || format!("a watcher got put {put} in place of {next}"))?;
                record(put);
                *next += load.keys;
                received += 1;
            }
        }
        Ok(())
    }
}

/// Number of idle watchers. The memory of fewer would be lost in the steps by which heaps grow.
pub(crate) fn idle_count(plan: &Plan) -> usize {
    plan.clients(60_000)
}

pub(crate) async fn idle(cluster: &mut Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let (channels, count) = (cluster.channels(0..plan.clients(CONNECTIONS)).await?, idle_count(plan));
    // The first watchers of a new server also cause growth that happens only once.
    let _first = Watchers::spread(&channels, count / 6, 1).await?;
    cluster.processes.await_idle().await;
    let before = cluster.processes.memory_mib()?;
    let _watchers = Watchers::spread(&channels, count, count).await?;
    cluster.processes.await_idle().await;
    let bytes = (cluster.processes.memory_mib()? - before).max(0.0) * float(1 << 20);
    Ok(vec![Figure::cost("memory of each", "B", bytes / float(count)).target(Target::Ratio(0.3))])
}
