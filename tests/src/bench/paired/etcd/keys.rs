//! A million keys: their load, large ranges, a snapshot and a compaction.

use std::time::{Duration, Instant};

use spine_etcd_proto::etcdserverpb::{CompactionRequest, RangeRequest, SnapshotResponse};
use spine_tests::cluster::SERVERS;

use super::{
    calls::{KeySet, revision},
    cluster::Cluster,
    credentials::User,
    grpc::Channel,
    steady_puts::{put_p99_at_rest, puts_during},
};
use crate::{
    BenchResult,
    load::millis,
    paired::{
        ensure,
        figure::{Figure, Samples, Target},
        float,
        plan::Plan,
    },
};

const KEYS: KeySet = KeySet("keys");
const CLIENTS: usize = 100;
const LIMIT: usize = 1_000;
const PAGE: usize = 10_000;
/// Number of short reads of each kind. Their median counts.
const REPEATS: usize = 5;

pub(crate) async fn measure(cluster: &mut Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let mut figures = load(cluster, plan).await?;
    figures.extend(ranges(cluster, plan.keys).await?);
    figures.extend(snapshot(cluster, plan).await?);
    figures.extend(compaction(cluster, plan).await?);
    Ok(figures)
}

async fn load(cluster: &Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let (processes, servers) = (&cluster.processes, float(SERVERS));
    let written = processes.written_bytes()?;
    let puts = cluster.fill(plan.clients(CLIENTS), KEYS, 0..plan.keys).await?;
    processes.await_idle().await;
    let written = (processes.written_bytes()? - written) / servers / float(plan.keys * KEYS.payload_bytes());
    Ok(vec![
        Figure::cost("load by 100 clients", "s", puts.seconds()),
        Figure::cost("load, put p99.9", "ms", puts.latency_ms(999)),
        Figure::cost("load, disk writes of a server for each byte of payload", "B", written),
        Figure::cost(
            "data directory of a server",
            "MiB",
            processes.stored_bytes()? / servers / float(1 << 20),
        ),
    ])
}

async fn ranges(cluster: &Cluster, keys: usize) -> BenchResult<Vec<Figure>> {
    let (leader, processes) = (cluster.leader().await?, &cluster.processes);
    let channel = cluster.channel(leader, User::Client).await?;
    // The whole range comes first, because it could reuse the memory that other reads have left.
    processes.reset_peaks()?;
    let at_rest = processes.usage(leader)?.rss_mib;
    let whole = Pages::new(&channel, keys, 0).next().await?;
    let peak = (processes.usage(leader)?.peak_mib - at_rest).max(0.0);
    processes.await_idle().await;

    let (mut limited, mut counted) = (Vec::new(), Vec::new());
    for _ in 0..REPEATS {
        limited.push(Some(millis(Pages::new(&channel, keys, LIMIT).next().await?)));
        let began = Instant::now();
        let count = channel.count(KEYS).await?;
        counted.push(Some(millis(began.elapsed())));
        ensure(count == keys, || format!("{count} keys of {keys} were counted"))?;
    }
    let (mut pages, mut paging) = (Pages::new(&channel, keys, PAGE.min(keys / 4)), Duration::ZERO);
    while pages.read < keys {
        paging += pages.next().await?;
    }
    let median = |times| Samples::new(times).map_or(f64::NAN, |times| times.median());
    Ok(vec![
        Figure::cost("range with limit 1000", "ms", median(limited)).target(Target::Ratio(0.01)),
        Figure::cost("count-only range", "ms", median(counted)).target(Target::Ratio(0.01)),
        Figure::cost("paging by 10000", "ms", millis(paging)).target(Target::Ratio(0.1)),
        Figure::cost("whole range", "ms", millis(whole)),
        Figure::cost("whole range, peak memory above rest", "MiB", peak).target(Target::Ratio(0.2)),
    ])
}

