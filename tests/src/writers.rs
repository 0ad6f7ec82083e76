//! Writers for all servers of a [`Cluster`]: its first servers, or those that the writers' clients discover.
//! They record which writes were acknowledged, which failed, and which have an unknown outcome.
//! [`WriteResults::must_be_there`] checks the cluster against this record.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use spine_client::{Client, Error, KeyRange};
use tokio::{runtime::Runtime, task::JoinHandle};

use crate::{cluster::Cluster, wait};

const WRITERS: usize = 16;
const VALUE_BYTES: usize = 256;
/// Time limit for a number of writes.
const PATIENCE: Duration = Duration::from_mins(2);

/// Sixteen writers, spread over all servers. Each puts keys of its own, one after the other.
#[derive(Debug)]
pub struct Load {
    runtime: Runtime,
    writers: Vec<JoinHandle<WriteResults>>,
    acknowledged: Arc<AtomicU64>,
    over: Arc<AtomicBool>,
}

impl Load {
    /// Starts writers that don't pause.
    pub fn start(cluster: &Cluster) -> Self {
        Self::over(cluster, &WriteResults::default(), Duration::ZERO)
    }

    /// Starts writers whose keys continue after those of `before`.
    pub fn start_after(cluster: &Cluster, before: &WriteResults) -> Self {
        Self::over(cluster, before, Duration::ZERO)
    }

    /// Starts writers that pause for `rest` between two writes.
    pub fn start_paced(cluster: &Cluster, rest: Duration) -> Self {
        Self::over(cluster, &WriteResults::default(), rest)
    }

    /// Starts writers that know the servers `seeds`, and follow the members of the cluster. Every second
    /// writer numbers its writes, so that each is applied exactly once. The keys continue after those of
    /// `before`.
    pub fn following(seeds: &str, before: &WriteResults) -> Self {
        let ways = |writer: usize| {
            let client = following(seeds, writer % 2 == 1);
            WriterClients::Following(Following { known: client.servers(), numbered: writer % 2 == 1, client })
        };
        Self::begin(ways, before, Duration::ZERO)
    }

    fn over(cluster: &Cluster, before: &WriteResults, rest: Duration) -> Self {
        let ways = |writer: usize| {
            let servers: Vec<_> = cluster.running().collect();
            let home = cluster.grpc(servers[writer % servers.len()]).to_string();
            WriterClients::Home {
                home: Box::new(
                    Client::builder(&home).wait_for_server(false).build().expect("a client of an address"),
                ),
                any: Box::new(
                    Client::builder(&cluster.grpc_of_all(writer)).build().expect("a client of addresses"),
                ),
            }
        };
        Self::begin(ways, before, rest)
    }

    fn begin(ways: impl Fn(usize) -> WriterClients, before: &WriteResults, rest: Duration) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let (acknowledged, over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let from = before.next;
        let writers = (0..WRITERS).map(|writer| {
            let _inside = runtime.enter();
            let keys = (writer, from);
            runtime.spawn(write(ways(writer), keys, rest, acknowledged.clone(), over.clone()))
        });
        let writers = writers.collect();
        Self { runtime, writers, acknowledged, over }
    }

    /// Waits until `more` further writes are acknowledged, and returns the number of writes a second.
    pub fn await_more(&self, more: u64) -> f64 {
        let (began, before) = (Instant::now(), self.acknowledged.load(Ordering::Acquire));
        wait::until_true("the writers get on", PATIENCE, || {
            self.acknowledged.load(Ordering::Acquire) >= before + more
        });
        let done = self.acknowledged.load(Ordering::Acquire) - before;
        f64::from(u32::try_from(done).unwrap_or(u32::MAX)) / began.elapsed().as_secs_f64()
    }

    /// Stops each writer after its current write, and returns all results.
    pub fn end(self) -> WriteResults {
        self.over.store(true, Ordering::Release);
        let mut all = WriteResults::default();
        for writer in self.writers {
            all.extend(self.runtime.block_on(writer).expect("a writer ends"));
        }
        all.acknowledgements.sort_unstable();
        all
    }
}

/// Clients of a writer.
#[derive(Debug)]
enum WriterClients {
    /// Its own server, and any server for the time when that one is unreachable.
    Home { home: Box<Client>, any: Box<Client> },
    /// The current members of the cluster.
    Following(Following),
}

#[derive(Debug)]
struct Following {
    client: Box<Client>,
    /// Servers that the client was created with.
    known: Vec<String>,
    numbered: bool,
}

fn following(servers: &str, numbered: bool) -> Box<Client> {
    let builder = Client::builder(servers).follow_members(true).exactly_once(numbered);
    Box::new(builder.build().expect("a client of addresses"))
}

impl WriterClients {
    async fn put(&mut self, key: String, value: Vec<u8>) -> Result<(), Error> {
        let put = match self {
            Self::Home { home, any } => match home.kv.put(key.clone(), value.clone()).await {
                Err(Error::Unreachable(_)) => any.kv.put(key, value).await,
                put => put,
            },
            Self::Following(following) => {
                let servers = following.client.servers();
                if servers != following.known {
                    // Connects like a program that starts now: it may begin with any of them.
                    following.client = self::following(&servers.join(","), following.numbered);
                    following.known = servers;
                }
                following.client.kv.put(key, value).await
            }
        };
        put.map(drop)
    }
}

