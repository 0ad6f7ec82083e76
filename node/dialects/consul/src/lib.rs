//! Consul's HTTP API, version 1.
//!
//! Each request takes the same steps. `routes` finds the handler, and `call` contains the decoded request.
//! The handler converts it to a command or a query (`params`, `body`, `filter`) and passes that
//! to the registry. `blocking` waits if the client asks for it, and `shared` lets equal requests share a
//! response. The handler then encodes the result (`wire`, `reply`). `error` contains each error with its text
//! and status code, and `unsupported` the endpoints that this release lacks.
//!
//! This crate contains no logic of the registry: a registration has the same effect through every API.
//!
//! The crate depends on `spine-registry` and `spine-core`, and on nothing that implements the registry.

mod acl;
mod agent;
mod audit;
mod blocking;
mod body;
mod cache;
mod call;
mod catalog;
mod config_entry;
mod connect;
mod coordinate;
mod datacenter;
mod error;
mod event;
mod forbidden;
mod health;
pub mod host;
mod host_dns;
pub mod instances;
mod kv;
pub mod limits;
mod list;
mod metrics;
pub mod offer;
mod operator;
mod params;
mod prepared_query;
mod reply;
mod routes;
mod secret;
mod session;
mod shared;
mod snapshot;
mod status;
mod txn;
mod unsupported;
mod wire;

use std::{
    convert::Infallible,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use axum::{Router, extract::Request, response::Response};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::RwLock;
use spine_core::{LeaseId, NodeName, WallTime};
use spine_model::{duration, filter, moment};
pub use spine_model::{filter::SubsetFilter, rules::decode_rules};
pub use spine_registry::login::NOTATION;
use spine_registry::registration::HeartbeatTtl;
use spine_registry::{draw::LeaseIdGenerator, mesh::ca::Leaves, objects::ObjectHost, registry::Registry};

pub use self::{
    agent::{
        control::{DiskSpace, Machine, Memory, OperatingSystem, Process, Processor},
        listeners::{HOST_LISTENERS, Listeners},
        sender::{AGENT_TOKEN, HOST, PROBE},
        starting::StartingServer,
        token::ServerTokens,
    },
    host_dns::HostQuestion,
    metrics::{Metric, MetricValue},
    reply::WholeBody,
    routes::{
        Classified,
        class::{AtAgent, ResponseSize, RouteClass},
        classify, routes,
    },
};
use self::{cache::Cache, shared::SharedResponses};

/// Release of Consul whose behaviour this API reproduces. Clients depend on it.
pub const CONSUL_VERSION: &str = "1.22.0";

/// Settings of the Consul API.
#[derive(Clone)]
pub struct Settings {
    /// Name of the datacenter. Requests for another one are answered from the copy of its link.
    pub datacenter: Arc<str>,
    /// Node of this server. Everything that is registered through its agent endpoints belongs to it.
    pub node: NodeName,
    /// Time to live of the heartbeats that are inferred from repeated registrations.
    pub default_service_ttl: HeartbeatTtl,
    /// Release of Spine.
    pub version: Arc<str>,
    /// Functions of the server process that contains this API.
    pub host: Arc<dyn Host>,
}

/// Functions of the server process that the Consul API needs.
pub trait Host: Send + Sync {
    /// All metrics in Prometheus' text format.
    fn metrics(&self) -> String;

    /// Current values of all metrics.
    fn metric_values(&self) -> Vec<Metric>;

    /// Wall-clock time, for display and for the expiry of credentials.
    fn wall(&self) -> WallTime;

    /// Random bits that nobody can predict, for the secrets of new tokens.
    fn random_bits(&self) -> u128;

    /// Index of the last creation of a first management token, from a file that an operator wrote. It allows
    /// another one.
    fn bootstrap_reset(&self) -> Option<u64> {
        None
    }

    /// Reports that the file was used, so that it can be removed.
    fn bootstrap_was_reset(&self) {}

    /// Server process. `None` if the API is embedded in another program, which controls itself.
    fn process(&self) -> Option<Arc<dyn Process>> {
        None
    }

    /// Addresses on which the process serves DNS and gRPC.
    fn listeners(&self) -> Listeners {
        Listeners::default()
    }

    /// Reports that an operator has replaced a token of this server. It must not wait.
    fn use_tokens(&self, _tokens: &ServerTokens) {}

    /// Answers a DNS question of a host. `None` if this process has no DNS. The future gives `None` if the
    /// message is no question.
    fn answer_dns(&self, _question: HostQuestion) -> Option<BoxFuture<'static, Option<Vec<u8>>>> {
        None
    }

    /// Settings with which [`answer_dns`](Self::answer_dns) answers for services.
    fn dns_profile(&self) -> Option<host::DnsProfile> {
        None
    }
}

