//! Resources for calling one service: a cluster with endpoints for each resolver of its discovery chain, and
//! routes to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use spine_core::{
    Interest,
    stored::{
        ChainNode, ChainResolver, ChainSplit, ConfigEntry, ConfigKey, ConfigKind, DiscoveryChain, StoredRow,
    },
};
use spine_model::config_entry::{Resolver, Split, Splitter, mesh::MeshTls};
pub(crate) use spine_registry::reach::Instances;
use spine_registry::{
    mesh::settings::{self, HeaderChanges, LoadBalancer, UpstreamSettings},
    reach::{Calls, Division, Group, Selection},
};

use super::{
    cluster,
    common::{address, duration, millis, resource_name, with_part},
    route,
    tls::{self, TrustDomain},
    web_socket,
};
use crate::{
    envoy::{Cluster, ClusterWeight, Route, RouteAction, WeightedCluster},
    resource::{Name, Resource, Snapshot},
    stream::ClientKind,
};

/// Subset in the name of the cluster with the versions that a split doesn't name.
const UNNAMED_VERSIONS: &str = "*";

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
        let calls =
            Calls { chain: &config.chain, instances, datacenter: &config.domain.datacenter, port: &key.port };
        let mut builder =
            Builder { key, config, calls, destinations: BTreeMap::new(), output: Snapshot::default() };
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
            clusters: builder.into_clusters(&routes, &resource.clusters),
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
    calls: Calls<'a>,
    /// Resolvers by the ids of their nodes, and the versions that a split doesn't name by the id of the splitter.
    destinations: BTreeMap<&'a str, Destination<'a>>,
    output: Snapshot,
}

/// Resolver with the instances that it chooses.
struct Destination<'a> {
    cluster: String,
    resolver: &'a ChainResolver,
    balancer: LoadBalancer,
    selection: Selection,
}

impl<'a> Builder<'a> {
    fn settings<S: Default>(&self, kind: ConfigKind, service: &str, parse: fn(&ConfigEntry) -> S) -> S {
        let row = self.config.entries.get(&ConfigKey::new(kind, service));
        row.map_or_default(|row| parse(&row.content))
    }

    fn passes_web_sockets(&self) -> bool {
        self.key.client == ClientKind::Envoy && &*self.config.chain.protocol == "http"
    }

