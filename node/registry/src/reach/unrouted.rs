//! Follows a service's calls as the proxies do. Views show the calls that no route with a condition takes.

use std::collections::BTreeMap;

use spine_core::{
    Endpoint, MeshEndpoints, OneConfigEntry, Query, ServiceHealth, ServiceName,
    stored::{ChainNode, ChainResolver, ChainRoute, ConfigKey, ConfigKind, DiscoveryChain, ServiceSubset},
};
use spine_model::config_entry::settings::{self, HttpMatch};

use super::{Calls, Division, Instances, Selection};
use crate::View;

/// Kind of xDS client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum XdsClient {
    /// Calls the sidecars of a service.
    Envoy,
    /// Calls its instances.
    Grpc,
}

/// End of these calls.
pub(super) enum Arrival {
    /// The instances that the config entries name, or their failover.
    AsConfigured,
    /// The other shares of a split, because these have no healthy instance.
    OtherShares(DeadEnd),
    /// The versions that the split doesn't name, because its shares have no instance.
    Successors(DeadEnd),
    /// No instance.
    Nowhere(DeadEnd),
}

/// Part of a discovery chain that leads to no healthy instance.
pub(super) struct DeadEnd {
    /// Kind of the config entry that sends the calls there.
    pub(super) kind: ConfigKind,
    /// Subsets or services to which it sends the calls.
    pub(super) targets: Vec<ServiceSubset>,
    /// False if none of these has a registered instance.
    pub(super) has_registered: bool,
    /// Reason for which a healthy instance or a whole target is left out.
    pub(super) problem: Option<String>,
}

impl XdsClient {
    /// Rows of a service that such a client calls.
    pub(super) fn rows(self, view: &View, service: ServiceName) -> Option<Vec<Endpoint>> {
        match self {
            Self::Envoy => whole(view, &MeshEndpoints(service)),
            Self::Grpc => whole(view, &ServiceHealth(service)),
        }
    }
}

/// Result of a query, unless a part of it is hidden from the sender. That part may have the instance that serves.
pub(super) fn whole<Q: Query>(view: &View, query: &Q) -> Option<Q::Value> {
    view.ask(query).ok().filter(|answer| !answer.is_restricted).map(|answer| answer.value)
}

/// Follows a chain. `None` if the sender may not read all that decides.
pub(super) fn follow(
    view: &View,
    datacenter: &str,
    chain: &DiscoveryChain,
    client: XdsClient,
) -> Option<Arrival> {
    let mut instances = Instances::new();
    for service in chain.targets.values().map(|target| &target.target.to.service) {
        if !instances.contains_key(service) {
            instances.insert(service.clone(), client.rows(view, ServiceName::parse(service).ok()?)?);
        }
    }
    let calls = Calls { chain, instances: &instances, datacenter, port: "" };
    let route = match chain.nodes.get(&chain.start)? {
        ChainNode::Router { service, routes } => Some(route_for_all(view, service, routes)?),
        ChainNode::Splitter { .. } | ChainNode::Resolver(_) => None,
    };
    let arrival = arrival(calls, route.map_or(&chain.start, |route| &route.next))?;
    Some(match arrival {
        Arrival::Nowhere(end) if route.is_some_and(|route| route.definition.is_some()) => {
            Arrival::Nowhere(DeadEnd { kind: ConfigKind::ServiceRouter, ..end })
        }
        _ => arrival,
    })
}

/// First route that takes every call. A chain adds one after those of the config entry.
fn route_for_all<'a>(view: &View, service: &str, routes: &'a [ChainRoute]) -> Option<&'a ChainRoute> {
    let entry = whole(view, &OneConfigEntry(ConfigKey::new(ConfigKind::ServiceRouter, service)))??;
    let router = settings::Router::of(&entry.content);
    let takes_all = |route: &settings::Route| {
        let http = &route.condition.http;
        let others = HttpMatch { path_prefix: String::new(), case_insensitive: false, ..http.clone() };
        matches!(&*http.path_prefix, "" | "/") && others == HttpMatch::default()
    };
    routes.iter().find(|route| route.definition.is_none_or(|at| router.routes.get(at).is_some_and(takes_all)))
}

/// End of the calls that reach a splitter or a resolver.
fn arrival(calls: Calls<'_>, node: &str) -> Option<Arrival> {
    match calls.chain.nodes.get(node)? {
        ChainNode::Splitter { service, splits } => {
            let mut shares = BTreeMap::new();
            for split in splits.iter().filter(|split| split.weight > 0) {
                let resolver = calls.resolver_of(split)?;
                shares.insert(&split.next, (resolver, calls.select(resolver)));
            }
            let successors = calls.successors(service, splits);
            let division = Division::of(splits, |split| &shares[&split.next].1, successors.as_ref());
            let unserved = shares.into_values().filter(|(_, selection)| selection.groups.is_empty());
            let end = DeadEnd::of(calls, ConfigKind::ServiceSplitter, unserved);
            Some(match division {
                Division::Shares if end.targets.is_empty() => Arrival::AsConfigured,
                Division::Shares => Arrival::OtherShares(end),
                Division::Successors => Arrival::Successors(end),
                Division::Nobody => Arrival::Nowhere(end),
            })
        }
        ChainNode::Resolver(resolver) => {
            let selection = calls.select(resolver);
            Some(if selection.groups.is_empty() {
                Arrival::Nowhere(DeadEnd::of(calls, ConfigKind::ServiceResolver, [(resolver, selection)]))
            } else {
                Arrival::AsConfigured
            })
        }
        ChainNode::Router { .. } => None,
    }
}

impl DeadEnd {
    fn of<'a>(
        calls: Calls<'a>,
        kind: ConfigKind,
        resolvers: impl IntoIterator<Item = (&'a ChainResolver, Selection)>,
    ) -> Self {
        let mut end = Self { kind, targets: Vec::new(), has_registered: false, problem: None };
        for (resolver, selection) in resolvers {
            end.targets.extend(calls.targets(resolver).next().map(|it| it.target.to.clone()));
            end.has_registered |= selection.has_registered;
            end.problem = end.problem.or(selection.problems.into_iter().next());
        }
        end
    }
}
