//! Hosts of the fleet: their agents, the watches of their programs, and the results of their probes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use serde_json::json;
use spine_agent::simulated::SimulatedAgent;
use spine_core::Status;
use spine_node::World;
use tokio::{
    sync::Mutex,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until},
};

use super::{
    Outcome,
    deliveries::Deliveries,
    plan::{CHECK_TTL, Offer, Placement, Plan},
    servers::Access,
};

/// Hosts that are started or asked at the same time, at most.
const CONCURRENT_HOSTS: usize = 128;

/// Running hosts. Their methods have no time limits: the caller sets one for each step.
pub(super) struct Hosts {
    plan: Plan,
    agents: Vec<Arc<SimulatedAgent>>,
    /// Keeps the reports of each host in order, as a real agent does. A recovery that overtook its failure would
    /// never be delivered.
    reporting: Vec<Arc<Mutex<()>>>,
    pub(super) deliveries: Arc<Deliveries>,
    /// Watches end only with an error.
    watches: JoinSet<Outcome>,
    /// Reports of changes that no server has accepted yet.
    reports: JoinSet<Outcome>,
    /// Programs that report to the TTL checks of each host.
    _programs: Vec<JoinSet<()>>,
    /// Service that changes next.
    turn: usize,
}

impl Hosts {
    /// Starts all agents, each with a token of its own, and registers their instances.
    pub(super) async fn start(plan: Plan, access: Access, directory: PathBuf) -> Outcome<Self> {
        access.create_policy("services", r#"service_prefix "" { policy = "write" }"#).await?;
        let (access, world) = (Arc::new(access), World::real());
        let deliveries = Arc::new(Deliveries::new(plan.services()));
        let start = |host| {
            let deliveries = deliveries.clone();
            let (access, directory, world) = (access.clone(), directory.clone(), world.clone());
            async move {
                let agent = start_host(plan, host, &access, &directory, &world).await?;
                let programs = JoinSet::from_iter(
                    plan.has_ttl_checks.then(|| report_to_ttl_checks(plan, host, agent.clone(), deliveries)),
                );
                if (host + 1).is_multiple_of(1_000) {
                    println!("  {} hosts", host + 1);
                }
                Ok((agent, programs))
            }
        };
        let (agents, programs) = concurrently(&plan, (0..plan.hosts()).map(start)).await?.into_iter().unzip();
        Ok(Self {
            plan,
            agents,
            reporting: (0..plan.hosts()).map(|_| Arc::default()).collect(),
            deliveries,
            watches: JoinSet::new(),
            reports: JoinSet::new(),
            _programs: programs,
            turn: 0,
        })
    }

    /// Begins watches, each of a service on a host. Returns once all have their first response.
    pub(super) async fn watch(&mut self, watches: impl Iterator<Item = Placement>) -> Outcome {
        let first_reads = watches.map(|watch| {
            let agent = self.agents[watch.host].clone();
            // With an index, a read gets the response that other watchers have.
            async move { Ok((watch, agent.watch(&name(watch.service), 1).await?.index())) }
        });
        for (Placement { host, service }, mut index) in concurrently(&self.plan, first_reads).await? {
            let (agent, deliveries) = (self.agents[host].clone(), self.deliveries.clone());
            let mut seen = deliveries.add_watcher(service);
            self.watches.spawn(async move {
                loop {
                    let response = agent.watch(&name(service), index).await?;
                    index = response.index();
                    seen = deliveries.record(service, seen, response)?;
                }
            });
            // The queries of real hosts don't begin in the same millisecond.
            if self.watches.len().is_multiple_of(20) {
                sleep(Duration::from_millis(1)).await;
            }
        }
        Ok(())
    }

    /// Changes statuses at the rate of the plan, for this long.
    pub(super) async fn change_for(&mut self, duration: Duration) {
        let began = Instant::now();
        let mut due = began;
        while due < began + duration {
            sleep_until(due).await;
            self.reports.spawn(self.change(self.turn));
            self.turn = (self.turn + 1) % self.plan.services();
            due += self.plan.change_interval();
        }
        sleep_until(began + duration).await;
    }

    /// Changes the status of an instance of a service.
    pub(super) fn change(&self, service: usize) -> impl Future<Output = Outcome> + use<> {
        let (number, output) = self.deliveries.begin_change(service);
        let host = self.plan.changed(service, number).host;
        let (agent, reporting) = (self.agents[host].clone(), self.reporting[host].clone());
        let status = if number.is_multiple_of(2) { Status::Critical } else { Status::Passing };
        let check = check(service);
        async move {
            let _turn = reporting.lock().await;
            agent.report(&check, status, &output).await
        }
    }

    /// Waits until all watchers know all changes.
    pub(super) async fn await_deliveries(&mut self) -> Outcome {
        while let Some(report) = self.reports.join_next().await {
            report??;
        }
        while self.deliveries.missing() > 0 {
            if let Some(ended) = self.watches.try_join_next() {
                ended??;
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

async fn start_host(
    plan: Plan,
    host: usize,
    access: &Access,
    directory: &Path,
    world: &World,
) -> Outcome<Arc<SimulatedAgent>> {
    let mut options = access.agent_options(host, directory, "services").await?;
    options.push(format!("--lease={}s", plan.lease.as_secs()));
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    let services: Vec<_> = plan.offered(host).zip(20_000..).map(registration).collect();
    let agent = SimulatedAgent::start(&options, &services, world).await?;
    // An agent answers a report itself once servers have accepted it twice. That belongs to the set-up.
    for _ in 0..2 {
        pass_ttl_checks(plan, host, &agent).await;
    }
    Ok(agent.into())
}

/// Reports to the TTL checks of a host, three times in their TTL.
async fn report_to_ttl_checks(plan: Plan, host: usize, agent: Arc<SimulatedAgent>, ledger: Arc<Deliveries>) {
    let period = CHECK_TTL / 3;
    // Hosts that have started together report at different times.
    let first = period + period * u32::try_from(host * 37 % 100).expect("it is below 100") / 100;
    let mut ticks = interval_at(Instant::now() + first, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        ledger.record_ttl_reports(&pass_ttl_checks(plan, host, &agent).await);
    }
}

/// Returns for each report whether the agent has answered it. None that fails is repeated: the count of critical
/// checks shows the effect.
async fn pass_ttl_checks(plan: Plan, host: usize, agent: &SimulatedAgent) -> Vec<bool> {
    let timed = plan.offered(host).filter(|offer| offer.has_ttl_check);
    let checks: Vec<_> = timed.map(|offer| check(offer.service)).collect();
    join_all(checks.iter().map(|check| agent.pass(check))).await
}

fn name(service: usize) -> String {
    format!("service-{service}")
}

fn check(service: usize) -> String {
    format!("service:{}", name(service))
}

fn registration((offer, port): (Offer, u16)) -> String {
    let check = if offer.has_ttl_check {
        json!({ "TTL": format!("{CHECK_TTL:?}"), "Status": "passing" })
    } else {
        json!({ "HTTP": format!("http://localhost:{port}/health"), "Interval": "10s", "Status": "passing" })
    };
    json!({ "Name": name(offer.service), "Port": port, "Tags": ["v1"], "Check": check }).to_string()
}

/// Runs steps in tasks, a limited number at a time. Returns their results in order.
async fn concurrently<T: Send + 'static>(
    plan: &Plan,
    steps: impl Iterator<Item = impl Future<Output = Outcome<T>> + Send + 'static>,
) -> Outcome<Vec<T>> {
    let tasks = stream::iter(steps).map(async |step| tokio::spawn(step).await?);
    tasks.buffered(CONCURRENT_HOSTS.min(plan.hosts() / 8)).try_collect().await
}
