//! Finding services: health queries, lists, DNS and blocking queries, and the memory of the catalog.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use futures::future::try_join_all;
use spine_tests::cluster::SERVERS;

use super::{
    NAME,
    calls::{Instance, check_items, get_items},
    cluster::Cluster,
    dns::Resolver,
};
use crate::{
    BenchResult,
    http::Connection,
    load::millis,
    paired::{
        ensure,
        figure::{Figure, Target},
        idle::{self, IdleTargets},
        loads::load_name,
        options::Column,
        plan::Plan,
        step::{LONG_TURN_WITHIN, Step, both},
        turn::{self, Clients, Targets, within},
    },
};

pub(crate) const CLIENTS: usize = 64;
const SERVICES: &str = "/v1/catalog/services";
const BLOCKING_QUERIES: usize = 10_000;
/// Time between two changes of a changing catalog, and the number of connections that make them.
const CHANGE_INTERVAL: Duration = Duration::from_millis(10);
const CHANGERS: usize = 16;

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

    /// Instance with this number. The first ones belong to one service each.
    fn instance(self, number: usize, version: u64) -> Instance {
        Instance { service: number % self.services, node: number / self.on_node.min(self.services), version }
    }

    /// Starts both clusters with this catalog, and measures their memory.
    async fn start(self, step: &mut Step<'_>) -> BenchResult<[Cluster; 2]> {
        let (clusters, plan) = (Cluster::pair(step).await?, step.plan);
        let mut memory = [vec![], vec![]];
        for (side, cluster) in clusters.iter().enumerate() {
            let leader = std::iter::repeat_n(cluster.leader().await?, plan.clients(256));
            let clients = cluster.connections(leader).await?;
            let registrations = turn::each_once(clients, 0..self.size(), async |connection, number| {
                self.instance(number, 0).register(connection).await
            });
            within(LONG_TURN_WITHIN, "the registrations", registrations).await?;
            memory[side] = idle::after_load(step, &cluster.processes, IdleTargets::default()).await?;
        }
        step.add_pairs(&format!("{} instances", self.size()), memory);
        Ok(clusters)
    }

    /// Changes the tag of an instance of one service after the other, at a fixed rate. `changes` counts them.
    async fn change_for(
        self,
        time: Duration,
        changers: &mut [Connection],
        changes: &Cell<usize>,
    ) -> BenchResult {
        let count = usize::try_from(time.as_millis() / CHANGE_INTERVAL.as_millis())?;
        turn::at_interval(changers, CHANGE_INTERVAL, count, async |connection, _| {
            let number = changes.replace(changes.get() + 1);
            let version = 1 + number / self.services;
            self.instance(number % self.services, version as u64).register(connection).await
        })
        .await
    }
}

fn health_path(service: usize, mode: &str) -> String {
    format!("/v1/health/service/service-{service}?passing{mode}")
}

pub(crate) async fn idle(step: &mut Step<'_>) -> BenchResult {
    let [spine, consul] = Cluster::pair(step).await?;
    let targets = IdleTargets { cpu: Some(Target::MedianRatio(0.5)), ..IdleTargets::default() };
    idle::empty(step, [&spine.processes, &consul.processes], targets).await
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
            paths: vec![SERVICES.into()],
            // The servers are a service, too.
            items: catalog.services + 1,
            clients: 1,
            is_changing: false,
            is_unique: false,
            targets: Targets::NONE,
        },
        Query { is_unique: true, ..Query::health("uncached health query", "", CLIENTS, catalog) },
        Query { is_changing: true, ..Query::health("health query during changes", "", CLIENTS, catalog) },
    ];
    for load in loads {
        load.run(step, clusters, catalog).await?;
    }
    if step.column == Column::Production {
        // DNS has neither TLS nor tokens, and the handshakes of 10,000 connections would take most of the run.
        return Ok(());
    }

    let sides = both(clusters.each_ref(), async |cluster| {
        let resolvers = (0..plan.clients(CLIENTS)).map(|at| Resolver::open(cluster.dns[at % SERVERS]));
        Ok(Clients::new(&cluster.processes, try_join_all(resolvers).await?))
    })
    .await?;
    let ask = async |resolver: &mut Resolver, number: usize| {
        resolver.ask(&format!("service-{}", number % catalog.services), number).await
    };
    let name = load_name("DNS query", CLIENTS);
    step.alternate(&name, NAME, sides, async |side| side.turn(plan.turn, Targets::NONE, &ask).await).await?;
    let name = format!("wake of {BLOCKING_QUERIES} blocking queries");
    step.alternate(&name, NAME, clusters.each_ref(), async |side| wake(side, plan).await).await
}

