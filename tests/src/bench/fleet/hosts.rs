//! Hosts of the fleet: their agents, the watches of their programs, and the results of their probes.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use spine_core::Status;
use spine_node::{World, agent::simulated::SimulatedAgent};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    Outcome,
    deliveries::Deliveries,
    plan::{Placement, Plan},
};
use crate::secure::ROOT_TOKEN;

/// Hosts that are started or asked at the same time, at most.
const CONCURRENT_HOSTS: usize = 128;

/// Way to the servers.
pub(super) struct Access {
    /// Addresses for `--join`.
    pub(super) join: String,
    pub(super) ca: String,
    /// Port without TLS, on which the hosts' tokens are made.
    pub(super) http: SocketAddr,
    /// Directory for the directories of the agents.
    pub(super) directory: PathBuf,
}

/// Running hosts. Their methods have no time limits: the caller sets one for each step.
pub(super) struct Hosts {
    plan: Plan,
    agents: Vec<Arc<SimulatedAgent>>,
    pub(super) deliveries: Arc<Deliveries>,
    /// Watches end only with an error.
    watches: JoinSet<Outcome>,
    /// Service that changes next.
    turn: usize,
}

impl Hosts {
    /// Starts all agents, each with a token of its own, and registers their instances.
    pub(super) async fn start(plan: Plan, access: Access) -> Outcome<Self> {
        let client = reqwest::Client::builder().no_proxy().build()?;
        let policy = json!({ "Name": "services", "Rules": r#"service_prefix "" { policy = "write" }"# });
        access.create(&client, "policy", policy).await?;
        let (access, world) = (Arc::new(access), World::real());
        let start = |host| {
            let (access, client, world) = (access.clone(), client.clone(), world.clone());
            async move { start_host(plan, host, &access, &client, &world).await }
        };
        let agents = concurrently(&plan, (0..plan.hosts()).map(start)).await?;
        let deliveries = Arc::new(Deliveries::new(plan.services()));
        Ok(Self { plan, agents, deliveries, watches: JoinSet::new(), turn: 0 })
    }

    /// Begins watches, each of a service on a host. Returns once all have their first response.
    pub(super) async fn watch(&mut self, watches: impl Iterator<Item = Placement>) -> Outcome {
        let first_reads = watches.map(|watch| {
            let agent = self.agents[watch.host].clone();
            // With an index, a read gets the response that other watchers have.
            async move { Ok((watch, agent.read(&target(watch.service, 1)?).await?.index())) }
        });
        for (Placement { host, service }, mut index) in concurrently(&self.plan, first_reads).await? {
            let (agent, deliveries) = (self.agents[host].clone(), self.deliveries.clone());
            let mut seen = deliveries.add_watcher(service);
            self.watches.spawn(async move {
                loop {
                    let response = agent.read(&target(service, index)?).await?;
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

    /// Changes statuses at the rate of the plan, for this long. Returns once all watchers know the changes.
    pub(super) async fn change_for(&mut self, duration: Duration) -> Outcome {
        let mut reports = JoinSet::new();
        let began = Instant::now();
        let mut due = began;
        while due < began + duration {
            sleep_until(due).await;
            reports.spawn(self.change(self.turn));
            self.turn = (self.turn + 1) % self.plan.services();
            due += self.plan.change_interval();
        }
        sleep_until(began + duration).await;
        reports.join_all().await.into_iter().collect::<Outcome>()?;
        self.await_deliveries().await
    }

    /// Changes the status of an instance of a service.
    pub(super) fn change(&self, service: usize) -> impl Future<Output = Outcome> + use<> {
        let (number, output) = self.deliveries.begin_change(service);
        let agent = self.agents[self.plan.changed(service, number).host].clone();
        let status = if number.is_multiple_of(2) { Status::Critical } else { Status::Passing };
        let check = format!("service:{}", name(service));
        async move { agent.report(&check, status, &output).await }
    }

    /// Waits until all watchers know all changes.
    pub(super) async fn await_deliveries(&mut self) -> Outcome {
        while self.deliveries.missing() > 0 {
            if let Some(ended) = self.watches.try_join_next() {
                ended??;
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

impl Access {
    /// Creates a policy or a token. A busy cluster may have no leader for a moment.
    async fn create(&self, client: &reqwest::Client, kind: &str, body: Value) -> Outcome<Value> {
        let url = format!("http://{}/v1/acl/{kind}", self.http);
        loop {
            let response = client.put(&url).bearer_auth(ROOT_TOKEN).json(&body).send().await?;
            if !response.status().is_server_error() {
                return Ok(response.error_for_status()?.json().await?);
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn start_host(
    plan: Plan,
    host: usize,
    access: &Access,
    client: &reqwest::Client,
    world: &World,
) -> Outcome<Arc<SimulatedAgent>> {
    let node = format!("host-{host}");
    let rights = json!({
        "NodeIdentities": [{ "NodeName": node, "Datacenter": "dc1" }],
        "Policies": [{ "Name": "services" }],
    });
    let token = access.create(client, "token", rights).await?;
    let directory = access.directory.join(&node);
    std::fs::create_dir(&directory)?;
    // Nothing connects to this address: only agents run the checks of hosts, and these run none.
    let address = format!("127.{}.{}.{}", 100 + (host >> 16), (host >> 8) & 255, host & 255);
    let lease = format!("{}s", plan.lease.as_secs());
    let options = [
        ["--name", &node],
        ["--join", &access.join],
        ["--tls-ca", &access.ca],
        ["--token", token["SecretID"].as_str().ok_or("a token has no secret")?],
        ["--data-dir", &directory.to_string_lossy()],
        ["--advertise-addr", &address],
        ["--lease", &lease],
    ]
    .map(|option| option.map(str::to_owned));
    let options: Vec<_> = options.as_flattened().iter().map(String::as_str).collect();
    let services: Vec<_> = plan.offered(host).zip(20_000..).map(registration).collect();
    Ok(SimulatedAgent::start(&options, &services, world).await?.into())
}

fn name(service: usize) -> String {
    format!("service-{service}")
}

fn registration((service, port): (usize, u16)) -> String {
    let check =
        json!({ "HTTP": format!("http://localhost:{port}/health"), "Interval": "10s", "Status": "passing" });
    json!({ "Name": name(service), "Port": port, "Tags": ["v1"], "Check": check }).to_string()
}

fn target(service: usize, index: u64) -> Outcome<http::Uri> {
    Ok(format!("/v1/health/service/{}?index={index}", name(service)).parse()?)
}

/// Runs steps in tasks, a limited number at a time. Returns their results in order.
async fn concurrently<T: Send + 'static>(
    plan: &Plan,
    steps: impl Iterator<Item = impl Future<Output = Outcome<T>> + Send + 'static>,
) -> Outcome<Vec<T>> {
    let tasks = stream::iter(steps).map(async |step| tokio::spawn(step).await?);
    tasks.buffered(CONCURRENT_HOSTS.min(plan.hosts() / 8)).try_collect().await
}