    fn resolve(&mut self, resolver: &'a ChainResolver) -> Destination<'a> {
        let first = &self.config.chain.targets[&resolver.target];
        let to = &first.target.to;
        let mut selection = self.calls.select(resolver);
        for problem in std::mem::take(&mut selection.problems) {
            self.output.warn(problem);
        }
        // Only Envoy goes on to the failover by itself, when it has ejected the others.
        if self.key.client == ClientKind::Grpc {
            selection.groups.truncate(1);
        }
        Destination {
            cluster: with_part(
                &resource_name(&to.service, &to.subset, &self.key.port),
                '/',
                self.calls.remote_place(first),
            ),
            resolver,
            balancer: self.settings(ConfigKind::ServiceResolver, &to.service, Resolver::of).load_balancer,
            selection,
        }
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
            ChainNode::Splitter { service, splits } => {
                (&*splits[0].next, Some(self.shares(node, service, splits)))
            }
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
    fn shares(&mut self, node: &'a str, service: &str, splits: &'a [ChainSplit]) -> WeightedCluster {
        let successors = self.calls.successors(service, splits);
        let selection_of = |split: &ChainSplit| &self.destinations[&*split.next].selection;
        let division = Division::of(splits, selection_of, successors.as_ref());
        // Their cluster exists beforehand. A route would have to wait for a new one, and calls would fail meanwhile.
        if let Some(group) = successors {
            self.add_successors(node, service, &splits[0], group);
        }
        let has_healthy = match division {
            Division::Shares => true,
            Division::Successors => {
                self.output.warn(format!(
                    "{service}: no version with a share is registered, so the others get the calls"
                ));
                let name = self.destinations[node].cluster.clone();
                return WeightedCluster {
                    clusters: vec![ClusterWeight { name, weight: Some(1), ..Default::default() }],
                };
            }
            Division::Nobody => false,
        };
        let mut definitions = self.settings(ConfigKind::ServiceSplitter, service, Splitter::of).splits;
        if definitions.len() != splits.len() {
            let changes = definitions.iter().flat_map(|it| [&it.request_headers, &it.response_headers]);
            if changes.flatten().any(|changes| *changes != HeaderChanges::default()) {
                self.output
                    .warn(format!("{service}: changes of headers in nested splitters are not supported"));
            }
            definitions = vec![Split::default(); splits.len()];
        }
        let is_healthy = |split: &ChainSplit| !self.destinations[&*split.next].selection.groups.is_empty();
        let mut clusters = Vec::new();
        for (split, definition) in splits.iter().zip(definitions).filter(|(split, _)| split.weight > 0) {
            let name = self.destinations[&*split.next].cluster.clone();
            if has_healthy && !is_healthy(split) {
                self.output
                    .warn(format!("{name} has no healthy instance, so the other subsets get its share"));
                continue;
            }
            let request = definition.request_headers.unwrap_or_default();
            let response = definition.response_headers.unwrap_or_default();
            clusters.push(ClusterWeight {
                name,
                weight: Some(split.weight),
                request_headers_to_add: route::added_headers(&request),
                request_headers_to_remove: request.remove,
                response_headers_to_add: route::added_headers(&response),
                response_headers_to_remove: response.remove,
            });
        }
        WeightedCluster { clusters }
    }

    /// Adds the destination for the versions that a splitter doesn't name, with the settings of one of its shares.
    fn add_successors(&mut self, node: &'a str, service: &str, share: &ChainSplit, group: Group) {
        let Destination { resolver, balancer, .. } = &self.destinations[&*share.next];
        let groups = Vec::from_iter((!group.is_empty()).then_some(group));
        let destination = Destination {
            cluster: resource_name(service, UNNAMED_VERSIONS, &self.key.port),
            resolver,
            balancer: balancer.clone(),
            selection: Selection { groups, ..Selection::default() },
        };
        self.destinations.insert(node, destination);
    }

    /// Clusters and their endpoints. Envoy also gets those that no route uses now, so that a shift is one
    /// step.
    fn into_clusters(mut self, routes: &[Route], used: &BTreeSet<Name>) -> Snapshot {
        let limits =
            routes.iter().filter_map(|it| it.route.as_ref()).flat_map(|it| [it.timeout, it.idle_timeout]);
        let has_timeout = { limits }.any(|limit| limit.is_some_and(|limit| limit != millis(0u64)));
        for destination in self.destinations.values() {
            let name = destination.cluster.as_str();
            let cluster = match self.key.client {
                ClientKind::Envoy if has_timeout => {
                    cluster::never_empty(self.mesh_cluster(destination), &self.key.settings)
                }
                ClientKind::Envoy => self.mesh_cluster(destination),
                ClientKind::Grpc if used.contains(name) => cluster::for_grpc(name, &self.key.settings),
                ClientKind::Grpc => continue,
            };
            let addresses = |weights: &Group| {
                weights.iter().map(|(at, weight)| (address(&at.ip(), at.port()), *weight)).collect()
            };
            let mut groups: Vec<Vec<_>> = destination.selection.groups.iter().map(addresses).collect();
            groups.resize(groups.len().max(1), Vec::new());
            let can_use_degraded = cluster::can_use_degraded(&destination.balancer.policy);
            let twin = self.passes_web_sockets().then(|| web_socket::cluster(&cluster));
            for cluster in [cluster].into_iter().chain(twin) {
                let name = &cluster.name;
                let endpoints =
                    Resource::new(name, &cluster::endpoints(name, groups.clone(), can_use_degraded));
                self.output.add(Resource::new(name, &cluster));
                self.output.add(Resource { is_empty: destination.selection.groups.is_empty(), ..endpoints });
            }
        }
        self.output
    }

    fn mesh_cluster(&self, Destination { cluster, resolver, balancer, .. }: &Destination<'a>) -> Cluster {
        let services = self.calls.targets(resolver).map(|target| &target.target.to.service);
        let ids: BTreeSet<_> = services.map(|service| self.config.domain.id_of(service)).collect();
        Cluster {
            connect_timeout: Some(millis(resolver.connect_timeout.0)),
            transport_socket: Some(tls::to_mesh(ids, &self.key.port, &self.config.tls)),
            ..cluster::for_envoy(cluster, &self.key.settings, &self.config.chain.protocol, &balancer.policy)
        }
    }
}
