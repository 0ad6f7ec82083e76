//! Calls for which gateways and registered proxies are configured, and those that intentions deny.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::{
    CalledServices, ConfigEntriesOfKind, ConfigKind, DeniedCallers, ServiceName,
    access::{Access, Need, Resource},
    mesh::ANY_SERVICE,
    stored::{ChainNode, DiscoveryChain},
};
use spine_model::config_entry::{gateway::Gateway, permissions};

use crate::{View, shares};

/// Config entries that may lead a service's calls past some of its instances, or to another service.
pub(super) const STEERING: [ConfigKind; 3] =
    [ConfigKind::ServiceSplitter, ConfigKind::ServiceResolver, ConfigKind::ServiceRouter];

/// Calls that the sender of a view may read. All names are in lower case.
#[derive(Clone, Debug, Default)]
pub struct ConfiguredCalls {
    /// Callers by the service that they ask for.
    pub callers: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// Callers that are gateways.
    pub gateways: BTreeSet<ServiceName>,
    /// Services with a splitter, a resolver or a router.
    pub(super) steered: BTreeSet<ServiceName>,
}

/// Call from one service to another, by their names in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call {
    /// Service at which it arrives.
    pub service: ServiceName,
    /// Service or gateway that makes it.
    pub caller: ServiceName,
}

impl ConfiguredCalls {
    /// Reads the upstreams of all proxies, and the routes of all gateways. The state doesn't know whether one runs.
    pub fn read(view: &View) -> Self {
        let entries = |kind| view.ask(&ConfigEntriesOfKind(kind)).map_or_default(|rows| rows.value);
        let mut calls = Self {
            callers: view.ask(&CalledServices).map_or_default(|answer| answer.value),
            gateways: BTreeSet::new(),
            steered: STEERING
                .into_iter()
                .flat_map(entries)
                .filter_map(|row| folded(&row.content.name))
                .collect(),
        };
        for row in entries(ConfigKind::IngressGateway) {
            let Some(gateway) = folded(&row.content.name) else { continue };
            let listeners = Gateway::of(&row.content).into_iter().flat_map(|it| it.listeners);
            // A wildcard routes to the services that allow the gateway.
            let routes = listeners.flat_map(|it| it.services).filter(|route| route.name != ANY_SERVICE);
            for service in routes.filter_map(|route| folded(&route.name)) {
                if view.would_allow(&read_need(&service)) {
                    calls.callers.entry(service).or_default().insert(gateway.clone());
                }
            }
            calls.gateways.insert(gateway);
        }
        calls
    }

    /// Calls that the intentions deny, whatever their requests are.
    pub fn denied(&self, view: &View, datacenter: &str) -> BTreeSet<Call> {
        // Intentions hold for the service at which a call arrives.
        let mut arriving = BTreeMap::<_, BTreeSet<_>>::new();
        for (asked, callers) in &self.callers {
            let chain =
                self.steered.contains(asked).then(|| shares::chain(view, datacenter, asked)).flatten();
            for service in chain.map_or_else(|| vec![asked.clone()], |chain| receivers(&chain, datacenter)) {
                arriving.entry(service).or_default().extend(callers.iter().cloned());
            }
        }
        let mut denied = BTreeSet::new();
        // Each refused query is counted and logged.
        for (service, callers) in
            arriving.into_iter().filter(|(service, _)| view.has_right(&read_need(service)))
        {
            let with_permissions = |entry: &_| permissions::by_source(entry).into_keys().collect();
            let answer = view.ask(&DeniedCallers { service: service.clone(), callers, with_permissions });
            let callers = answer.map_or_default(|answer| answer.value);
            denied.extend(callers.into_iter().map(|caller| Call { service: service.clone(), caller }));
        }
        denied
    }
}

/// Services of this cluster that get calls by a chain while nothing fails over.
fn receivers(chain: &DiscoveryChain, datacenter: &str) -> Vec<ServiceName> {
    let (mut found, mut unvisited, mut visited) = (Vec::new(), vec![&chain.start], BTreeSet::new());
    while let Some(id) = unvisited.pop() {
        match chain.nodes.get(id).filter(|_| visited.insert(id)) {
            Some(ChainNode::Router { routes, .. }) => {
                unvisited.extend(routes.iter().map(|route| &route.next));
            }
            Some(ChainNode::Splitter { splits, .. }) => {
                unvisited.extend(splits.iter().filter(|split| split.weight > 0).map(|split| &split.next));
            }
            Some(ChainNode::Resolver(resolver)) => {
                let target = &chain.targets[&resolver.target].target;
                let is_here = *target.datacenter == *datacenter && target.peer.is_empty();
                found.extend(folded(&target.to.service).filter(|_| is_here));
            }
            None => {}
        }
    }
    found
}

fn read_need(service: &ServiceName) -> Need {
    Need::named(Access::Read, Resource::Service, service.as_str())
}

fn folded(name: &str) -> Option<ServiceName> {
    Some(ServiceName::parse(name).ok()?.folded())
}
