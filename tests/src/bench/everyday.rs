//! Everyday load of a registry over HTTP: instances that renew their checks, and registrations as fast as
//! possible.
//!
//! Registrations are also sent to a server that only reads them. Its rate is the limit that the machine, the
//! HTTP library and the load generator set.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use axum::Router;
use spine_tests::cluster::{Cluster, SERVERS};
use tokio::{
    net::TcpListener,
    process::{Child, Command},
    runtime::Runtime,
    task::JoinSet,
};

use crate::{
    BenchResult,
    http::Connection,
    load::Figures,
    server::{Server, cpu_seconds},
    table::Table,
};

/// Numbers of connections that send registrations. The first leaves the server idle while all of them wait
/// for a flush; the second keeps it busy.
const REGISTRARS: [usize; 2] = [64, 256];
/// Number of connections that register the instances before the renewals begin.
const PREPARERS: usize = 64;
/// Argument that starts this program as the server that only reads requests.
pub(crate) const READER: &str = "--reader";
const READER_WITHIN: Duration = Duration::from_secs(10);

/// Size of the load, and number of runs.
pub(crate) struct Plan {
    runs: usize,
    instances: usize,
    /// Renewals a second, of all instances together.
    rates: &'static [u32],
    /// Number of connections that send renewals. Each stands for an agent, a sidecar or a library.
    reporters: usize,
    warm_up: Duration,
    measured: Duration,
}

impl Plan {
    pub(crate) const WHOLE: Self = Self {
        runs: 5,
        instances: 10_000,
        rates: &[1_000, 10_000],
        reporters: 300,
        warm_up: Duration::from_secs(3),
        measured: Duration::from_secs(10),
    };
    pub(crate) const QUICK: Self =
        Self { runs: 3, warm_up: Duration::from_secs(1), measured: Duration::from_secs(5), ..Self::WHOLE };
    /// Checks on the debug build that everything works. Gives no usable figures.
    pub(crate) const SMOKE: Self = Self {
        runs: 1,
        instances: 300,
        rates: &[300],
        reporters: 30,
        warm_up: Duration::from_millis(300),
        measured: Duration::from_secs(1),
    };
}

/// Measures registrations and renewals, on servers of its own.
pub(crate) fn measure(plan: &Plan, binary: &Path) -> BenchResult {
    let runtime = Runtime::new()?;
    let mut table = Table::default();
    for run in 1..=plan.runs {
        println!("run {run} of {}", plan.runs);
        for connections in REGISTRARS {
            registrations(plan, connections, binary, &runtime, &mut table)?;
        }
        reports(plan, &runtime, &mut table)?;
    }
    println!(
        "\nregistrations of new instances with a TTL check; reports of {} instances to \
         {SERVERS} servers by {} connections\n{table}",
        plan.instances, plan.reporters
    );
    Ok(())
}

fn registrations(
    plan: &Plan,
    connections: usize,
    binary: &Path,
    runtime: &Runtime,
    table: &mut Table,
) -> BenchResult {
    let mut add = |name: &str, figure| table.add(format!("{connections} connections: {name}"), figure);
    let (reader, address) = runtime.block_on(start_reader())?;
    let most = runtime.block_on(register(address, connections, plan))?;
    drop(reader);
    add("requests/s, a server that only reads them", most.rate());

    let place = tempfile::tempdir()?;
    let server = Server::start(binary, place.path())?;
    let before = server.usage()?.cpu_seconds;
    let registered = runtime.block_on(register(server.http, connections, plan))?;
    let spent = server.usage()?.cpu_seconds - before;
    add("registrations/s", registered.rate());
    add("of what only reading allows, %", 100.0 * registered.rate() / most.rate());
    add("registration p50, ms", registered.percentile_ms(50));
    add("registration p99, ms", registered.percentile_ms(99));
    add("server CPU per registration, us", spent * 1e6 / registered.count());
    server.terminate()
}

/// Registers new instances. Each connection sends the next registration when the last one is answered.
async fn register(server: SocketAddr, connections: usize, plan: &Plan) -> BenchResult<Figures> {
    let (next, began) = (Arc::new(AtomicUsize::new(0)), Instant::now());
    let over = began + plan.measured;
    let mut tasks = JoinSet::new();
    for _ in 0..connections {
        let next = next.clone();
        tasks.spawn(async move {
            let mut connection = Connection::open(server).await?;
            let mut latencies = Vec::new();
            while Instant::now() < over {
                let instance = instance(next.fetch_add(1, Ordering::Relaxed));
                let sent = Instant::now();
                connection.must("PUT", "/v1/agent/service/register", &instance).await?;
                latencies.push(sent.elapsed());
            }
            Ok(latencies)
        });
    }
    all(tasks, began).await
}

/// Registration of an instance. A hundred instances belong to one service.
pub(crate) fn instance(number: usize) -> String {
    format!(
        r#"{{"ID":"web-{number}","Name":"web-{}","Address":"10.0.0.1","Port":8080,"Tags":["v1"],"Check":{{"TTL":"60s","Status":"passing"}}}}"#,
        number / 100
    )
}

