//! Listeners of a gateway.
//!
//! Invariant: what can't be built as it is configured is closed. Such a route answers 503, and such a
//! listener is left out.

mod ambiguous;
mod guards;
mod mount;
mod silence;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use spine_registry::gateway::{Gateway, GatewayListener, GatewayRoute, JwtProvider};

use self::{
    ambiguous::{Mounted, Precision},
    guards::Guards,
    mount::Mount,
};
use super::{
    common::{duration, file},
    http,
    listener::{self, Caller},
    route, tls,
    upstream::Upstream,
};
use crate::{
    envoy::{
        DirectResponseAction, Filter, FilterChain, HttpConnectionManager, PathWithEscapedSlashesAction,
        Route, RouteConfiguration, TrafficDirection,
    },
    resource::{Name, Resource, Snapshot},
};

/// Prefix of a gateway's metrics.
const GATEWAY: &str = "gateway";
/// Time in which a caller must send the headers of a request.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(30);

/// Gateway with everything that its entry refers to.
pub(crate) struct GatewayConfig<'a> {
    pub entry: &'a Gateway,
    pub caller: Caller<'a>,
    pub address: IpAddr,
    /// Services that it may call, by name and port name.
    pub upstreams: BTreeMap<(&'a str, &'a str), Arc<Upstream>>,
    pub providers: BTreeMap<&'a str, JwtProvider>,
}

