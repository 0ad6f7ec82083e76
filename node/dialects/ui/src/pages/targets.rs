//! Targets of a service's shares: whether they have a healthy instance, and if not, why.

use spine_core::{Endpoint, MeshEndpoints, ServiceHealth, ServiceName, Status, stored::SubsetDefinition};
use spine_registry::{
    shares::{Share, ShareSource, Shares},
    status::InstanceWithSidecar,
};

use super::{parts::excerpt, topology::may_read_service};
use crate::{condition::Condition, visit::Visit};

/// Shares whose targets are searched for a healthy instance. Each costs the reading of a service.
pub(crate) const SHARES_CHECKED: usize = 8;
/// Instances on which the filter of a subset is tried.
const INSTANCES_FILTERED: usize = 500;

/// Test of the instances and sidecars that count. A drain leaves some out.
pub(crate) type Stays<'a> = &'a dyn Fn(&Endpoint) -> bool;

/// Answer to the question whether a target has a healthy instance.
#[derive(PartialEq, Eq)]
pub(crate) enum TargetHealth {
    Served,
    /// With the reason.
    Unserved(String),
    /// It is hidden from the visitor, or costly to find out.
    Unknown,
}

/// Health of each share that gets traffic by a split or a resolver.
pub(crate) fn of_shares<'a>(
    visit: &Visit,
    shares: &'a Shares,
    stays: Stays<'_>,
) -> Vec<(&'a Share, TargetHealth)> {
    let used =
        shares.shares.iter().filter(|share| share.hundredths > 0 && shares.source != ShareSource::Weights);
    let with_health = |(position, share): (usize, &'a Share)| match &share.instances {
        Some(it) if position < SHARES_CHECKED => {
            (share, of_subset(visit, &it.target.to.service, &it.subset, stays))
        }
        Some(_) | None => (share, TargetHealth::Unknown),
    };
    used.enumerate().map(with_health).collect()
}

/// True if no share has a healthy instance. As long as one has, the mesh gives it the requests of the others.
pub(crate) fn is_outage(shares: &[(&Share, TargetHealth)]) -> bool {
    !shares.is_empty() && shares.iter().all(|(_, health)| matches!(health, TargetHealth::Unserved(_)))
}

pub(crate) fn of_subset(
    visit: &Visit,
    service: &str,
    subset: &SubsetDefinition,
    stays: Stays<'_>,
) -> TargetHealth {
    let read = || {
        let name = ServiceName::parse(service).ok().filter(|name| may_read_service(visit, name))?;
        Some((visit.view.ask(&ServiceHealth(name.clone())).ok()?, visit.view.ask(&MeshEndpoints(name)).ok()?))
    };
    let Some((own, proxies)) = read() else { return TargetHealth::Unknown };
    let mut all = InstanceWithSidecar::or_proxies(&own.value, &proxies.value);
    all.retain(|instance| instance.are_both(stays));
    let worst = if subset.only_passing { Status::Passing } else { Status::Warning };
    // The mesh applies the filter to the sidecar.
    let is_in_subset = |wanted: &dyn Fn(&InstanceWithSidecar<'_>) -> bool| {
        matches_any(
            visit,
            subset,
            all.iter().filter(|it| wanted(it)).map(|it| it.sidecar.unwrap_or(it.endpoint)),
        )
    };
    match is_in_subset(&|it| it.status() <= worst) {
        Some(true) => return TargetHealth::Served,
        Some(false) if !own.is_restricted && !proxies.is_restricted => {}
        Some(false) | None => return TargetHealth::Unknown,
    }
    let has = |condition| is_in_subset(&|it| it.condition(visit.maintenances()) == condition);
    let healthy = all.iter().filter(|it| it.status() <= worst).map(|it| it.endpoint);
    let filter = excerpt(&subset.filter);
    TargetHealth::Unserved(if all.is_empty() {
        format!("No instance of {service} is registered.")
    } else if matches_any(visit, subset, healthy) == Some(true) {
        format!(
            "The mesh filters sidecars. Give them the tags or metadata of their instances, to match: {filter}"
        )
    } else if has(Condition::Warning) == Some(true) {
        "Its subset has OnlyPassing, and its instances have warnings.".to_owned()
    } else {
        match [Condition::Critical, Condition::Maintenance].map(has) {
            [Some(false), Some(false)] => format!("No instance matches its filter: {filter}"),
            [Some(false), Some(true)] => "Its instances are in maintenance.".to_owned(),
            [Some(true), _] => "The checks of its instances fail.".to_owned(),
            [None, _] | [_, None] => format!("No healthy one matches its filter: {filter}"),
        }
    })
}

/// `None` if the filter can't be evaluated, or if there are too many instances to try.
fn matches_any<'a>(
    visit: &Visit,
    subset: &SubsetDefinition,
    mut all: impl Iterator<Item = &'a Endpoint>,
) -> Option<bool> {
    let tried: Vec<_> = all.by_ref().take(INSTANCES_FILTERED).collect();
    if tried.is_empty() || subset.filter.is_empty() {
        return Some(!tried.is_empty());
    }
    let is_found = visit.site.host.as_ref()?.matches_any(&subset.filter, &visit.status.datacenter, &tried)?;
    (is_found || all.next().is_none()).then_some(is_found)
}
