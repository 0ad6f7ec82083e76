//! Callers and upstreams of a service, found in the upstreams of proxies and in intentions.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::{
    Answer, DiscoveryChain, Endpoint, ReadableCallers, ReadableDestinations, RegisteredCallers, ServiceName,
    access::{Access, Need, Resource},
    mesh::ANY_SERVICE,
    stored::{ChainNode, ServiceTarget},
};
use spine_registry::shares;

use crate::{
    limits,
    pages::intentions::{Decision, Destination},
    visit::Visit,
};

/// Neighbours on each side. One more row of the table is for all other services.
const NEIGHBOURS_MAX: usize = limits::UI_ROWS_MAX - 1;

/// Callers or upstreams. Those that a proxy really calls come first, and among them the denied ones.
pub(crate) struct Neighbours {
    pub(crate) calls: Vec<Call>,
    /// True if there are more than [`NEIGHBOURS_MAX`].
    pub(crate) is_cut: bool,
    /// True if some may be missing, because the visitor may not read them.
    pub(crate) is_restricted: bool,
}

/// Calls between a service and one neighbour.
pub(crate) struct Call {
    /// Name of the neighbour in lower case. `None` for all services that aren't named.
    pub(crate) service: Option<ServiceName>,
    pub(crate) decision: Decision,
    /// Intention or default that decides, in words.
    pub(super) reason: String,
    /// True if a proxy has the upstream, false if only an intention names the call.
    pub(crate) is_configured: bool,
    /// Branches by which requests reach an upstream, unless they all go straight to it.
    pub(super) shares: Vec<String>,
}

/// Services that call a service or that an intention names, and last the decision about all others.
pub(crate) fn callers(visit: &Visit, name: &ServiceName) -> Neighbours {
    let query = ReadableCallers(RegisteredCallers { service: name.clone(), limit: NEIGHBOURS_MAX + 1 });
    let (configured, is_restricted) = match visit.view.ask(&query) {
        Ok(answer) => (answer.value, answer.is_restricted),
        Err(_) => (BTreeSet::new(), true),
    };
    let intentions = Destination::read(visit, name);
    let call = |service: Option<&ServiceName>| {
        let (decision, reason) = intentions.decide(service.map_or(ANY_SERVICE, ServiceName::as_str));
        let is_configured = service.is_some_and(|service| configured.contains(service));
        Call { service: service.cloned(), decision, reason, is_configured, shares: Vec::new() }
    };
    let mut callers =
        Neighbours::of(&configured, intentions.sources().into_iter(), |service| call(Some(service)));
    callers.calls.push(call(None));
    Neighbours { is_restricted, ..callers }
}

/// Services that the proxies of a service call, and those for which an intention names it as the source.
pub(super) fn upstreams(visit: &Visit, name: &ServiceName, proxies: &Answer<Vec<Endpoint>>) -> Neighbours {
    let settings = proxies.value.iter().filter_map(|endpoint| endpoint.instance.details.proxy.as_ref());
    let asked: BTreeSet<_> = settings.flat_map(|proxy| &proxy.upstreams).map(|it| &*it.service).collect();
    // Intentions hold for the service at which a request arrives, which may not be the one that was asked for.
    let mut reached = BTreeMap::<_, Vec<_>>::new();
    for upstream in asked.iter().take(NEIGHBOURS_MAX + 1).filter_map(|name| folded(name)) {
        for (service, share) in targets(visit, &upstream) {
            reached.entry(service).or_default().extend(share);
        }
    }
    let is_readable = visit.view.would_allow(&Need::named(Access::Read, Resource::Intention, name.as_str()));
    let named = is_readable.then(|| visit.view.ask(&ReadableDestinations(name.clone())).ok()).flatten();
    let destinations = named.iter().flat_map(|answer| &answer.value).map(ServiceName::as_str);
    let configured = reached.keys().cloned().collect();
    let upstreams = Neighbours::of(&configured, destinations, |service| {
        let (decision, reason) = Destination::read(visit, service).decide(name.as_str());
        let shares = reached.get(service);
        Call {
            service: Some(service.clone()),
            decision,
            reason,
            is_configured: shares.is_some(),
            shares: shares.cloned().unwrap_or_default(),
        }
    });
    Neighbours {
        is_cut: upstreams.is_cut || asked.len() > NEIGHBOURS_MAX,
        is_restricted: proxies.is_restricted || named.is_none_or(|answer| answer.is_restricted),
        ..upstreams
    }
}

