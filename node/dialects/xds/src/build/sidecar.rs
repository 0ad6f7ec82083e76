//! Listeners of a sidecar: one for the calls to its instance, and one for each service that the instance
//! calls.

mod tcp;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use serde_json::{Map, Value};
use spine_core::{
    Endpoint,
    mesh::{self, Proxy},
};
use spine_model::config_entry::mesh::{Mesh, RequestNormalization};
use spine_registry::mesh::settings::{IDLE_TIMEOUT, ServiceDefaults};

use super::{
    cluster,
    common::{added_header, address, header_matching, inline, ip_of, is_http, is_http2, millis, with_part},
    http,
    intentions::Intentions,
    listener::{self, Caller},
    readings::Reading,
    route,
    tls::{self, TrustDomain},
    upstream::Upstream,
};
use crate::{
    envoy::{
        AccessLogFilter, Cluster, ConnectionLimit, Filter, FilterChain, FilterChainMatch,
        ForwardClientCertDetails, GrpcStats, HeaderAppendAction, HeadersWithUnderscoresAction,
        HttpConnectionManager, HttpFilter, HttpRbac, LocalReplyConfig, Lua, LuaPerRoute, Packed,
        PathWithEscapedSlashesAction, RbacPerRoute, RbacRules, ResponseFlagFilter, ResponseMapper,
        RetryPolicy, Route, RouteAction, RouteConfiguration, SetCurrentClientCertDetails, TcpProxy,
        TrafficDirection,
    },
    resource::{Resource, Snapshot},
};

/// Prefix of the metrics of the calls to the instance.
const INBOUND: &str = "inbound";
/// Name of the cluster and the routes that lead to the instance.
const LOCAL: &str = "@local";
/// Name of the filter for intentions.
const INTENTIONS: &str = "intentions";
/// Name of the filter that normalizes paths. Envoy's own normalization is a setting of the listener: it would
/// either change the paths of all services, or close connections when a service gets its first permissions.
const NORMALIZATION: &str = "normalization";
/// Envoy's flag for a connection that couldn't be made.
const CONNECTION_FAILED: &str = "UF";

/// Adds the local port through which the instance calls a service.
pub(crate) fn add_outbound(
    snapshot: &mut Snapshot,
    caller: Caller<'_>,
    registered: &mesh::Upstream,
    upstream: &Upstream,
) {
    let routes = &upstream.route_resource;
    let stat_prefix = format!("to_{}", routes.name);
    let (filters, clusters) = if is_http(&upstream.protocol) {
        snapshot.add(routes.clone());
        let manager = http::downstream(listener::http(&stat_prefix, &routes.name, Vec::new()));
        (vec![listener::filter("http", &manager)], BTreeSet::new())
    } else {
        let filters = caller.tcp_filters(&stat_prefix, upstream.main_cluster(), &registered.port_name);
        (filters, routes.clusters.clone())
    };
    let bind = (local_ip(&registered.bind_address), registered.bind_port);
    let chain = FilterChain { filters, ..Default::default() };
    let listener = listener::resource(bind.into(), vec![chain], clusters, TrafficDirection::Unspecified);
    snapshot.add(Resource { version: listener.version.of_outbound_listener(), ..listener });
}

/// Side of a sidecar that takes calls from other proxies.
pub(crate) struct Inbound<'a> {
    /// Registration of the sidecar itself.
    pub sidecar: &'a Endpoint,
    pub proxy: &'a Proxy,
    pub protocol: &'a str,
    pub defaults: &'a ServiceDefaults,
    pub mesh: &'a Mesh,
    /// Setting of `local_idle_timeout_ms`.
    pub idle_timeout_ms: Option<u64>,
    /// True if the command that runs Envoy closes this port first. Envoy then has to know which one it is, and the
    /// news would close the connections of an Envoy that runs already.
    pub is_drained: bool,
    pub intentions: &'a Intentions,
    /// Allowed services that get filter chains of their own. Empty unless the protocol is TCP.
    pub callers: &'a BTreeSet<Arc<str>>,
    pub domain: &'a TrustDomain,
}

