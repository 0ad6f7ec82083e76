//! Listeners, and the filters that pass connections or requests on.

use std::{collections::BTreeSet, net::SocketAddr};

use super::{
    common::{address, inline, millis, same_stream},
    route::RETRIES,
    tls,
};
use crate::{
    envoy::{
        Filter, FilterChain, FilterStateValue, HttpConnectionManager, HttpFilter, Listener, ListenerFilter,
        Packed, Rds, Router, SetFilterState, SubstitutionFormatString, TcpProxy, TlsInspector,
        TrafficDirection, UpgradeConfig,
    },
    resource::{Name, Resource},
};

/// Silence after which Envoy closes a TCP connection by default.
const TCP_IDLE_MS: u64 = 60 * 60 * 1_000;

/// Listener whose filters name these clusters. Its name is its address, so another use of a port replaces the
/// listener, and doesn't collide with it.
pub(super) fn resource(
    bind: SocketAddr,
    filter_chains: Vec<FilterChain>,
    clusters: BTreeSet<Name>,
    direction: TrafficDirection,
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
        traffic_direction: direction.into(),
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

/// Configuration of a filter that passes connections to a cluster.
pub(super) fn tcp(stat_prefix: &str, cluster: &str) -> TcpProxy {
    TcpProxy {
        stat_prefix: stat_prefix.into(),
        cluster: Some(cluster.into()),
        max_connect_attempts: Some(1 + RETRIES),
        ..Default::default()
    }
}

/// Service in whose name a proxy calls others.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub service: &'a str,
    /// Setting of `local_idle_timeout_ms`.
    pub idle_timeout_ms: Option<u64>,
}

impl Caller<'_> {
    /// Filters that pass connections to a cluster of the mesh, and name the caller to its sidecars. The name
    /// isn't set in the cluster, because all callers share that.
    pub(super) fn tcp_filters(self, stat_prefix: &str, cluster: &str, port: &str) -> Vec<Filter> {
        let name = tls::caller_server_name(self.service, port);
        let naming = name.map(|name| {
            let value = FilterStateValue {
                object_key: Some("envoy.network.upstream_server_name".into()),
                format_string: Some(SubstitutionFormatString {
                    text_format_source: Some(inline(&name.replace('%', "%%"))),
                }),
            };
            filter("caller", &SetFilterState { on_new_connection: vec![value] })
        });
        // A shorter time is a matter of the called service, and of its sidecar.
        let longer = self.idle_timeout_ms.filter(|millis| *millis == 0 || *millis > TCP_IDLE_MS);
        let proxy = TcpProxy { idle_timeout: longer.map(millis), ..tcp(stat_prefix, cluster) };
        naming.into_iter().chain([filter("tcp", &proxy)]).collect()
    }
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
