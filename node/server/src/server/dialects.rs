//! Routers of the dialects, with the limits for clients, the metrics and the traces around them.

use std::sync::Arc;

use axum::Router;
use spine_consul::ConsulService;
use spine_core::Dialect;
use spine_etcd::EtcdService;
use spine_replica::Node;
use tower::{Layer, util::Either};

use super::{
    clients::ClientRequests,
    etcd::EtcdHost,
    host::Host,
    ops::Ops,
    router::{PortService, ReadyRouters},
};
use crate::{config::Config, telemetry::count::Count};

/// Routers of all ports, and Consul's API without traces for the server's own requests.
pub(super) fn routers(node: &Node, config: &Config, ops: &Ops) -> (ReadyRouters, Router) {
    let requests = ClientRequests::new(config.client_limits, ops);
    let host = Host::new(node, config, ops.data_dir.clone(), ops.metrics.clone(), ops.clock.clone());
    let consul = consul_service(config, ops);
    let http = http_router(consul.clone(), ops, &requests);
    let ready = ReadyRouters {
        http: ops.traced(http.clone()),
        consul: port_service(Either::Left(consul), ops, &requests),
        grpc: ops.traced(grpc_router(config, ops, host, &requests)),
        etcd: port_service(Either::Right(etcd_service(node, config, ops)), ops, &requests),
    };
    (ready, http)
}

/// Puts a router around an API only if limits or traces need one.
fn port_service(
    api: Either<ConsulService, EtcdService>,
    ops: &Ops,
    requests: &ClientRequests,
) -> PortService {
    let (dialect, count) = match api {
        Either::Left(_) => (Dialect::Consul, Count::new(ops.metrics.clone(), |_| "consul")),
        Either::Right(_) => (Dialect::Etcd, Count::new(ops.metrics.clone(), |_| "etcd")),
    };
    if !requests.has_limits() && ops.metrics.tracer.is_none() {
        return PortService::Right(count.layer(api));
    }
    let router = requests.limit(Router::new().fallback_service(api), dialect);
    PortService::Left(ops.traced(router.layer(count)))
}

fn etcd_service(node: &Node, config: &Config, ops: &Ops) -> EtcdService {
    let host = Arc::new(EtcdHost::new(node, config, ops));
    EtcdService::new(ops.registry.clone(), host, config.etcd.settings.clone())
}

fn consul_service(config: &Config, ops: &Ops) -> ConsulService {
    let settings = spine_consul::Settings {
        datacenter: config.datacenter.as_str().into(),
        node: config.name.clone(),
        default_service_ttl: config.default_service_ttl,
        version: env!("CARGO_PKG_VERSION").into(),
        host: Arc::new(ops.clone()),
    };
    ConsulService::new(ops.registry.clone(), settings)
}

fn http_router(consul: ConsulService, ops: &Ops, requests: &ClientRequests) -> Router {
    let page = spine_ui::router_with_host(ops.registry.clone(), Some(Arc::new(ops.clone())));
    let dialects = page.merge(consul.into_router());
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
    let settings = spine_native::Settings {
        default_service_ttl: config.default_service_ttl,
        host: Some(Arc::new(host)),
        config_decoder: Some(spine_consul::decode_config_entry),
        ..spine_native::Settings::default()
    };
    let services = spine_native::services(ops.registry.clone(), settings);
    let services = spine_xds::add_services(services, ops.registry.clone(), ops.metrics.xds());
    requests
        .limit(services.into_axum_router(), Dialect::Native)
        .layer(Count::new(ops.metrics.clone(), grpc_dialect))
}

fn grpc_dialect(path: &str) -> &'static str {
    if path.starts_with("/envoy.") { "xds" } else { "native" }
}
