//! Recorded requests of the workload: changes, lookups over HTTP and DNS, and samples of the hold.

use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::Value;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::fleet::{DNS, GRPC, HTTP, Machine, SERVERS};
use crate::{
    access::Access,
    checker::hosts::ANSWERED_WITHIN,
    client::{Failure, Native, http_builder, resolve},
    history::{Call, CatalogRow, Dialect, HostAction, Observation, Recorder, Response, Workload},
    run::OVERLOAD_FACTOR,
};

/// Lookups at all agents and servers together.
pub(super) const LOOKUPS_PER_SECOND: u32 = 6;
/// The services. A mass failure is held for the whole cluster only if it has several.
pub(super) const SERVICES: [&str; 2] = ["web", "db"];
const LOOKUP_TIMEOUT: Duration = ANSWERED_WITHIN.saturating_mul(OVERLOAD_FACTOR);
/// Timeout of other requests: more than that of an agent's own request to a server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
const HOLD_SAMPLE_EVERY: Duration = Duration::from_secs(1);
const TTL_SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// Way to look a service up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Dns,
    Plain,
    /// Blocking query with an old index, so that it doesn't wait.
    Blocking,
}

/// Clients of all agents and servers. Clones share their state.
#[derive(Clone)]
pub(super) struct Clients {
    pub(super) recorder: Recorder,
    http: reqwest::Client,
    /// Servers and agents that get lookups.
    machines: Arc<Mutex<Vec<Machine>>>,
    instances: Arc<AtomicU16>,
    changes_ended: Arc<AtomicBool>,
    agents_answer_locally: bool,
}

impl Clients {
    pub(super) fn new(recorder: Recorder, agents_answer_locally: bool) -> Self {
        // Without idle connections no request meets one that a fault has broken.
        let http = http_builder().pool_max_idle_per_host(0).timeout(REQUEST_TIMEOUT).build();
        Self {
            recorder,
            http: http.expect("a client without special settings can be built"),
            machines: Arc::default(),
            instances: Arc::default(),
            changes_ended: Arc::default(),
            agents_answer_locally,
        }
    }

    pub(super) fn set_machines(&self, machines: Vec<Machine>) {
        *self.machines.lock() = machines;
    }

    /// Tells the programs to begin no further change.
    pub(super) fn end_changes(&self) {
        self.changes_ended.store(true, Relaxed);
    }

    pub(super) fn have_changes_ended(&self) -> bool {
        self.changes_ended.load(Relaxed)
    }

    /// Returns the address of a new instance. Nobody calls it: it tells the instances in a DNS answer apart.
    pub(super) fn new_address(&self) -> Ipv4Addr {
        let [high, low] = (self.instances.fetch_add(1, Relaxed) + 1).to_be_bytes();
        Ipv4Addr::new(10, 78, high, low)
    }

