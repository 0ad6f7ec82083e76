//! Clients that wait for changes: watch streams over the native API, and blocking queries over HTTP. Each
//! records when it received which change.

use std::{
    error::Error,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use spine_client::{Client, Topic, WatchStream};
use spine_tests::wait;
use tokio::{sync::mpsc, task::JoinSet};

use super::BenchContext;
use crate::BenchResult;

/// Service that the blocking queries read.
pub(super) const QUERIED: &str = "queried";
/// Number of its instances.
pub(super) const QUERIED_INSTANCES: usize = 10;
/// Prefix of all watched keys.
pub(super) const WATCHED_KEYS: &str = "config/";
/// Number of streams that share a connection. A server allows a thousand.
const STREAMS_PER_CONNECTION: usize = 400;
/// Number of streams that are opened at the same time.
const OPENED_AT_ONCE: usize = 64;
/// Time limit for the first responses of all blocking queries.
const PARKED_WITHIN: Duration = Duration::from_mins(1);

type Failed = Box<dyn Error + Send + Sync>;

/// Kind of waiting client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaiterKind {
    /// A blocking query on a service.
    Query,
    /// A watch stream of a service.
    OfService,
    /// A watch stream of keys.
    OfKeys,
}

/// Receipt of a change by a waiting client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Notification {
    pub(super) kind: WaiterKind,
    pub(super) index: u64,
    pub(super) at: Instant,
}

type NotificationSender = mpsc::UnboundedSender<Notification>;

/// All waiting clients.
pub(super) struct Waiters {
    tasks: JoinSet<Result<(), Failed>>,
    sender: NotificationSender,
    receiver: mpsc::UnboundedReceiver<Notification>,
}

impl Waiters {
    pub(super) fn new() -> Self {
        // Unbounded, because the receiver is in this process and reads everything.
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { tasks: JoinSet::new(), sender, receiver }
    }

    /// Opens the watch streams, half of them on services and half on keys.
    pub(super) fn watch(&mut self, context: &BenchContext<'_>) -> BenchResult {
        let plan = context.plan;
        let _entered = context.runtime.enter();
        let connections = plan.watchers.div_ceil(STREAMS_PER_CONNECTION).max(3);
        let servers = context.servers();
        let clients = (0..connections)
            .map(|at| Client::connect(&servers[at % servers.len()].to_string()))
            .collect::<Result<Vec<_>, _>>()?;
        let open = |number: usize| {
            let (kind, topic) = if number.is_multiple_of(2) {
                (WaiterKind::OfService, Topic::service(service(number / 2 % plan.services)))
            } else {
                (WaiterKind::OfKeys, Topic::prefix(WATCHED_KEYS))
            };
            let watch = clients[number % connections].watch.topics([topic]);
            async move { Ok::<_, spine_client::Error>((kind, watch.start().await?)) }
        };
        let opened = stream::iter(0..plan.watchers).map(open).buffer_unordered(OPENED_AT_ONCE);
        let opened: Vec<_> = context.runtime.block_on(opened.try_collect())?;
        for (kind, stream) in opened {
            self.tasks.spawn(listen(kind, stream, self.sender.clone()));
        }
        Ok(())
    }

    /// Starts the blocking queries, and waits until all of them are blocked.
    pub(super) fn query(&mut self, context: &BenchContext<'_>) -> BenchResult {
        let plan = context.plan;
        let _entered = context.runtime.enter();
        let client = reqwest::Client::builder().no_proxy().build()?;
        let parked = Arc::new(AtomicUsize::new(0));
        for number in 0..plan.queries {
            let server: SocketAddr = context.cluster.http(number % 3);
            let query = Query {
                client: client.clone(),
                url: format!("http://{server}/v1/health/service/{QUERIED}?wait=5m"),
                parked: parked.clone(),
                sender: self.sender.clone(),
            };
            self.tasks.spawn(query.run());
        }
        wait::until_true("all queries are parked", PARKED_WITHIN, || {
            parked.load(Ordering::Relaxed) == plan.queries
        });
        Ok(())
    }

    /// Waits until `wanted` notifications have arrived or the time is over, and returns those that have.
    pub(super) fn notifications(
        &mut self,
        context: &BenchContext<'_>,
        wanted: usize,
        within: Duration,
    ) -> BenchResult<Vec<Notification>> {
        let mut all = Vec::new();
        context
            .runtime
            .block_on(async {
                let collect = async {
                    while all.len() < wanted {
                        all.extend(self.receiver.recv().await);
                    }
                };
                // The caller counts the missing ones.
                let _ = tokio::time::timeout(within, collect).await;
                match self.tasks.try_join_next() {
                    None => Ok(()),
                    Some(Ok(Ok(()))) => Err("a watch has ended".into()),
                    Some(Ok(Err(failed))) => Err(failed.to_string().into()),
                    Some(Err(failed)) => Err(failed.into()),
                }
            })
            .map(|()| all)
    }
}

/// Name of a watched service.
pub(super) fn service(number: usize) -> String {
    format!("service-{number}")
}

async fn listen(kind: WaiterKind, mut stream: WatchStream, sender: NotificationSender) -> Result<(), Failed> {
    loop {
        let batch = stream.next().await?;
        let at = Instant::now();
        for event in batch.events {
            let index = event.index;
            sender.send(Notification { kind, index, at })?;
        }
    }
}

/// Client that repeats one blocking query.
struct Query {
    client: reqwest::Client,
    url: String,
    parked: Arc<AtomicUsize>,
    sender: NotificationSender,
}

impl Query {
    async fn run(self) -> Result<(), Failed> {
        let mut index = self.ask(0).await?;
        self.parked.fetch_add(1, Ordering::Relaxed);
        loop {
            let newer = self.ask(index).await?;
            if newer > index {
                let (kind, at) = (WaiterKind::Query, Instant::now());
                self.sender.send(Notification { kind, index: newer, at })?;
            }
            index = newer;
        }
    }

    async fn ask(&self, index: u64) -> Result<u64, Failed> {
        let url = format!("{}&index={index}", self.url);
        let answer = self.client.get(url).send().await?.error_for_status()?;
        let index = answer.headers().get("x-consul-index");
        let index = index.ok_or("no index")?.to_str()?.parse()?;
        answer.bytes().await?;
        Ok(index)
    }
}
