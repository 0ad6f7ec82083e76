//! Shares of a service's traffic, with the setting that decides them.

use std::fmt;

use spine_core::{
    Answer, ChainOf, ConfigKind, DiscoveryChain, OneConfigEntry, Query, Service, ServiceName, ServiceSummary,
    State, Topic,
    access::{Access, Need, Reader, Resource, Secrecy},
    stored::{ChainNode, ChainOptions, ChainPart, ChainTarget, ConfigKey, ServiceSplit, ServiceSubset},
};
pub use spine_proto::split::VersionShares;

use crate::View;

/// All traffic, in hundredths of a percent.
const WHOLE: u32 = 10_000;

/// Distribution of a service's traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Setting that decides it.
    pub source: ShareSource,
    /// Shares.
    pub shares: Vec<Share>,
    /// True if the service has routes. The shares then hold for the requests that no route takes.
    pub has_routes: bool,
}

/// Setting that decides the shares. Config entries come before the weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareSource {
    /// Config entry `service-splitter`.
    Split,
    /// Redirect or default subset of a `service-resolver`.
    Resolver,
    /// Present weights of the instances, by version.
    Weights,
}

impl ShareSource {
    /// Name of the source.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::Resolver => "resolver",
            Self::Weights => "weights",
        }
    }
}

/// Share of one version, subset or other service. It is displayed as `v1 80%`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// Version or subset, after `SERVICE/` if it is that of another service.
    pub target: String,
    /// Share in hundredths of a percent.
    pub hundredths: u32,
    /// Instances that get the share, if a discovery chain selects them in this datacenter.
    pub instances: Option<ChainTarget>,
}

impl Share {
    pub(crate) fn of_split(own: &str, split: &ServiceSplit) -> Self {
        Self { target: target_name(own, &split.to), hundredths: split.weight, instances: None }
    }
}

/// Name of a subset, after `SERVICE/` if it is that of another service than `own`.
pub(crate) fn target_name(own: &str, ServiceSubset { service, subset }: &ServiceSubset) -> String {
    let is_own = service.is_empty() || service.eq_ignore_ascii_case(own);
    match (is_own, subset.is_empty()) {
        (true, true) => own.to_owned(),
        (true, false) => subset.to_string(),
        (false, true) => service.to_string(),
        (false, false) => format!("{service}/{subset}"),
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.target, percent(self.hundredths))
    }
}

/// Hundredths of a percent as text, such as `80%` or `0.5%`.
pub fn percent(hundredths: u32) -> String {
    format!("{}%", f64::from(hundredths) / 100.0)
}

/// Discovery chain of a service. `None` if it doesn't compile, or the sender may not read it. No refusal is
/// logged.
pub fn chain(view: &View, datacenter: &str, service: &ServiceName) -> Option<DiscoveryChain> {
    if !view.would_allow(&Need::named(Access::Read, Resource::Service, service.as_str())) {
        return None;
    }
    let options = ChainOptions {
        service: service.as_str().into(),
        datacenter: datacenter.into(),
        ..ChainOptions::default()
    };
    view.ask(&ChainOf(options)).ok()?.value.chain.ok()
}

