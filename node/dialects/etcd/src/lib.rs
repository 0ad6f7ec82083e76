//! etcd's v3 API on the registry of Spine.
//!
//! ```text
//! gRPC ─► grpc.rs ────┐                  ┌─► kv, watch, lease, election ─┐
//!                     ├─► methods.rs ────┤                               ├─► Registry
//! JSON ─► gateway.rs ─┘                  └─► cluster, maintenance, auth ─┘
//! GET  ─► probes.rs, metrics.rs
//! ```
//!
//! Both transports pass encoded messages to one table of methods. A method decodes, asks the registry and
//! encodes; the semantics are in [`spine_core::etcd`]. `status.rs` has the code and text of every error.
//! [`snapshot_file`] reads the files that etcd itself has written.
//!
//! The crate depends on `spine-registry` and `spine-core`, on etcd's messages, and on nothing that implements
//! the registry.
//!
//! A watch stream is one task. Its watchers read the history of the keys, each from its own revision. Invariants: a
//! progress notice names only a revision up to which everything was sent; no directory is touched before a whole
//! snapshot file is accepted.

mod auth;
mod call;
mod cluster;
mod decode;
mod election;
mod encode;
mod encoding;
mod gateway;
mod grpc;
mod hash;
mod kv;
mod lease;
pub mod limits;
mod maintenance;
mod messages;
mod methods;
mod metrics;
mod probes;
mod settings;
pub mod snapshot_file;
mod status;
mod stream_login;
mod watch;

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{extract::Request, response::Response};
use futures::{FutureExt, future::BoxFuture};
use spine_registry::{Registry, route::Priority};
use tonic::Status;

pub use self::{
    auth::{TokenSettings, passwords::hash_password, token_of},
    settings::{ApiVersion, ClientConnection, Host, RaftPosition, Settings},
};
use self::{call::Api, methods::MethodId};

/// Name under which a server tells the others its URL for etcd's clients.
pub const ADDRESS_NAME: &str = spine_core::etcd::ADDRESS_NAME;

/// Service for all requests of etcd's port. Each should have a [`ClientConnection`] among its extensions.
#[derive(Clone)]
pub struct EtcdService(Arc<Api>);

impl EtcdService {
    /// Creates the service of a server that is ready.
    pub fn new(registry: Arc<dyn Registry>, host: Arc<dyn Host>, settings: Settings) -> Self {
        Self(Arc::new(Api::new(registry, host, settings)))
    }

    /// Answers `/health`, `/livez`, `/readyz`, `/version` and `/metrics`. Every other path is not found.
    pub async fn answer_probe(&self, head: http::request::Parts) -> Response {
        probes::answer(&self.0, head).await
    }

    /// Metrics under etcd's names, in the text form of `OpenMetrics`.
    pub fn metrics(&self) -> String {
        metrics::text(&self.0)
    }
}

impl tower::Service<Request> for EtcdService {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let api = self.0.clone();
        if grpc::is_grpc(&request) {
            grpc::answer(api, request).map(Ok).boxed()
        } else if let Some(method) = gateway::method_of(request.uri().path()) {
            gateway::answer(api, method, request).map(Ok).boxed()
        } else {
            async move { Ok(probes::answer(&api, request.into_parts().0).await) }.boxed()
        }
    }
}

/// Priority of a call to this path, in gRPC or in the gateway. `None` if it is no method's.
pub fn priority(path: &str) -> Option<Priority> {
    Some(MethodId::of_grpc(path).or_else(|| gateway::method_of(path))?.method().priority)
}

/// Response of a server that is still starting.
pub fn not_ready(request: &Request) -> Response {
    probes::while_starting(request.uri().path()).unwrap_or_else(|| refusal(request, status::no_leader()))
}

/// Response to a client that has reached one of its limits.
pub fn too_many_requests(request: &Request) -> Response {
    refusal(request, status::too_many_requests())
}

/// Response to a client without TLS on a port that requires it.
pub fn tls_required(request: &Request) -> Response {
    refusal(request, Status::failed_precondition("this port accepts only TLS: use an https:// endpoint"))
}

fn refusal(request: &Request, status: Status) -> Response {
    if grpc::is_grpc(request) { status.into_http() } else { gateway::error(&status) }
}
