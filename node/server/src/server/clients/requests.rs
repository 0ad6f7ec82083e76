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
use spine_core::Dialect;
use spine_registry::{
    Registry, access::Sender, client_address, excess::Excess, fair::Client, route::Priority,
};

use super::{
    GuardedBody,
    places::{Place, Places},
    usage::ClientUsage,
};
use crate::{
    config::ClientLimits,
    limits::HOST_QUERIES_MAX,
    server::{listen::ClientAddress, ops::ServerHandles, priority::is_monitoring},
};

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
        if request.extensions().get() != Some(&Priority::HostQuery) {
            return None;
        }
        let ConnectInfo(address) = request.extensions().get::<ConnectInfo<SocketAddr>>()?;
        self.requests.host_queries.take(&ClientAddress::Address(*address).client())
    }

    /// Counts a request. `None` if it is exempt.
    fn begin(&self, request: &Request) -> Result<Option<OpenRequest>, Excess> {
        // The port has named the priority and the client.
        match request.extensions().get() {
            Some(Priority::Unmetered | Priority::Vital | Priority::HostCall) => return Ok(None),
            Some(Priority::Ordinary | Priority::HostQuery) | None => {}
        }
        let ClientRequests { usage, handles, .. } = &self.requests;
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
    if credential.is_none() || is_monitoring(request.uri().path()) {
        // Without a look at the state, for which `/livez` would wait while a snapshot is installed.
        let address = request.extensions().get::<ConnectInfo<SocketAddr>>();
        return address
            .map_or(Client::Local, |ConnectInfo(address)| ClientAddress::Address(*address).client());
    }
    let peer = client_address::of(request.extensions());
    let sender = Sender { credential: credential.as_ref(), dialect, peer: peer.as_ref() };
    Client::of_sender(registry.access(), &registry.hub().newest(), sender)
}