impl Neighbours {
    fn of<'a>(
        configured: &BTreeSet<ServiceName>,
        named: impl Iterator<Item = &'a str>,
        call: impl Fn(&ServiceName) -> Call,
    ) -> Self {
        let named: BTreeSet<_> = named.filter(|name| *name != ANY_SERVICE).filter_map(folded).collect();
        let mut all = configured.iter().chain(named.difference(configured));
        let mut calls: Vec<_> = all.by_ref().take(NEIGHBOURS_MAX).map(call).collect();
        calls.sort_by_key(|call| (!call.is_configured, call.decision));
        Self { calls, is_cut: all.next().is_some(), is_restricted: false }
    }
}

/// Services at which the requests for a service arrive, each with its branch in words, such as `v2 20%`.
/// There are no words if all requests go straight to the service.
pub(super) fn targets(visit: &Visit, name: &ServiceName) -> Vec<(ServiceName, Option<String>)> {
    let Some(chain) = shares::chain(&visit.view, &visit.status.datacenter, name) else {
        return vec![(name.folded(), None)];
    };
    let mut branches = Vec::new();
    follow(&chain, &chain.start, &ChainBranch::default(), &mut branches);
    let described = branches.into_iter().filter_map(|(target, branch)| {
        let service = folded(&target.to.service)?;
        let words = branch.describe(&target.to.subset, (service != name.folded()).then_some(name));
        Some((service, words))
    });
    described.collect()
}

/// Part of a service's requests that takes one branch of its chain.
#[derive(Clone, Default)]
struct ChainBranch {
    /// Choice of a router in words.
    route: Option<&'static str>,
    /// Share in hundredths of a percent, behind a splitter.
    weight: Option<u32>,
    is_failover: bool,
}

impl ChainBranch {
    /// `asked` is the service that was called, if the branch ends at another one.
    fn describe(&self, subset: &str, asked: Option<&ServiceName>) -> Option<String> {
        let words = [
            (!subset.is_empty()).then(|| subset.to_owned()),
            self.weight.map(shares::percent),
            asked.map(|asked| format!("{} {asked}", if self.weight.is_some() { "of" } else { "for" })),
            self.route.map(str::to_owned),
            self.is_failover.then(|| "on failover".to_owned()),
        ];
        Some(words.into_iter().flatten().collect::<Vec<_>>().join(" ")).filter(|words| !words.is_empty())
    }
}

/// Collects the targets behind a node. A router leads to splitters, and those to resolvers, so it recurses
/// at most twice.
fn follow<'a>(
    chain: &'a DiscoveryChain,
    id: &str,
    branch: &ChainBranch,
    found: &mut Vec<(&'a ServiceTarget, ChainBranch)>,
) {
    if found.len() > NEIGHBOURS_MAX {
        return;
    }
    match chain.nodes.get(id) {
        Some(ChainNode::Router { routes, .. }) => {
            // The last route, which matches everything, is the usual one, so it comes first.
            for route in routes.iter().rev() {
                let words = if route.definition.is_some() { "by a route" } else { "without a route" };
                follow(chain, &route.next, &ChainBranch { route: Some(words), ..*branch }, found);
            }
        }
        Some(ChainNode::Splitter { splits, .. }) => {
            for split in splits {
                follow(chain, &split.next, &ChainBranch { weight: Some(split.weight), ..*branch }, found);
            }
        }
        Some(ChainNode::Resolver(resolver)) => {
            let failover = ChainBranch { is_failover: true, ..ChainBranch::default() };
            let replacements = resolver.failover.iter().take(NEIGHBOURS_MAX).map(|id| (id, &failover));
            for (id, branch) in [(&resolver.target, branch)].into_iter().chain(replacements) {
                found.extend(chain.targets.get(id).map(|target| (&target.target, branch.clone())));
            }
        }
        None => {}
    }
}

fn folded(name: &str) -> Option<ServiceName> {
    Some(ServiceName::parse(name).ok()?.folded())
}
