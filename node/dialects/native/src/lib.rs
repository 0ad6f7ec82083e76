//! The native API, `spine.v1` over gRPC. The definitions in `proto/spine/v1` document each call.
//!
//! A call has three steps. [`decode`] converts the message to a command or a query, the [`Registry`] or a
//! [`View`] executes it, and [`encode`] or [`status`] converts the result to a message or an error status.
//! Watches are in [`watch`], and the standard health service, which reports whether this server is ready, is
//! in [`readiness`]. [`service`] finds the handler of a call, and [`unread`] handles requests that can't be decoded.
//!
//! The crate depends on `spine-registry` and `spine-core`, on `spine-proto` and `spine-grant`, and on nothing
//! that implements the registry.

mod admin;
mod audit;
mod autopilot;
mod calls;
mod catalog;
mod decode;
mod effects;
mod encode;
mod events;
pub mod feed;
mod filter;
mod governance;
mod health;
mod kv;
mod leader;
mod lease;
pub mod limits;
mod lock;
mod login;
mod maintenance;
mod members;
mod mesh;
mod mirror;
mod objects;
mod on_demand;
mod overview;
mod page;
mod queries;
mod readiness;
pub mod registration;
mod restore;
mod scan;
mod secrets;
mod service;
mod session;
mod transaction;
mod txn;
mod unbuffered;
mod unread;
mod warning;
mod watch;

use std::{fmt::Debug, sync::Arc, time::Duration};

use async_trait::async_trait;
use spine_core::{Applied, Command, Dialect, Index, NodeName, Outcome, Query, Rejection, Revision};
use spine_proto::v1;
pub use spine_registry::bearer::credential_of;
use spine_registry::registration::HeartbeatTtl;
use spine_registry::{
    draw::LeaseIdGenerator,
    grpc_status as status,
    mesh::{ConfigDecoder, ca::Leaves},
    objects::ObjectHost,
    overview::Upkeep,
    read::Read,
    registry::{Consistency, Context, Credential, Error, Registry},
    view::View,
    workers::{self, Effort, Workers},
};
use tokio::time::Instant;
use tonic::{Request, Status, metadata::MetadataMap, service::Routes};

use self::service::{Requests, Services};
pub use self::{
    calls::{CallClass, classify},
    decode::{check_update, deregister},
    service::NativeService,
    status::{client_limit, not_ready, tls_required},
};

/// Metadata key with the node of a host. Its agent adds it to every response, and to the calls in which `_agent` may
/// stand for that node.
pub const HOST: &str = "spine-host";
/// Metadata key with the address of that host. Its agent adds it to every response, and to each `Resolve`.
pub const HOST_ADDRESS: &str = "spine-host-address";

/// Functions of the server process that the native API needs: those that concern the process and its machine,
/// not the registry.
#[async_trait]
pub trait Host: Debug + Send + Sync + 'static {
    /// Diagnoses the server. Takes a few seconds at most.
    async fn diagnose(&self) -> v1::DiagnoseResponse;

    /// Collects the data for a bug report. It contains no secrets.
    async fn debug(&self) -> v1::DebugResponse;

    /// Ports that other machines reach without TLS, unless the configuration says that this is intended. With
    /// them, no mode but `open` protects anything.
    fn unprotected_ports(&self) -> Vec<String>;

    /// Certificates and backups, for the overview. It must not block. `None` if they are unknown.
    fn upkeep(&self) -> Option<Upkeep> {
        None
    }

    /// Index of the last creation of a first management token, from a file that an operator wrote. It allows
    /// another one.
    fn bootstrap_reset(&self) -> Option<u64> {
        None
    }

    /// Reports that the file was used, so that it can be removed.
    fn bootstrap_was_reset(&self) {}

    /// Settings with which the server's DNS reads the registry. It must not block. `None` if it has no DNS.
    fn dns_access(&self) -> Option<spine_registry::feed::DnsAccess> {
        None
    }
}

/// Settings of the native API.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Deadline of a request without `grpc-timeout`.
    pub deadline: Duration,
    /// Longest `grpc-timeout` that is respected; a longer one is reduced to it.
    pub deadline_max: Duration,
    /// Time to live of the heartbeat that is inferred from repeated registrations, if they state none.
    pub default_service_ttl: HeartbeatTtl,
    /// Version of this release, as reported by `ServerStatus`.
    pub version: Arc<str>,
    /// Server process that contains the registry; `None` if the registry is embedded in another program.
    pub host: Option<Arc<dyn Host>>,
    /// Decoder of config entries in the place of the usual one.
    pub config_decoder: Option<ConfigDecoder>,
    /// Clock and random source for new policies, tokens and other objects. `None`: the registry's clock, and the
    /// operating system.
    pub objects: Option<Arc<dyn ObjectHost>>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            deadline: limits::REQUEST_DEADLINE,
            deadline_max: limits::REQUEST_DEADLINE_MAX,
            default_service_ttl: HeartbeatTtl::Off,
            version: env!("CARGO_PKG_VERSION").into(),
            host: None,
            config_decoder: None,
            objects: None,
        }
    }
}