/// Shares of a service that the sender has read. `None` if no config entry decides them, and no instance has
/// a version or none gets traffic.
pub fn of(view: &View, datacenter: &str, service: &ServiceSummary) -> Option<Shares> {
    let name = service.name.as_str();
    let chain = chain(view, datacenter, &service.name)?;
    let target = |id: &str| match chain.nodes.get(id)? {
        ChainNode::Resolver(resolver) => chain.targets.get(&resolver.target),
        ChainNode::Router { .. } | ChainNode::Splitter { .. } => None,
    };
    let is_here = |it: &ChainTarget| *it.target.datacenter == *datacenter && it.target.peer.is_empty();
    let share = |it: &ChainTarget, weight| Share {
        instances: is_here(it).then(|| it.clone()),
        ..Share::of_split(name, &ServiceSplit { weight, to: it.target.to.clone() })
    };
    let routes = match chain.nodes.get(&chain.start)? {
        ChainNode::Router { routes, .. } => &routes[..],
        ChainNode::Splitter { .. } | ChainNode::Resolver(_) => &[],
    };
    // The last route of a chain takes all requests that the configured ones leave.
    let unrouted = routes.last().map_or(&chain.start, |route| &route.next);
    let has_routes = routes.len() > 1;

    if let ChainNode::Splitter { splits, .. } = chain.nodes.get(unrouted)? {
        let shares = splits.iter().filter_map(|split| Some(share(target(&split.next)?, split.weight)));
        return Some(Shares { source: ShareSource::Split, shares: shares.collect(), has_routes });
    }
    let only = target(unrouted)?;
    let to = &only.target.to;
    Some(if is_here(only) && to.service.eq_ignore_ascii_case(name) && to.subset.is_empty() {
        Shares { source: ShareSource::Weights, shares: by_weight(service)?, has_routes }
    } else {
        Shares { source: ShareSource::Resolver, shares: vec![share(only, WHOLE)], has_routes }
    })
}

/// Shares of a service's versions in lookups. There are none in a link's copy, and for a sender who may not read the
/// split. No refusal is logged.
pub fn of_versions(view: &View, service: &ServiceName) -> VersionShares {
    let need = Need::named(Access::Read, Resource::Service, service.as_str());
    if view.link().is_some() || !view.would_allow(&need) {
        return VersionShares::default();
    }
    view.ask(&SharesOfVersions(service)).map_or_default(|answer| answer.value)
}

/// Version and tags of an instance, by which a split finds it.
pub fn labels(service: &Service) -> impl Iterator<Item = &str> {
    service.tags.iter().chain(service.meta.get("version")).map(AsRef::as_ref)
}

/// Shares of a service's versions. It compiles no discovery chain, because each question of DNS asks it.
pub(crate) struct SharesOfVersions<'a>(pub(crate) &'a ServiceName);

impl Query for SharesOfVersions<'_> {
    type Value = VersionShares;

    fn ask(&self, state: &State) -> Answer<VersionShares> {
        let name = self.0.as_str();
        let entry = |kind| OneConfigEntry(ConfigKey::new(kind, name)).ask(state).value;
        let mut value = VersionShares::default();
        if let Some(splitter) = entry(ConfigKind::ServiceSplitter)
            && let Some(resolver) = entry(ConfigKind::ServiceResolver)
            && let (ChainPart::Splitter(splits), ChainPart::Resolver(resolver)) =
                (&splitter.content.part, &resolver.content.part)
        {
            value = VersionShares::of(splits.iter().map(|ServiceSplit { weight, to }| {
                let is_own = to.service.is_empty() || to.service.eq_ignore_ascii_case(name);
                let subset = if to.subset.is_empty() { &resolver.default_subset } else { &to.subset };
                (resolver.subsets.get(subset).filter(|_| is_own).map(|subset| &*subset.filter), *weight)
            }));
        }
        Answer { value, index: state.index(), interest: vec![Topic::ConfigEntries], is_restricted: false }
    }

    fn restrict(&self, shares: VersionShares, reader: &Reader<'_>) -> Result<VersionShares, Need> {
        OneConfigEntry(ConfigKey::new(ConfigKind::ServiceSplitter, self.0.as_str()))
            .restrict(None, reader)?;
        Ok(shares)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

fn by_weight(service: &ServiceSummary) -> Option<Vec<Share>> {
    let total: u64 = service.weights.values().sum();
    if total == 0 || service.weights.keys().all(Option::is_none) {
        return None;
    }
    let shares = service.weights.iter().map(|(version, weight)| {
        // Whole percents are enough, except that a small share mustn't look like none or all.
        let exact =
            (u64::from(WHOLE) * weight).div_ceil(total).min(u64::from(WHOLE) - u64::from(*weight < total));
        let rounded = if (100..=9_900).contains(&exact) { (exact + 50) / 100 * 100 } else { exact };
        Share {
            target: version.as_deref().unwrap_or("no version").to_owned(),
            hundredths: u32::try_from(rounded).unwrap_or(WHOLE),
            instances: None,
        }
    });
    Some(shares.collect())
}
