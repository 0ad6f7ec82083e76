//! Finding services: health queries, lists, DNS and blocking queries, and the memory of the catalog.

use std::{cell::Cell, time::Instant};

use futures::future::try_join_all;
use spine_tests::cluster::SERVERS;

use super::{
    NAME,
    calls::{Instance, check_items, connect, get_items},
    cluster::Cluster,
    dns::Resolver,
};
use crate::{
    BenchResult,
    paired::{
        ensure,
        etcd::kv::load_name,
        figure::{Figure, Target},
        plan::Plan,
        step::{LONG_TURN_WITHIN, Step, both},
        turn::{self, Clients, IdleTargets, Targets, millis, within},
    },
};

pub(crate) const CLIENTS: usize = 64;
const QUERIED: &str = "service-0";
const HEALTH: &str = "/v1/health/service/service-0?passing";
const SERVICES: &str = "/v1/catalog/services";
const BLOCKING_QUERIES: usize = 10_000;

/// Size of a catalog.
#[derive(Clone, Copy)]
struct Catalog {
    services: usize,
    /// Instances of each service.
    instances: usize,
    /// Instances on each node.
    on_node: usize,
}

impl Catalog {
    fn size(self) -> usize {
        self.services * self.instances
    }

    /// Starts both clusters with this catalog, and measures their memory.
    async fn start(self, step: &mut Step<'_>) -> BenchResult<[Cluster; 2]> {
        let (clusters, plan) = (Cluster::pair(step).await?, step.plan);
        for cluster in &clusters {
            let leader = std::iter::repeat_n(cluster.leader().await?, plan.clients(256));
            let clients = connect(&cluster.processes, leader).await?;
            let on_node = self.on_node.min(self.services);
            let registrations = turn::each_once(clients, 0..self.size(), async |connection, number| {
                let instance =
                    Instance { service: number % self.services, node: number / on_node, version: 0 };
                instance.register(connection).await
            });
            within(LONG_TURN_WITHIN, "the registrations", registrations).await?;
            cluster.processes.await_idle().await;
        }
        step.alternate(&format!("{} instances", self.size()), NAME, clusters.each_ref(), async |side| {
            turn::idle(&side.processes, plan.turn / 2, IdleTargets::default()).await
        })
        .await?;
        Ok(clusters)
    }
}

pub(crate) async fn idle(step: &mut Step<'_>) -> BenchResult {
    let (clusters, time) = (Cluster::pair(step).await?, step.plan.turn * 2);
    tokio::time::sleep(time).await;
    let targets = IdleTargets { cpu: Some(Target::MedianRatio(0.5)), memory: None };
    step.alternate("idle cluster", NAME, clusters, async |side| {
        turn::idle(&side.processes, time, targets).await
    })
    .await
}

pub(crate) async fn queries(step: &mut Step<'_>) -> BenchResult {
    let plan = step.plan;
    let catalog = Catalog { services: plan.instances / 10, instances: 10, on_node: 10 };
    let clusters = &catalog.start(step).await?;
    // By default, Consul's leader answers by its lease, while Spine's asks a majority as for `consistent`.
    let single = Targets { p50: Some(Target::MedianRatio(0.9)), ..Targets::NONE };
    let loads = [
        Query { targets: single, ..Query::health("health query", "", 1, catalog) },
        Query::health("consistent health query", "&consistent", 1, catalog),
        Query::health("health query", "", CLIENTS, catalog),
        Query::health("consistent health query", "&consistent", CLIENTS, catalog),
        Query::health("stale health query", "&stale", CLIENTS, catalog),
        Query {
            name: load_name("list of services", 1),
            path: SERVICES.into(),
            // The servers are a service, too.
            items: catalog.services + 1,
            clients: 1,
            targets: Targets::NONE,
        },
    ];
    for load in loads {
        load.run(step, clusters).await?;
    }

    let sides = both(clusters.each_ref(), async |cluster| {
        let resolvers =
            (0..plan.clients(CLIENTS)).map(|at| Resolver::open(cluster.dns[at % SERVERS], QUERIED));
        Ok(Clients::new(&cluster.processes, try_join_all(resolvers).await?))
    })
    .await?;
    let name = load_name("DNS query", CLIENTS);
    step.alternate(&name, NAME, sides, async |side| side.turn(plan.turn, Targets::NONE, Resolver::ask).await)
        .await?;
    let name = format!("wake of {BLOCKING_QUERIES} blocking queries");
    step.alternate(&name, NAME, clusters.each_ref(), async |side| wake(side, plan).await).await
}