/// Builds all services of the native API, with the standard health service and reflection.
pub fn services(registry: Arc<dyn Registry>, settings: Settings) -> Routes {
    services_with(registry, settings, Routes::default())
}

/// The same with further services, which get the same guards. Each of their calls must take a single message.
pub fn services_with(registry: Arc<dyn Registry>, settings: Settings, more: Routes) -> Routes {
    NativeService::new(registry, settings, more).into_routes()
}

impl NativeService {
    /// Creates the service for the calls of [`services_with`].
    pub fn new(registry: Arc<dyn Registry>, settings: Settings, more: Routes) -> Self {
        let api = Api {
            name: registry.status().name,
            registry,
            settings: Arc::new(settings),
            draw: Arc::default(),
            leaves: Arc::default(),
        };
        let feed = feed::router(api.registry.clone(), api.settings.host.clone(), Dialect::Native);
        let mut services = Services::new(api.clone(), feed, more);
        let limit = limits::GRPC_MESSAGE_BYTES_MAX;
        macro_rules! add {
            ($requests:ident: $($server:path),+) => {
                $(services.add(Requests::$requests, <$server>::new(api.clone()).max_decoding_message_size(limit));)+
            };
        }
        add!(
            Single: v1::kv_server::KvServer<Api>,
            v1::catalog_server::CatalogServer<Api>,
            v1::health_server::HealthServer<Api>,
            v1::maintenance_server::MaintenanceServer<Api>,
            v1::transactions_server::TransactionsServer<Api>,
            v1::queries_server::QueriesServer<Api>,
            v1::events_server::EventsServer<Api>,
            v1::lease_server::LeaseServer<Api>,
            v1::lock_server::LockServer<Api>,
            v1::election_server::ElectionServer<Api>,
            v1::members_server::MembersServer<Api>,
            v1::autopilot_server::AutopilotServer<Api>,
            v1::mesh_server::MeshServer<Api>,
            v1::watch_server::WatchServer<Api>,
            v1::sessions_server::SessionsServer<Api>,
            v1::governance_server::GovernanceServer<Api>,
            v1::audit_server::AuditServer<Api>,
            v1::secrets_server::SecretsServer<Api>,
            v1::mirror_server::MirrorServer<Api>,
            v1::objects_server::ObjectsServer<Api>,
            v1::overview_server::OverviewServer<Api>,
            v1::effects_server::EffectsServer<Api>,
            v1::admin_server::AdminServer<Api>
        );
        services.add(Requests::Single, readiness::service(api.clone()).max_decoding_message_size(limit));
        // A restore checks the sender's right before it reads a request.
        add!(Streams: v1::restore_server::RestoreServer<Api>);
        // Many tools only support the older version of reflection.
        // Its decoded definitions take 1 MiB, and most servers are never asked for them.
        let newer = on_demand::OnDemand::new(|| {
            reflection().build_v1().expect(COMPILED).max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
        });
        let older = on_demand::OnDemand::new(|| {
            reflection()
                .build_v1alpha()
                .expect(COMPILED)
                .max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
        });
        services.add(Requests::Streams, newer);
        services.add(Requests::Streams, older);
        services.into()
    }
}

/// Context of a call: its credential, its peer and its deadline, with the default settings.
pub fn context_of<T>(request: &Request<T>) -> Context {
    context_within(request, limits::REQUEST_DEADLINE, limits::REQUEST_DEADLINE_MAX)
}

fn context_within<T>(request: &Request<T>, deadline: Duration, deadline_max: Duration) -> Context {
    let metadata = request.metadata();
    let asked = spine_proto::framing::timeout(metadata.as_ref());
    let budget = asked.map_or(deadline, |asked| leave_time_to_answer(asked.min(deadline_max)));
    Context {
        credential: credential(metadata),
        peer: request.remote_addr().map(|address| address.to_string().into()),
        deadline: Instant::now() + budget,
        fails_fast: true,
        ..Context::new(Dialect::Native)
    }
}

/// Encoded definitions of the services. Reflection describes them, and the standard health service knows them.
const DEFINITIONS: [&[u8]; 2] = [v1::FILE_DESCRIPTOR_SET, tonic_health::pb::FILE_DESCRIPTOR_SET];
/// Reason why decoding them can't fail.
const COMPILED: &str = "the definitions were compiled with this crate";

/// Reflection service, which describes the API to clients.
fn reflection() -> tonic_reflection::server::Builder<'static> {
    use tonic_reflection::server::Builder;

    DEFINITIONS.into_iter().fold(Builder::configure(), Builder::register_encoded_file_descriptor_set)
}

/// Shared state of all services.
#[derive(Clone)]
struct Api {
    /// Name of this server, which is also the name of its node.
    name: NodeName,
    registry: Arc<dyn Registry>,
    settings: Arc<Settings>,
    draw: Arc<LeaseIdGenerator>,
    leaves: Arc<Leaves>,
}

impl Api {
    fn workers(&self) -> &Workers {
        self.registry.workers()
    }