/// Reader of all keys at the revision of its first page.
struct Pages<'a> {
    channel: &'a Channel,
    keys: usize,
    /// Keys on a page; 0 for all.
    limit: usize,
    read: usize,
    revision: i64,
}

impl<'a> Pages<'a> {
    fn new(channel: &'a Channel, keys: usize, limit: usize) -> Self {
        Self { channel, keys, limit, read: 0, revision: 0 }
    }

    /// Reads and checks the next page. Returns the time of the call, without that of the check.
    async fn next(&mut self) -> BenchResult<Duration> {
        let request = RangeRequest {
            key: KEYS.key(self.read),
            limit: self.limit.try_into()?,
            revision: self.revision,
            ..KEYS.range()
        };
        let began = Instant::now();
        let page = self.channel.range(&request).await?;
        let took = began.elapsed();
        let end = if self.limit == 0 { self.keys } else { self.keys.min(self.read + self.limit) };
        KEYS.check(&page.kvs, self.read..end)?;
        let is_right =
            page.more == (end < self.keys) && usize::try_from(page.count)? == self.keys - self.read;
        ensure(is_right, || {
            format!("the page from key {} has count {} and more {}", self.read, page.count, page.more)
        })?;
        if self.read == 0 {
            self.revision = revision(page.header)?;
        }
        self.read = end;
        Ok(took)
    }
}

async fn snapshot(cluster: &Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let leader = cluster.leader().await?;
    let (writer, root) =
        (cluster.channel(leader, User::Client).await?, cluster.channel(leader, User::Root).await?);
    cluster.processes.await_idle().await;
    let at_rest = put_p99_at_rest(&writer, plan.turn * 3).await?;
    let save = async {
        let (began, mut bytes) = (Instant::now(), 0);
        let mut stream = root.request("/etcdserverpb.Maintenance/Snapshot", &()).await?;
        while let Some(chunk) = stream.receive::<SnapshotResponse>().await? {
            bytes += chunk.blob.len();
        }
        ensure(bytes > plan.keys, || format!("the snapshot has only {bytes} bytes"))?;
        Ok((began.elapsed(), bytes))
    };
    let ((took, bytes), puts) = puts_during(&writer, save).await?;
    Ok(vec![
        Figure::cost("snapshot save", "ms", millis(took)),
        Figure::cost("snapshot size", "MiB", float(bytes) / float(1 << 20)),
        Figure::cost("put p99 at rest", "ms", at_rest),
        Figure::cost("put p99 during the snapshot", "ms", puts.latency_ms(990)),
    ])
}

/// Overwrites a twentieth of the keys, which is less history than Spine keeps by default, and compacts it.
async fn compaction(cluster: &Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    cluster.fill(plan.clients(CLIENTS), KEYS, 0..plan.keys / 20).await?;
    let leader = cluster.leader().await?;
    let (writer, root) =
        (cluster.channel(leader, User::Client).await?, cluster.channel(leader, User::Root).await?);
    let request = CompactionRequest { revision: writer.put(&KEYS.put(0)).await?, physical: true };
    cluster.processes.await_idle().await;
    let compact = async {
        let began = Instant::now();
        root.call::<()>("/etcdserverpb.KV/Compact", &request).await?;
        let took = began.elapsed();
        // A short compaction would leave too few puts for a percentile.
        tokio::time::sleep(plan.turn.saturating_sub(took)).await;
        Ok(took)
    };
    let (took, puts) = puts_during(&writer, compact).await?;
    let old = RangeRequest { revision: request.revision - 1, limit: 1, ..KEYS.range() };
    let is_refused = writer.range(&old).await.is_err_and(|error| error.to_string().contains("compacted"));
    ensure(is_refused, || "a compacted revision wasn't refused".into())?;
    Ok(vec![
        Figure::cost("compaction", "ms", millis(took)),
        Figure::cost("put p99 during the compaction", "ms", puts.latency_ms(990)),
    ])
}
