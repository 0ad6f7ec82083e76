//! `--mesh`: the way of one changed endpoint from the catalog to the proxies that need it.
//!
//! Each instance has a sidecar in the catalog. Some of the sidecars are connected, each with a simulated
//! delta stream on a connection of its own. Each calls ten services: one that all of them call, and nine that
//! at most one other calls.

mod proxy;

use std::{
    io::Write,
    path::Path,
    time::{Duration, Instant},
};

use futures::future::try_join_all;
use serde_json::{Value, json};
use spine_core::{InstanceId, InstanceKey, NodeName};
use spine_xds::{Identity, ResourceType};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

use self::proxy::Acknowledgement;
use crate::{BenchResult, http::Connection, server::Server, table::Table};

const INSTANCES_PER_SERVICE: u32 = 10;
const WRITERS: u16 = 32;
/// Time limit for each wait.
const PATIENCE: Duration = Duration::from_mins(1);

/// Size of the mesh, and number of runs.
pub(crate) struct Plan {
    runs: u32,
    services: u32,
    proxies: u32,
    /// Changes of each kind.
    changes: u32,
    /// Duration of the measurement without changes.
    idle: Duration,
}

impl Plan {
    pub(crate) const WHOLE: Self =
        Self { runs: 5, services: 1_000, proxies: 200, changes: 500, idle: Duration::from_secs(10) };
    pub(crate) const QUICK: Self = Self { runs: 3, changes: 300, ..Self::WHOLE };
    pub(crate) const SMOKE: Self =
        Self { runs: 1, services: 50, proxies: 10, changes: 10, idle: Duration::from_secs(1) };

    /// Services that the sidecars of a service call.
    fn upstreams(&self, service: u32) -> impl Iterator<Item = u32> {
        let own = (0..9).map(move |step| 1 + (service * 9 + step) % (self.services - 1));
        own.chain([0])
    }

    /// Sidecar of an instance, as it is registered.
    fn sidecar(&self, service: u32, port: u32) -> Value {
        let upstream =
            |(port, service)| json!({"DestinationName": format!("s{service}"), "LocalBindPort": port});
        let upstreams: Value = (9_000..).zip(self.upstreams(service)).map(upstream).collect();
        let name = format!("s{service}");
        json!({
            "Kind": "connect-proxy", "Service": format!("{name}-sidecar-proxy"), "Port": port,
            "Proxy": {
                "DestinationServiceName": name, "DestinationServiceID": name, "LocalServicePort": 8_000,
                "Upstreams": upstreams,
            },
        })
    }
}

pub(crate) fn measure(plan: &Plan, binary: &Path) -> BenchResult {
    let (runtime, mut table) = (tokio::runtime::Runtime::new()?, Table::default());
    for number in 1..=plan.runs {
        println!("run {number} of {}", plan.runs);
        runtime.block_on(run(plan, binary, &mut table))?;
    }
    let Plan { services, proxies, .. } = plan;
    let instances = services * INSTANCES_PER_SERVICE;
    println!("\n{services} services, {instances} instances with sidecars, {proxies} connected\n{table}");
    Ok(())
}

async fn run(plan: &Plan, binary: &Path, table: &mut Table) -> BenchResult {
    let (place, mut key) = (tempfile::tempdir()?, tempfile::NamedTempFile::new()?);
    key.write_all(&[7; 32])?;
    let sealing = ["--seal-key".as_ref(), key.path().as_os_str()];
    let server = Server::start_with(binary, place.path(), &sealing)?;
    fill_catalog(plan, &server).await?;
    // The allocator returns what the registrations have used.
    sleep(plan.idle / 2).await;
    let (alone, began) = (server.usage()?, Instant::now());
    table.add("memory with the catalog, MiB", alone.rss_mib);

    let mut proxies = Proxies::connect(plan, &server)?;
    let (mut bytes, mut routes) = (0.0, 0);
    // Routes come last. Each proxy has one for each upstream, and one for its own instance.
    while routes < plan.proxies as usize * (plan.upstreams(0).count() + 1) {
        let acknowledgement = proxies.next().await?;
        bytes += f64::from(acknowledgement.bytes);
        if acknowledgement.kind == ResourceType::Routes {
            routes += acknowledgement.resources;
        }
    }
    let count = f64::from(plan.proxies);
    table.add("all proxies connect at once, ms", began.elapsed().as_secs_f64() * 1e3);
    table.add("first configuration of a proxy, bytes", bytes / count);
    let connected = server.usage()?;
    sleep(plan.idle).await;
    let idle = server.usage()?;
    table.add("memory for each proxy, KiB", (idle.rss_mib - alone.rss_mib) * 1024.0 / count);
    table.add(
        "CPU without changes, % of a core",
        (idle.cpu_seconds - connected.cpu_seconds) * 100.0 / plan.idle.as_secs_f64(),
    );

    for service in [1, 0] {
        change_endpoint(plan, service, &server, &mut proxies, table).await?;
    }
    drop(proxies);
    server.terminate()
}

