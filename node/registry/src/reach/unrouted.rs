//! Follows the calls to a service that no route of its router takes, as the proxies do. Views show these.

use std::collections::BTreeMap;

use spine_core::{
    Endpoint, MeshEndpoints, OneConfigEntry, Query, ServiceHealth, ServiceName,
    stored::{ChainNode, ChainResolver, ConfigKey, ConfigKind, DiscoveryChain, ServiceSubset},
};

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

/// End of the calls that no route takes.
pub(super) enum Arrival {
    /// The instances that the config entries name, or their failover.
    AsConfigured,
    /// The versions that the split doesn't name.
    Successors,
    /// No instance.
    Nowhere(DeadEnd),
}

/// Part of a discovery chain that leads to no healthy instance.
pub(super) struct DeadEnd {
    /// Splitter or resolver.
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
    let start = match chain.nodes.get(&chain.start)? {
        ChainNode::Router { routes, .. } => &routes.last()?.next,
        ChainNode::Splitter { .. } | ChainNode::Resolver(_) => &chain.start,
    };
    match chain.nodes.get(start)? {
        ChainNode::Splitter { service, splits } => {
            let mut shares = BTreeMap::new();
            for split in splits.iter().filter(|split| split.weight > 0) {
                let resolver = calls.resolver_of(split)?;
                shares.insert(&split.next, (resolver, calls.select(resolver)));
            }
            let entry = whole(view, &OneConfigEntry(ConfigKey::new(ConfigKind::ServiceSplitter, service)))?;
            let successors = entry.and_then(|row| calls.successors(&row.content, splits));
            Some(match Division::of(splits, |split| &shares[&split.next].1, successors.as_ref()) {
                Division::Shares => Arrival::AsConfigured,
                Division::Successors => Arrival::Successors,
                Division::Nobody => {
                    Arrival::Nowhere(DeadEnd::of(calls, ConfigKind::ServiceSplitter, shares.into_values()))
                }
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