impl Inbound<'_> {
    /// Adds the listener, with filter chains and a cluster for each port of the instance.
    pub(crate) fn add_to(&self, snapshot: &mut Snapshot) {
        let config: Value = serde_json::from_str(&self.proxy.config).unwrap_or_default();
        let idle_timeout = self.idle_timeout_ms.map(millis);
        if !is_http(self.protocol) && !self.intentions.permissions.is_empty() {
            snapshot.warn("sources with Permissions are denied, because the service's protocol is tcp");
        }
        let named = self.proxy.local_ports.iter().map(|port| (port.name.to_ascii_lowercase(), port.port));
        let ports: BTreeMap<_, _> = named.chain([(String::new(), self.proxy.local_port)]).collect();
        let mut chains = Vec::new();
        let mut clusters = BTreeSet::new();
        for (port_name, port) in ports {
            if port == 0 {
                chains.push(self.chain(shared_names(&port_name), Vec::new()));
                continue;
            }
            let name = with_part(LOCAL, '@', &port_name);
            snapshot.add(self.cluster(&name, port));
            if is_http(self.protocol) {
                snapshot.add(self.routes(&name, idle_timeout));
                let manager = listener::filter("http", &self.connection_manager(&name));
                chains.push(self.chain(shared_names(&port_name), self.limited([manager])));
            } else {
                let proxy = TcpProxy { idle_timeout, ..listener::tcp(INBOUND, &name) };
                chains.extend(self.tcp_chains(&port_name, &proxy));
            }
            clusters.insert(name.into());
        }
        // Calls to a named port that is gone must not reach the default one.
        chains.push(self.chain(vec![format!("*.{}", tls::PORT_DOMAIN)], Vec::new()));
        let bind = (self.bind_address(&config), self.sidecar.instance.service.port);
        let direction =
            if self.is_drained { TrafficDirection::Inbound } else { TrafficDirection::Unspecified };
        snapshot.add(listener::resource(bind.into(), chains, clusters, direction));
    }

    /// Registered address, or `bind_address` of the proxy's `Config`, as in Consul.
    fn bind_address(&self, config: &Value) -> IpAddr {
        let host = config["bind_address"].as_str().unwrap_or(self.sidecar.address());
        ip_of(host).unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    }

    fn cluster(&self, name: &str, port: u16) -> Resource {
        let instance = address(&local_ip(&self.proxy.local_address), port);
        let mut cluster = Cluster {
            connect_timeout: self.defaults.local_connect_timeout_ms.map(millis),
            ..cluster::fixed(name, instance, self.protocol)
        };
        // Each filter chain counts only its own connections, and the cluster counts those of all callers.
        if let Some(limit) = self.defaults.max_inbound_connections.filter(|_| !is_http(self.protocol)) {
            for thresholds in cluster.circuit_breakers.iter_mut().flat_map(|all| &mut all.thresholds) {
                thresholds.max_connections = Some(limit);
            }
        }
        Resource::new(name, &cluster)
    }

    /// Filter chain for server names, or for all others if there are none. Without filters it closes connections.
    fn chain(&self, server_names: Vec<String>, filters: Vec<Filter>) -> FilterChain {
        FilterChain {
            filter_chain_match: (!server_names.is_empty()).then_some(FilterChainMatch { server_names }),
            transport_socket: Some(tls::from_mesh(Vec::new(), &self.mesh.tls.incoming)),
            filters,
        }
    }

    fn connection_manager(&self, routes: &str) -> HttpConnectionManager {
        let nobody = HttpRbac { rules: Some(RbacRules::default()) };
        let mut filters = vec![
            HttpFilter { disabled: true, ..listener::http_filter(NORMALIZATION, &Lua::default()) },
            listener::http_filter(INTENTIONS, &nobody),
            listener::http_filter(
                "errors",
                &Lua { default_source_code: Some(inline(include_str!("count_errors.lua"))) },
            ),
        ];
        // The failures of gRPC have the status 200.
        filters.extend(is_http2(self.protocol).then(|| listener::http_filter("grpc_stats", &GrpcStats {})));
        let not_delivered = ResponseMapper {
            filter: Some(AccessLogFilter {
                response_flag_filter: Some(ResponseFlagFilter { flags: vec![CONNECTION_FAILED.into()] }),
            }),
            headers_to_add: vec![added_header(
                route::NOT_DELIVERED,
                "true",
                HeaderAppendAction::OverwriteIfExistsOrAdd,
            )],
        };
        let mut manager = http::downstream(listener::http(INBOUND, routes, filters));
        manager.local_reply_config = Some(LocalReplyConfig { mappers: vec![not_delivered] });
        if !self.mesh.http.sanitize_x_forwarded_client_cert {
            manager.forward_client_cert_details = ForwardClientCertDetails::SanitizeSet.into();
            manager.set_current_client_cert_details = Some(SetCurrentClientCertDetails { uri: true });
        }
        normalize(&mut manager, &self.mesh.http.incoming.request_normalization);
        manager
    }

    /// Puts filters behind the limit on connections.
    fn limited(&self, filters: impl IntoIterator<Item = Filter>) -> Vec<Filter> {
        let limit = self.defaults.max_inbound_connections.map(|limit| ConnectionLimit {
            stat_prefix: INBOUND.into(),
            max_connections: Some(limit.into()),
        });
        limit.map(|limit| listener::filter("connection_limit", &limit)).into_iter().chain(filters).collect()
    }

    /// Routes with the intentions. Open connections use new routes at once, but keep the filters of their
    /// listener.
    fn routes(&self, name: &str, idle_timeout: Option<prost_types::Duration>) -> Resource {
        // An instance may close an idle connection just as a request is sent on it. HTTP clients repeat these
        // methods too.
        let retries = RetryPolicy {
            retry_on: "reset".into(),
            num_retries: Some(route::RETRIES),
            retriable_request_headers: vec![header_matching(":method", "GET|HEAD|OPTIONS".into())],
            ..Default::default()
        };
        let action = RouteAction {
            cluster: Some(name.into()),
            timeout: Some(millis(self.defaults.local_request_timeout_ms.unwrap_or(0))),
            // 0 lifts Envoy's 5 minutes.
            idle_timeout: Some(idle_timeout.unwrap_or_default()),
            retry_policy: Some(retries),
            ..Default::default()
        };
        let route = Route { r#match: Some(route::any_request()), route: Some(action), ..Default::default() };
        let guarded = |rules, script: Option<LuaPerRoute>| {
            let readings = script.iter().flat_map(|_| Reading::ALL).map(|reading| reading.header().into());
            let route = Route { request_headers_to_remove: readings.collect(), ..route.clone() };
            let mut host = route::virtual_host("*", vec![route]);
            let guard = RbacPerRoute { rbac: Some(HttpRbac { rules: Some(rules) }) };
            host.typed_per_filter_config.insert(INTENTIONS.into(), guard.pack());
            host.typed_per_filter_config.extend(script.map(|script| (NORMALIZATION.into(), script.pack())));
            let routes =
                RouteConfiguration { name: name.into(), virtual_hosts: vec![host], ..Default::default() };
            route::resource(&routes)
        };
        let without_permissions = guarded(self.intentions.connection_rules(self.domain), None);
        if self.intentions.permissions.is_empty() {
            return without_permissions;
        }
        let script = LuaPerRoute { source_code: Some(inline(include_str!("normalize_path.lua"))) };
        // An Envoy that rejects a regular expression must not keep older routes, which may allow more.
        Resource {
            fallback: Some(without_permissions.into()),
            ..guarded(self.intentions.request_rules(self.domain), Some(script))
        }
    }
}

