//! One registry behind Consul's API and the native one, with Rust clients of the latter.

use axum::body::Body;
use bytes::Bytes;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use spine_client::{Client, Error};
use spine_core::{
    Command, GovernanceChange, Member, NodeName, RULES_KNOWN,
    access::{AccessSettings, Mode},
};
use spine_fixtures::governed::Governed;
use spine_native::{Settings, services};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    service::Routes,
    transport::{Channel, Endpoint, Server},
};
use tower::ServiceExt;

pub(crate) struct BothApis {
    pub(crate) registry: Governed,
    /// Client without a credential.
    pub(crate) client: Client,
    address: String,
}

impl BothApis {
    /// Starts the server `n1` of an open cluster, which also has the server `n2`.
    pub(crate) async fn start() -> Self {
        Self::start_with(Settings::default(), |routes| routes).await
    }

    pub(crate) async fn start_with(settings: Settings, wrap: fn(Routes) -> Routes) -> Self {
        let registry = Governed::start(Mode::Open, false).await;
        for id in [1, 2] {
            let member = Member {
                name: NodeName::parse(&format!("n{id}")).unwrap(),
                id,
                node_uuid: "".into(),
                host: "127.0.0.1".into(),
                peer_address: "".into(),
                http_address: "".into(),
                grpc_address: "".into(),
                version: "0.6.0".into(),
                rules: RULES_KNOWN,
            };
            registry.apply(Command::MemberUp(member)).await;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let routes = wrap(services(registry.local.clone(), settings));
        tokio::spawn(
            Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener)),
        );
        Self { registry, client: Client::connect(&address).unwrap(), address }
    }

    /// Makes reads and writes need rights.
    pub(crate) async fn enforce(&self) {
        let mut settings = AccessSettings::default();
        settings.mode = Mode::All;
        self.registry.change(GovernanceChange::SetSettings(settings)).await;
    }

    pub(crate) fn client_with(&self, token: &str) -> Client {
        Client::builder(&self.address).token(token).build().unwrap()
    }

    /// Connection for the generated clients.
    pub(crate) fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.address)).unwrap().connect_lazy()
    }

    /// Sends a request to Consul's API, which must succeed.
    pub(crate) async fn consul(&self, method: &str, path: &str, body: &str) -> Bytes {
        let request = http::Request::builder().method(method).uri(path).body(Body::from(body.to_owned()));
        let response = self.registry.router.clone().oneshot(request.unwrap()).await.unwrap();
        let status = response.status();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(status.is_success(), "{method} {path}: {body:?}");
        body
    }

    pub(crate) async fn consul_get(&self, path: &str) -> Value {
        serde_json::from_slice(&self.consul("GET", path, "").await).unwrap()
    }

    /// Registers a passing instance through Consul's API. The node's name is also its `rack`.
    pub(crate) async fn register(&self, node: &str, service: &str, id: &str, tags: &[&str]) {
        let registration = json!({
            "Node": node, "Address": "192.0.2.1", "NodeMeta": {"rack": node}, "SkipNodeUpdate": node.starts_with('n'),
            "Service": {"Service": service, "ID": id, "Port": 80, "Tags": tags},
            "Check": {"CheckID": id, "Name": id, "ServiceID": id, "Status": "passing", "Output": tags.join(" ")},
        });
        self.consul("PUT", "/v1/catalog/register", &registration.to_string()).await;
    }

    /// Ids of the instances of a service that may get traffic.
    pub(crate) async fn resolved(&self, service: &str) -> Vec<String> {
        let targets = self.client.catalog.resolve(service).await.unwrap().targets;
        targets.into_iter().map(|target| target.id).collect()
    }
}

/// Code and message of a refusal.
#[track_caller]
pub(crate) fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Refused(refusal)) => format!("{}: {}", refusal.code, refusal.message),
        other => panic!("not refused: {other:?}"),
    }
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, part: &str) {
    let refusal = refusal(result);
    assert!(refusal.contains(part), "{refusal}");
}

pub(crate) fn ids(endpoints: &[spine_proto::v1::Endpoint]) -> Vec<String> {
    let services = endpoints.iter().map(|endpoint| endpoint.instance.clone().unwrap().service.unwrap());
    services.map(|service| service.id).collect()
}