/// Builds the routes of the Consul API: `/v1/**`, the mount `/hex/v1/kv/**`, and `/`, which redirects to the
/// UI. Every other path is answered as unknown, unless a router for it is merged.
///
/// The client's address is the request's `ConnectInfo<SocketAddr>`. A `ConnectInfo<&'static str>` names a
/// client without an address.
pub fn router(registry: Arc<dyn Registry>, settings: Settings) -> Router {
    ConsulService::new(registry, settings).into_router()
}

/// Token of a request that isn't decoded yet.
pub fn credential_of(
    uri: &http::Uri,
    headers: &http::HeaderMap,
) -> Option<spine_registry::registry::Credential> {
    call::credential(&params::Params::parse(uri.query().unwrap_or_default()), headers)
}

/// True if a request names a token, also the anonymous one, for which [`credential_of`] gives `None`.
pub fn has_token(uri: &http::Uri, headers: &http::HeaderMap) -> bool {
    call::sent_token(&params::Params::parse(uri.query().unwrap_or_default()), headers).is_some()
}

/// Service of [`router`]. It answers all paths below `/v1/`, for which a server thus needs no router.
#[derive(Clone)]
pub struct ConsulService(Arc<Dialect>);

impl ConsulService {
    /// Creates the service of a server that is ready.
    pub fn new(registry: Arc<dyn Registry>, settings: Settings) -> Self {
        Self(Arc::new(Dialect {
            answers: SharedResponses::new(&*registry),
            registry,
            settings,
            cache: Cache::default(),
            drawn: AtomicU64::new(0),
            leases: LeaseIdGenerator::default(),
            leaves: Leaves::default(),
            tokens: RwLock::default(),
        }))
    }

    /// Clock and random source of this service's [`Host`], for the objects that the native API creates.
    pub fn objects(&self) -> Arc<dyn ObjectHost> {
        self.0.clone()
    }

    /// Router that passes all requests to this service.
    pub fn into_router(self) -> Router {
        Router::new().fallback_service(self)
    }
}

impl tower::Service<Request> for ConsulService {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        routes::answer(self.0.clone(), request).map(Ok).boxed()
    }
}

/// State that the handlers share.
struct Dialect {
    registry: Arc<dyn Registry>,
    settings: Settings,
    cache: Cache,
    answers: SharedResponses,
    /// Count of the numbers that [`Dialect::draw`] has returned.
    drawn: AtomicU64,
    leases: LeaseIdGenerator,
    leaves: Leaves,
    tokens: RwLock<ServerTokens>,
}

impl fmt::Debug for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialect").finish_non_exhaustive()
    }
}

impl ObjectHost for Dialect {
    fn wall(&self) -> WallTime {
        self.settings.host.wall()
    }

    fn random_bits(&self) -> u128 {
        self.settings.host.random_bits()
    }
}

impl Dialect {
    /// Creates an id for a new session.
    fn draw_lease(&self) -> LeaseId {
        self.leases.lease_id(&self.registry.status())
    }

    /// Returns an evenly distributed number that differs for each call. It isn't random, so that simulations
    /// are repeatable.
    fn draw(&self) -> u64 {
        // One step of SplitMix64.
        let n =
            self.drawn.fetch_add(1, Ordering::Relaxed).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        n ^ (n >> 31)
    }
}