    pub(super) fn request(&self, method: Method, at: Machine, path: &str, secret: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("http://{}/v1/{path}", at.address(HTTP)));
        if secret.is_empty() { request } else { request.header("x-consul-token", secret) }
    }

    /// Sends a change once. Returns whether it was accepted.
    pub(super) async fn change(
        &self,
        at: Machine,
        action: HostAction,
        request: impl Future<Output = Result<Response, Failure>>,
    ) -> bool {
        let (process, call) = (self.recorder.process(), Call::Hosts { action });
        let invocation = self.recorder.invoke(process, Workload::Hosts, &at.name(), Dialect::Consul, call);
        invocation.end(request.await).0.is_some()
    }

    async fn read(
        &self,
        at: Machine,
        action: HostAction,
        read: impl Future<Output = Result<Response, String>>,
    ) {
        let read = async {
            let read = timeout(LOOKUP_TIMEOUT, read).await;
            read.unwrap_or_else(|_| Err("no response in time".to_owned())).map_err(Failure::Fail)
        };
        self.change(at, action, read).await;
    }

    /// Looks services up for ever. A lookup that hangs delays no other.
    pub(super) async fn look_up(self, mut rng: StdRng) {
        let mut lookups = JoinSet::new();
        // The ways to read take turns, so that each is judged even in a short time without faults.
        let ways = [
            (Way::Dns, true),
            (Way::Dns, false),
            (Way::Plain, true),
            (Way::Plain, false),
            (Way::Blocking, false),
        ];
        for (way, at_server) in ways.into_iter().cycle() {
            sleep(Duration::from_secs(1) / LOOKUPS_PER_SECOND).await;
            let machines = self.machines(at_server);
            let at = *machines.choose(&mut rng).expect("there are servers and agents");
            let service = SERVICES[rng.random_range(0..SERVICES.len())];
            let clients = self.clone();
            lookups.spawn(async move { clients.look_up_once(at, service, way).await });
        }
    }

    /// Reads at an agent right after it has acknowledged a change, which its copy must have.
    pub(super) async fn read_own_change(&self, agent: Machine, service: &str) {
        self.look_up_once(agent, service, Way::Blocking).await;
    }

    async fn look_up_once(&self, at: Machine, service: &str, way: Way) {
        let may_use_copy = self.agents_answer_locally && at.uses_tls() && way != Way::Plain;
        let action = HostAction::Lookup { service: service.to_owned(), dns: way == Way::Dns, may_use_copy };
        self.read(at, action, self.passing(at, service, way)).await;
    }

    async fn passing(&self, at: Machine, service: &str, way: Way) -> Result<Response, String> {
        let (mut ids, copy_age): (Vec<_>, _) = if way == Way::Dns {
            (resolve(at.address(DNS), service).await?.into_iter().map(id_of).collect(), None)
        } else {
            let blocking = if way == Way::Blocking { "&index=1&wait=100ms" } else { "" };
            let (entries, copy_age) =
                self.health(at, &format!("service/{service}?passing{blocking}")).await?;
            (entries.iter().map(|entry| row(entry).id).collect(), copy_age)
        };
        ids.sort();
        Ok(match copy_age {
            Some(age_ms) => Response::PassingInCopy { ids, age_ms },
            None => Response::Passing { ids },
        })
    }

    /// Asks one server after the other for ever which TTL checks pass. No lookup shows those of a dead host.
    pub(super) async fn sample_ttl_checks(self) {
        for turn in (0..usize::from(SERVERS)).cycle() {
            sleep(TTL_SAMPLE_EVERY).await;
            let Some(server) = self.machines(true).get(turn).copied() else { continue };
            let read = async {
                let (checks, _) = self.health(server, "state/passing").await?;
                let ids =
                    checks.iter().filter(|it| it["Type"] == "ttl").filter_map(|it| it["ServiceID"].as_str());
                let mut ids: Vec<_> = ids.filter(|id| !id.is_empty()).map(str::to_owned).collect();
                ids.sort();
                Ok(Response::Passing { ids })
            };
            self.read(server, HostAction::TtlChecks { timed_by_hosts: self.agents_answer_locally }, read)
                .await;
        }
    }

    /// Asks every server for ever whether a mass failure is held.
    pub(super) async fn sample_holds(self) {
        let mut samples = JoinSet::new();
        loop {
            for server in self.machines(true) {
                let recorder = self.recorder.clone();
                samples.spawn(async move {
                    let native = Native::new(server.address(GRPC), HOLD_SAMPLE_EVERY, &Access::default());
                    if native.client().health.hold().await.is_ok_and(|hold| hold.suspects.is_some()) {
                        recorder.saw(Workload::Hosts, &server.name(), Observation::Held);
                    }
                });
                sleep(HOLD_SAMPLE_EVERY / 2).await;
            }
        }
    }

    /// Reads all instances at every server.
    pub(super) async fn read_catalogs(&self) {
        for server in self.machines(true) {
            let read = async {
                let mut rows = Vec::new();
                for service in SERVICES {
                    rows.extend(self.health(server, &format!("service/{service}")).await?.0.iter().map(row));
                }
                Ok(Response::Catalog { rows })
            };
            self.read(server, HostAction::Catalog, read).await;
        }
    }

    fn machines(&self, servers: bool) -> Vec<Machine> {
        let machines = self.machines.lock();
        machines.iter().copied().filter(|one| matches!(one, Machine::Server(_)) == servers).collect()
    }

    /// Reads a list of `/v1/health`, with its age in milliseconds if it is from an agent's copy. An answer that
    /// an agent has kept counts as none.
    async fn health(&self, at: Machine, query: &str) -> Result<(Vec<Value>, Option<u64>), String> {
        let request = self.request(Method::GET, at, &format!("health/{query}"), "");
        let response = request.send().await.map_err(|error| format!("{error:?}"))?;
        if response.headers().get("x-cache").is_some_and(|value| value == "HIT") {
            return Err("a kept answer".to_owned());
        }
        if !response.status().is_success() {
            return Err(refusal(response).await);
        }
        // An age that can't be read counts as too high.
        let age = response.headers().get("x-spine-copy-age");
        let age = age.map(|age| age.to_str().ok().and_then(|age| age.parse().ok()).unwrap_or(u64::MAX));
        Ok((response.json().await.map_err(|error| format!("{error:?}"))?, age))
    }
}

/// Sends a change. Only a refusal of the request itself certainly had no effect.
pub(super) async fn send(request: RequestBuilder) -> Result<Response, Failure> {
    let response = request.send().await.map_err(|error| {
        if error.is_connect() {
            Failure::Fail(error.to_string())
        } else {
            Failure::Unknown(error.to_string())
        }
    })?;
    match response.status() {
        StatusCode::OK => {
            Ok(Response::Accepted { deferred: response.headers().contains_key("x-spine-deferred") })
        }
        status if status.is_client_error() => Err(Failure::Fail(refusal(response).await)),
        _ => Err(Failure::Unknown(refusal(response).await)),
    }
}

async fn refusal(response: reqwest::Response) -> String {
    format!("{} {}", response.status().as_u16(), response.text().await.unwrap_or_default().trim())
}

/// Returns the id of the instance with this address.
pub(super) fn id_of(address: Ipv4Addr) -> String {
    let [.., high, low] = address.octets();
    format!("i{}", u16::from_be_bytes([high, low]))
}

fn row(entry: &Value) -> CatalogRow {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let checks = entry["Checks"].as_array().map_or(&[][..], Vec::as_slice);
    CatalogRow {
        id: text(&entry["Service"]["ID"]),
        host: text(&entry["Node"]["Node"]),
        maintenance: checks.iter().any(|check| text(&check["CheckID"]).starts_with("_service_maintenance")),
        passing: checks.iter().all(|check| check["Status"] == "passing"),
    }
}
