//! Routers of the dialects, with the limits for clients, the metrics and the traces around them.

use std::sync::Arc;

use axum::Router;
use spine_api::{consul, native, ui};
use spine_core::Dialect;

use super::{clients::ClientRequests, etcd::EtcdHost, host::Host, ops::Ops, router::ReadyRouters};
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
    let etcd_host = Arc::new(EtcdHost::new(node, config, ops));
    let etcd = spine_etcd::router(ops.registry.clone(), etcd_host, config.etcd.settings.clone());
    let etcd = requests
        .limit(etcd, Dialect::Etcd)
        .layer(Count::new(ops.metrics.clone(), |_| "etcd"));
    let ready = ReadyRouters {
        http: ops.traced(http.clone()),
        grpc: ops.traced(grpc_router(config, ops, host, &requests)),
        etcd: ops.traced(etcd),
    };
    (ready, http)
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
