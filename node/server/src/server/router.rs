//! Routers of the client ports: they answer "not ready" while the server starts, and all requests afterwards.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use spine_consul::{ConsulService, StartingServer};
use spine_core::Dialect;
use spine_etcd::EtcdService;
use spine_native::NativeService;
use spine_registry::{Registry, fair::Client, grpc_status::LACKS_QUORUM};
use spine_replica::startup::WaitStatus;
use tokio::sync::SetOnce;
use tonic::metadata::MetadataValue;
use tower::util::Either;

use super::{clients::client_of, port::Protocol};
use crate::{identity::enrollment::Enrollment, telemetry::count::Counted};

/// Service behind a port.
pub(super) type PortService = Either<Router, DirectService>;

/// API that finds its handlers itself. It needs no router unless there are limits or traces, which saves up
/// to a tenth of a request.
pub(super) type DirectService = Counted<DirectApi>;
pub(super) type DirectApi = Either<ConsulService, Either<EtcdService, NativeService>>;

/// Routers of a server that is ready.
pub(super) struct ReadyRouters {
    pub(super) registry: Arc<dyn Registry>,
    pub(super) http: Router,
    /// The part of `http` below `/v1/`.
    pub(super) consul: PortService,
    pub(super) grpc: Router,
    /// The part of `grpc` for which `native_table` has a service.
    pub(super) native: PortService,
    /// Only asked for its paths. It lacks the limits and metrics of `native`.
    pub(super) native_table: NativeService,
    pub(super) etcd: PortService,
    pub(super) metrics: Router,
}

/// Routers of the client ports. All ports become ready at the same moment: a client that sees one port ready
/// may use the others.
#[derive(Clone, Default)]
pub(super) struct PortRouters(Arc<SetOnce<ReadyRouters>>);

impl PortRouters {
    /// Router of the HTTP ports.
    pub(super) fn http(&self, wait_status: &WaitStatus, starting: StartingServer) -> PortRouter {
        self.port(NotReady(wait_status.clone()).http(starting), |ready, path| {
            if path.starts_with("/v1/") { ready.consul.clone() } else { Either::Left(ready.http.clone()) }
        })
    }

    /// Router of the gRPC port. Founders find each other on it before they are ready.
    pub(super) fn grpc(&self, wait_status: &WaitStatus, enrollment: &Enrollment) -> PortRouter {
        let starting = NotReady(wait_status.clone())
            .grpc()
            .route_service("/spine.v1.Enrollment/Describe", enrollment.service());
        self.port(starting, |ready, path| {
            if ready.native_table.has_service_for(path) {
                ready.native.clone()
            } else {
                Either::Left(ready.grpc.clone())
            }
        })
    }

    /// Router of the port for etcd's API.
    pub(super) fn etcd(&self) -> PortRouter {
        self.port(etcd_not_ready(), |ready, _| ready.etcd.clone())
    }

    /// Router of the port for metrics and health.
    pub(super) fn metrics(&self) -> PortRouter {
        self.port(etcd_not_ready(), |ready, _| Either::Left(ready.metrics.clone()))
    }

    fn port(&self, starting: Router, choose: fn(&ReadyRouters, path: &str) -> PortService) -> PortRouter {
        PortRouter { starting, ready: self.0.clone(), choose }
    }

    /// Switches all ports to these routers for requests from now on. To be called once.
    pub(super) fn set_ready(&self, routers: ReadyRouters) {
        let replaced = self.0.set(routers);
        debug_assert!(replaced.is_ok(), "a server becomes ready once");
    }
}

/// Router of a port.
#[derive(Clone)]
pub(super) struct PortRouter {
    starting: Router,
    ready: Arc<SetOnce<ReadyRouters>>,
    choose: fn(&ReadyRouters, path: &str) -> PortService,
}

impl PortRouter {
    /// Waits until the server is ready.
    pub(super) async fn ready(&self) {
        self.ready.wait().await;
    }

    /// Names the client of a request, and counts the request as its work. `None` while the server starts.
    pub(super) fn count<B>(&self, protocol: Protocol, request: &Request<B>) -> Option<Client> {
        let registry = &*self.ready.get()?.registry;
        let dialect = match protocol {
            Protocol::Http1 => Dialect::Consul,
            Protocol::Http2 => Dialect::Native,
            Protocol::Etcd => Dialect::Etcd,
        };
        let client = client_of(registry, dialect, request);
        registry.hub().workload().add_request(&client);
        Some(client)
    }

    /// Router for a request that arrives now.
    pub(super) fn current(&self, path: &str) -> PortService {
        match self.ready.get() {
            Some(ready) => (self.choose)(ready, path),
            None => Either::Left(self.starting.clone()),
        }
    }
}

fn etcd_not_ready() -> Router {
    Router::new().fallback(async |request: Request| spine_etcd::not_ready(&request))
}

/// Router for a client that connects without TLS, although the port requires it.
pub(super) fn tls_required(protocol: Protocol) -> Router {
    if protocol == Protocol::Etcd {
        return Router::new().fallback(async |request: Request| spine_etcd::tls_required(&request));
    }
    Router::new().fallback(async || -> Response { spine_native::tls_required().into_http() })
}

/// Response of a server that isn't ready yet, with the reason.
#[derive(Clone, Debug)]
struct NotReady(WaitStatus);

impl NotReady {
    fn text(&self) -> String {
        match self.0.now() {
            Some(what) => format!("not ready: {what}"),
            None => "not ready: this server is starting".to_owned(),
        }
    }

    /// Router for the HTTP port: alive, but not ready. Consul's API responds as if there were no leader, so
    /// that its clients retry.
    fn http(self, consul: StartingServer) -> Router {
        Router::new()
            .route("/livez", get(|| async { "alive\n" }))
            .fallback(async move |State(this): State<Self>, request: Request| -> Response {
                if request.uri().path().starts_with("/v1/") {
                    return consul.answer(&request);
                }
                let text = format!("{}\n", this.text());
                (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
            })
            .with_state(self)
    }

    /// Router for the gRPC port: every call fails with `UNAVAILABLE`.
    fn grpc(self) -> Router {
        Router::new()
            .fallback(async |State(this): State<Self>| -> Response {
                let mut status = spine_native::not_ready(&this.text());
                let lacks_quorum = if this.0.lacks_quorum() { "true" } else { "false" };
                status.metadata_mut().insert(LACKS_QUORUM, MetadataValue::from_static(lacks_quorum));
                status.into_http()
            })
            .with_state(self)
    }
}
