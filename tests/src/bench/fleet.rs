//! Three servers with the agents of many hosts, which are simulated in this process. `docs/sizing.md`
//! describes the load.
//!
//! 1. The hosts register, and begin their watches.
//! 2. Statuses change at a steady rate.
//! 3. The leader is killed, and its agents move to the other servers. The changes go on.
//! 4. It is started again.
//! 5. All hosts watch one service, which changes.

mod deliveries;
mod hosts;
mod plan;

use std::{
    error::Error,
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::{Resource, getrlimit, setrlimit};
use spine_tests::{
    cluster::{Cluster, SERVERS},
    spine_process::{binary, free_address},
};
use tokio::runtime::Runtime;

use self::{
    hosts::{Access, Hosts},
    plan::{INSTANCES_OF_HOST, Placement, Plan, WATCHES_OF_HOST},
};
use crate::{BenchResult, grants::spine, load::Figures, server::Usage, table::Table};

/// Result that tasks can pass on.
type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Secret of the first management token.
const ROOT: &str = "5ec2e700-0000-4000-8000-000000000003";

/// Runs all steps, and prints their figures.
pub(crate) fn measure<'a>(arguments: impl Iterator<Item = &'a str>) -> BenchResult {
    let plan = Plan::parse(arguments)?;
    raise_open_files(&plan)?;
    spine_tests::http::install_tls_provider();
    let place = tempfile::tempdir()?;
    // Each agent flushes a few files at its start, which would compete with the servers' disk.
    let of_agents = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let (cluster, access) = start_servers(place.path(), of_agents.path())?;
    let runtime = Runtime::new()?;
    let began = Instant::now();
    let hosts = wait(&runtime, Hosts::start(plan, access))?;
    let mut run = Run { plan, cluster, hosts, runtime, table: Table::default() };
    run.table.add("registration of all hosts, s", began.elapsed().as_secs_f64());
    run.add_memory("registered")?;
    let leases = wait(&run.runtime, run.hosts.leases())?;
    run.steady()?;
    run.lose_leader()?;
    run.broadcast()?;
    let after = wait(&run.runtime, run.hosts.leases())?;
    let lost = leases.iter().zip(after).filter(|(before, after)| *before != after).count();
    run.table.add("leases lost", f64::from(u32::try_from(lost)?));
    println!(
        "\n{SERVERS} servers, {} hosts with {INSTANCES_OF_HOST} instances and {WATCHES_OF_HOST} watches each, {} \
         services, a change every {:?}\n{}",
        plan.hosts(),
        plan.services(),
        plan.change_interval(),
        run.table
    );
    Ok(())
}

/// Servers with their fleet.
struct Run {
    plan: Plan,
    cluster: Cluster,
    hosts: Hosts,
    runtime: Runtime,
    table: Table,
}

impl Run {
    fn steady(&mut self) -> BenchResult {
        let plan = &self.plan;
        let watches = (0..plan.hosts())
            .flat_map(|host| plan.watched(host).map(move |service| Placement { host, service }));
        wait(&self.runtime, self.hosts.watch(watches))?;
        // The servers are still taking the first blocking queries.
        wait(&self.runtime, self.hosts.change_for(self.plan.steady / 4))?;
        self.hosts.deliveries.take();
        self.measure_changes("steady", self.plan.steady)
    }

    fn lose_leader(&mut self) -> BenchResult {
        let leader = self.cluster.leader();
        self.cluster.kill(leader);
        self.measure_changes("leader killed", self.plan.lease * 7 / 6)?;
        self.cluster.spawn(leader);
        let ready = self.cluster.await_ready(leader);
        self.table.add("restart of that server to ready, s", ready.as_secs_f64());
        Ok(())
    }

    fn broadcast(&mut self) -> BenchResult {
        let service = 0;
        let plan = &self.plan;
        let others = (0..plan.hosts()).filter(|host| !plan.watched(*host).any(|it| it == service));
        wait(&self.runtime, self.hosts.watch(others.map(|host| Placement { host, service })))?;
        for _ in 0..self.plan.broadcasts {
            // Each watcher sends its next query first.
            std::thread::sleep(Duration::from_secs(2));
            self.hosts.deliveries.take();
            wait(&self.runtime, self.hosts.change(service))?;
            wait(&self.runtime, self.hosts.await_deliveries())?;
            let latencies = Figures::new(1.0, self.hosts.deliveries.take().latencies);
            self.table.add("one change reaches all hosts, ms", latencies.percentile_ms(100));
        }
        Ok(())
    }