/// Queries that clients make in turn. They are spread over all servers, beginning with the leader.
struct Query {
    name: String,
    paths: Vec<String>,
    /// Number of items in each response.
    items: usize,
    clients: usize,
    /// True if the catalog changes meanwhile.
    is_changing: bool,
    /// True if each query has a parameter of its own. Both sides ignore it, but Spine's cache of responses doesn't.
    is_unique: bool,
    targets: Targets,
}

/// Clients of one side of a [`Query`].
struct Side<'a> {
    clients: Clients<'a, Connection>,
    /// Length of the first response for each path.
    lengths: Vec<u64>,
    changers: Vec<Connection>,
    changes: Cell<usize>,
}

impl Query {
    fn health(operation: &str, mode: &str, clients: usize, catalog: Catalog) -> Self {
        Self {
            name: load_name(operation, clients),
            paths: (0..catalog.services).map(|service| health_path(service, mode)).collect(),
            items: catalog.instances,
            clients,
            is_changing: false,
            is_unique: false,
            targets: Targets::NONE,
        }
    }

    async fn run(self, step: &mut Step<'_>, clusters: &[Cluster; 2], catalog: Catalog) -> BenchResult {
        if !step.wants(&self.name) {
            return Ok(());
        }
        let plan = step.plan;
        let sides = both(clusters.each_ref(), async |cluster| self.prepare(cluster, plan).await).await?;
        // The changes also go on during the warm-up.
        let changed_for = if self.is_changing { plan.turn * 5 / 4 } else { Duration::ZERO };
        step.alternate(&self.name, NAME, sides, async |Side { clients, lengths, changers, changes }| {
            let queries = clients.turn(plan.turn, self.targets, async |connection, number| {
                let at = number % self.paths.len();
                let unique = self.is_unique.then(|| format!("{}&query={number}", self.paths[at]));
                self.ask(connection, unique.as_ref().unwrap_or(&self.paths[at]), lengths[at]).await
            });
            Ok(tokio::try_join!(queries, catalog.change_for(changed_for, changers, changes))?.0)
        })
        .await
    }

    /// Opens the connections, and decodes one response for each path.
    async fn prepare<'a>(&self, cluster: &'a Cluster, plan: &Plan) -> BenchResult<Side<'a>> {
        let (processes, leader) = (&cluster.processes, cluster.leader().await?);
        let mut connections = cluster.connections((leader..).take(plan.clients(self.clients))).await?;
        let mut lengths = Vec::new();
        for path in &self.paths {
            lengths.push(get_items(&mut connections[0], path, self.items).await?.len() as u64);
        }
        let changers = cluster.connections(0..if self.is_changing { CHANGERS } else { 0 }).await?;
        processes.await_idle().await;
        Ok(Side { clients: Clients::new(processes, connections), lengths, changers, changes: Cell::new(0) })
    }

    /// Decoding would slow the generator, so only the length is checked. A change moves it by a few digits,
    /// which is less than half an item.
    async fn ask(&self, connection: &mut Connection, path: &str, length: u64) -> BenchResult {
        let response = connection.call("GET", path, "").await?;
        let is_whole = response.length.abs_diff(length) <= length / self.items as u64 / 2;
        ensure(response.status == 200 && is_whole, || format!("{path} got {response:?}"))
    }
}

/// Lets blocking queries wait, and measures the time from the start of a change to the last response.
async fn wake(cluster: &Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let (processes, mut writer) = (&cluster.processes, cluster.connection(cluster.leader().await?).await?);
    let mut connections = cluster.connections(0..plan.clients(BLOCKING_QUERIES)).await?;
    let health = health_path(0, "");
    let index = writer.call("GET", &health, "").await?.index;
    let changed = Instance { service: 0, node: 0, version: index };
    let (path, tag) = (&format!("{health}&index={index}"), &changed.tag());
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
