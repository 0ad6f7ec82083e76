//! Services with real Envoy sidecars, on the harness's own host: two versions of `api`, and a caller for each
//! variant of xDS.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
    process::Command,
    time::Duration,
};

use serde_json::{Value, json};
use spine_client::{Mesh, Registration};
use spine_testbed::process::Process;
use tokio::time::{Instant, sleep};

use super::instance::Instance;
use crate::{
    client::{Failure, NodeClient, http_builder},
    db,
    endpoint::Endpoints,
    history::Response,
};

/// Response header with the number of the split.
const SPLIT_HEADER: &str = "x-split";
const READY_WITHIN: Duration = Duration::from_mins(1);
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// Running services and sidecars. They end when this is dropped.
#[derive(Debug)]
pub struct Sidecars {
    /// Names of the callers, with the addresses at which their sidecars offer `api`.
    pub(super) callers: Vec<(&'static str, SocketAddr)>,
    /// Versions of `api`.
    pub(super) instances: Vec<(&'static str, Instance)>,
    envoys: Vec<Process>,
    http: reqwest::Client,
}

impl Sidecars {
    /// Starts everything, and waits until each caller reaches each version. The logs go to `directory`.
    ///
    /// # Errors
    /// Envoy is missing, or the mesh doesn't work in time.
    pub async fn start(endpoints: &Endpoints, directory: &Path) -> io::Result<Self> {
        let servers: Vec<_> = endpoints.nodes.iter().map(NodeClient::new).collect();
        let http = http_builder().timeout(ANSWERED_WITHIN).build();
        let mut sidecars = Self {
            callers: Vec::new(),
            instances: Vec::new(),
            envoys: Vec::new(),
            http: http.map_err(io::Error::other)?,
        };
        let mesh = &servers[0].native.client().mesh;
        let store = async |entry: Value| mesh.put_config(entry.to_string()).await.map_err(io::Error::other);
        // A new cluster gets the newest feature level a moment after it is ready.
        let protocol = json!({"Kind": "proxy-defaults", "Config": {"protocol": "http"}});
        retry(async || store(protocol.clone()).await).await?;
        let subset = |version| json!({"Filter": format!("Service.Meta.version == {version}")});
        let subsets = json!({"v1": subset("v1"), "v2": subset("v2")});
        store(json!({"Kind": "service-resolver", "Name": "api", "Subsets": subsets})).await?;
        let sources = json!([{"Name": "web", "Action": "allow"}]);
        store(json!({"Kind": "service-intentions", "Name": "api", "Sources": sources})).await?;

        let host = endpoints.harness.to_string();
        for (id, server) in ["v1", "v2", "delta", "sotw"].into_iter().zip((0..servers.len()).cycle()) {
            let mut command = Command::new(db::binary()?);
            command
                .args(["connect", "envoy", "--sidecar-for", id, "--addr"])
                .arg(endpoints.nodes[server].access.url(endpoints.nodes[server].grpc));
            endpoints.nodes[server].access.apply_to(&mut command);
            let registration = if id.starts_with('v') {
                let instance = Instance::start(Ipv4Addr::LOCALHOST.into()).await?;
                let port = instance.address().port();
                sidecars.instances.push((id, instance));
                Registration::new("api", &host, port).version(id)
            } else {
                let upstream = free_address(sidecars.callers.last().map_or(19_000, |(_, last)| last.port()))?;
                command.args(["--xds", id, "--upstream", &format!("{id}={}", upstream.port())]);
                sidecars.callers.push((id, upstream));
                Registration::new("web", &host, 0)
            };
            let catalog = &servers[server].native.client().catalog;
            catalog.register(registration.id(id)).await.map_err(io::Error::other)?;
            let mut envoy = Process::new(id, directory.join(format!("envoy-{id}.log")));
            envoy.start(command.args(["--", "--concurrency", "1"]))?;
            sidecars.envoys.push(envoy);
        }
        for number in 0..FIRST_SPLIT {
            store_split(mesh, number).await.map_err(io::Error::other)?;
            retry(async || sidecars.check_split(number).await).await?;
        }
        Ok(sidecars)
    }

    /// Checks that all callers are served by a split.
    async fn check_split(&self, number: u64) -> io::Result<()> {
        for ((name, address), envoy) in self.callers.iter().zip(&self.envoys[self.instances.len()..]) {
            let answer = self.call(*address).await;
            if answer != Ok(Response::Served { split: Some(number) }) {
                return Err(io::Error::other(format!(
                    "caller {name} gets {answer:?}:\n{}",
                    envoy.last_output()
                )));
            }
        }
        Ok(())
    }

    /// Sends one request to a sidecar or to an instance.
    pub(super) async fn call(&self, address: SocketAddr) -> Result<Response, Failure> {
        let answer = self.http.get(format!("http://{address}/")).send().await;
        let answer = answer.map_err(|error| Failure::Fail(format!("{error:?}")))?;
        let split = answer.headers().get(SPLIT_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        match answer.status() {
            status if status.is_success() => Ok(Response::Served { split }),
            status => Err(Failure::Fail(format!("{status}: {}", answer.text().await.unwrap_or_default()))),
        }
    }
}

/// Number of the first split after the start.
pub(super) const FIRST_SPLIT: u64 = 2;

/// Stores a split for the services that the callers ask for. Each has the name of its caller, and leads to
/// `api`.
///
/// For the delta caller, versions come and go, so its sidecar adds and removes clusters, and opens new
/// connections. For the other one only the shares change: with state of the world, a sidecar that changes
/// servers may lose a removed cluster before its routes, which `docs/reference/mesh.md` names as a limit.
pub(super) async fn store_split(mesh: &Mesh, number: u64) -> Result<u64, spine_client::Error> {
    let (coming_and_going, shifting): (&[_], _) = match number % 3 {
        0 => (&[("v1", 100)], [("v1", 99), ("v2", 1)]),
        1 => (&[("v2", 100)], [("v1", 1), ("v2", 99)]),
        _ => (&[("v1", 80), ("v2", 20)], [("v1", 80), ("v2", 20)]),
    };
    mesh.put_config(splitter("delta", number, coming_and_going)).await?;
    mesh.put_config(splitter("sotw", number, &shifting)).await
}

fn splitter(name: &str, number: u64, shares: &[(&str, u8)]) -> String {
    let headers = json!({"Set": {SPLIT_HEADER: number.to_string()}});
    let splits = shares.iter().map(|(subset, weight)| {
        json!({"Service": "api", "ServiceSubset": subset, "Weight": weight, "ResponseHeaders": headers})
    });
    json!({"Kind": "service-splitter", "Name": name, "Splits": splits.collect::<Value>()}).to_string()
}

/// Free address behind a port. A port that the kernel chooses could go to a connection before Envoy listens.
fn free_address(after: u16) -> io::Result<SocketAddr> {
    let candidates: Vec<_> =
        (1..100).map(|step| SocketAddr::from((Ipv4Addr::LOCALHOST, after + step))).collect();
    TcpListener::bind(&candidates[..])?.local_addr()
}

pub(super) async fn retry<T>(attempt: impl AsyncFn() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + READY_WITHIN;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
}
