//! Listeners, and the filters that pass connections or requests on.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    common::{address, same_stream},
    route::RETRIES,
};
use crate::{
    envoy::{
        Filter, FilterChain, HttpConnectionManager, HttpFilter, Listener, ListenerFilter, Packed, Rds,
        Router, TcpProxy, TlsInspector, UpgradeConfig,
    },
    resource::{Name, Resource},
};

/// Listener whose filters name these clusters. Its name is its address, so another use of a port replaces the
/// listener, and doesn't collide with it.
pub(super) fn resource(
    bind: SocketAddr,
    filter_chains: Vec<FilterChain>,
    clusters: BTreeSet<Name>,
) -> Resource {
    let reads_server_name = filter_chains.iter().any(|chain| chain.filter_chain_match.is_some());
    let inspector = reads_server_name
        .then(|| ListenerFilter { name: "tls_inspector".into(), typed_config: Some(TlsInspector {}.pack()) });
    let listener = Listener {
        name: bind.to_string(),
        address: Some(address(&bind.ip(), bind.port())),
        // Otherwise two proxies on one machine could share a port unnoticed, and call under each other's
        // identity.
        enable_reuse_port: Some(false),
        listener_filters: inspector.into_iter().collect(),
        filter_chains,
        api_listener: None,
    };
    Resource { clusters, ..Resource::new(&listener.name, &listener) }
}

pub(super) fn filter(name: &str, config: &impl Packed) -> Filter {
    Filter { name: name.into(), typed_config: Some(config.pack()) }
}

pub(super) fn http_filter(name: &str, config: &impl Packed) -> HttpFilter {
    HttpFilter { name: name.into(), typed_config: Some(config.pack()), disabled: false }
}

/// Filter that passes connections to a cluster.
pub(super) fn tcp(stat_prefix: &str, cluster: &str) -> Filter {
    let proxy = TcpProxy {
        stat_prefix: stat_prefix.into(),
        cluster: Some(cluster.into()),
        max_connect_attempts: Some(1 + RETRIES),
    };
    filter("tcp", &proxy)
}

/// Configuration of a filter that passes requests through `http_filters`, and then along the routes with this
/// name.
pub(super) fn http(
    stat_prefix: &str,
    routes: &str,
    mut http_filters: Vec<HttpFilter>,
) -> HttpConnectionManager {
    http_filters.push(http_filter("router", &Router {}));
    HttpConnectionManager {
        stat_prefix: stat_prefix.into(),
        rds: Some(Rds { config_source: Some(same_stream()), route_config_name: routes.into() }),
        http_filters,
        upgrade_configs: vec![UpgradeConfig { upgrade_type: "websocket".into() }],
        ..Default::default()
    }
}
