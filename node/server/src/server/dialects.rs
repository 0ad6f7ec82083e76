//! Routers of the dialects, with the limits for clients, the metrics and the traces around them.

use std::sync::Arc;

use axum::Router;
use spine_consul::ConsulService;
use spine_core::Dialect;
use spine_etcd::EtcdService;
use spine_native::NativeService;
use spine_replica::Node;
use tonic::service::Routes;
use tower::{Layer, util::Either};

use super::{
    clients::ClientRequests,
    etcd::EtcdHost,
    host::Host,
    metrics_port,
    ops::ServerHandles,
    router::{DirectApi, PortService, ReadyRouters},
};
use crate::{config::Config, telemetry::count::Count};

/// Routers of all ports.
pub(super) fn routers(
    node: &Node,
    config: &Config,
    handles: &ServerHandles,
    identities: Routes,
) -> ReadyRouters {
    let requests = ClientRequests::new(config.client_limits, handles);
    let host = Arc::new(Host::new(node, config, handles));
    let consul = consul_service(config, handles);
    let http = http_router(consul.clone(), host.clone(), handles, &requests);
    let etcd = etcd_service(node, config, handles);
    let native = native_service(config, handles, host, identities);
    let metrics = metrics_port::router(handles.clone(), etcd.clone(), config.etcd.endpoint.is_some());
    ReadyRouters {
        registry: handles.registry.clone(),
        metrics: metrics.layer(Count::new(handles.metrics.clone(), |_| "ops")),
        http: handles.traced(http),
        consul: port_service(Either::Left(consul), handles, &requests),
        grpc: handles.traced(grpc_router(node, native.clone(), handles, &requests)),
        native: port_service(Either::Right(Either::Right(native.clone())), handles, &requests),
        native_table: native,
        etcd: port_service(Either::Right(Either::Left(etcd)), handles, &requests),
    }
}

/// Puts a router around an API only if limits or traces need one.
fn port_service(api: DirectApi, handles: &ServerHandles, requests: &ClientRequests) -> PortService {
    let (dialect, count) = match api {
        Either::Left(_) => (Dialect::Consul, Count::new(handles.metrics.clone(), |_| "consul")),
        Either::Right(Either::Left(_)) => (Dialect::Etcd, Count::new(handles.metrics.clone(), |_| "etcd")),
        Either::Right(Either::Right(_)) => {
            (Dialect::Native, Count::new(handles.metrics.clone(), grpc_dialect))
        }
    };
    if !requests.has_limits() && handles.metrics.tracer.is_none() {
        return PortService::Right(count.layer(api));
    }
    let router = requests.limit(Router::new().fallback_service(api), dialect);
    PortService::Left(handles.traced(router.layer(count)))
}

fn etcd_service(node: &Node, config: &Config, handles: &ServerHandles) -> EtcdService {
    let host = Arc::new(EtcdHost::new(node, config, handles));
    EtcdService::new(handles.registry.clone(), host, config.etcd.settings.clone())
}

fn consul_service(config: &Config, handles: &ServerHandles) -> ConsulService {
    let settings = spine_consul::Settings {
        datacenter: config.datacenter.as_str().into(),
        node: config.name.clone(),
        default_service_ttl: config.default_service_ttl,
        version: env!("CARGO_PKG_VERSION").into(),
        host: Arc::new(handles.clone()),
    };
    ConsulService::new(handles.registry.clone(), settings)
}

fn http_router(
    consul: ConsulService,
    host: Arc<Host>,
    handles: &ServerHandles,
    requests: &ClientRequests,
) -> Router {
    let page = spine_ui::router_with_host(handles.registry.clone(), Some(Arc::new(handles.clone())));
    // An agent follows services on the one connection that it has.
    let feed = spine_native::feed::router(handles.registry.clone(), Some(host), Dialect::Consul);
    let dialects = page.merge(feed).merge(consul.into_router());
    requests
        .limit(handles.router().merge(dialects), Dialect::Consul)
        .layer(Count::new(handles.metrics.clone(), http_dialect))
}

fn http_dialect(path: &str) -> &'static str {
    match path.trim_start_matches('/').split('/').next() {
        Some("ui") => "ui",
        Some("spine.v1.Feed") => "native",
        Some("metrics" | "livez" | "readyz") => "ops",
        _ => "consul",
    }
}

fn native_service(
    config: &Config,
    handles: &ServerHandles,
    host: Arc<Host>,
    identities: Routes,
) -> NativeService {
    let settings = spine_native::Settings {
        default_service_ttl: config.default_service_ttl,
        host: Some(host),
        ..spine_native::Settings::default()
    };
    NativeService::new(handles.registry.clone(), settings, identities)
}

fn grpc_router(
    node: &Node,
    native: NativeService,
    handles: &ServerHandles,
    requests: &ClientRequests,
) -> Router {
    let services =
        spine_xds::add_services(native.into_routes(), handles.registry.clone(), handles.metrics.xds());
    let services = services.clone().add_service(node.relay(services));
    requests
        .limit(services.into_axum_router(), Dialect::Native)
        .layer(Count::new(handles.metrics.clone(), grpc_dialect))
}

fn grpc_dialect(path: &str) -> &'static str {
    if path.starts_with("/envoy.") { "xds" } else { "native" }
}
