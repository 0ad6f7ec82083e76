//! Native API for tests. Its registry can be told to fail, and records the calls.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use spine_core::{Applied, Command, Dialect, Guard, Member, NodeName, Put, Renewal, Renewed, Repeat, State};
use spine_native::{Settings, services};
use spine_proto::v1::{self, check_definition::Kind, key_range::Range};
use spine_registry::{
    AdminCommand, AdminOutcome, Context, Error, NodeStatus, Registry, access::AccessControl, hub::Hub,
    local::Local,
};
use tokio::{net::TcpListener, sync::watch, time::Instant};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint, Server};

pub(crate) struct TestServer {
    pub(crate) registry: Arc<ScriptedRegistry>,
    pub(crate) channel: Channel,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        let registry = Arc::new(ScriptedRegistry::new().await);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes = services(registry.clone(), Settings::default());
        let serving =
            Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(serving);
        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        Self { registry, channel }
    }

    pub(crate) fn kv(&self) -> v1::kv_client::KvClient<Channel> {
        v1::kv_client::KvClient::new(self.channel.clone())
    }

    pub(crate) fn catalog(&self) -> v1::catalog_client::CatalogClient<Channel> {
        v1::catalog_client::CatalogClient::new(self.channel.clone())
    }

    pub(crate) fn health(&self) -> v1::health_client::HealthClient<Channel> {
        v1::health_client::HealthClient::new(self.channel.clone())
    }

    pub(crate) fn members(&self) -> v1::members_client::MembersClient<Channel> {
        v1::members_client::MembersClient::new(self.channel.clone())
    }

    pub(crate) fn lease(&self) -> v1::lease_client::LeaseClient<Channel> {
        v1::lease_client::LeaseClient::new(self.channel.clone())
    }

    pub(crate) fn lock(&self) -> v1::lock_client::LockClient<Channel> {
        v1::lock_client::LockClient::new(self.channel.clone())
    }

    pub(crate) fn election(&self) -> v1::election_client::ElectionClient<Channel> {
        v1::election_client::ElectionClient::new(self.channel.clone())
    }

    pub(crate) fn admin(&self) -> v1::admin_client::AdminClient<Channel> {
        v1::admin_client::AdminClient::new(self.channel.clone())
    }

    pub(crate) fn watch(&self) -> v1::watch_client::WatchClient<Channel> {
        v1::watch_client::WatchClient::new(self.channel.clone())
    }
}

/// Registry in memory whose results a test can control.
pub(crate) struct ScriptedRegistry {
    pub(crate) local: Local,
    replies: std::sync::Mutex<ScriptedReplies>,
    /// Set while deletions are delayed.
    hold: watch::Sender<bool>,
    ready: watch::Sender<bool>,
}

struct ScriptedReplies {
    fail: Option<Error>,
    fail_once: Option<Error>,
    fail_view_once: Option<Error>,
    fail_deletion_once: Option<Error>,
    /// Key that is stored before the next view is returned.
    arrives: Option<&'static str>,
    cluster: Option<&'static str>,
    last: Option<(Duration, Context)>,
}

impl ScriptedRegistry {
    pub(crate) async fn new() -> Self {
        let name = NodeName::parse("n1").unwrap();
        let local = Local::new(name.clone());
        let up = Command::MemberUp(Member {
            name,
            id: 1,
            node_uuid: "".into(),
            host: "10.0.0.1".into(),
            peer_address: "10.0.0.1:8300".into(),
            http_address: "10.0.0.1:8500".into(),
            grpc_address: "10.0.0.1:8502".into(),
            version: "0.1.0".into(),
            rules: 1,
        });
        local.propose(&Context::new(Dialect::Internal), up).await.unwrap();
        let replies = ScriptedReplies {
            fail: None,
            fail_once: None,
            fail_view_once: None,
            fail_deletion_once: None,
            arrives: None,
            cluster: None,
            last: None,
        };
        Self {
            local,
            replies: replies.into(),
            hold: watch::Sender::new(false),
            ready: watch::Sender::new(true),
        }
    }

    /// Makes the next deletion end with this error.
    pub(crate) fn fail_deletion_once_with(&self, error: Error) {
        self.replies.lock().unwrap().fail_deletion_once = Some(error);
    }

    /// Makes all further proposals end with this error.
    pub(crate) fn fail_with(&self, error: Error) {
        self.replies.lock().unwrap().fail = Some(error);
    }

    /// Makes the next proposal end with this error.
    pub(crate) fn fail_once_with(&self, error: Error) {
        self.replies.lock().unwrap().fail_once = Some(error);
    }

    /// Makes the next read end with this error.
    pub(crate) fn fail_view_once_with(&self, error: Error) {
        self.replies.lock().unwrap().fail_view_once = Some(error);
    }

