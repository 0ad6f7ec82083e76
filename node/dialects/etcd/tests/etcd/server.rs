//! The API on a registry in memory, with clients that call its router directly.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{Router, body::Body, response::Response};
use bytes::Bytes;
use http::Request;
use spine_core::{Command, Dialect, Member, NodeName, RULES_KNOWN, Time};
use spine_etcd::{Host, RaftPosition, Settings};
use spine_etcd_proto::etcdserverpb::{PutRequest, kv_client::KvClient};
use spine_registry::{Context, Registry, local::Local};
use tower::ServiceExt;

pub(crate) struct TestHost {
    local: Arc<Local>,
    pub(crate) is_learner: AtomicBool,
    /// Set while the server is ready, but knows no leader.
    pub(crate) is_electing: AtomicBool,
    drawn: AtomicU64,
}

impl Host for TestHost {
    fn raft(&self) -> RaftPosition {
        RaftPosition {
            term: 1,
            leader: (*self.local.ready().borrow() && !self.is_electing.load(Relaxed)).then_some(1),
            is_learner: self.is_learner.load(Relaxed),
        }
    }

    fn cluster_time(&self) -> Time {
        // Both clocks of this registry advance together.
        Time(spine_registry::Read::newest_view(&*self.local, &Context::new(Dialect::Internal)).wall().0)
    }

    /// Gives the ids 100, 101 and so on.
    fn random_bits(&self) -> u128 {
        u128::from(self.drawn.fetch_add(1, Relaxed)) << 65
    }

    fn unprotected_ports(&self) -> &[String] {
        &[]
    }

    fn register_metrics(&self, _: &mut prometheus_client::registry::Registry) {}
}

pub(crate) struct TestServer {
    pub(crate) local: Arc<Local>,
    pub(crate) host: Arc<TestHost>,
    pub(crate) router: Router,
}

impl TestServer {
    pub(crate) async fn new() -> Self {
        Self::with(Settings::default()).await
    }

    pub(crate) async fn with(settings: Settings) -> Self {
        let local = Arc::new(Local::new(NodeName::parse("n1").unwrap()));
        let host = Arc::new(TestHost {
            local: local.clone(),
            is_learner: false.into(),
            is_electing: false.into(),
            drawn: 100.into(),
        });
        let router = Router::new().fallback_service(spine_etcd::EtcdService::new(
            local.clone(),
            host.clone(),
            settings,
        ));
        let server = Self { local, host, router };
        server.join(1, true).await;
        server
    }

    pub(crate) async fn apply(&self, command: Command) {
        let applied = self.local.propose(&Context::new(Dialect::Internal), command).await;
        applied.unwrap().result.unwrap();
    }

    /// Adds the server `nID` at `nID:8300`.
    pub(crate) async fn join(&self, id: u64, votes: bool) {
        let name = format!("n{id}");
        self.local.set_vote(id, votes);
        let member = Member {
            name: NodeName::parse(&name).unwrap(),
            id,
            peer_address: format!("{name}:8300").into(),
            host: name.as_str().into(),
            node_uuid: name.into(),
            http_address: "".into(),
            grpc_address: "".into(),
            version: "test".into(),
            rules: RULES_KNOWN,
        };
        self.apply(Command::MemberUp(member)).await;
    }

    pub(crate) fn kv(&self) -> KvClient<Router> {
        KvClient::new(self.router.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Writes a key, and returns the revision.
    pub(crate) async fn put(&self, key: impl Into<Bytes>, value_bytes: usize) -> i64 {
        let response = self.kv().put(put(key, value_bytes)).await.unwrap();
        response.into_inner().header.unwrap().revision
    }

    pub(crate) async fn post(&self, path: &str, body: impl Into<Body>) -> Response {
        let request = Request::post(format!("/v3/{path}")).body(body.into());
        self.router.clone().oneshot(request.unwrap()).await.unwrap()
    }
}

pub(crate) fn put(key: impl Into<Bytes>, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

pub(crate) async fn text(response: Response) -> String {
    let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    String::from_utf8(bytes.into()).unwrap()
}

/// Runtime whose clock advances only while all tasks wait.
pub(crate) fn paused_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap()
}

/// Result of a future on such a runtime. `None` if all tasks wait and there is none yet.
pub(crate) async fn settled<T>(future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(1), future).await.ok()
}
