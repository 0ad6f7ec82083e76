//! Servers that share one history, may lag behind it, and may be restored.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};

use spine_core::{
    Answer, Applied, Command, Dialect, Endpoint, Entry, EventsFrom, GovernanceChange, GovernanceUpdate,
    NodeName, Query, Renewal, Renewed, Request, ServiceHealth, ServiceName, State, Time, Topic, Ttl,
    WallTime,
    access::{Access, AccessSettings, Mode, NamePattern, Policy, Resource, Rule, RuleSet, Token},
};
use spine_native::{Host, Settings, services};
use spine_proto::v1::{self, catalog_client::CatalogClient, check_definition::Kind};
use spine_registry::{
    AdminCommand, AdminOutcome, Context, Error, NodeStatus, Read, Registry,
    access::{AccessControl, hash_secret},
    feed::DnsAccess,
    hub::Hub,
    local::Local,
    registry::Credential,
};
use tokio::sync::watch;
use tonic::service::Routes;

/// Secret of the token with which the servers' DNS reads.
pub(super) const DNS_TOKEN: &str = "dns";

pub(super) struct Cluster {
    history: Arc<Mutex<History>>,
    pub(super) servers: [Arc<Server>; 2],
    /// Native API of the first server.
    routes: Routes,
}

struct History {
    state: State,
    time: Time,
    /// Number of restores.
    cluster: u32,
}

pub(super) struct Server {
    history: Arc<Mutex<History>>,
    /// Has the hub, the access control and the wall clock. Nothing is proposed to it.
    pub(super) local: Local,
    /// Set while it applies nothing and hears no leader, although it is ready.
    lags: AtomicBool,
    cluster: Mutex<u32>,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let history = Arc::new(Mutex::new(History {
            state: State::new().with_newest_rules(),
            time: Time(0),
            cluster: 0,
        }));
        let servers = ["s1", "s2"].map(|name| {
            let local = Local::new(NodeName::parse(name).unwrap());
            Arc::new(Server { history: history.clone(), local, lags: false.into(), cluster: 0.into() })
        });
        Self { history, routes: servers[0].routes(), servers }
    }

    /// Applies a command, which may be rejected.
    pub(super) fn apply(&self, command: Command) {
        self.history.lock().unwrap().apply(command);
        self.replicate();
    }

    fn replicate(&self) {
        self.servers.iter().for_each(|server| server.catch_up());
    }

    pub(super) fn set_lagging(&self, server: usize, lags: bool) {
        self.servers[server].lags.store(lags, Ordering::Relaxed);
        self.replicate();
    }

    pub(super) fn state(&self) -> State {
        self.history.lock().unwrap().state.clone()
    }

    /// Continues from an earlier state, as a new cluster.
    pub(super) fn restore(&self, saved: &State) {
        let mut history = self.history.lock().unwrap();
        history.state = saved.resumed(history.state.index().0 + 1_000);
        history.cluster += 1;
        drop(history);
        self.replicate();
    }

    /// Advances the cluster time and the wall clocks, and ends everything that is due then.
    pub(super) fn advance(&self, by: Ttl) {
        let mut history = self.history.lock().unwrap();
        history.time = history.time.after(by);
        while history.state.next_deadline().is_some_and(|due| due <= history.time) {
            history.apply(Command::Pulse);
        }
        drop(history);
        self.servers.iter().for_each(|server| server.local.advance(by));
        self.replicate();
    }

    pub(super) fn wall(&self) -> WallTime {
        WallTime(self.history.lock().unwrap().time.0)
    }

    pub(super) async fn register(&self, request: v1::RegisterRequest) {
        CatalogClient::new(self.routes.clone()).register(request).await.unwrap();
        self.replicate();
    }

    /// Registers many instances quickly.
    pub(super) fn register_all(&self, requests: impl Iterator<Item = v1::RegisterRequest>) {
        let requests = requests.map(|request| {
            let decoded =
                spine_native::registration::decode::registration(request, NodeName::least(), None).unwrap();
            Request::internal(Command::Register(decoded.main.registration.register.into()))
        });
        let mut history = self.history.lock().unwrap();
        let entry =
            Entry { time: history.time, wall: WallTime(history.time.0), requests: requests.collect() };
        assert!(history.state.apply(&entry).applied.iter().all(|applied| applied.result.is_ok()));
        drop(history);
        self.replicate();
    }

    pub(super) fn govern(&self, change: GovernanceChange) {
        self.apply(Command::Governance(Box::new(GovernanceUpdate::always(change))));
    }

    pub(super) fn set_mode(&self, mode: Mode, dry_run: bool) {
        if dry_run {
            // A dry run begins only there.
            self.set_mode(Mode::Open, false);
        }
        let mut settings = AccessSettings::default();
        (settings.mode, settings.dry_run) = (mode, dry_run);
        self.govern(GovernanceChange::SetSettings(settings));
    }

    /// Sets a policy with rights to prefixes of names.
    pub(super) fn set_policy(&self, name: &str, rights: &[(Access, Resource, &'static str)]) {
        let rules = rights.iter().map(|&(access, resource, prefix)| Rule {
            resource,
            names: NamePattern::Prefix(prefix.into()),
            access,
        });
        let mut policy = Policy::default();
        (policy.id, policy.name, policy.rules) = (name.into(), name.into(), RuleSet::new(rules).unwrap());
        self.govern(GovernanceChange::SetPolicy(policy));
    }

    /// Sets a token whose secret and policy have its name.
    pub(super) fn set_token(&self, name: &str, expires: Option<WallTime>) {
        let mut token = Token::default();
        (token.accessor, token.secret, token.expires) = (name.into(), hash_secret(name), expires);
        token.links.policies = vec![name.into()];
        self.govern(GovernanceChange::SetToken(token));
    }
}

impl History {
    fn apply(&mut self, command: Command) -> Applied {
        let entry = Entry {
            time: self.time,
            wall: WallTime(self.time.0),
            requests: vec![Request::internal(command)],
        };
        self.state.apply(&entry).applied.remove(0)
    }
}

impl Server {
    pub(super) fn routes(self: &Arc<Self>) -> Routes {
        services(self.clone(), Settings { host: Some(Arc::new(WithDns)), ..Settings::default() })
    }

    /// Answer that a read with this secret gets here.
    pub(super) fn answer(&self, service: &str, secret: &str) -> Result<Answer<Vec<Endpoint>>, Error> {
        let credential = (!secret.is_empty()).then(|| Credential::Secret(secret.into()));
        let view = self.newest_view(&Context { credential, ..Context::new(Dialect::Native) });
        view.ask(&ServiceHealth(ServiceName::parse(service).unwrap()))
    }

    fn catch_up(&self) {
        let history = self.history.lock().unwrap();
        let from = self.hub().newest().index().next();
        if self.lags.load(Ordering::Relaxed) || from > history.state.index() {
            return;
        }
        *self.cluster.lock().unwrap() = history.cluster;
        match (EventsFrom { from, interest: vec![Topic::All], limit: usize::MAX }).ask(&history.state).value {
            Ok(batch) => drop(self.hub().publish(history.state.clone(), &batch.events)),
            Err(_) => self.hub().replace(history.state.clone()),
        }
    }
}

#[tonic::async_trait]
impl Registry for Server {
    async fn propose(&self, _cx: &Context, command: Command) -> Result<Applied, Error> {
        let applied = self.history.lock().unwrap().apply(command);
        self.catch_up();
        Ok(applied)
    }

    async fn renew(&self, cx: &Context, renewal: Renewal) -> Result<Renewed, Error> {
        self.local.renew(cx, renewal).await
    }

    async fn view(&self, cx: &Context) -> Result<Arc<State>, Error> {
        if self.lags.load(Ordering::Relaxed) {
            tokio::time::sleep_until(cx.deadline).await;
            return Err(Error::NoLeader);
        }
        self.local.view(cx).await
    }

    fn hub(&self) -> &Hub {
        self.local.hub()
    }

    fn access(&self) -> &Arc<AccessControl> {
        self.local.access()
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            cluster_id: format!("cluster-{}", self.cluster.lock().unwrap()).into(),
            ..self.local.status()
        }
    }

    fn ready(&self) -> watch::Receiver<bool> {
        self.local.ready()
    }

    async fn admin(&self, cx: &Context, command: AdminCommand) -> Result<AdminOutcome, Error> {
        self.local.admin(cx, command).await
    }
}

