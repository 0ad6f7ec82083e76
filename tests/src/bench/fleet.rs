//! Three servers with the agents of many hosts, which are simulated in this process. `tests/BENCHMARKS.md`
//! describes the load.
//!
//! 1. The hosts register, and begin their watches.
//! 2. Statuses change at a steady rate.
//! 3. The leader is killed, and its agents move to the other servers. The changes go on.
//! 4. It is started again.
//! 5. All hosts watch one service, which changes.
//!
//! Each step has a time limit. The first one that fails ends the run, which still counts the lost leases and
//! prints its figures: those of an overloaded machine show where a cluster ends.

mod deliveries;
mod hosts;
mod leases;
mod plan;

use std::{
    error::Error,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::{Resource, getrlimit};
use spine_tests::{
    cluster::{Cluster, SERVERS},
    spine_process::{binary, free_address},
};
use tokio::{runtime::Runtime, time::timeout};

use self::{
    hosts::{Access, Hosts},
    leases::Leases,
    plan::{INSTANCES_OF_HOST, PATIENCE, Placement, Plan, WATCHES_OF_HOST},
};
use crate::{
    BenchResult,
    load::Figures,
    secure::{Keys, ROOT_TOKEN, spine},
    server::Usage,
    table::Table,
};

/// Result that tasks can pass on.
type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Time for the agents' tasks to end. Leases are counted soon afterwards, before they expire.
const STOPPED_WITHIN: Duration = Duration::from_secs(3);

/// Runs the steps until one fails, and prints their figures.
pub(crate) fn measure<'a>(arguments: impl Iterator<Item = &'a str>) -> BenchResult {
    let plan = Plan::parse(arguments)?;
    check_open_files(&plan)?;
    spine_tests::http::install_tls_provider();
    let place = tempfile::tempdir()?;
    // Each agent flushes a few files at its start, which would compete with the servers' disk.
    let of_agents = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let (cluster, access) = start_servers(place.path(), of_agents.path())?;
    let mut run = Run { plan, cluster, runtime: Runtime::new()?, table: Table::default() };
    // `Cluster` is made for tests: it panics if it waits in vain for a server.
    let outcome = catch_unwind(AssertUnwindSafe(|| run.steps(access)))
        .unwrap_or_else(|_| Err("a step has ended with the panic above".into()));
    let weighed = run.add_memory("end");
    let Run { cluster, runtime, mut table, .. } = run;
    // Overloaded servers might not answer while the agents run.
    runtime.shutdown_timeout(STOPPED_WITHIN);
    let counted = Leases::count(&cluster).map(|leases| {
        table.add("leases granted", leases.granted.into());
        table.add("leases lost", leases.lost.into());
    });
    println!(
        "\n{SERVERS} servers, {} hosts with {INSTANCES_OF_HOST} instances and {WATCHES_OF_HOST} watches each, {} \
         services, a change every {:?}\n{table}",
        plan.hosts(),
        plan.services(),
        plan.change_interval(),
    );
    let errors = [outcome, weighed, counted].into_iter().filter_map(Result::err);
    let errors: Vec<_> = errors.map(|error| error.to_string()).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("; ").into()) }
}

/// Servers under the load of a fleet.
struct Run {
    plan: Plan,
    cluster: Cluster,
    /// Runs the hosts.
    runtime: Runtime,
    table: Table,
}

impl Run {
    fn steps(&mut self, access: Access) -> BenchResult {
        let (plan, began) = (self.plan, Instant::now());
        let hosts = &mut self.wait("registration", plan.registered_within(), Hosts::start(plan, access))?;
        self.table.add("registration of all hosts, s", began.elapsed().as_secs_f64());
        self.add_memory("registered")?;
        let watches = (0..plan.hosts())
            .flat_map(|host| plan.watched(host).map(move |service| Placement { host, service }));
        self.wait("start of the watches", plan.watching_within(), hosts.watch(watches))?;
        // The servers are still taking the first blocking queries.
        self.measure_changes(hosts, "warm-up", plan.steady / 4)?;
        self.measure_changes(hosts, "steady", plan.steady)?;
        self.lose_leader(hosts)?;
        self.broadcast(hosts)
    }

    fn lose_leader(&mut self, hosts: &mut Hosts) -> BenchResult {
        let leader = self.cluster.leader();
        self.cluster.kill(leader);
        self.measure_changes(hosts, "leader killed", self.plan.lease * 7 / 6)?;
        self.cluster.spawn(leader);
        let ready = self.cluster.await_ready(leader);
        self.table.add("restart of that server to ready, s", ready.as_secs_f64());
        Ok(())
    }

    fn broadcast(&mut self, hosts: &mut Hosts) -> BenchResult {
        let (plan, service) = (self.plan, 0);
        let others = (0..plan.hosts()).filter(|host| !plan.watched(*host).any(|it| it == service));
        let watches = others.map(|host| Placement { host, service });
        self.wait("start of the watches of one service", plan.watching_within(), hosts.watch(watches))?;
        for _ in 0..plan.broadcasts {
            // Each watcher sends its next query first.
            std::thread::sleep(Duration::from_secs(2));
            hosts.deliveries.take();
            self.wait("change for all hosts", PATIENCE, async {
                hosts.change(service).await?;
                hosts.await_deliveries().await
            })?;
            let latencies = Figures::new(1.0, hosts.deliveries.take().latencies);
            self.table.add("one change reaches all hosts, ms", latencies.percentile_ms(100));
        }
        Ok(())
    }

