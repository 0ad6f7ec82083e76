//! Three servers with the agents of many hosts, which are simulated in this process. `tests/BENCHMARKS.md`
//! describes the load.
//!
//! 1. The hosts register, and begin their watches.
//! 2. Statuses change at a steady rate.
//! 3. The changes go on during the steps that `--then` names: the leader is killed, the servers are short of
//!    CPU, or a client floods them. In `broadcast` all hosts watch one service, which changes.
//!
//! Each step has a time limit. The first one that fails ends the run, which still counts the lost leases and
//! prints its figures: those of an overloaded machine show where a cluster ends.

pub(crate) mod change;
mod deliveries;
mod flood;
mod hosts;
mod leases;
mod plan;
mod servers;
mod service;
mod tenant;
mod throttle;

use std::{
    error::Error,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Resource, getrlimit, setpriority_process};
use spine_tests::cluster::{Cluster, SERVERS};
use tokio::{runtime::Runtime, time::timeout};

use self::{
    flood::Flood,
    hosts::Hosts,
    leases::Leases,
    plan::{INSTANCES_OF_HOST, PATIENCE, Placement, Plan, Step, WATCHES_OF_HOST},
    servers::{Access, Traffic},
    tenant::Tenant,
    throttle::Throttle,
};
use crate::{
    BenchResult,
    paired::float,
    server::{Usage, cpu_seconds},
    table::Table,
};

/// Result that tasks can pass on.
type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Time for the agents' tasks to end. Leases are counted soon afterwards, before they expire.
const STOPPED_WITHIN: Duration = Duration::from_secs(3);
/// Niceness at which the servers get only the CPU that the hosts leave.
const SERVERS_NICENESS: i32 = 10;

/// Runs the steps until one fails, and prints their figures.
pub(crate) fn measure(arguments: &[&str]) -> BenchResult {
    let (plan, steps) = Plan::parse(arguments)?;
    check_open_files(&plan)?;
    let place = tempfile::tempdir()?;
    // Each agent flushes a few files at its start, which would compete with the servers' disk.
    let of_agents = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let (cluster, access) = servers::start(place.path(), steps.contains(&Step::Floods))?;
    let mut run = Run { plan, cluster, access, runtime: Runtime::new()?, table: Table::default() };
    // `Cluster` is made for tests: it panics if it waits in vain for a server.
    let outcome = catch_unwind(AssertUnwindSafe(|| run.steps(&steps, of_agents.path())))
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
    access: Access,
    /// Runs the hosts.
    runtime: Runtime,
    table: Table,
}

impl Run {
    fn steps(&mut self, steps: &[Step], of_agents: &Path) -> BenchResult {
        let (plan, began) = (self.plan, Instant::now());
        let start = Hosts::start(plan, self.access.clone(), of_agents.to_owned());
        let hosts = &mut self.wait("registration", plan.registered_within(), start)?;
        self.table.add("registration of all hosts, s", began.elapsed().as_secs_f64());
        self.add_memory("registered")?;
        let watches = (0..plan.hosts())
            .flat_map(|host| plan.watched(host).map(move |service| Placement { host, service }));
        self.wait("start of the watches", plan.watching_within(), hosts.watch(watches))?;
        self.table.add("set-up with the watches, s", began.elapsed().as_secs_f64());
        self.table.add("set-up: CPU of all servers, s", cpu_seconds(&self.cluster)?);
        let own = Usage::of(std::process::id())?;
        self.table.add("set-up: CPU of the load, s", own.cpu_seconds);
        self.table.add("set-up: memory of the load, MiB", own.rss_mib);
        hosts.deliveries.take();
        // The servers are still taking the first watches.
        self.measure_changes(hosts, "warm-up", plan.steady / 4)?;
        let needed_cores = self.measure_changes(hosts, "steady", plan.steady)?;
        self.count_leases("steady");
        steps.iter().try_for_each(|step| match step {
            Step::Kill => self.lose_leader(hosts),
            Step::Starve => self.starve(hosts, needed_cores / 2.0),
            Step::Floods => self.floods(hosts),
            Step::Broadcast => self.broadcast(hosts),
        })
    }