async fn write(
    mut ways: WriterClients,
    (writer, from): (usize, u64),
    rest: Duration,
    acknowledged: Arc<AtomicU64>,
    over: Arc<AtomicBool>,
) -> WriteResults {
    let mut written = WriteResults::default();
    let value = vec![b'v'; VALUE_BYTES];
    for number in from.. {
        if over.load(Ordering::Acquire) {
            written.next = number;
            break;
        }
        let key = format!("load/{writer}/{number}");
        let began = Instant::now();
        match ways.put(key.clone(), value.clone()).await {
            Ok(()) => {
                let now = Instant::now();
                written.acknowledgements.push(now);
                written.latencies.push(now - began);
                written.acknowledged.insert(key);
                acknowledged.fetch_add(1, Ordering::AcqRel);
            }
            Err(Error::Unknown(why)) => {
                *written.reasons.entry(why.to_string()).or_default() += 1;
                written.unknown.insert(key);
            }
            Err(_) => {
                written.failed.insert(key);
            }
        }
        if !rest.is_zero() {
            tokio::time::sleep(rest).await;
        }
    }
    written
}

/// Results of all writes.
#[derive(Debug, Default)]
pub struct WriteResults {
    acknowledged: BTreeSet<String>,
    unknown: BTreeSet<String>,
    failed: BTreeSet<String>,
    acknowledgements: Vec<Instant>,
    latencies: Vec<Duration>,
    /// Number of unknown outcomes by reason.
    reasons: BTreeMap<String, u64>,
    next: u64,
}

impl WriteResults {
    /// Adds the results of other writers, or later results of the same ones.
    pub fn extend(&mut self, other: Self) {
        self.acknowledged.extend(other.acknowledged);
        self.unknown.extend(other.unknown);
        self.failed.extend(other.failed);
        self.acknowledgements.extend(other.acknowledgements);
        self.latencies.extend(other.latencies);
        for (reason, count) in other.reasons {
            *self.reasons.entry(reason).or_default() += count;
        }
        self.next = self.next.max(other.next);
    }

    /// Longest time in seconds without an acknowledgement that overlaps the time between `from` and `to`.
    pub fn gap(&self, from: Instant, to: Instant) -> f64 {
        let around = self.acknowledgements.windows(2);
        let gaps = around.filter(|pair| pair[1] >= from && pair[0] <= to);
        let longest = gaps.map(|pair| pair[1] - pair[0]).max();
        longest.unwrap_or_default().as_secs_f64()
    }

    /// Latencies of acknowledged writes in milliseconds: the median, the 99th percentile and the maximum.
    pub fn latencies_ms(&self) -> [f64; 3] {
        let mut sorted = self.latencies.clone();
        sorted.sort_unstable();
        let last = sorted.len().saturating_sub(1);
        let at = |place: usize| sorted.get(place).copied().unwrap_or_default().as_secs_f64() * 1e3;
        [at(last / 2), at(last * 99 / 100), at(last)]
    }

    /// Checks by a linearizable and a stale read of each server that all acknowledged writes are there, and
    /// none that failed.
    ///
    /// # Panics
    /// If a write is missing, or is there although it failed or was never made.
    pub fn must_be_there(&self, cluster: &Cluster) {
        let runtime = Runtime::new().expect("a runtime");
        for at in cluster.running() {
            let _inside = runtime.enter();
            let client = Client::connect(&cluster.grpc(at).to_string()).expect("a client of an address");
            // The linearizable read comes first, because it makes the server catch up.
            for (mode, client) in [("linearizable", client.clone()), ("stale", client.stale())] {
                let there = runtime
                    .block_on(client.kv.keys(KeyRange::Prefix("load/".into())))
                    .expect("a server that is ready answers");
                let there: BTreeSet<_> =
                    there.into_iter().map(|row| String::from_utf8_lossy(&row.key).into_owned()).collect();
                let lost: Vec<_> = self.acknowledged.difference(&there).take(5).collect();
                let risen: Vec<_> = self.failed.intersection(&there).take(5).collect();
                let whence: Vec<_> = there
                    .iter()
                    .filter(|key| !self.acknowledged.contains(*key) && !self.unknown.contains(*key))
                    .take(5)
                    .collect();
                let who = format!("{}, {mode} read", cluster.name(at));
                assert!(lost.is_empty(), "{who}: acknowledged and lost: {lost:?}");
                assert!(risen.is_empty(), "{who}: failed and there: {risen:?}");
                assert!(whence.is_empty(), "{who}: never written: {whence:?}");
            }
        }
    }
}

impl fmt::Display for WriteResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} writes acknowledged, {} of unknown outcome, {} failed",
            self.acknowledged.len(),
            self.unknown.len(),
            self.failed.len()
        )?;
        if !self.reasons.is_empty() {
            write!(f, " (unknown: {:?})", self.reasons)?;
        }
        Ok(())
    }
}

/// Figures, displayed as their minimum, median and maximum.
#[derive(Clone, Debug)]
pub struct Spread(pub Vec<f64>);

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut figures = self.0.clone();
        figures.sort_by(f64::total_cmp);
        let median = figures[figures.len() / 2];
        let (least, greatest) = (figures[0], figures[figures.len() - 1]);
        write!(f, "{least:.3} / {median:.3} / {greatest:.3} (min/median/max of {})", figures.len())
    }
}