async fn fill_catalog(plan: &Plan, server: &Server) -> BenchResult {
    let protocol = r#"{"Kind": "proxy-defaults", "Config": {"protocol": "http"}}"#;
    Connection::open(server.http).await?.must("PUT", "/v1/config", protocol).await?;
    let write = async |writer: u16| -> BenchResult {
        let mut connection = Connection::open(server.http).await?;
        for service in (writer.into()..plan.services).step_by(WRITERS.into()) {
            for node in (0..INSTANCES_PER_SERVICE).map(|instance| (service + instance) % plan.services) {
                let instance = json!({"Service": format!("s{service}"), "Port": 8_000});
                register(&mut connection, node, instance).await?;
                register(&mut connection, node, plan.sidecar(service, 21_000 + service)).await?;
            }
        }
        Ok(())
    };
    try_join_all((0..WRITERS).map(write)).await.map(drop)
}

async fn register(connection: &mut Connection, node: u32, service: Value) -> BenchResult {
    let address = format!("127.1.{}.{}", node / 250, node % 250 + 1);
    let check = json!({"CheckID": service["Service"], "ServiceID": service["Service"], "Status": "passing"});
    let body = json!({"Node": format!("n{node}"), "Address": address, "Service": service, "Check": check});
    Ok(connection.must("PUT", "/v1/catalog/register", &body.to_string()).await?)
}

/// Moves a sidecar that isn't connected from port to port. Each change waits for the acknowledgements of the
/// one before.
async fn change_endpoint(
    plan: &Plan,
    service: u32,
    server: &Server,
    proxies: &mut Proxies,
    table: &mut Table,
) -> BenchResult {
    let callers =
        (0..plan.proxies).filter(|proxy| plan.upstreams(*proxy).any(|called| called == service)).count();
    let mut connection = Connection::open(server.http).await?;
    let (before, mut bytes, mut times) = (server.usage()?, 0.0, Vec::new());
    for change in 0..plan.changes {
        let began = Instant::now();
        register(&mut connection, service + 1, plan.sidecar(service, 30_000 + change)).await?;
        let mut received = 0;
        while received < callers {
            let acknowledgement = proxies.next().await?;
            match (acknowledgement.kind, acknowledgement.resources) {
                // An upstream with HTTP has a second cluster, for WebSockets.
                (ResourceType::Endpoints, 2) => received += 1,
                // A certificate may be due at any time.
                (ResourceType::Secret, _) => continue,
                other => return Err(format!("one endpoint has changed, and a proxy got {other:?}").into()),
            }
            bytes += f64::from(acknowledgement.bytes);
        }
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    let (cpu, changes) = (server.usage()?.cpu_seconds - before.cpu_seconds, f64::from(plan.changes));
    let name = format!("endpoint with {callers} callers");
    table.add(format!("{name}: server CPU, ms"), cpu * 1e3 / changes);
    table.add(format!("{name}: bytes to all"), bytes / changes);
    table.add_all(&format!("{name}: write to last acknowledgement, ms"), times);
    Ok(())
}

/// Connected proxies: the first sidecar of each of the first services.
struct Proxies {
    streams: JoinSet<Result<(), proxy::StreamError>>,
    acknowledgements: mpsc::UnboundedReceiver<Acknowledgement>,
}

impl Proxies {
    fn connect(plan: &Plan, server: &Server) -> BenchResult<Self> {
        let ((sender, acknowledgements), mut streams) = (mpsc::unbounded_channel(), JoinSet::new());
        for service in 0..plan.proxies {
            let identity = Identity::Sidecar(InstanceKey {
                node: NodeName::parse(&format!("n{service}"))?,
                id: InstanceId::parse(&format!("s{service}-sidecar-proxy"))?,
            });
            streams.spawn(proxy::follow(server.grpc.clone(), identity, sender.clone()));
        }
        Ok(Self { streams, acknowledgements })
    }

    async fn next(&mut self) -> BenchResult<Acknowledgement> {
        tokio::select! {
            biased;
            ended = self.streams.join_next() => Err(format!("a stream has ended: {ended:?}").into()),
            next = timeout(PATIENCE, self.acknowledgements.recv()) => Ok(next?.ok_or("all streams have ended")?),
        }
    }
}
