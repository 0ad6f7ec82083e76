//! Listeners of a sidecar: one for the calls to its instance, and one for each service that the instance
//! calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use serde_json::Value;
use spine_core::{
    Endpoint,
    mesh::{self, Callers, Proxy},
};
use spine_registry::mesh::settings::ServiceDefaults;

use super::{
    cluster,
    common::{added_header, address, header_matching, ip_of, is_http, millis, with_part},
    intentions, listener, route,
    tls::{self, TrustDomain},
    upstream::Upstream,
};
use crate::{
    envoy::{
        AccessLogFilter, Cluster, ConnectionLimit, Filter, FilterChain, FilterChainMatch,
        ForwardClientCertDetails, HeaderAppendAction, HttpConnectionManager, HttpRbac, LocalReplyConfig,
        NetworkRbac, Packed, RbacPerRoute, RbacRules, ResponseFlagFilter, ResponseMapper, RetryPolicy, Route,
        RouteAction, RouteConfiguration, SetCurrentClientCertDetails,
    },
    resource::{Resource, Snapshot},
};

/// Prefix of the metrics of the calls to the instance.
const INBOUND: &str = "inbound";
/// Name of the cluster and the routes that lead to the instance.
const LOCAL: &str = "@local";
/// Name of the filter for intentions.
const INTENTIONS: &str = "intentions";
/// Envoy's flag for a connection that couldn't be made.
const CONNECTION_FAILED: &str = "UF";

/// Adds the local port through which the instance calls a service.
pub(crate) fn add_outbound(snapshot: &mut Snapshot, registered: &mesh::Upstream, upstream: &Upstream) {
    let routes = &upstream.route_resource;
    let stat_prefix = format!("to_{}", routes.name);
    let (filter, clusters) = if is_http(&upstream.protocol) {
        snapshot.add(routes.clone());
        (listener::filter("http", &listener::http(&stat_prefix, &routes.name, Vec::new())), BTreeSet::new())
    } else {
        (listener::tcp(&stat_prefix, upstream.main_cluster()), routes.clusters.clone())
    };
    let bind = (local_ip(&registered.bind_address), registered.bind_port);
    let chain = FilterChain { filters: vec![filter], ..Default::default() };
    snapshot.add(listener::resource(bind.into(), vec![chain], clusters));
}

/// Side of a sidecar that takes calls from other proxies.
pub(crate) struct Inbound<'a> {
    /// Registration of the sidecar itself.
    pub sidecar: &'a Endpoint,
    pub proxy: &'a Proxy,
    pub protocol: &'a str,
    pub defaults: &'a ServiceDefaults,
    pub callers: &'a Callers,
    pub domain: &'a TrustDomain,
}

impl Inbound<'_> {
    /// Adds the listener, with a filter chain and a cluster for each port of the instance.
    pub(crate) fn add_to(&self, snapshot: &mut Snapshot) {
        let named = self.proxy.local_ports.iter().map(|port| (port.name.to_ascii_lowercase(), port.port));
        let ports: BTreeMap<_, _> = named.chain([(String::new(), self.proxy.local_port)]).collect();
        let mut chains = Vec::new();
        let mut clusters = BTreeSet::new();
        for (port_name, port) in ports {
            let mut filters = Vec::new();
            if port != 0 {
                let name = with_part(LOCAL, '@', &port_name);
                snapshot.add(self.cluster(&name, port));
                filters = self.filters(&name, snapshot);
                clusters.insert(name.into());
            }
            chains.push(chain(tls::port_server_name(&port_name), filters));
        }
        // Calls to a named port that is gone must not reach the default one.
        chains.push(chain(format!("*.{}", tls::PORT_DOMAIN), Vec::new()));
        let bind = (self.bind_address(), self.sidecar.instance.service.port);
        snapshot.add(listener::resource(bind.into(), chains, clusters));
    }

    /// Registered address, or `bind_address` of the proxy's `Config`, as in Consul.
    fn bind_address(&self) -> IpAddr {
        let config: Value = serde_json::from_str(&self.proxy.config).unwrap_or_default();
        let host = config["bind_address"].as_str().unwrap_or(self.sidecar.address());
        ip_of(host).unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    }

    fn cluster(&self, name: &str, port: u16) -> Resource {
        let instance = address(&local_ip(&self.proxy.local_address), port);
        let cluster = Cluster {
            connect_timeout: self.defaults.local_connect_timeout_ms.map(millis),
            ..cluster::fixed(name, instance, self.protocol)
        };
        Resource::new(name, &cluster)
    }

    /// Filters that lead to the cluster `name`. Adds the routes that they need.
    fn filters(&self, name: &str, snapshot: &mut Snapshot) -> Vec<Filter> {
        let limit = self.defaults.max_inbound_connections.map(|limit| ConnectionLimit {
            stat_prefix: INBOUND.into(),
            max_connections: Some(limit.into()),
        });
        let mut filters = Vec::from_iter(limit.map(|limit| listener::filter("connection_limit", &limit)));
        let rules = Some(intentions::rules(self.callers, self.domain));
        if is_http(self.protocol) {
            snapshot.add(self.routes(name, HttpRbac { rules }));
            filters.push(listener::filter("http", &connection_manager(name)));
        } else {
            filters.push(listener::filter(INTENTIONS, &NetworkRbac { rules, stat_prefix: INBOUND.into() }));
            filters.push(listener::tcp(INBOUND, name));
        }
        filters
    }

    /// Routes with the intentions. Open connections use new routes at once, but keep the filters of their
    /// listener.
    fn routes(&self, name: &str, intentions: HttpRbac) -> Resource {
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
            retry_policy: Some(retries),
            ..Default::default()
        };
        let route = Route { r#match: Some(route::any_request()), route: Some(action), ..Default::default() };
        let mut host = route::virtual_host("*", vec![route]);
        host.typed_per_filter_config
            .insert(INTENTIONS.into(), RbacPerRoute { rbac: Some(intentions) }.pack());
        route::resource(&RouteConfiguration {
            name: name.into(),
            virtual_hosts: vec![host],
            ..Default::default()
        })
    }
}

/// Filter chain for a server name, or for all others if that is empty. Without filters it closes connections.
fn chain(server_name: String, filters: Vec<Filter>) -> FilterChain {
    FilterChain {
        filter_chain_match: (!server_name.is_empty())
            .then(|| FilterChainMatch { server_names: vec![server_name] }),
        transport_socket: Some(tls::from_mesh()),
        filters,
    }
}

fn connection_manager(routes: &str) -> HttpConnectionManager {
    let nobody = HttpRbac { rules: Some(RbacRules::default()) };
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
    HttpConnectionManager {
        forward_client_cert_details: ForwardClientCertDetails::SanitizeSet.into(),
        set_current_client_cert_details: Some(SetCurrentClientCertDetails { uri: true }),
        local_reply_config: Some(LocalReplyConfig { mappers: vec![not_delivered] }),
        ..listener::http(INBOUND, routes, vec![listener::http_filter(INTENTIONS, &nobody)])
    }
}

fn local_ip(registered: &str) -> IpAddr {
    ip_of(registered).unwrap_or(Ipv4Addr::LOCALHOST.into())
}