impl GatewayConfig<'_> {
    pub(crate) fn add_to(&self, snapshot: &mut Snapshot) {
        for listener in &self.entry.listeners {
            if let Err(problem) = self.add_listener(listener, snapshot) {
                snapshot.warn(format!("port {} is closed: {problem}", listener.port));
            }
        }
    }

    fn add_listener(&self, config: &GatewayListener, snapshot: &mut Snapshot) -> Result<(), String> {
        self.entry.check_served(config)?;
        let tls = self.entry.tls_of(config);
        let name = format!("@gateway-{}", config.port);
        let ((filters, clusters), protocols) = match &config.services[..] {
            [route] if config.is_tcp() => {
                let cluster = self.destination(route)?.main_cluster();
                let filters = self.caller.tcp_filters(GATEWAY, cluster, &route.port_name);
                ((filters, [cluster.into()].into()), &[][..])
            }
            _ => (self.http(&name, config, snapshot), &["h2", "http/1.1"][..]),
        };
        let mut chain = FilterChain { filters, ..Default::default() };
        if !tls.cert_file.is_empty() {
            // Envoy reads the files of a secret again when they are replaced.
            snapshot.add(tls::certificate(&name, file(&tls.cert_file), file(&tls.key_file)));
            chain.transport_socket = Some(tls::from_outside(&name, protocols, &tls.limits));
        } else if tls.has_mesh_certificate() {
            chain.transport_socket = Some(tls::from_outside(tls::GATEWAY_LEAF, protocols, &tls.limits));
        }
        let bind = (self.address, config.port).into();
        snapshot.add(listener::resource(bind, vec![chain], clusters, TrafficDirection::Unspecified));
        Ok(())
    }

    /// Adds the routes of a listener. Returns its filters, and the clusters that they name.
    fn http(
        &self,
        name: &str,
        config: &GatewayListener,
        snapshot: &mut Snapshot,
    ) -> (Vec<Filter>, BTreeSet<Name>) {
        let mut routes = Vec::from_iter(&config.services);
        routes.sort_by_key(|route| Reverse((route.path().matches('/').count(), route.path().len())));
        let (mut guards, mut hosts) = (Guards::default(), BTreeMap::<_, Vec<Mounted>>::new());
        for route in routes {
            let built = self.routes(route, &mut guards, snapshot).unwrap_or_else(|problem| {
                snapshot.warn(format!(
                    "the route {}/ to {} answers 503: {problem}",
                    route.path(),
                    route.name
                ));
                unavailable(route.path())
            });
            for host in route.hosts() {
                hosts.entry(host).or_default().push(Mounted::new(route.path(), built.clone()));
            }
        }
        // A replaced listener keeps its filters while it drains. It must not get routes that rely on other
        // filters.
        let name = format!("{name}-{}", guards.version());
        snapshot.add(route_resource(&name, &hosts));
        let (filters, clusters) = guards.finish();
        let manager = HttpConnectionManager {
            use_remote_address: Some(true),
            xff_num_trusted_hops: config.trusted_hops,
            // Callers are strangers, so Envoy's limit of 60 KiB stays.
            max_request_headers_kb: None,
            request_headers_timeout: Some(duration(HEADERS_TIMEOUT)),
            // Otherwise a path such as `/public/../admin` would pass the checks of another route.
            normalize_path: Some(true),
            merge_slashes: true,
            path_with_escaped_slashes_action: PathWithEscapedSlashesAction::RejectRequest.into(),
            ..http::downstream(listener::http(GATEWAY, &name, filters))
        };
        (vec![listener::filter("http", &manager)], clusters)
    }

    /// Routes of the called service, below the path of the gateway's route and behind its guards.
    fn routes(
        &self,
        route: &GatewayRoute,
        guards: &mut Guards,
        snapshot: &mut Snapshot,
    ) -> Result<Vec<Route>, String> {
        let mount = Mount { outer: route.path(), inner: route.rewritten_path() };
        let own = silence::limited(self.destination(route)?);
        mount.check(&own)?;
        let enabled = guards.add(route, self, snapshot)?;
        let mounted = own.iter().flat_map(|route| mount.apply(route));
        let guarded = mounted.map(|mut mounted| {
            mounted.typed_per_filter_config = enabled.clone();
            mounted.request_headers_to_add.extend(route::added_headers(&route.request_headers));
            mounted.request_headers_to_remove.extend_from_slice(&route.request_headers.remove);
            mounted.response_headers_to_add.extend(route::added_headers(&route.response_headers));
            mounted.response_headers_to_remove.extend_from_slice(&route.response_headers.remove);
            mounted
        });
        let guarded: Vec<_> = guarded.collect();
        let preflights = guarded.iter().filter(|_| route.pass_preflights).filter_map(guards::for_preflights);
        Ok(preflights.chain(guarded.iter().cloned()).collect())
    }

    fn destination<'s>(&'s self, route: &'s GatewayRoute) -> Result<&'s Upstream, String> {
        route.check_served()?;
        self.upstream(&route.name, &route.port_name)
    }

    fn upstream<'s>(&'s self, service: &'s str, port: &'s str) -> Result<&'s Upstream, String> {
        let upstream = self.upstreams.get(&(service, port));
        upstream.map(Arc::as_ref).ok_or_else(|| format!("{service} can't be called"))
    }
}

/// Routes of a listener. An Envoy that rejects their regular expressions gets smaller ones, which refuse
/// more.
fn route_resource(name: &str, hosts: &BTreeMap<String, Vec<Mounted>>) -> Resource {
    let [exact, coarse] = [Precision::Exact, Precision::Coarse].map(|precision| {
        let hosts = hosts
            .iter()
            .map(|(host, mounted)| route::virtual_host(host, ambiguous::with_refusals(mounted, precision)));
        route::resource(&RouteConfiguration {
            ignore_port_in_host_matching: true,
            internal_only_headers: guards::IDENTITY_HEADERS.map(String::from).into(),
            ..route::outbound(name, hosts.collect())
        })
    });
    Resource { fallback: (coarse.version != exact.version).then(|| coarse.into()), ..exact }
}

/// Routes that keep the requests for a path from the routes of shorter paths.
fn unavailable(path: &str) -> Vec<Route> {
    let route = Route {
        r#match: Some(route::any_request()),
        direct_response: Some(DirectResponseAction { status: 503 }),
        ..Default::default()
    };
    Mount { outer: path, inner: path }.apply(&route)
}