fn reports(plan: &Plan, runtime: &Runtime, table: &mut Table) -> BenchResult {
    let place = tempfile::tempdir()?;
    let cluster = Cluster::start(place.path());
    let servers = [0, 1, 2].map(|at| cluster.http(at));
    runtime.block_on(fill(&servers, plan))?;
    for &rate in plan.rates {
        let reporting = runtime.spawn(report(servers, rate, RenewalLoad::of(plan)));
        std::thread::sleep(plan.warm_up);
        let (began, before) = (Instant::now(), cpu_seconds(&cluster)?);
        std::thread::sleep(plan.measured);
        let spent = (cpu_seconds(&cluster)? - before) / began.elapsed().as_secs_f64();
        let reported = runtime.block_on(reporting)?.map_err(|error| error.to_string())?;
        table.add(format!("{rate} reports/s: made"), reported.rate());
        table.add(format!("{rate} reports/s: CPU of all servers, % of a core"), spent * 100.0);
        table.add(format!("{rate} reports/s: p50, ms"), reported.percentile_ms(50));
        table.add(format!("{rate} reports/s: p99, ms"), reported.percentile_ms(99));
    }
    Ok(())
}

/// Load of renewals, and its duration.
#[derive(Clone, Copy)]
struct RenewalLoad {
    instances: usize,
    reporters: usize,
    time: Duration,
}

impl RenewalLoad {
    fn of(plan: &Plan) -> Self {
        Self { instances: plan.instances, reporters: plan.reporters, time: plan.warm_up + plan.measured }
    }
}

/// Registers each instance at the server that will receive its renewals.
async fn fill(servers: &[SocketAddr; SERVERS], plan: &Plan) -> BenchResult {
    let mut tasks = JoinSet::new();
    for first in 0..PREPARERS {
        let (servers, instances) = (*servers, plan.instances);
        tasks.spawn(async move {
            let mut connections = Vec::new();
            for server in servers {
                connections.push(Connection::open(server).await?);
            }
            for number in (first..instances).step_by(PREPARERS) {
                let connection = &mut connections[number % SERVERS];
                connection.must("PUT", "/v1/agent/service/register", &instance(number)).await?;
            }
            Ok::<_, std::io::Error>(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

/// Sends `rate` renewals a second, for one instance after another.
async fn report(
    servers: [SocketAddr; SERVERS],
    rate: u32,
    reporting: RenewalLoad,
) -> Result<Figures, Box<dyn std::error::Error + Send + Sync>> {
    let began = Instant::now();
    // Each connection uses one server, and so do its instances.
    let reporters = reporting.reporters / SERVERS * SERVERS;
    let pause = Duration::from_secs(1).mul_f64(f64::from(u32::try_from(reporters)?)) / rate;
    let mut tasks = JoinSet::new();
    for reporter in 0..reporters {
        let first = began + Duration::from_secs(1) * u32::try_from(reporter)? / rate;
        tasks.spawn(async move {
            let mut connection = Connection::open(servers[reporter % SERVERS]).await?;
            let own = (reporter..reporting.instances).step_by(reporters).cycle();
            let mut due = first;
            let mut latencies = Vec::new();
            for number in own {
                if due >= began + reporting.time {
                    break;
                }
                tokio::time::sleep_until(due.into()).await;
                let path = format!("/v1/agent/check/pass/service:web-{number}");
                // The latency of a late renewal counts from the time when it was due, so that a stall shows
                // in everything that it delays.
                connection.must("PUT", &path, "").await?;
                latencies.push(due.elapsed());
                due += pause;
            }
            Ok(latencies)
        });
    }
    all(tasks, began).await.map_err(|error| error.to_string().into())
}

async fn all(mut tasks: JoinSet<std::io::Result<Vec<Duration>>>, began: Instant) -> BenchResult<Figures> {
    let mut latencies = Vec::new();
    while let Some(done) = tasks.join_next().await {
        latencies.append(&mut done??);
    }
    Ok(Figures::new(began.elapsed().as_secs_f64(), latencies))
}

/// Starts this program as the server that only reads requests.
async fn start_reader() -> BenchResult<(Child, SocketAddr)> {
    let address = spine_tests::spine_process::free_address();
    let child = Command::new(std::env::current_exe()?)
        .args([READER, &address.to_string()])
        .kill_on_drop(true)
        .spawn()?;
    let began = Instant::now();
    while Connection::open(address).await.is_err() {
        if began.elapsed() > READER_WITHIN {
            return Err("the server that only reads doesn't answer".into());
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok((child, address))
}

/// Reads each request to its end, and sends an empty response.
pub(crate) fn read_only(address: &str) -> BenchResult {
    Runtime::new()?.block_on(async {
        let listener = TcpListener::bind(address).await?;
        let reader = Router::new().fallback(|_: axum::body::Bytes| async {});
        axum::serve(listener, reader).await?;
        Ok(())
    })
}
