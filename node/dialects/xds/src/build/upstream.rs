//! Resources for calling one service: a cluster with endpoints for each resolver of its discovery chain, and
//! routes to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use spine_core::{
    Endpoint, Interest, Status,
    stored::{
        ChainNode, ChainResolver, ChainSplit, ChainTarget, ConfigEntry, ConfigKey, ConfigKind,
        DiscoveryChain, StoredRow,
    },
};
use spine_model::{config_entry::mesh::MeshTls, filter::SubsetFilter};
use spine_registry::mesh::settings::{self, HeaderChanges, LoadBalancer, Split, UpstreamSettings};

use super::{
    cluster,
    common::{address, duration, ip_of, millis, resource_name, with_part},
    route,
    tls::{self, TrustDomain},
    web_socket,
};
use crate::{
    envoy::{Cluster, ClusterWeight, Route, RouteAction, WeightedCluster},
    resource::{Name, Resource, Snapshot},
    stream::ClientKind,
};

/// Called service, and all about the caller that its resources depend on. Callers with equal keys share them.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct UpstreamKey {
    pub service: Arc<str>,
    /// Named port. Empty for the default one.
    pub port: Arc<str>,
    pub client: ClientKind,
    pub settings: UpstreamSettings,
}

/// Configuration of a called service.
#[derive(PartialEq)]
pub(crate) struct UpstreamConfig {
    pub chain: DiscoveryChain,
    /// Routers, splitters and resolvers of the chain.
    pub entries: BTreeMap<ConfigKey, Arc<StoredRow<ConfigEntry>>>,
    pub domain: TrustDomain,
    pub tls: MeshTls,
    /// Topics of all entries that were read or looked for. Two equal chains may have come through different
    /// redirects.
    pub interest: Interest,
}

/// Instances of the services in a chain: their proxies for Envoy, and themselves for gRPC clients.
pub(crate) type Instances = BTreeMap<Arc<str>, Vec<Endpoint>>;

/// Resources for calling a service.
pub(crate) struct Upstream {
    pub protocol: Arc<str>,
    /// Clusters and endpoints.
    pub clusters: Snapshot,
    /// Routes, of which the last one takes all requests.
    pub routes: Vec<Route>,
    /// The same routes, for a listener that has only this upstream.
    pub route_resource: Arc<Resource>,
}

impl Upstream {
    pub(crate) fn build(key: &UpstreamKey, config: &UpstreamConfig, instances: &Instances) -> Self {
        let mut builder =
            Builder { key, config, instances, destinations: BTreeMap::new(), output: Snapshot::default() };
        for (id, node) in &config.chain.nodes {
            if let ChainNode::Resolver(resolver) = node {
                let destination = builder.resolve(resolver);
                builder.destinations.insert(id, destination);
            }
        }
        let mut routes = builder.routes();
        if builder.passes_web_sockets() {
            routes = routes.into_iter().flat_map(|route| [web_socket::route(&route), route]).collect();
        }
        let name = resource_name(&key.service, "", &key.port);
        let resource =
            route::resource(&route::outbound(&name, vec![route::virtual_host("*", routes.clone())]));
        Self {
            protocol: config.chain.protocol.clone(),
            clusters: builder.into_clusters(&resource.clusters),
            routes,
            route_resource: resource.into(),
        }
    }

    /// Cluster for traffic that can't be routed or split: the one with the largest share of the last route.
    pub(super) fn main_cluster(&self) -> &str {
        let action = self.routes.last().and_then(|route| route.route.as_ref());
        let largest = action.into_iter().flat_map(route::clusters_of).max_by_key(|(_, weight)| *weight);
        largest.map_or("", |(name, _)| name)
    }

    /// True if listeners and routes that were built for the other one also fit this one.
    pub(crate) fn is_routed_like(&self, other: &Self) -> bool {
        self.protocol == other.protocol && self.route_resource.version == other.route_resource.version
    }
}

struct Builder<'a> {
    key: &'a UpstreamKey,
    config: &'a UpstreamConfig,
    instances: &'a Instances,
    /// Resolvers by the ids of their nodes.
    destinations: BTreeMap<&'a str, Destination<'a>>,
    output: Snapshot,
}

/// Resolver with the instances that it chooses.
struct Destination<'a> {
    cluster: String,
    resolver: &'a ChainResolver,
    balancer: LoadBalancer,
    /// Healthy instances with their weights, of each target that has some: the first ones get the traffic.
    groups: Vec<BTreeMap<SocketAddr, u16>>,
}

impl<'a> Builder<'a> {
    fn settings<S: Default>(&self, kind: ConfigKind, service: &str, parse: fn(&ConfigEntry) -> S) -> S {
        let row = self.config.entries.get(&ConfigKey::new(kind, service));
        row.map(|row| parse(&row.content)).unwrap_or_default()
    }

    fn passes_web_sockets(&self) -> bool {
        self.key.client == ClientKind::Envoy && &*self.config.chain.protocol == "http"
    }