/// Server names of the chain that all callers of a port can use. None for the default port.
fn shared_names(port_name: &str) -> Vec<String> {
    let name = tls::port_server_name(port_name);
    if name.is_empty() { Vec::new() } else { vec![tls::any_caller(port_name), name] }
}

/// Time limit for silence that a proxy's `Config` sets, or else that of `proxy-defaults`. 0 means no limit.
pub(crate) fn idle_timeout_ms(
    config: &str,
    global: &Map<String, Value>,
    snapshot: &mut Snapshot,
) -> Option<u64> {
    let config: Value = serde_json::from_str(config).unwrap_or_default();
    let value = config.get(IDLE_TIMEOUT).or_else(|| global.get(IDLE_TIMEOUT))?;
    let count = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    if count.is_none() {
        snapshot.warn(format!("{IDLE_TIMEOUT} is ignored: it must be a whole number, 0 or more"));
    }
    count
}

/// Applies the normalization of the entry `mesh`.
fn normalize(manager: &mut HttpConnectionManager, wanted: &RequestNormalization) {
    if *wanted == RequestNormalization::default() {
        return;
    }
    manager.normalize_path = Some(!wanted.insecure_disable_path_normalization);
    manager.merge_slashes = wanted.merge_slashes;
    let slashes = PathWithEscapedSlashesAction::from_str_name(&wanted.path_with_escaped_slashes_action);
    manager.path_with_escaped_slashes_action = slashes.unwrap_or_default().into();
    let name = format!("HEADERS_WITH_UNDERSCORES_ACTION_{}", wanted.headers_with_underscores_action);
    manager.common_http_protocol_options.get_or_insert_default().headers_with_underscores_action =
        HeadersWithUnderscoresAction::from_str_name(&name).unwrap_or_default().into();
}

fn local_ip(registered: &str) -> IpAddr {
    ip_of(registered).unwrap_or(Ipv4Addr::LOCALHOST.into())
}
