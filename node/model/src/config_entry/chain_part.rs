//! Resolvers and splitters, converted to the part of an entry from which discovery chains are compiled.

use std::{collections::BTreeMap, sync::Arc};

use serde::Deserialize;
use spine_core::stored::{
    ChainPart, ServiceResolver, ServiceSplit, ServiceSubset, ServiceTarget, SubsetDefinition,
};

use super::{
    Error,
    check::Check,
    settings::{HeaderChanges, LoadBalancer},
};
use crate::{
    duration::GoDuration,
    filter::{ENDPOINT, Filter},
    limits,
};

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ResolverBody {
    default_subset: Arc<str>,
    subsets: BTreeMap<Arc<str>, SubsetBody>,
    redirect: Option<TargetBody>,
    failover: BTreeMap<Arc<str>, FailoverBody>,
    connect_timeout: GoDuration,
    request_timeout: GoDuration,
    load_balancer: LoadBalancer,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct SubsetBody {
    filter: Arc<str>,
    only_passing: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TargetBody {
    service: Arc<str>,
    service_subset: Arc<str>,
    datacenter: Arc<str>,
    peer: Arc<str>,
    sameness_group: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct FailoverBody {
    service: Arc<str>,
    service_subset: Arc<str>,
    datacenters: Vec<Arc<str>>,
    targets: Vec<TargetBody>,
    sameness_group: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct SplitterBody {
    splits: Vec<SplitBody>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct SplitBody {
    weight: f64,
    service: Arc<str>,
    service_subset: Arc<str>,
    request_headers: HeaderChanges,
    response_headers: HeaderChanges,
}

pub(super) fn resolver(body: ResolverBody) -> Result<ChainPart, Error> {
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
    for (name, SubsetBody { filter, only_passing }) in body.subsets {
        if !filter.is_empty() {
            Filter::compile(&filter, &ENDPOINT).map_err(|error| {
                Error::invalid(format!("Filter for subset {name:?} is not a valid expression: {error}"))
            })?;
        }
        resolver.subsets.insert(name, SubsetDefinition { filter, only_passing });
    }
    resolver.default_subset = body.default_subset;
    resolver.redirect = body.redirect.map(target).transpose()?;
    for (subset, failover) in body.failover {
        resolver.failover.insert(subset, targets(failover)?);
    }
    resolver.connect_timeout = body.connect_timeout.ttl();
    resolver.request_timeout = body.request_timeout.ttl();
    body.load_balancer.check().map_err(Error::Invalid)?;
    Ok(ChainPart::Resolver(resolver))
}

fn target(body: TargetBody) -> Result<ServiceTarget, Error> {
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
fn targets(body: FailoverBody) -> Result<Vec<ServiceTarget>, Error> {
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

pub(super) fn splitter(body: SplitterBody) -> Result<ChainPart, Error> {
    let splits = body.splits.into_iter().map(|split| {
        split
            .request_headers
            .check()
            .and_then(|()| split.response_headers.check())
            .map_err(Error::Invalid)?;
        Ok(ServiceSplit {
            weight: hundredths(split.weight)?,
            to: ServiceSubset { service: split.service, subset: split.service_subset },
        })
    });
    splits.collect::<Result<_, Error>>().map(ChainPart::Splitter)
}

/// Converts a share in percent to hundredths of a percent.
fn hundredths(percent: f64) -> Result<u32, Error> {
    let hundredths = (percent * 100.0).round();
    if !(0.0..=10_000.0).contains(&hundredths) {
        return Err(Error::invalid(format!("Weight {percent} must be between 0 and 100")));
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked above")]
    Ok(hundredths as u32)
}