    /// Target of a resolver, and then those of its failover.
    fn targets(&self, resolver: &'a ChainResolver) -> impl Iterator<Item = &'a ChainTarget> + use<'a> {
        let targets = &self.config.chain.targets;
        [&resolver.target].into_iter().chain(&resolver.failover).map(|id| &targets[id])
    }

    /// Other data centre or peer of a target. Empty if it is in this cluster.
    fn remote_place(&self, ChainTarget { target, .. }: &'a ChainTarget) -> &'a str {
        if target.datacenter == self.config.domain.datacenter { &target.peer } else { &target.datacenter }
    }

    fn resolve(&mut self, resolver: &'a ChainResolver) -> Destination<'a> {
        let first = &self.config.chain.targets[&resolver.target];
        let to = &first.target.to;
        let mut groups: Vec<BTreeMap<_, _>> = Vec::new();
        for target in self.targets(resolver) {
            // Only Envoy goes on to the failover by itself, when it has ejected the others.
            if self.key.client == ClientKind::Grpc && !groups.is_empty() {
                break;
            }
            let mut weights = self.weights(target);
            weights.retain(|address, _| !groups.iter().any(|earlier| earlier.contains_key(address)));
            groups.extend((!weights.is_empty()).then_some(weights));
        }
        Destination {
            cluster: with_part(
                &resource_name(&to.service, &to.subset, &self.key.port),
                '/',
                self.remote_place(first),
            ),
            resolver,
            balancer: self
                .settings(ConfigKind::ServiceResolver, &to.service, settings::Resolver::of)
                .load_balancer,
            groups,
        }
    }

    /// Addresses of a target's healthy instances. A critical one is left out, and not marked: a proxy then
    /// forgets that it had ejected it, and uses it as soon as it passes.
    fn weights(&mut self, target: &'a ChainTarget) -> BTreeMap<SocketAddr, u16> {
        let service = &target.target.to.service;
        let place = self.remote_place(target);
        let mut weights = BTreeMap::new();
        let filter = match SubsetFilter::compile(&target.subset.filter) {
            Ok(filter) if place.is_empty() => filter,
            other => {
                let problem = other
                    .err()
                    .unwrap_or_else(|| format!("calls to the data centre or peer {place} are not supported"));
                self.output.warn(format!("{service}: {problem}"));
                return weights;
            }
        };
        for endpoint in self.instances.get(service).into_iter().flatten() {
            let is_healthy = endpoint.weight() > 0
                && (!target.subset.only_passing || endpoint.status() == Status::Passing);
            if !is_healthy || !filter.matches(endpoint, &self.config.domain.datacenter) {
                continue;
            }
            match socket_address(endpoint, &self.key.port) {
                Ok(address) => _ = weights.insert(address, endpoint.weight()),
                Err(problem) => {
                    self.output.warn(format!("{} gets no traffic: {problem}", endpoint.instance.service.id));
                }
            }
        }
        weights
    }

    fn routes(&mut self) -> Vec<Route> {
        let chain = &self.config.chain;
        let plain = settings::Route::default();
        let ChainNode::Router { service, routes } = &chain.nodes[&chain.start] else {
            return vec![self.route(&plain, &chain.start)];
        };
        let router = self.settings(ConfigKind::ServiceRouter, service, settings::Router::of);
        let routes = routes.iter().filter_map(|route| {
            let definition = route.definition.map_or(Some(&plain), |position| router.routes.get(position))?;
            let can_match =
                self.key.client == ClientKind::Envoy || definition.condition.http.query_param.is_empty();
            can_match.then(|| self.route(definition, &route.next))
        });
        routes.collect()
    }

    /// Route to a node of the chain.
    fn route(
        &mut self,
        settings::Route { condition, destination }: &settings::Route,
        node: &'a str,
    ) -> Route {
        let (first, shares) = match &self.config.chain.nodes[node] {
            ChainNode::Splitter { service, splits } => (&*splits[0].next, Some(self.shares(service, splits))),
            ChainNode::Resolver(_) | ChainNode::Router { .. } => (node, None),
        };
        let first = &self.destinations[first];
        let has_failover = self.key.client == ClientKind::Envoy
            && self.destinations.values().any(|destination| !destination.resolver.failover.is_empty());
        // Without a setting, a call has the time that its caller gives it, and not Envoy's 15 s.
        let timeout = millis(first.resolver.request_timeout.map_or(0, |ttl| ttl.0));
        let action = RouteAction {
            cluster: shares.is_none().then(|| first.cluster.clone()),
            weighted_clusters: shares,
            prefix_rewrite: destination.prefix_rewrite.clone(),
            timeout: Some(destination.request_timeout.map_or(timeout, duration)),
            // 0 lifts Envoy's 5 minutes.
            idle_timeout: Some(duration(destination.idle_timeout.unwrap_or_default())),
            retry_policy: Some(route::retries(destination, has_failover)),
            hash_policy: first.balancer.hash_policies.iter().map(route::hash_policy).collect(),
        };
        Route {
            r#match: Some(route::condition(&condition.http)),
            route: Some(action),
            request_headers_to_add: route::added_headers(&destination.request_headers),
            request_headers_to_remove: destination.request_headers.remove.clone(),
            response_headers_to_add: route::added_headers(&destination.response_headers),
            response_headers_to_remove: destination.response_headers.remove.clone(),
            ..Default::default()
        }
    }

    /// Shares of a splitter. The share of a subset without healthy instances goes to the others that have a
    /// share.
    fn shares(&mut self, service: &str, splits: &[ChainSplit]) -> WeightedCluster {
        let mut definitions =
            self.settings(ConfigKind::ServiceSplitter, service, settings::Splitter::of).splits;
        if definitions.len() != splits.len() {
            let none = HeaderChanges::default();
            if definitions.iter().any(|split| split.request_headers != none || split.response_headers != none)
            {
                self.output
                    .warn(format!("{service}: changes of headers in nested splitters are not supported"));
            }
            definitions = vec![Split::default(); splits.len()];
        }
        let is_healthy = |split: &ChainSplit| !self.destinations[&*split.next].groups.is_empty();
        let has_healthy = splits.iter().any(|split| split.weight > 0 && is_healthy(split));
        let mut clusters = Vec::new();
        for (split, definition) in splits.iter().zip(definitions).filter(|(split, _)| split.weight > 0) {
            let name = self.destinations[&*split.next].cluster.clone();
            if has_healthy && !is_healthy(split) {
                self.output
                    .warn(format!("{name} has no healthy instance, so the other subsets get its share"));
                continue;
            }
            clusters.push(ClusterWeight {
                name,
                weight: Some(split.weight),
                request_headers_to_add: route::added_headers(&definition.request_headers),
                request_headers_to_remove: definition.request_headers.remove,
                response_headers_to_add: route::added_headers(&definition.response_headers),
                response_headers_to_remove: definition.response_headers.remove,
            });
        }
        WeightedCluster { clusters }
    }

    /// Clusters and their endpoints. Envoy also gets those that no route uses now, so that a shift is one
    /// step.
    fn into_clusters(mut self, used: &BTreeSet<Name>) -> Snapshot {
        for destination in self.destinations.values() {
            let name = destination.cluster.as_str();
            let cluster = match self.key.client {
                ClientKind::Envoy => self.mesh_cluster(destination),
                ClientKind::Grpc if used.contains(name) => cluster::for_grpc(name, &self.key.settings),
                ClientKind::Grpc => continue,
            };
            let addresses = |weights: &BTreeMap<SocketAddr, u16>| {
                weights.iter().map(|(at, weight)| (address(&at.ip(), at.port()), *weight)).collect()
            };
            let mut groups: Vec<Vec<_>> = destination.groups.iter().map(addresses).collect();
            groups.resize(groups.len().max(1), Vec::new());
            let can_use_degraded = cluster::can_use_degraded(&destination.balancer.policy);
            let twin = self.passes_web_sockets().then(|| web_socket::cluster(&cluster));
            for cluster in [cluster].into_iter().chain(twin) {
                let name = &cluster.name;
                let endpoints =
                    Resource::new(name, &cluster::endpoints(name, groups.clone(), can_use_degraded));
                self.output.add(Resource::new(name, &cluster));
                self.output.add(Resource { is_empty: destination.groups.is_empty(), ..endpoints });
            }
        }
        self.output
    }

    fn mesh_cluster(&self, Destination { cluster, resolver, balancer, .. }: &Destination<'a>) -> Cluster {
        let services = self.targets(resolver).map(|target| &target.target.to.service);
        let ids: BTreeSet<_> = services.map(|service| self.config.domain.id_of(service)).collect();
        Cluster {
            connect_timeout: Some(millis(resolver.connect_timeout.0)),
            transport_socket: Some(tls::to_mesh(ids, &self.key.port, &self.config.tls)),
            ..cluster::for_envoy(cluster, &self.key.settings, &self.config.chain.protocol, &balancer.policy)
        }
    }
}

/// Address for calls to a named port of an instance. A proxy takes those for all ports at its own one.
fn socket_address(endpoint: &Endpoint, port_name: &str) -> Result<SocketAddr, &'static str> {
    let own = endpoint.instance.service.port;
    let details = &endpoint.instance.details;
    let (unnamed, ports) =
        details.proxy.as_ref().map_or((own, &details.ports), |proxy| (proxy.local_port, &proxy.local_ports));
    let port = match port_name {
        "" if unnamed != 0 => Some(unnamed),
        "" => ports.iter().find(|port| port.is_default).map(|port| port.port),
        name => ports.iter().find(|port| port.name.eq_ignore_ascii_case(name)).map(|port| port.port),
    };
    let port = port.ok_or("it doesn't have the port")?;
    let ip = ip_of(endpoint.address()).ok_or("host names are not supported; register an IP address")?;
    Ok((ip, if details.proxy.is_some() { own } else { port }).into())
}