    /// Changes statuses for a time, and adds the figures of that time.
    fn measure_changes(&mut self, phase: &str, duration: Duration) -> BenchResult {
        let own = || Usage::of(std::process::id()).map(|usage| usage.cpu_seconds);
        let (before, own_before, began) = (self.usages()?, own()?, Instant::now());
        wait(&self.runtime, self.hosts.change_for(duration))?;
        let seconds = began.elapsed().as_secs_f64();
        let after = self.usages()?;
        let cores =
            after.iter().zip(before).map(|(now, then)| (now.cpu_seconds - then.cpu_seconds) / seconds);
        let cores: Vec<_> = cores.collect();
        let tally = self.hosts.deliveries.take();
        let latencies = Figures::new(seconds, tally.latencies);
        let ids = self.cluster.running().filter_map(|at| self.cluster.process_id(at));
        let files = ids.map(|id| Ok(std::fs::read_dir(format!("/proc/{id}/fd"))?.count()));
        let figures = [
            ("CPU of all servers, cores", cores.iter().sum()),
            ("CPU of the busiest server, cores", cores.iter().copied().fold(0.0, f64::max)),
            ("CPU of the load, cores", (own()? - own_before) / seconds),
            ("deliveries/s", latencies.rate()),
            ("KiB/s of their bodies", f64::from(u32::try_from(tally.bytes >> 10)?) / seconds),
            ("change to watcher p50, ms", latencies.percentile_ms(50)),
            ("change to watcher p99, ms", latencies.percentile_ms(99)),
            ("change to watcher max, ms", latencies.percentile_ms(100)),
            ("open files of all servers", f64::from(u32::try_from(files.sum::<BenchResult<usize>>()?)?)),
        ];
        for (name, figure) in figures {
            self.table.add(format!("{phase}: {name}"), figure);
        }
        self.add_memory(phase)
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

fn wait<T>(runtime: &Runtime, step: impl Future<Output = Outcome<T>>) -> BenchResult<T> {
    runtime.block_on(step).map_err(|error| error as _)
}

/// An agent has one connection, and for a moment one to each server. A third of them may move at once.
fn raise_open_files(plan: &Plan) -> BenchResult {
    let mut limit = getrlimit(Resource::Nofile);
    let needed = plan.hosts() as u64 * 3 / 2 + 1_000;
    if limit.maximum.is_some_and(|maximum| maximum < needed) {
        return Err(format!("this fleet needs {needed} open files; raise the hard limit (ulimit -Hn)").into());
    }
    limit.current = limit.maximum;
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Starts servers as `spine init` would: with TLS everywhere, and in the mode `writes`.
fn start_servers(place: &Path, of_agents: &Path) -> BenchResult<(Cluster, Access)> {
    let path = |name: &str| place.join(name).to_string_lossy().into_owned();
    spine(&["tls", "init", "--dir", &path("tls")])?;
    let [certificate, key, ca, token] = ["tls/server.pem", "tls/server.key", "tls/ca.pem", "token"].map(path);
    std::fs::write(&token, ROOT)?;
    std::fs::set_permissions(&token, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let mut cluster = Cluster::new(["n1", "n2", "n3"].map(|name| place.join(name)), place);
    let addresses = [(); SERVERS].map(|()| free_address().to_string());
    for (at, https) in addresses.iter().enumerate() {
        let options = [
            ["--https-addr", https],
            ["--tls-cert", &certificate],
            ["--tls-key", &key],
            ["--peer-tls", "require"],
            ["--peer-tls-cert", &certificate],
            ["--peer-tls-key", &key],
            ["--peer-tls-ca", &ca],
            ["--initial-management-token-file", &token],
        ];
        cluster.set_binary(at, binary(), options.as_flattened());
    }
    cluster.start_all();
    let http = cluster.http(cluster.leader());
    spine(&["governance", "mode", "writes", "--addr", &cluster.grpc(0).to_string(), "--token", ROOT])?;
    let join = addresses.map(|address| format!("https://{address}")).join(",");
    Ok((cluster, Access { join, ca, http, root_token: ROOT, directory: of_agents.to_owned() }))
}
