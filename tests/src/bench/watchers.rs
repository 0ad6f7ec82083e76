//! One large service that a thousand clients watch: latency of other clients' writes meanwhile, and time
//! until every client has a change.
//!
//! The clients are blocking queries over HTTP. Like Consul's clients, they read each response to its end and
//! ask again. They run on the server's machine and use a part of its processor time, so each figure is shown
//! beside the same one without them.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use reqwest::blocking::Client;
use serde_json::{Value, json};
use spine_tests::{http::metric, wait};
use tokio::{runtime::Runtime, sync::mpsc, task::JoinSet};

use crate::{BenchResult, http::Connection, load::Figures, server::Server, table::Table};

/// Name of the watched service.
const WATCHED: &str = "watched";
/// Number of registrations that are in progress at the same time.
const REGISTERED_AT_ONCE: usize = 64;
/// Time limit for the responses of all clients, at first and after a change.
const ANSWERED_WITHIN: Duration = Duration::from_mins(2);
/// Pause between two registrations of another service.
const REGISTERED_EVERY: Duration = Duration::from_millis(20);

/// Size of the load, and number of changes.
pub(crate) struct Plan {
    instances: usize,
    nodes: usize,
    clients: usize,
    changes: usize,
    change_every: Duration,
}

impl Plan {
    pub(crate) const WHOLE: Self = Self {
        instances: 10_000,
        nodes: 1_000,
        clients: 1_000,
        changes: 6,
        change_every: Duration::from_secs(10),
    };
    pub(crate) const QUICK: Self = Self { changes: 3, ..Self::WHOLE };
    /// Checks on the debug build that everything works. Gives no usable figures.
    pub(crate) const SMOKE: Self = Self {
        instances: 500,
        nodes: 100,
        clients: 50,
        changes: 2,
        change_every: Duration::from_millis(500),
    };
}

/// Measures it on a server of its own.
pub(crate) fn measure(plan: &Plan, binary: &Path) -> BenchResult {
    let (place, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let server = Server::start(binary, place.path())?;
    let mut table = Table::default();
    fill(plan, &runtime, server.http)?;

    let alone = Registrations::begin(server.http);
    thread::sleep(plan.change_every);
    add(&mut table, "another registration", &alone.end()?);
    table.add("memory without clients, MiB", server.usage()?.rss_mib);

    let mut watchers = Watchers::start(plan, &runtime, server.http);
    watchers.wait(&runtime)?;
    wait::until_true("all clients wait", ANSWERED_WITHIN, || {
        metric(server.http, "spine_waiters").is_some_and(|waiting| waiting >= watchers.count())
    });
    table.add("memory while all clients wait, MiB", server.usage()?.rss_mib);

    let beside = Registrations::begin(server.http);
    let writer = Writer::new(server.http)?;
    for turn in 1..=plan.changes {
        let (began, before) = (Instant::now(), server.usage()?);
        let took = writer.register("catalog/register", &instance(0, 0, 80 + turn))?;
        table.add("change acknowledged, ms", millis(took));
        let last = watchers.wait(&runtime)?;
        table.add("last client has its answer, ms", millis(last - began));
        let spent = server.usage()?.cpu_seconds - before.cpu_seconds;
        table.add("server CPU until then, ms", spent * 1e3);
        thread::sleep(plan.change_every.saturating_sub(began.elapsed()));
    }
    add(&mut table, "another registration with all clients", &beside.end()?);
    table.add("most memory, MiB", server.usage()?.peak_mib);
    println!(
        "\n{} instances of one service on {} nodes, {} clients that watch it, a change every {:?}\n{table}",
        plan.instances, plan.nodes, plan.clients, plan.change_every
    );
    drop(watchers);
    server.terminate()
}

fn add(table: &mut Table, name: &str, registrations: &Figures) {
    for (which, percent) in [("p50", 50), ("p99", 99)] {
        table.add(format!("{name}, {which}, ms"), registrations.percentile_ms(percent));
    }
}

fn millis(took: Duration) -> f64 {
    took.as_secs_f64() * 1e3
}

/// Registers all instances.
fn fill(plan: &Plan, runtime: &Runtime, server: SocketAddr) -> BenchResult {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let register = |number: usize| {
        let request = client.put(format!("http://{server}/v1/catalog/register"));
        let request = request.body(instance(number, number % plan.nodes, 80).to_string());
        async { request.send().await?.error_for_status().map(drop) }
    };
    let registered = stream::iter(0..plan.instances).map(register).buffer_unordered(REGISTERED_AT_ONCE);
    Ok(runtime.block_on(registered.try_collect())?)
}

/// Registration of an instance of the watched service.
fn instance(number: usize, on: usize, port: usize) -> Value {
    let service = json!({"ID": format!("{WATCHED}-{number}"), "Service": WATCHED, "Port": port});
    json!({"Node": format!("host-{on}"), "Address": "10.0.0.1", "Service": service})
}

/// Client that registers services.
struct Writer {
    client: Client,
    server: SocketAddr,
}

impl Writer {
    fn new(server: SocketAddr) -> reqwest::Result<Self> {
        let client = Client::builder().no_proxy().timeout(ANSWERED_WITHIN).build()?;
        Ok(Self { client, server })
    }

    /// Sends a registration, and returns its latency.
    fn register(&self, path: &str, body: &Value) -> reqwest::Result<Duration> {
        let request = self.client.put(format!("http://{}/v1/{path}", self.server));
        let sent = Instant::now();
        request.body(body.to_string()).send()?.error_for_status()?.bytes()?;
        Ok(sent.elapsed())
    }
}

/// Repeated registrations of another service.
struct Registrations {
    over: Arc<AtomicBool>,
    thread: thread::JoinHandle<reqwest::Result<Figures>>,
}

impl Registrations {
    fn begin(server: SocketAddr) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let ends = over.clone();
        let thread = thread::spawn(move || {
            let writer = Writer::new(server)?;
            let (began, mut latencies) = (Instant::now(), Vec::new());
            while !ends.load(Ordering::Relaxed) {
                // Another port each time: a registration that changes nothing would only be a heartbeat.
                let service = json!({"Name": "other", "Port": 1 + latencies.len() % 60_000});
                latencies.push(writer.register("agent/service/register", &service)?);
                thread::sleep(REGISTERED_EVERY);
            }
            Ok(Figures::new(began.elapsed().as_secs_f64(), latencies))
        });
        Self { over, thread }
    }

    fn end(self) -> BenchResult<Figures> {
        self.over.store(true, Ordering::Relaxed);
        let figures = self.thread.join().map_err(|_| "the registrations panicked")?;
        Ok(figures?)
    }
}