    /// Changes statuses for a time, and adds the figures of that time, also if changes don't arrive.
    fn measure_changes(&mut self, hosts: &mut Hosts, phase: &str, duration: Duration) -> BenchResult {
        let own = || Usage::of(std::process::id()).map(|usage| usage.cpu_seconds);
        let (before, own_before, began) = (self.usages()?, own()?, Instant::now());
        let outcome = self.wait(phase, duration + PATIENCE, hosts.change_for(duration));
        let seconds = began.elapsed().as_secs_f64();
        let after = self.usages()?;
        let cores =
            after.iter().zip(before).map(|(now, then)| (now.cpu_seconds - then.cpu_seconds) / seconds);
        let cores: Vec<_> = cores.collect();
        let tally = hosts.deliveries.take();
        let latencies = Figures::new(seconds, tally.latencies);
        let ids = self.cluster.running().filter_map(|at| self.cluster.process_id(at));
        let files = ids.map(|id| Ok(std::fs::read_dir(format!("/proc/{id}/fd"))?.count()));
        let figures = [
            ("CPU of all servers, cores", cores.iter().sum()),
            ("CPU of the busiest server, cores", cores.iter().copied().fold(0.0, f64::max)),
            ("CPU of the load, cores", (own()? - own_before) / seconds),
            ("deliveries/s", latencies.rate()),
            ("KiB/s of their bodies", f64::from(u32::try_from(tally.bytes >> 10)?) / seconds),
            ("deliveries missing", f64::from(u32::try_from(hosts.deliveries.missing())?)),
            ("change to watcher p50, ms", latencies.percentile_ms(50)),
            ("change to watcher p99, ms", latencies.percentile_ms(99)),
            ("change to watcher max, ms", latencies.percentile_ms(100)),
            ("open files of all servers", f64::from(u32::try_from(files.sum::<BenchResult<usize>>()?)?)),
        ];
        for (name, figure) in figures {
            self.table.add(format!("{phase}: {name}"), figure);
        }
        self.add_memory(phase)?;
        outcome
    }

    /// Runs a step of the hosts, which fails if it takes longer than `limit`.
    fn wait<T>(&self, name: &str, limit: Duration, step: impl Future<Output = Outcome<T>>) -> BenchResult<T> {
        println!("{name}, within {limit:.0?}");
        let outcome = self.runtime.block_on(async { timeout(limit, step).await });
        let outcome = outcome.map_err(|_| format!("{name}: not finished within {limit:.0?}"))?;
        Ok(outcome.map_err(|error| format!("{name}: {error}"))?)
    }

    fn add_memory(&mut self, phase: &str) -> BenchResult {
        let usages = self.usages()?;
        let largest = |mib: fn(&Usage) -> f64| usages.iter().map(mib).fold(0.0, f64::max);
        self.table.add(format!("{phase}: memory of the largest server, MiB"), largest(|it| it.rss_mib));
        self.table.add(format!("{phase}: its peak so far, MiB"), largest(|it| it.peak_mib));
        Ok(())
    }

    fn usages(&self) -> BenchResult<Vec<Usage>> {
        self.cluster.running().filter_map(|at| self.cluster.process_id(at)).map(Usage::of).collect()
    }
}

/// An agent has one connection, and for a moment one to each server. A third of them may move at once.
fn check_open_files(plan: &Plan) -> BenchResult {
    let needed = plan.hosts() as u64 * 3 / 2 + 1_000;
    if getrlimit(Resource::Nofile).current.is_some_and(|limit| limit < needed) {
        return Err(format!("this fleet needs {needed} open files; raise the hard limit (ulimit -Hn)").into());
    }
    Ok(())
}

/// Starts servers as `spine init` would: with TLS everywhere, and in the mode `writes`.
fn start_servers(place: &Path, of_agents: &Path) -> BenchResult<(Cluster, Access)> {
    let keys = Keys::create(place)?;
    let mut cluster = Cluster::new(["n1", "n2", "n3"].map(|name| place.join(name)), place);
    let (addresses, common) = ([(); SERVERS].map(|()| free_address().to_string()), keys.server_options());
    for (at, https) in addresses.iter().enumerate() {
        let options: Vec<_> = common.iter().map(String::as_str).chain(["--https-addr", https]).collect();
        cluster.set_binary(at, binary(), &options);
    }
    cluster.start_all();
    let http = cluster.http(cluster.leader());
    spine(&["governance", "mode", "writes", "--addr", &cluster.grpc(0).to_string(), "--token", ROOT_TOKEN])?;
    let join = addresses.map(|address| format!("https://{address}")).join(",");
    Ok((cluster, Access { join, ca: keys.path("ca.pem"), http, directory: of_agents.to_owned() }))
}