/// One query that clients repeat. They are spread over all servers, beginning with the leader.
struct Query {
    name: String,
    path: String,
    /// Number of items in the response.
    items: usize,
    clients: usize,
    targets: Targets,
}

impl Query {
    fn health(operation: &str, mode: &str, clients: usize, catalog: Catalog) -> Self {
        let (name, path) = (load_name(operation, clients), format!("{HEALTH}{mode}"));
        Self { name, path, items: catalog.instances, clients, targets: Targets::NONE }
    }

    /// The first response of each client is decoded. The others must be as long.
    async fn run(self, step: &mut Step<'_>, clusters: &[Cluster; 2]) -> BenchResult {
        let plan = step.plan;
        let sides = both(clusters.each_ref(), async |cluster| {
            let servers = (cluster.leader().await?..).take(plan.clients(self.clients));
            let mut clients = Vec::new();
            for mut connection in connect(&cluster.processes, servers).await? {
                let length = get_items(&mut connection, &self.path, self.items).await?.len() as u64;
                clients.push((connection, length));
            }
            Ok(Clients::new(&cluster.processes, clients))
        })
        .await?;
        step.alternate(&self.name, NAME, sides, async |side| {
            side.turn(plan.turn, self.targets, async |(connection, length), _| {
                let response = connection.call("GET", &self.path, "").await?;
                ensure((response.status, response.length) == (200, *length), || {
                    format!("{} got {response:?}", self.path)
                })
            })
            .await
        })
        .await
    }
}

/// Lets blocking queries wait, and measures the time from the start of a change to the last response.
async fn wake(cluster: &Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let (processes, mut writer) = (&cluster.processes, cluster.connection(cluster.leader().await?).await?);
    let mut connections = connect(processes, 0..plan.clients(BLOCKING_QUERIES)).await?;
    let index = writer.call("GET", HEALTH, "").await?.index;
    let changed = Instance { service: 0, node: 0, version: index };
    let (path, tag) = (&format!("{HEALTH}&index={index}"), &changed.tag());
    let queries = turn::all(connections.iter_mut().map(async |connection| {
        let response = connection.text("GET", path, "").await?;
        ensure(response.contains(tag), || format!("{path} was answered without the change"))
    }));
    let change = async {
        // Servers that are idle again have read all queries.
        processes.await_idle().await;
        let start = (processes.cpu_seconds()?, Instant::now());
        changed.register(&mut writer).await?;
        Ok(start)
    };
    let ((), (cpu, began)) = tokio::try_join!(queries, change)?;
    let figures = vec![
        Figure::cost("last response", "ms", millis(began.elapsed())),
        Figure::cost("server CPU", "ms", (processes.cpu_seconds()? - cpu) * 1e3),
    ];
    drop(connections);
    processes.await_idle().await;
    Ok(figures)
}

/// Measures the first list after a change, in a catalog as large as that of Consul's published benchmark.
pub(crate) async fn large_catalog(step: &mut Step<'_>) -> BenchResult {
    let catalog = Catalog { services: step.plan.services, instances: 85, on_node: 17 };
    step.has_full_size = catalog.services == Plan::WHOLE.services;
    let (clusters, version) = (catalog.start(step).await?, Cell::new(0));
    let name = format!("{} instances, after a change", catalog.size());
    step.alternate(&name, NAME, clusters, async |cluster| {
        let mut connection = cluster.connection(cluster.leader().await?).await?;
        let mut timed = async |path: &str| {
            version.update(|version| version + 1);
            let changed = Instance { service: 0, node: 0, version: version.get() };
            changed.register(&mut connection).await?;
            let began = Instant::now();
            let list = connection.text("GET", path, "").await?;
            let took = millis(began.elapsed());
            ensure(list.contains(changed.tag().trim_matches('"')), || format!("{path} lacks the change"))?;
            BenchResult::Ok((took, list))
        };
        let (listed, list) = timed(SERVICES).await?;
        check_items(SERVICES, &list, catalog.services + 1)?;
        // Consul's page gets all services as JSON. Spine's has the first hundred, as HTML.
        let (shown, _) =
            timed(if cluster.is_consul { "/v1/internal/ui/services" } else { "/ui/services" }).await?;
        cluster.processes.await_idle().await;
        Ok(vec![
            Figure::cost("list of services", "ms", listed).target(Target::Median(20.0)),
            Figure::cost("list of the web page", "ms", shown).target(Target::Median(20.0)),
        ])
    })
    .await
}
