//! Limits for the requests of each client: the layer around the dialects.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::{ConnectInfo, Request, State},
    middleware::{self, Next},
    response::Response,
};
use parking_lot::Mutex;
use spine_consul::host::{FOLLOW, path};
use spine_core::Dialect;
use spine_registry::{Registry, access::Sender, client_address, excess::Excess, fair::Client};

use super::{
    GuardedBody,
    places::{Place, Places},
    usage::ClientUsage,
};
use crate::{
    config::ClientLimits,
    limits::HOST_QUERIES_MAX,
    server::{listen::ClientAddress, ops::ServerHandles},
};

/// Paths of the calls that a host agent makes on its own behalf, and that wait for nothing.
const HOST_CALLS: [&str; 5] = [path::REGISTER, path::LEASE, path::SHUTDOWN, path::SERVERS, path::REPORT];
/// Paths of its blocking queries. Anybody may ask them, so an address has only a few exempt ones.
const HOST_QUERIES: [&str; 2] = [path::STATE, path::CHECKS];

/// Beginnings of the paths that are never refused: heartbeats, registrations, which services repeat as
/// heartbeats, renewals of leases and sessions, and what monitoring asks.
const EXEMPT: [&str; 16] = [
    "/v1/agent/service/register",
    "/v1/agent/check/pass/",
    "/v1/agent/check/warn/",
    "/v1/agent/check/fail/",
    "/v1/agent/check/update/",
    "/v1/session/renew/",
    "/spine.v1.Catalog/Register",
    "/spine.v1.Health/UpdateCheck",
    "/spine.v1.Lease/Renew",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3/lease/keepalive",
    "/health",
    "/grpc.health.v1.Health/",
    "/livez",
    "/readyz",
    "/metrics",
];

/// True if no limit for clients refuses the requests to a path.
fn is_exempt(path: &str) -> bool {
    HOST_CALLS.contains(&path) || EXEMPT.iter().any(|exempt| path.starts_with(exempt))
}

/// True for the requests that a host's agent makes on its own behalf.
pub(super) fn is_of_host(path: &str) -> bool {
    HOST_CALLS.contains(&path) || HOST_QUERIES.contains(&path)
}

/// True for renewals, and for the requests by which an agent learns of its host.
pub(in crate::server) fn has_priority(path: &str) -> bool {
    is_exempt(path) || is_of_host(path)
}

/// True for the blocking queries of a host agent, and for its stream of the servers.
fn is_host_query(request: &Request) -> bool {
    let path = request.uri().path();
    HOST_QUERIES.contains(&path) || (path == path::SERVERS && request.headers().contains_key(FOLLOW))
}

/// Limits for the requests of each client, in all dialects together.
#[derive(Clone)]
pub(in crate::server) struct ClientRequests {
    limits: ClientLimits,
    usage: Arc<Mutex<ClientUsage>>,
    /// Exempt blocking queries of hosts. They are counted by address, like connections.
    host_queries: Places,
    handles: ServerHandles,
}

/// Limits in front of one dialect.
#[derive(Clone)]
struct LimitedDialect {
    dialect: Dialect,
    requests: ClientRequests,
}

/// Request in progress. It counts until this is dropped.
struct OpenRequest {
    usage: Arc<Mutex<ClientUsage>>,
    client: Client,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.usage.lock().end(&self.client);
    }
}

impl ClientRequests {
    pub(in crate::server) fn new(limits: ClientLimits, handles: &ServerHandles) -> Self {
        Self {
            limits,
            usage: Arc::new(Mutex::new(ClientUsage::new(limits))),
            host_queries: Places::for_each_client(HOST_QUERIES_MAX),
            handles: handles.clone(),
        }
    }

    pub(in crate::server) fn has_limits(&self) -> bool {
        self.limits.rate.or(self.limits.requests).is_some()
    }

    /// Puts the limits in front of a dialect. Without limits, the router stays as it is.
    pub(in crate::server) fn limit(&self, router: Router, dialect: Dialect) -> Router {
        if !self.has_limits() {
            return router;
        }
        let limited = LimitedDialect { dialect, requests: self.clone() };
        router.layer(middleware::from_fn_with_state(limited, answer))
    }
}

impl LimitedDialect {
    /// Takes one of the exempt places for a blocking query of a host. `None` if the request counts as usual.
    fn begin_host_query(&self, request: &Request) -> Option<Place> {
        // Only agents follow the feed on an HTTP port.
        let is_feed =
            self.dialect == Dialect::Consul && request.uri().path() == spine_native::internal::feed::FOLLOW;
        if !is_feed && !is_host_query(request) {
            return None;
        }
        let ConnectInfo(address) = request.extensions().get::<ConnectInfo<SocketAddr>>()?;
        self.requests.host_queries.take(&ClientAddress::Address(*address).client())
    }

    /// Counts a request. `None` if it is exempt.
    fn begin(&self, request: &Request) -> Result<Option<OpenRequest>, Excess> {
        let path = request.uri().path();
        // DNS questions that an agent passes on have no limit, like those at the DNS port.
        if (is_exempt(path) && !is_host_query(request)) || path == path::DNS {
            return Ok(None);
        }
        let ClientRequests { usage, handles, .. } = &self.requests;
        // The port has named the client.
        let client = request.extensions().get().cloned().unwrap_or(Client::Others);
        let client = usage.lock().begin(client, handles.clock.monotonic())?;
        Ok(Some(OpenRequest { usage: usage.clone(), client }))
    }

    fn refuse(&self, request: &Request, excess: &Excess) -> Response {
        self.requests.handles.metrics.client_refused(excess.name);
        match self.dialect {
            Dialect::Native => spine_native::client_limit(excess).into_http(),
            Dialect::Etcd => spine_etcd::too_many_requests(request),
            Dialect::Internal | Dialect::Consul | Dialect::Probe => excess.http_response(),
        }
    }
}

async fn answer(State(limited): State<LimitedDialect>, request: Request, next: Next) -> Response {
    if let Some(query) = limited.begin_host_query(&request) {
        return next.run(request).await.map(|body| Body::new(GuardedBody { body, _guard: query }));
    }
    let open = match limited.begin(&request) {
        Ok(open) => open,
        Err(excess) => return limited.refuse(&request, &excess),
    };
    let response = next.run(request).await;
    // A watch lasts as long as its body.
    response.map(|body| Body::new(GuardedBody { body, _guard: open }))
}

/// Client under which a request counts.
pub(in crate::server) fn client_of<B>(
    registry: &dyn Registry,
    dialect: Dialect,
    request: &Request<B>,
) -> Client {
    let credential = match dialect {
        Dialect::Native => spine_native::credential_of(request.headers()),
        Dialect::Etcd => spine_etcd::token_of(request.headers()),
        Dialect::Internal | Dialect::Consul | Dialect::Probe => {
            spine_consul::credential_of(request.uri(), request.headers())
        }
    };
    if credential.is_none() || matches!(request.uri().path(), "/livez" | "/readyz" | "/metrics") {
        // Without a look at the state, for which `/livez` would wait while a snapshot is installed.
        let address = request.extensions().get::<ConnectInfo<SocketAddr>>();
        return address
            .map_or(Client::Local, |ConnectInfo(address)| ClientAddress::Address(*address).client());
    }
    let peer = client_address::of(request.extensions());
    let sender = Sender { credential: credential.as_ref(), dialect, peer: peer.as_ref() };
    Client::of_sender(registry.access(), &registry.hub().newest(), sender)
}
