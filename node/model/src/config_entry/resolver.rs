//! Entry `service-resolver`.

use std::{collections::BTreeMap, sync::Arc};

use serde::Deserialize;
use spine_core::stored::{
    ChainPart, ConfigEntry, ServiceResolver, ServiceSubset, ServiceTarget, SubsetDefinition,
};

use super::{Check, Error, Fields, dormant, edit, settings::LoadBalancer};
use crate::{
    duration::GoDuration,
    filter::{ENDPOINT, Filter},
    limits,
};

edit::objects! {
    /// Instances that stand for a service.
    pub struct Resolver of ServiceResolver {
        /// Subsets by name.
        subsets: BTreeMap<String, Subset> = "Subsets",
        [read only]
        /// Subset for the calls that name none. Empty for all instances.
        default_subset: String = "DefaultSubset",
        /// Target that gets all calls instead.
        redirect: Option<Target> = "Redirect",
        /// Targets for a subset without healthy instances, by its name or `*`.
        failover: BTreeMap<Arc<str>, Failover> = "Failover",
        /// Time limit for new connections.
        connect_timeout: GoDuration = "ConnectTimeout",
        /// Time limit for a request.
        request_timeout: GoDuration = "RequestTimeout",
        /// Choice among the instances.
        load_balancer: LoadBalancer = "LoadBalancer",
    }

    /// Subset of a service's instances.
    pub struct Subset {
        /// Filter expression. Empty for all.
        filter: String = "Filter",
        [read only]
        /// True if instances with a warning are left out.
        only_passing: bool = "OnlyPassing",
    }
}

/// Target of a redirect or a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Target {
    service: Arc<str>,
    service_subset: Arc<str>,
    datacenter: Arc<str>,
    peer: Arc<str>,
    sameness_group: String,
}

/// Failover of one subset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Failover {
    service: Arc<str>,
    service_subset: Arc<str>,
    datacenters: Vec<Arc<str>>,
    targets: Vec<Target>,
    sameness_group: String,
}

impl Resolver {
    /// Reads a stored entry for the proxies, without its dormant fields.
    pub fn of(entry: &ConfigEntry) -> Self {
        dormant::read::<Fields>(entry).unwrap_or_default().into()
    }
}

/// Checks a resolver, and returns the part from which discovery chains are compiled.
pub(super) fn chain_part(body: Resolver) -> Result<ChainPart, Error> {
    for (name, duration) in
        [("ConnectTimeout", body.connect_timeout), ("RequestTimeout", body.request_timeout)]
    {
        if duration < GoDuration(0) {
            return Err(Error::invalid(format!("Bad {name} '{duration}', must be >= 0")));
        }
    }
    // Each regular expression follows this word, so they are counted before any is compiled.
    let regexes = body.subsets.values().map(|subset| subset.filter.matches("matches").count());
    if regexes.sum::<usize>() > limits::SUBSET_REGEXES_MAX {
        return Err(Error::invalid(format!(
            "The filters of all subsets have the word 'matches' more than {} times",
            limits::SUBSET_REGEXES_MAX
        )));
    }
    let mut resolver = ServiceResolver::default();
    for (name, Subset { filter, only_passing, .. }) in body.subsets {
        if !filter.is_empty() {
            Filter::compile(&filter, &ENDPOINT).map_err(|error| {
                Error::invalid(format!("Filter for subset {name:?} is not a valid expression: {error}"))
            })?;
        }
        resolver.subsets.insert(name.into(), SubsetDefinition { filter: filter.into(), only_passing });
    }
    resolver.default_subset = body.default_subset.into();
    resolver.redirect = body.redirect.map(target).transpose()?;
    for (subset, failover) in body.failover {
        resolver.failover.insert(subset, targets(failover)?);
    }
    resolver.connect_timeout = body.connect_timeout.ttl();
    resolver.request_timeout = body.request_timeout.ttl();
    body.load_balancer.check().map_err(Error::Invalid)?;
    Ok(ChainPart::Resolver(resolver))
}

fn target(body: Target) -> Result<ServiceTarget, Error> {
    check_sameness_group(&body.sameness_group)?;
    Ok(ServiceTarget {
        to: ServiceSubset { service: body.service, subset: body.service_subset },
        datacenter: body.datacenter,
        peer: body.peer,
    })
}

fn check_sameness_group(group: &str) -> Result<(), Error> {
    if group.is_empty() { Ok(()) } else { Err(Error::unsupported("sameness groups")) }
}

/// Targets of a failover, which has a list of them, or one service in several data centres.
fn targets(body: Failover) -> Result<Vec<ServiceTarget>, Error> {
    check_sameness_group(&body.sameness_group)?;
    if !body.targets.is_empty() {
        return body.targets.into_iter().map(target).collect();
    }
    let to = ServiceSubset { service: body.service, subset: body.service_subset };
    let in_datacenter = |datacenter| ServiceTarget { to: to.clone(), datacenter, peer: "".into() };
    if body.datacenters.is_empty() && to != ServiceSubset::default() {
        return Ok(vec![in_datacenter("".into())]);
    }
    Ok(body.datacenters.into_iter().map(in_datacenter).collect())
}