    /// Splits a request into its context (caller, deadline) and its message.
    fn open<T>(&self, request: Request<T>) -> (Context, T) {
        let cx = context_within(&request, self.settings.deadline, self.settings.deadline_max);
        (cx, request.into_inner())
    }

    /// Splits a request for a single command. Its context also contains the client's request number, if there
    /// is one.
    fn open_numbered<T>(&self, request: Request<T>) -> (Context, T) {
        let number = session::number(request.metadata());
        let (mut cx, message) = self.open(request);
        cx.request = number;
        (cx, message)
    }

    /// Proposes a command. A rejection is returned as an error.
    async fn propose(&self, cx: &Context, command: Command) -> Result<(Index, Outcome), Error> {
        workers::return_to_task().await;
        let Applied { index, result } = self.registry.propose(cx, command).await?;
        Ok((index, result?))
    }

    /// Runs a query that may visit many rows, and passes its result to `respond`. If the query is large, both
    /// run on another thread.
    async fn answer<Q: Query + 'static, T: Send + 'static>(
        &self,
        cx: &Context,
        query: Q,
        respond: impl FnOnce(Q::Value, v1::ReadHeader) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.answer_with(Effort::Brief, cx, query, respond).await
    }

    /// The same on the threads for this effort.
    async fn answer_with<Q: Query + 'static, T: Send + 'static>(
        &self,
        effort: Effort,
        cx: &Context,
        query: Q,
        respond: impl FnOnce(Q::Value, v1::ReadHeader) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.answer_from(self.registry.consistent_view(cx).await?, effort, query, respond).await
    }

    /// The same from a view.
    async fn answer_from<Q: Query + 'static, T: Send + 'static>(
        &self,
        view: View,
        effort: Effort,
        query: Q,
        respond: impl FnOnce(Q::Value, v1::ReadHeader) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let client = view.is_large(&query).then(|| view.client());
        let api = self.clone();
        let work = move || api.ask_view(&view, &query).map(|(value, header)| respond(value, header));
        match client {
            Some(client) => self.workers().try_make(&client, effort, work).await?,
            None => work(),
        }
    }

    /// Runs a query that visits at most a page of rows on one up-to-date state.
    async fn ask<Q: Query>(&self, cx: &Context, query: &Q) -> Result<(Q::Value, v1::ReadHeader), Error> {
        let view = self.registry.consistent_view(cx).await?;
        self.ask_view(&view, query)
    }

    /// Runs a query on a view. The header contains the index after which a watch can continue.
    fn ask_view<Q: Query>(&self, view: &View, query: &Q) -> Result<(Q::Value, v1::ReadHeader), Error> {
        let answer = view.ask(query)?;
        let header = v1::ReadHeader {
            link_age_ms: view.link().and_then(|_| view.link_age(&self.registry.status())).map(|age| age.0),
            // As in Consul, a client without a credential doesn't learn that there are other rows.
            restricted: answer.is_restricted && view.context().credential.is_some(),
            ..self.header(answer.index, view.index())
        };
        Ok((answer.value, header))
    }

    /// Runs a query for keys at a revision. The header is that of the state which had this revision, so a
    /// watch that continues there also sends the changes that the view has already.
    fn ask_at<T>(
        &self,
        view: &View,
        revision: Revision,
        query: &impl Query<Value = Result<T, Rejection>>,
    ) -> Result<(T, v1::ReadHeader), Error> {
        let answer = view.ask(query)?;
        let rows = answer.value?;
        let applied = view.index_of_revision(revision)?;
        Ok((rows, self.header(answer.index.min(applied).max(Index(1)), applied)))
    }

    /// Header of an answer with this index, from the state at `applied`.
    fn header(&self, index: Index, applied: Index) -> v1::ReadHeader {
        v1::ReadHeader {
            index: index.0,
            applied_index: applied.0,
            server: self.name.to_string(),
            ..Default::default()
        }
    }
}

/// Waits for the next message of a stream. Fails if this server is cut off from its cluster: it would
/// otherwise report forever that nothing happens.
async fn unless_cut_off<T>(
    registry: &dyn Registry,
    next: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        () = registry.cut_off() => Err(status::cut_off()),
        next = next => next,
    }
}

fn consistency(wire: i32) -> Consistency {
    match v1::Consistency::try_from(wire) {
        Ok(v1::Consistency::Stale) => Consistency::Stale,
        // Unknown values of later releases are treated as the safe one.
        Ok(v1::Consistency::Unspecified | v1::Consistency::Linearizable) | Err(_) => {
            Consistency::Linearizable
        }
    }
}

/// Credential of a call: `authorization: Bearer TOKEN`, or the token alone, as clients of etcd send it.
fn credential(metadata: &MetadataMap) -> Option<Credential> {
    credential_of(metadata.as_ref())
}

/// Shortens a timeout so that the response is sent before the client's deadline. An "outcome unknown" error
/// is more useful to the client than a broken connection.
fn leave_time_to_answer(budget: Duration) -> Duration {
    budget.saturating_sub((budget / 10).min(Duration::from_millis(100)))
}
