//! Server under test, and changes of its registry through Consul's API.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::Request,
};
use futures::FutureExt;
use serde_json::{Value, json};
use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceUpdate, InstanceId, InstanceKey, Member, NodeName,
    RULES_KNOWN, Ttl, WallTime,
    access::{AccessSettings, Mode},
};
use spine_proto::v1::{ListProxiesRequest, ListProxiesResponse, proxies_client::ProxiesClient};
use spine_registry::registration::HeartbeatTtl;
use spine_registry::{
    Context, Registry,
    local::Local,
    mesh::ca,
    seal::{KEY_BYTES, SealKeys},
};
use spine_xds::{Identity, Observer, ResourceType};
use tokio::runtime::{self, Runtime};
use tonic::{Status, service::Routes};
use tower::ServiceExt;

use crate::transport::with_token;

pub(crate) struct TestServer {
    pub local: Arc<Local>,
    pub routes: Routes,
    /// Credential of the changes.
    pub token: String,
    process: Arc<TestProcess>,
    consul: Router,
    runtime: Runtime,
}

impl TestServer {
    pub(crate) fn new() -> Self {
        let (local, process) =
            (Arc::new(Local::new(node()).with_seal_keys(seal_keys())), Arc::<TestProcess>::default());
        let settings = spine_consul::Settings {
            datacenter: "dc1".into(),
            node: node(),
            default_service_ttl: HeartbeatTtl::Off,
            version: "0".into(),
            host: process.clone(),
        };
        let mut server = Self {
            consul: spine_consul::router(local.clone(), settings),
            runtime: runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap(),
            routes: Routes::default(),
            token: String::new(),
            local,
            process,
        };
        server.replace();
        server.propose(Command::MemberUp(Member {
            name: node(),
            id: 1,
            node_uuid: "00000000-0000-4000-8000-000000000001".into(),
            host: "10.0.1.1".into(),
            peer_address: "10.0.1.1:8300".into(),
            http_address: "".into(),
            grpc_address: "".into(),
            version: "0".into(),
            rules: RULES_KNOWN,
        }));
        let keys = server.local.seal_keys();
        let seal = |id: &str, plain: &[u8]| {
            Some(keys.seal(keys.newest().unwrap(), spine_registry::seal::Sealed::CaKey(id), plain))
        };
        let root = ca::first_root("test", WallTime(0), seal);
        server.propose(Command::CaRootSet(root.unwrap()));
        server
    }

    /// Lets another xDS server of the same cluster take new streams.
    pub(crate) fn replace(&mut self) {
        self.routes = spine_xds::add_services(Routes::default(), self.local.clone(), self.process.clone());
    }

