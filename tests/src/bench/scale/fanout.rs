//! Load of ten thousand instances that renew their checks, ten thousand watch streams, and a thousand
//! blocking queries on one service. The figures are the cost without changes, the time until each client
//! receives a change, and the number of missed changes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use spine_client::{
    CheckScope, Client, Registration, Result, Topic,
    proto::{
        CheckDefinition, DeregisterRequest, NodeDefinition, RegisterRequest, Status, UpdateCheckRequest,
        WholeNode, check_definition::Kind as CheckKind, deregister_request::Target, event::Change as Event,
    },
};
use tokio::task::JoinHandle;

use super::{
    BenchContext,
    callers::{CallRate, Callers, RunningCallers},
    keys::{beside_probes, count},
    waiters::{Notification, QUERIED, QUERIED_INSTANCES, WATCHED_KEYS, WaiterKind, Waiters, service},
};
use crate::{BenchResult, server::Usage};

/// Number of clients that register instances and renew their checks.
const CLIENTS: usize = 64;
/// TTL of a check in heartbeat periods. A check survives two lost renewals.
const TTL_PERIODS: u32 = 3;
/// Time limit for a change to reach all its clients. Clients that don't have it by then are counted as
/// missed.
const NOTIFIED_WITHIN: Duration = Duration::from_secs(20);

pub(super) fn measure(context: &mut BenchContext<'_>) -> BenchResult {
    register(context)?;
    let criticals = Criticals::watch(context)?;
    let (reporting, failed) = report(context)?;
    let mut waiters = Waiters::new();
    waiters.watch(context)?;
    waiters.query(context)?;
    context.add_memory("with all who wait")?;
    rest(context)?;
    change(context, &mut waiters)?;
    let reports = reporting.stop()?.figures();
    context.table.add("heartbeats/s", reports.rate());
    for (name, percent) in [("p50", 50), ("p99", 99), ("longest", 100)] {
        context.table.add(format!("heartbeat {name}, ms"), reports.percentile_ms(percent));
    }
    let failed = failed.load(Ordering::Relaxed);
    context.table.add("heartbeats missed", count(failed));
    let critical = criticals.count(context)?;
    context.table.add("checks that became critical", count(critical));
    drop(waiters);
    deregister(context)?;
    if failed + critical > 0 {
        return Err(format!("{failed} heartbeats missed, {critical} checks critical").into());
    }
    Ok(())
}

/// Registers all instances. The instances of one service are on different nodes; there are as many nodes as
/// instances of a service.
fn register(context: &mut BenchContext<'_>) -> BenchResult {
    let plan = context.plan;
    let (services, instances) = (plan.services, plan.instances);
    let ttl = plan.heartbeat * TTL_PERIODS;
    let (runtime, client) = (context.runtime, context.client(context.cluster.leader())?);
    runtime.block_on(async {
        for number in 0..instances.max(QUERIED_INSTANCES) {
            client.catalog.register(host(node(number))).await?;
        }
        for number in 0..QUERIED_INSTANCES {
            client.catalog.register(queried(number, 0)).await?;
        }
        Ok::<_, spine_client::Error>(())
    })?;
    let register = move |client: Client, number: usize| async move {
        let (service, node) = (number % services, number / services);
        client.catalog.register(instance(service, node, 0, ttl)).await.map(drop)
    };
    let registering = Callers::new(context.servers(), CLIENTS, CallRate::FlatOut, register);
    let registered = registering.make(runtime.handle(), services * instances)?;
    context.table.add("registrations/s", registered.figures().rate());
    context.add_memory("with all instances")
}

fn node(number: usize) -> String {
    format!("host-{number}")
}

/// Node without services.
fn host(name: String) -> RegisterRequest {
    RegisterRequest {
        node: name,
        node_definition: Some(NodeDefinition { address: "10.0.0.1".to_owned(), ..NodeDefinition::default() }),
        ..RegisterRequest::default()
    }
}

/// Instance of a service on a node, with a check that passes as long as it is renewed. `turn` makes its
/// registration differ from earlier ones.
fn instance(service_number: usize, on: usize, turn: usize, ttl: Duration) -> Registration {
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    Registration::new(&service(service_number), "10.0.0.1", 8080)
        .id(&id(service_number))
        .node(&node(on))
        .version("v1")
        .meta("turn", &turn.to_string())
        .check(CheckDefinition {
            status: Status::Passing.into(),
            kind: Some(CheckKind::TtlMs(ttl_ms)),
            ..CheckDefinition::default()
        })
}

