//! etcd's v3 API on the registry of Spine.
//!
//! ```text
//! gRPC ─► grpc.rs ────┐                  ┌─► kv, watch, lease, election ─┐
//!                     ├─► methods.rs ────┤                               ├─► Registry
//! JSON ─► gateway.rs ─┘                  └─► cluster, maintenance, auth ─┘
//! GET  ─► probes.rs, metrics.rs
//! ```
//!
//! Both transports pass encoded messages to one table of methods. A method decodes, asks the registry and encodes; the
//! rules are in [`spine_core::etcd`]. `status.rs` has the code and the text of every error.

mod auth;
mod call;
mod cluster;
mod decode;
mod election;
mod encode;
mod gateway;
mod grpc;
mod kv;
mod lease;
pub mod limits;
mod maintenance;
mod messages;
mod methods;
mod metrics;
mod probes;
mod settings;
mod status;
mod watch;

use std::{convert::Infallible, sync::Arc};

use axum::{Router, extract::Request, response::Response};
use spine_api::Registry;
use tonic::Status;

use self::call::Api;
pub use self::{
    auth::{TokenSettings, token_of},
    settings::{ApiVersion, ClientConnection, Host, RaftPosition, Settings},
};

/// Name under which a server tells the others its URL for etcd's clients.
pub const ADDRESS_NAME: &str = "etcd";

/// Router for all requests of etcd's port. Each request should have a [`ClientConnection`] among its extensions.
pub fn router(registry: Arc<dyn Registry>, host: Arc<dyn Host>, settings: Settings) -> Router {
    let api = Arc::new(Api::new(registry, host, settings));
    Router::new().fallback_service(tower::service_fn(move |request| answer(api.clone(), request)))
}

async fn answer(api: Arc<Api>, request: Request) -> Result<Response, Infallible> {
    // The rare paths are boxed, so that the future of each gRPC call stays small.
    Ok(if grpc::is_grpc(&request) {
        grpc::answer(api, request).await
    } else if let Some(method) = gateway::method_of(request.uri().path()) {
        Box::pin(gateway::answer(api, method, request)).await
    } else {
        Box::pin(probes::answer(&api, request.into_parts().0)).await
    })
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
    refusal(
        request,
        Status::failed_precondition("this port accepts only TLS: use an https:// endpoint"),
    )
}

fn refusal(request: &Request, status: Status) -> Response {
    if grpc::is_grpc(request) {
        status.into_http()
    } else {
        gateway::error(&status)
    }
}