    /// Makes the next read wait for a write of this key, which the server has not applied yet.
    pub(crate) fn lag_behind(&self, key: &'static str) {
        self.replies.lock().unwrap().arrives = Some(key);
    }

    /// Changes the id of the cluster that the server belongs to.
    pub(crate) fn set_cluster(&self, id: &'static str) {
        self.replies.lock().unwrap().cluster = Some(id);
    }

    /// Delays all deletions of keys until they are released.
    pub(crate) fn hold_deletions(&self, hold: bool) {
        self.hold.send_replace(hold);
    }

    /// Waits until this many deletions are delayed.
    pub(crate) async fn deletions_held(&self, count: usize) {
        while self.hold.receiver_count() != count {
            tokio::task::yield_now().await;
        }
    }

    pub(crate) fn set_ready(&self, ready: bool) {
        self.ready.send_replace(ready);
    }

    /// Time budget and context of the last call.
    pub(crate) fn last_call(&self) -> (Duration, Context) {
        self.replies.lock().unwrap().last.clone().expect("a call was made")
    }

    /// Stores a key without a connection, and returns the index.
    pub(crate) async fn put_here(&self, key: &'static str, value: String) -> u64 {
        let put = Put {
            key: key.into(),
            value: value.into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Skip,
        };
        self.local.propose(&Context::new(Dialect::Native), Command::Put(put)).await.unwrap().index.0
    }

    /// Writes more than the change log keeps, so that it discards all earlier events. Returns the last index.
    pub(crate) async fn overflow_change_log(&self) -> u64 {
        const VALUE_BYTES: usize = 256 << 10;
        let mut last = 0;
        for number in 0..=spine_core::limits::SHORT_LOG_BYTES_MAX / VALUE_BYTES as u64 {
            last = self.put_here("filler", number.to_string() + &"x".repeat(VALUE_BYTES)).await;
        }
        last
    }
}

#[tonic::async_trait]
impl Registry for ScriptedRegistry {
    async fn propose(&self, cx: &Context, command: Command) -> Result<Applied, Error> {
        let fail = {
            let mut replies = self.replies.lock().unwrap();
            replies.last = Some((cx.deadline.saturating_duration_since(Instant::now()), cx.clone()));
            replies.fail_once.take().or_else(|| replies.fail.clone())
        };
        spine_registry::cut_off::admit(self, cx).await?;
        if matches!(command, Command::Delete(_)) {
            let mut held = self.hold.subscribe();
            held.wait_for(|held| !held).await.expect("the registry is there");
            self.replies.lock().unwrap().fail_deletion_once.take().map_or(Ok(()), Err)?;
        }
        match fail {
            Some(error) => Err(error),
            None => self.local.propose(cx, command).await,
        }
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        self.local.renew(cx, renewal).await
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        let (fail, arrives) = {
            let mut replies = self.replies.lock().unwrap();
            (replies.fail_view_once.take(), replies.arrives.take())
        };
        if let Some(key) = arrives {
            self.put_here(key, String::new()).await;
        }
        match fail {
            Some(error) => Err(error),
            None => self.local.view(cx).await,
        }
    }

    fn hub(&self) -> &Hub {
        self.local.hub()
    }

    fn access(&self) -> &Arc<AccessControl> {
        self.local.access()
    }

    fn status(&self) -> NodeStatus {
        let cluster = self.replies.lock().unwrap().cluster;
        let status = self.local.status();
        NodeStatus {
            ready: *self.ready.borrow(),
            cluster_id: cluster.map_or(status.cluster_id, Into::into),
            ..status
        }
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    fn votes(&self) -> BTreeMap<u64, bool> {
        self.local.votes()
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        self.local.admin(cx, command).await
    }
}

pub(crate) fn prefix(prefix: &'static str) -> v1::KeyRange {
    v1::KeyRange { range: Some(Range::Prefix(prefix.into())) }
}

pub(crate) fn put(key: &'static str, value: &'static str) -> v1::PutRequest {
    v1::PutRequest { key: key.into(), value: value.into(), ..v1::PutRequest::default() }
}

pub(crate) fn photo(id: &str, meta_version: &str, passing: u32) -> v1::RegisterRequest {
    v1::RegisterRequest {
        service: Some(v1::Service {
            id: id.into(),
            name: "photo".into(),
            port: 80,
            meta: [("version".to_owned(), meta_version.to_owned())].into(),
            weights: Some(v1::Weights { passing, warning: 1 }),
            ..v1::Service::default()
        }),
        ..v1::RegisterRequest::default()
    }
}

pub(crate) fn ttl_check() -> v1::CheckDefinition {
    v1::CheckDefinition { kind: Some(Kind::TtlMs(10_000)), ..v1::CheckDefinition::default() }
}