#[derive(Debug)]
struct WithDns;

#[tonic::async_trait]
impl Host for WithDns {
    async fn diagnose(&self) -> v1::DiagnoseResponse {
        v1::DiagnoseResponse::default()
    }

    async fn debug(&self) -> v1::DebugResponse {
        v1::DebugResponse::default()
    }

    fn unprotected_ports(&self) -> Vec<String> {
        Vec::new()
    }

    fn dns_access(&self) -> Option<DnsAccess> {
        Some(DnsAccess { credential: Some(Credential::Secret(DNS_TOKEN.into())), only_passing: false })
    }
}

/// Registration of an instance with the check `c-ID`, which passes for 10 s.
pub(super) fn instance(node: &str, id: &str, service: &str) -> v1::RegisterRequest {
    let check = v1::CheckDefinition {
        id: format!("c-{id}"),
        status: v1::Status::Passing.into(),
        kind: Some(Kind::TtlMs(10_000)),
        ..v1::CheckDefinition::default()
    };
    v1::RegisterRequest {
        node: node.into(),
        node_definition: Some(v1::NodeDefinition {
            address: "192.0.2.1".into(),
            ..v1::NodeDefinition::default()
        }),
        service: Some(v1::Service {
            id: id.into(),
            name: service.into(),
            port: 80,
            ..v1::Service::default()
        }),
        checks: vec![check],
        existing_checks: v1::ExistingChecks::Overwrite.into(),
        ..v1::RegisterRequest::default()
    }
}

/// Makes an instance about 10 kB long, so that a piece has seven.
pub(super) fn enlarged(mut request: v1::RegisterRequest) -> v1::RegisterRequest {
    request.service.as_mut().unwrap().meta = (0..20).map(|key| (key.to_string(), "x".repeat(500))).collect();
    request
}

/// Report of the check `c-ID`.
pub(super) fn report(node: &str, id: &str, status: spine_core::Status, output: &str) -> Command {
    Command::CheckUpdate(spine_core::CheckUpdate {
        node: NodeName::parse(node).unwrap(),
        check: spine_core::CheckId::parse(&format!("c-{id}")).unwrap(),
        status,
        output: output.into(),
        source: spine_core::UpdateSource::Service,
        scope: spine_core::Scope::Node,
    })
}