/// ID of a service's instance. Each node has one instance of a service.
fn id(service_number: usize) -> String {
    format!("instance-of-{service_number}")
}

/// Instance of the service that the blocking queries read.
fn queried(on: usize, turn: usize) -> Registration {
    Registration::new(QUERIED, "10.0.0.1", 8080).node(&node(on)).version("v1").meta("turn", &turn.to_string())
}

/// Renews the check of every instance once in a period, and counts failed renewals.
fn report(context: &BenchContext<'_>) -> BenchResult<(RunningCallers, Arc<AtomicUsize>)> {
    let plan = context.plan;
    let (services, all) = (plan.services, plan.services * plan.instances);
    let rate = u32::try_from(all)? / u32::try_from(plan.heartbeat.as_secs())?;
    let failed = Arc::new(AtomicUsize::new(0));
    let counted = failed.clone();
    let report = move |client: Client, number: usize| {
        let (service, on) = (number % services, number % all / services);
        let counted = counted.clone();
        async move {
            let report = UpdateCheckRequest {
                node: node(on),
                check: format!("service:{}", id(service)),
                status: Status::Passing.into(),
                output: String::new(),
            };
            if let Err(error) = client.health.report_with(report).await {
                println!("  a heartbeat failed: {error}");
                counted.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        }
    };
    let reporting = Callers::new(context.servers(), CLIENTS, CallRate::PerSecond(rate), report);
    Ok((reporting.start(context.runtime.handle())?, failed))
}

/// Counts checks that become critical.
struct Criticals {
    seen: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Criticals {
    fn watch(context: &BenchContext<'_>) -> BenchResult<Self> {
        let client = context.client(context.cluster.leader())?;
        let mut stream = context.runtime.block_on(client.watch.topics([Topic::Checks]).start())?;
        let seen = Arc::new(AtomicUsize::new(0));
        let counted = seen.clone();
        let task = context.runtime.spawn(async move {
            while let Ok(batch) = stream.next().await {
                let critical = batch.events.into_iter().filter(|event| match &event.change {
                    Some(Event::Check(check)) => {
                        check.after.as_ref().is_some_and(|check| check.status() == Status::Critical)
                    }
                    _ => false,
                });
                counted.fetch_add(critical.count(), Ordering::Relaxed);
            }
        });
        Ok(Self { seen, task })
    }

    /// Number of checks that became critical, or that are critical now, whichever is higher.
    fn count(self, context: &BenchContext<'_>) -> BenchResult<usize> {
        self.task.abort();
        let client = context.client(context.cluster.leader())?;
        let checks = context.runtime.block_on(client.health.checks(CheckScope::All))?;
        let critical = checks.iter().filter(|check| check.status() == Status::Critical);
        Ok(self.seen.load(Ordering::Relaxed).max(critical.count()))
    }
}

/// Measures the cost while nothing but heartbeats happens.
fn rest(context: &mut BenchContext<'_>) -> BenchResult {
    let before = ProcessorTimes::until_now(context)?;
    std::thread::sleep(context.plan.phase);
    before.add(context, "at rest")
}

/// Processor time up to a moment, of each server and of the load generator.
struct ProcessorTimes {
    at: Instant,
    servers: Vec<f64>,
    load: f64,
}

impl ProcessorTimes {
    fn until_now(context: &BenchContext<'_>) -> BenchResult<Self> {
        Ok(Self {
            at: Instant::now(),
            servers: context.usages()?.iter().map(|usage| usage.cpu_seconds).collect(),
            load: Usage::of(std::process::id())?.cpu_seconds,
        })
    }

    /// Adds the processor time that was used since then to the table.
    fn add(self, context: &mut BenchContext<'_>, when: &str) -> BenchResult {
        let now = Self::until_now(context)?;
        let share = |spent: f64| spent * 100.0 / (now.at - self.at).as_secs_f64();
        for (now, before) in now.servers.iter().zip(&self.servers) {
            let share = share(now - before);
            context.table.add(format!("CPU of a server {when}, % of a core"), share);
        }
        let share = share(now.load - self.load);
        context.table.add(format!("CPU of the load itself {when}, % of a core"), share);
        Ok(())
    }
}

/// Acknowledged change.
struct Change {
    kind: WaiterKind,
    index: u64,
    acknowledged: Instant,
}

/// Makes changes that clients wait for, one at a time, and measures the time until the clients receive them.
fn change(context: &mut BenchContext<'_>, waiters: &mut Waiters) -> BenchResult {
    let before = ProcessorTimes::until_now(context)?;
    let client = context.client(context.cluster.leader())?;
    let changes = context.runtime.block_on(make_changes(&client, context.plan))?;
    before.add(context, "under changes")?;
    let plan = context.plan;
    let of_kind = |kind: WaiterKind| match kind {
        WaiterKind::Query => plan.queries,
        WaiterKind::OfService => plan.watchers.div_ceil(2) / plan.services,
        WaiterKind::OfKeys => plan.watchers / 2,
    };
    let wanted = changes.iter().map(|change| of_kind(change.kind)).sum();
    let told = waiters.notifications(context, wanted, NOTIFIED_WITHIN)?;
    for (kind, name) in [
        (WaiterKind::Query, "wake of a blocking query, ms"),
        (WaiterKind::OfService, "wake of a service's watcher, ms"),
        (WaiterKind::OfKeys, "wake of a watcher of keys, ms"),
    ] {
        let of = changes.iter().filter(|change| change.kind == kind);
        let wakes = of.flat_map(|change| wakes(change, &told)).collect();
        context.table.add_all(name, wakes);
    }
    context.table.add("wakes missed", count(wanted - told.len().min(wanted)));
    Ok(())
}

/// Times in ms from the acknowledgement of a change to its receipt by each client; 0 if the client received
/// it earlier.
fn wakes<'a>(change: &'a Change, told: &'a [Notification]) -> impl Iterator<Item = f64> + 'a {
    let of_it = told.iter().filter(|told| told.kind == change.kind && told.index == change.index);
    of_it.map(|told| told.at.saturating_duration_since(change.acknowledged).as_secs_f64() * 1e3)
}

async fn make_changes(client: &Client, plan: &super::Plan) -> Result<Vec<Change>> {
    let ttl = plan.heartbeat * TTL_PERIODS;
    let mut changes = Vec::new();
    let mut every = tokio::time::interval(plan.change_every);
    for turn in 1..=plan.changes {
        for kind in [WaiterKind::Query, WaiterKind::OfService, WaiterKind::OfKeys] {
            every.tick().await;
            let index = match kind {
                WaiterKind::Query => client.catalog.register(queried(0, turn)).await?.index,
                WaiterKind::OfService => {
                    let instance = instance(turn % plan.services, 0, turn, ttl);
                    client.catalog.register(instance).await?.index
                }
                WaiterKind::OfKeys => {
                    let key = format!("{WATCHED_KEYS}flag");
                    client.kv.put(key, turn.to_string()).await?.index
                }
            };
            changes.push(Change { kind, index, acknowledged: Instant::now() });
        }
    }
    Ok(changes)
}

/// Deregisters a node that has as many instances as all services together. That is one log entry, and other
/// clients' puts wait behind it.
fn deregister(context: &mut BenchContext<'_>) -> BenchResult {
    const RACK: &str = "rack";
    let ttl = context.plan.heartbeat * TTL_PERIODS;
    let client = context.client(context.cluster.leader())?;
    context.runtime.block_on(client.catalog.register(host(RACK.to_owned())))?;
    let register = move |client: Client, number: usize| async move {
        let registration = instance(number, 0, 0, ttl).node(RACK);
        client.catalog.register(registration).await.map(drop)
    };
    let registering = Callers::new(context.servers(), CLIENTS, CallRate::FlatOut, register);
    let instances = context.plan.services * context.plan.instances;
    registering.make(context.runtime.handle(), instances)?;
    let whole = DeregisterRequest { node: RACK.to_owned(), target: Some(Target::WholeNode(WholeNode {})) };
    let took = beside_probes(context, "deregistration of a node", async {
        client.catalog.deregister_with(whole).await.map(drop)
    })?;
    context.table.add("deregistration of a node with as many instances, ms", took.as_secs_f64() * 1e3);
    Ok(())
}