    /// Runs a future until it would wait.
    pub(crate) fn poll<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let _entered = self.runtime.enter();
        future.now_or_never()
    }

    pub(crate) fn advance(&self, time: Duration) {
        self.local.advance(Ttl(time.as_millis().try_into().unwrap()));
        self.runtime.block_on(tokio::time::advance(time));
    }

    pub(crate) fn govern(&self, mode: Mode) {
        let mut settings = AccessSettings::default();
        settings.mode = mode;
        self.propose(Command::Governance(
            GovernanceUpdate::always(GovernanceChange::SetSettings(settings)).into(),
        ));
    }

    pub(crate) fn rotate_root(&self) {
        self.runtime.block_on(ca::rotate(&*self.local, &Context::new(Dialect::Internal))).unwrap();
    }

    /// Sends a request to Consul's API. Returns the body of the response.
    pub(crate) fn http(&self, method: &str, path: &str, body: &str) -> Result<String, String> {
        let request = Request::builder().method(method).uri(path).header("x-consul-token", &self.token);
        // A request may wait for threads that all tests share. Without a blocking task the paused clock would jump
        // to the streams' next timer meanwhile.
        let (_until_answered, answered) = mpsc::channel::<()>();
        self.runtime.spawn_blocking(move || answered.recv());
        self.runtime.block_on(async {
            let response = self
                .consul
                .clone()
                .oneshot(request.body(Body::from(body.to_owned())).unwrap())
                .await
                .unwrap();
            let status = response.status();
            let text =
                String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap();
            if status.is_success() { Ok(text) } else { Err(format!("{} {text}", status.as_u16())) }
        })
    }

    pub(crate) fn configure(&self, entry: &Value) -> Result<String, String> {
        self.http("PUT", "/v1/config", &entry.to_string())
    }

    /// Registers the instance `SERVICE-N` of version `vN` at 10.0.0.N, with a passing check, and a sidecar
    /// that is as healthy.
    pub(crate) fn register(&self, id: &str, upstreams: &[&str]) {
        let (service, number) = id.rsplit_once('-').unwrap();
        let upstreams = upstreams.iter().zip(9001..).map(|(name, port)| {
            let (name, port_name) = name.split_once(':').unwrap_or((name, ""));
            json!({"DestinationName": name, "DestinationPort": port_name, "LocalBindPort": port})
        });
        let sidecar = json!({"Checks": [{"Name": "alias", "AliasService": id}], "Proxy": {"Upstreams": upstreams.collect::<Value>()}});
        let body = json!({
            "ID": id, "Name": service, "Address": format!("10.0.0.{number}"), "Port": 80, "Tags": [format!("v{number}")],
            "Check": {"CheckID": id, "TTL": "1000h", "Status": "passing"}, "Connect": {"SidecarService": sidecar},
        });
        self.http("PUT", "/v1/agent/service/register", &body.to_string()).unwrap();
    }

    /// Splits a service between the versions `v1`, `v2` and so on.
    pub(crate) fn split(&self, service: &str, percents: &[u8]) -> Result<String, String> {
        let subsets = (1..=3)
            .map(|number| (format!("v{number}"), json!({"Filter": format!("v{number} in Service.Tags")})));
        self.configure(
            &json!({"Kind": "service-resolver", "Name": service, "Subsets": subsets.collect::<Value>()}),
        )?;
        let splits = percents.iter().zip(1..).filter(|(percent, _)| **percent > 0);
        let splits =
            splits.map(|(percent, number)| json!({"Weight": percent, "ServiceSubset": format!("v{number}")}));
        self.configure(
            &json!({"Kind": "service-splitter", "Name": service, "Splits": splits.collect::<Value>()}),
        )
    }

    pub(crate) fn proxies(&self, from: u64, token: &str) -> Result<ListProxiesResponse, Status> {
        let mut client = ProxiesClient::new(self.routes.clone());
        Ok(self
            .poll(client.list_proxies(with_token(ListProxiesRequest { from }, token)))
            .unwrap()?
            .into_inner())
    }

    /// Number of builds of called services since the last call.
    pub(crate) fn take_builds(&self) -> u64 {
        self.process.builds.swap(0, Ordering::Relaxed)
    }

    fn propose(&self, command: Command) {
        let applied = self.runtime.block_on(self.local.propose(&Context::new(Dialect::Internal), command));
        applied.unwrap().result.unwrap();
    }
}

pub(crate) fn sidecar_of(instance: &str) -> Identity {
    Identity::Sidecar(InstanceKey {
        node: node(),
        id: InstanceId::parse(&format!("{instance}-sidecar-proxy")).unwrap(),
    })
}

pub(crate) fn gateway(name: &str) -> Identity {
    Identity::Gateway { name: spine_core::ServiceName::parse(name).unwrap(), address: [0; 4].into() }
}

fn seal_keys() -> SealKeys {
    let drawn = AtomicU64::new(1);
    SealKeys::new(vec![[7; KEY_BYTES].into()], move || drawn.fetch_add(1, Ordering::Relaxed))
}

fn node() -> NodeName {
    NodeName::parse("n1").unwrap()
}

#[derive(Default)]
struct TestProcess {
    builds: AtomicU64,
    drawn: AtomicU64,
}

impl Observer for TestProcess {
    fn built(&self) {
        self.builds.fetch_add(1, Ordering::Relaxed);
    }
    fn streams(&self, _: usize) {}
    fn sent(&self, _: ResourceType, _: usize, _: usize) {}
    fn acknowledged(&self, _: ResourceType, _: Duration) {}
    fn rejected(&self, _: ResourceType) {}
}

impl spine_consul::Host for TestProcess {
    fn metrics(&self) -> String {
        String::new()
    }
    fn metric_values(&self) -> Vec<spine_consul::Metric> {
        Vec::new()
    }
    fn wall(&self) -> WallTime {
        WallTime(0)
    }
    fn random_bits(&self) -> u128 {
        u128::from(self.drawn.fetch_add(1, Ordering::Relaxed) + 1) << 96
    }
}
