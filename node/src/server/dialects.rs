//! Routers of the dialects, with the limits for clients, the metrics and the traces around them.

use std::sync::Arc;

use axum::Router;
use spine_api::{consul, native, ui};
use spine_core::Dialect;
use spine_etcd::EtcdService;
use tower::Layer;

use super::{
    clients::ClientRequests,
    etcd::EtcdHost,
    host::Host,
    ops::Ops,
    router::{PortService, ReadyRouters},
};
use crate::{Node, config::Config, telemetry::count::Count};

/// Routers of all ports, and Consul's API without traces for the server's own requests.
pub(super) fn routers(node: &Node, config: &Config, ops: &Ops) -> (ReadyRouters, Router) {
    let requests = ClientRequests::new(config.client_limits, ops);
    let host = Host::new(
        node,
        config,
        ops.data_dir.clone(),
        ops.metrics.clone(),
        ops.clock.clone(),
    );
    let http = http_router(config, ops, &requests);
    let ready = ReadyRouters {
        http: ops.traced(http.clone()),
        grpc: ops.traced(grpc_router(config, ops, host, &requests)),
        etcd: etcd_service(node, config, ops, &requests),
    };
    (ready, http)
}

fn etcd_service(node: &Node, config: &Config, ops: &Ops, requests: &ClientRequests) -> PortService {
    let host = Arc::new(EtcdHost::new(node, config, ops));
    let service = EtcdService::new(ops.registry.clone(), host, config.etcd.settings.clone());
    let count = Count::new(ops.metrics.clone(), |_| "etcd");
    if !requests.has_limits() && ops.metrics.tracer.is_none() {
        return PortService::Right(count.layer(service));
    }
    let router = requests.limit(Router::new().fallback_service(service), Dialect::Etcd);
    PortService::Left(ops.traced(router.layer(count)))
}

fn http_router(config: &Config, ops: &Ops, requests: &ClientRequests) -> Router {
    let settings = consul::Settings {
        datacenter: config.datacenter.as_str().into(),
        node: config.name.clone(),
        default_service_ttl: config.default_service_ttl,
        version: env!("CARGO_PKG_VERSION").into(),
        host: Arc::new(ops.clone()),
    };
    let page = ui::router_with_host(ops.registry.clone(), Some(Arc::new(ops.clone())));
    let dialects = page.merge(consul::router(ops.registry.clone(), settings));
    requests
        .limit(ops.router().merge(dialects), Dialect::Consul)
        .layer(Count::new(ops.metrics.clone(), http_dialect))
}

fn http_dialect(path: &str) -> &'static str {
    match path.trim_start_matches('/').split('/').next() {
        Some("ui") => "ui",
        Some("metrics" | "livez" | "readyz") => "ops",
        _ => "consul",
    }
}

fn grpc_router(config: &Config, ops: &Ops, host: Host, requests: &ClientRequests) -> Router {
    let settings = native::Settings {
        default_service_ttl: config.default_service_ttl,
        host: Some(Arc::new(host)),
        config_decoder: Some(consul::decode_config_entry),
        ..native::Settings::default()
    };
    let services = native::services(ops.registry.clone(), settings);
    let services = spine_xds::add_services(services, ops.registry.clone(), ops.metrics.xds());
    requests
        .limit(services.into_axum_router(), Dialect::Native)
        .layer(Count::new(ops.metrics.clone(), grpc_dialect))
}

fn grpc_dialect(path: &str) -> &'static str {
    if path.starts_with("/envoy.") {
        "xds"
    } else {
        "native"
    }
}
