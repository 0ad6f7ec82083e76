//! Cost of one status change in a small and in a large service, which programs watch through three real agents.

use std::{
    net::SocketAddr,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use spine_testbed::{process::Process, server::is_ready};
use spine_tests::{
    cluster::SERVERS,
    spine_process::{binary, free_address},
};
use tokio::{runtime::Runtime, time::timeout};

use super::{
    Outcome,
    plan::PATIENCE,
    servers::{self, Access, Traffic},
    service::{Caller, Service},
};
use crate::{
    BenchResult,
    load::{Figures, millis},
    paired::{float, threads::Threads},
    secure::ROOT_TOKEN,
    table::Table,
};

const AGENTS: usize = 3;
const COSTS: [&str; 3] = ["CPU of all servers, ms", "CPU of an agent, ms", "bytes to an agent"];

struct Run {
    runtime: Runtime,
    caller: Caller,
    servers: Vec<u32>,
    agents: Vec<u32>,
}

pub(crate) fn measure(arguments: &[&str]) -> BenchResult {
    let (sizes, changes, rest) = match arguments {
        [] => ([100, 5_000], 100, Duration::from_secs(10)),
        ["--quick"] => ([100, 5_000], 30, Duration::from_secs(3)),
        ["--smoke"] => ([10, 100], 2, Duration::from_millis(100)),
        _ => return Err("usage: bench --change [--quick | --smoke]".into()),
    };
    let place = tempfile::tempdir()?;
    let (cluster, access) = servers::start(place.path(), false)?;
    let servers = (0..SERVERS).filter_map(|at| cluster.process_id(at)).collect();
    let caller = Caller::new(access, ROOT_TOKEN.into());
    let mut run = Run { runtime: Runtime::new()?, caller, servers, agents: Vec::new() };
    run.wait(run.caller.access.create_policy("reads", r#"service_prefix "" { policy = "read" }"#))?;
    let agents = (0..AGENTS).map(|host| run.start_agent(host, place.path()));
    let (agents, addresses): (Vec<_>, Vec<_>) = agents.collect::<BenchResult<_>>()?;
    run.agents = agents.iter().filter_map(Process::id).collect();

    let (mut table, mut costs) = (Table::default(), Vec::new());
    for size in sizes {
        let name = format!("service-{size}");
        let mut service = run.wait(Service::register(&run.caller.access, name, size, &addresses))?;
        // The watchers get the whole list once, and the servers finish the work that the registrations left.
        (0..2).try_for_each(|_| run.wait(service.change(&run.caller)).map(drop))?;
        std::thread::sleep(rest * 2);
        let idle = run.cost(|| {
            std::thread::sleep(rest);
            Ok(())
        })?;
        let (began, mut latencies) = (Instant::now(), Vec::new());
        let busy = run.cost(|| {
            latencies =
                (0..changes).map(|_| run.wait(service.change(&run.caller))).collect::<BenchResult<_>>()?;
            Ok(())
        })?;
        let rests = began.elapsed().div_duration_f64(rest);
        let cost: [f64; 3] = std::array::from_fn(|at| (busy[at] - idle[at] * rests) / float(changes));
        for (at, name) in COSTS.iter().enumerate() {
            table.add(format!("{size} instances: {name}"), cost[at]);
            table.add(format!("{size} instances: {name}, with the idle use"), busy[at] / float(changes));
        }
        table.add(
            format!("{size} instances: change to watchers p50, ms"),
            Figures::new(1.0, latencies).percentile_ms(50),
        );
        costs.push(cost);
    }
    for (at, name) in COSTS.iter().enumerate() {
        table.add(format!("{} : {} instances: {name}", sizes[1], sizes[0]), costs[1][at] / costs[0][at]);
    }
    println!("\none status change, {SERVERS} servers, {AGENTS} agents with a watcher each\n{table}");
    Ok(())
}

impl Run {
    fn start_agent(&self, host: usize, place: &Path) -> BenchResult<(Process, SocketAddr)> {
        let (options, http) = (self.wait(self.access().agent_options(host, place, "reads"))?, free_address());
        let mut agent = Process::new("agent", place.join(format!("host-{host}.log")));
        let ports =
            ["--dns-addr=off", "--grpc-addr=off", "--http-addr", &http.to_string()].map(str::to_owned);
        agent.start(Command::new(binary()).arg("agent").args(options).args(ports))?;
        agent.await_ready(PATIENCE, || is_ready(http, PATIENCE))?;
        Ok((agent, http))
    }

    /// Returns the [`COSTS`] during some work.
    fn cost(&self, work: impl FnOnce() -> BenchResult) -> BenchResult<[f64; 3]> {
        let threads = || [&self.servers, &self.agents].map(|ids| Threads::of(ids.iter().copied()));
        let (traffic, before) = (Traffic::read(self.access())?, threads());
        work()?;
        let (after, bytes) = (threads(), Traffic::read(self.access())?.since(&traffic));
        let [servers, agents] = [0, 1].map(|at| millis(after[at].since(&before[at]).time));
        Ok([servers, agents / float(AGENTS), bytes / float(AGENTS)])
    }

    fn access(&self) -> &Access {
        &self.caller.access
    }

    fn wait<T>(&self, step: impl Future<Output = Outcome<T>>) -> BenchResult<T> {
        let outcome = self.runtime.block_on(async { timeout(PATIENCE, step).await });
        let outcome = outcome.map_err(|_| format!("a step isn't finished within {PATIENCE:?}"))?;
        Ok(outcome.map_err(|error| error.to_string())?)
    }
}