    fn lose_leader(&mut self, hosts: &mut Hosts) -> BenchResult {
        self.yield_to_hosts()?;
        let leader = self.cluster.leader();
        self.cluster.kill(leader);
        self.measure_changes(hosts, "leader killed", self.plan.lease * 7 / 6)?;
        self.count_leases("leader killed");
        self.cluster.spawn(leader);
        let ready = self.cluster.await_ready(leader);
        self.table.add("restart of that server to ready, s", ready.as_secs_f64());
        Ok(())
    }

    fn starve(&mut self, hosts: &mut Hosts, cores: f64) -> BenchResult {
        let (phase, duration) = ("half of the CPU", self.plan.starved);
        self.yield_to_hosts()?;
        let throttle = Throttle::start(self.process_ids().collect(), cores)?;
        // Deliveries may fall behind. They are awaited once the servers have their CPU back.
        self.measure(hosts, phase, duration, async |hosts| {
            hosts.change_for(duration).await;
            Ok(())
        })?;
        drop(throttle);
        // A lease that no renewal has reached meanwhile ends within this time.
        self.measure_changes(hosts, "CPU is back", self.plan.lease.min(duration))?;
        self.count_leases("CPU is back");
        Ok(())
    }

    /// Lowers the priority of the servers. Real hosts have processors of their own, so a busy cluster doesn't slow them.
    fn yield_to_hosts(&self) -> BenchResult {
        for process in self.process_ids() {
            for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
                let id = thread?.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?));
                // A thread may just have ended.
                let _ = setpriority_process(Some(id.ok_or("a thread has no id")?), SERVERS_NICENESS);
            }
        }
        Ok(())
    }

    fn floods(&mut self, hosts: &mut Hosts) -> BenchResult {
        let etcd = (0..SERVERS).map(|at| self.cluster.etcd(at)).collect();
        let tenant = self.wait("set-up of the tenants", PATIENCE, Tenant::create(&self.access, etcd))?;
        let flooder = self.access.create_client("flood", r#"key_prefix "flood/" { policy = "write" }"#);
        let flooder = self.wait("token of the floods", PATIENCE, flooder)?;
        for flood in Flood::ALL {
            let (phase, duration, term) = (flood.name(), self.plan.flood, self.term());
            let work =
                self.wait("sessions and leases of the tenant", PATIENCE, tenant.clone().begin(duration))?;
            let flooding = flood.start(&self.access.http, &flooder, self.plan.flood_divisor, duration)?;
            let outcome = self.measure_changes(hosts, phase, duration);
            let of_tenant = self.wait("last calls of the tenant", PATIENCE, async { work.await? });
            let elections = ("elections", self.term() - term);
            let figures = flooding.end().into_iter().chain([elections]);
            for (name, figure) in figures.chain(of_tenant.iter().flatten().copied()) {
                self.table.add(format!("{phase}: {name}"), figure);
            }
            self.count_leases(phase);
            outcome.and(of_tenant)?;
        }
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
            let latencies = hosts.deliveries.take().latencies(1.0);
            self.table.add("one change reaches all hosts, ms", latencies.percentile_ms(100));
        }
        Ok(())
    }

    /// Changes statuses for a time, and waits for the deliveries. Returns the cores that the servers have used.
    fn measure_changes(&mut self, hosts: &mut Hosts, phase: &str, duration: Duration) -> BenchResult<f64> {
        self.measure(hosts, phase, duration, async |hosts| {
            hosts.change_for(duration).await;
            hosts.await_deliveries().await
        })
    }

    /// Runs a load, and adds the figures of its time, also if it fails.
    fn measure(
        &mut self,
        hosts: &mut Hosts,
        phase: &str,
        duration: Duration,
        load: impl AsyncFnOnce(&mut Hosts) -> Outcome,
    ) -> BenchResult<f64> {
        let own = || Usage::of(std::process::id()).map(|usage| usage.cpu_seconds);
        let traffic = Traffic::read(&self.access)?;
        let (before, own_before, began) = (self.usages()?, own()?, Instant::now());
        let outcome = self.wait(phase, duration + PATIENCE, load(hosts));
        let seconds = began.elapsed().as_secs_f64();
        let after = self.usages()?;
        let cores =
            after.iter().zip(before).map(|(now, then)| (now.cpu_seconds - then.cpu_seconds) / seconds);
        let cores: Vec<_> = cores.collect();
        let tally = hosts.deliveries.take();
        let latencies = tally.latencies(seconds);
        let files = self.process_ids().map(|id| Ok(std::fs::read_dir(format!("/proc/{id}/fd"))?.count()));
        let figures = [
            ("CPU of all servers, cores", cores.iter().sum()),
            ("CPU of the busiest server, cores", cores.iter().copied().fold(0.0, f64::max)),
            ("CPU of the load, cores", (own()? - own_before) / seconds),
            ("deliveries/s", latencies.rate()),
            ("deliveries from the agents' copies, %", 100.0 * float(tally.from_copy) / latencies.count()),
            ("KiB/s to all agents", Traffic::read(&self.access)?.since(&traffic) / 1024.0 / seconds),
            ("deliveries missing", f64::from(u32::try_from(hosts.deliveries.missing())?)),
            ("change to watcher p50, ms", latencies.percentile_ms(50)),
            ("change to watcher p99, ms", latencies.percentile_ms(99)),
            ("change to watcher max, ms", latencies.percentile_ms(100)),
            ("p99 stays within 1 s after, s", tally.slow_for(began).as_secs_f64()),
            ("open files of all servers", f64::from(u32::try_from(files.sum::<BenchResult<usize>>()?)?)),
        ];
        for (name, figure) in figures {
            self.table.add(format!("{phase}: {name}"), figure);
        }
        if self.plan.has_ttl_checks {
            self.table.add(format!("{phase}: TTL reports/s"), float(tally.ttl_reports) / seconds);
            let passed_on = float(tally.ttl_reports - tally.ttl_reports_at_agents);
            self.table.add(format!("{phase}: of them for the servers"), passed_on / seconds);
        }
        self.add_memory(phase)?;
        outcome.map(|()| cores.iter().sum())
    }

    /// Counts while the hosts run. Servers that are too busy for that don't end the run.
    fn count_leases(&mut self, phase: &str) {
        match Leases::count(&self.cluster) {
            Ok(Leases { lost, failed_checks, .. }) => {
                self.table.add(format!("{phase}: leases of hosts lost so far"), lost.into());
                self.table.add(format!("{phase}: TTL checks critical now"), failed_checks.into());
            }
            Err(error) => println!("  {phase}: {error}"),
        }
    }

    /// Greatest Raft term of the servers. NaN if none tells its own.
    fn term(&self) -> f64 {
        let terms = self.cluster.running().filter_map(|at| self.cluster.metric(at, "spine_raft_term"));
        terms.fold(f64::NAN, f64::max)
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
        self.process_ids().map(Usage::of).collect()
    }

    fn process_ids(&self) -> impl Iterator<Item = u32> {
        self.cluster.running().filter_map(|at| self.cluster.process_id(at))
    }
}

/// An agent has one connection, and for a moment one to each server. A third of them may move at once. The
/// largest flood has 1,500 connections.
fn check_open_files(plan: &Plan) -> BenchResult {
    let needed = plan.hosts() as u64 * 3 / 2 + 2_000;
    if getrlimit(Resource::Nofile).current.is_some_and(|limit| limit < needed) {
        return Err(format!("this fleet needs {needed} open files; raise the hard limit (ulimit -Hn)").into());
    }
    Ok(())
}