/// The clients that watch the service.
struct Watchers {
    clients: JoinSet<std::io::Result<()>>,
    /// Index of each response that was read to its end, and the time of that.
    answers: mpsc::UnboundedReceiver<(u64, Instant)>,
    /// Highest index so far.
    newest: u64,
}

impl Watchers {
    fn start(plan: &Plan, runtime: &Runtime, server: SocketAddr) -> Self {
        // Unbounded, because the receiver is in this process and reads everything.
        let (sender, answers) = mpsc::unbounded_channel();
        let mut clients = JoinSet::new();
        for _ in 0..plan.clients {
            clients.spawn_on(watch(server, sender.clone()), runtime.handle());
        }
        Self { clients, answers, newest: 0 }
    }

    #[expect(clippy::cast_precision_loss, reason = "a few thousand")]
    fn count(&self) -> f64 {
        self.clients.len() as f64
    }

    /// Waits until each client has a newer response, and returns the time of the last one.
    fn wait(&mut self, runtime: &Runtime) -> BenchResult<Instant> {
        let (before, mut missing, mut last) = (self.newest, self.clients.len(), Instant::now());
        let all = async {
            while missing > 0 {
                let answer = self.answers.recv().await;
                let (index, at) = answer.ok_or("all clients have ended")?;
                if index > before {
                    (missing, last) = (missing - 1, at);
                    self.newest = self.newest.max(index);
                }
            }
            Ok::<_, &str>(())
        };
        runtime.block_on(async { tokio::time::timeout(ANSWERED_WITHIN, all).await })??;
        Ok(last)
    }
}

/// Repeats a blocking query for the service, each time from the index of the last response.
async fn watch(server: SocketAddr, sender: mpsc::UnboundedSender<(u64, Instant)>) -> std::io::Result<()> {
    let mut connection = Connection::open(server).await?;
    let mut index = 0;
    loop {
        let path = format!("/v1/health/service/{WATCHED}?index={index}&wait=10m");
        index = connection.call("GET", &path, "").await?.index;
        if sender.send((index, Instant::now())).is_err() {
            return Ok(());
        }
    }
}
