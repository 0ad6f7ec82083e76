//! Targets of a service's shares: whether they have a healthy instance, and if not, why.

use spine_core::{
    Endpoint, MeshEndpoints, ServiceHealth, ServiceName, ServiceSummary, Status, stored::SubsetDefinition,
};
use spine_registry::shares::{self, Share, Shares};

use super::{instances::InstanceWithSidecar, parts::excerpt, topology::may_read_service};
use crate::{condition::Condition, visit::Visit};

/// Shares whose targets are searched for a healthy instance. Each costs the reading of a service.
pub(crate) const SHARES_CHECKED: usize = 8;
/// Instances on which the filter of a subset is tried.
const INSTANCES_FILTERED: usize = 500;

/// Shares that are known to have no healthy instance among those that `counts` accepts, each with the reason.
pub(super) fn unserved<'a>(
    visit: &Visit,
    shares: &'a Shares,
    counts: &dyn Fn(&Endpoint) -> bool,
) -> Vec<(&'a Share, String)> {
    let used = shares.shares.iter().filter(|share| share.hundredths > 0).take(SHARES_CHECKED);
    let with_reason = |share: &'a Share| {
        let target = share.instances.as_ref()?;
        let name = ServiceName::parse(&target.target.to.service)
            .ok()
            .filter(|name| may_read_service(visit, name))?;
        Some((share, why_unserved(visit, &name, &target.subset, counts)?))
    };
    used.filter_map(with_reason).collect()
}

/// Shares of the service with these instances that would have no healthy one if only some stayed.
pub(crate) fn emptied_shares(
    visit: &Visit,
    all: &[Endpoint],
    stays: &dyn Fn(&Endpoint) -> bool,
) -> Vec<String> {
    let shares = ServiceSummary::of(all)
        .and_then(|summary| shares::of(&visit.view, &visit.status.datacenter, &summary));
    let emptied = shares.iter().flat_map(|shares| unserved(visit, shares, stays));
    emptied.map(|(share, _)| share.to_string()).collect()
}

/// Reason why a subset has no healthy instance. `None` if it has one, or if that is hidden or costly to find out.
pub(crate) fn why_unserved(
    visit: &Visit,
    name: &ServiceName,
    subset: &SubsetDefinition,
    counts: &dyn Fn(&Endpoint) -> bool,
) -> Option<String> {
    let own = visit.view.ask(&ServiceHealth(name.clone())).ok()?;
    let proxies = visit.view.ask(&MeshEndpoints(name.clone())).ok()?;
    if own.is_restricted || proxies.is_restricted {
        return None;
    }
    // A proxy need not name an instance.
    let mut all = InstanceWithSidecar::all(
        if own.value.is_empty() { &proxies.value } else { &own.value },
        &proxies.value,
    );
    all.retain(|instance| counts(instance.endpoint));
    let worst = if subset.only_passing { Status::Passing } else { Status::Warning };
    // The mesh applies the filter to the sidecar.
    let is_in_subset = |wanted: &dyn Fn(&InstanceWithSidecar<'_>) -> bool| {
        matches_any(
            visit,
            subset,
            all.iter().filter(|it| wanted(it)).map(|it| it.sidecar.unwrap_or(it.endpoint)),
        )
    };
    if is_in_subset(&|it| it.status() <= worst)? {
        return None;
    }
    let has = |condition| is_in_subset(&|it| it.condition(visit) == condition);
    let healthy = all.iter().filter(|it| it.status() <= worst).map(|it| it.endpoint);
    let filter = excerpt(&subset.filter);
    Some(if all.is_empty() {
        format!("no instance of {name} is registered")
    } else if matches_any(visit, subset, healthy) == Some(true) {
        format!(
            "the mesh filters sidecars, and those of its instances lack the tags or metadata for: {filter}"
        )
    } else if has(Condition::Warning) == Some(true) {
        "its subset has OnlyPassing, and its instances have warnings".to_owned()
    } else {
        match [Condition::Critical, Condition::Maintenance].map(has) {
            [Some(false), Some(false)] => format!("no instance matches its filter: {filter}"),
            [Some(false), Some(true)] => "its instances are in maintenance".to_owned(),
            [Some(true), _] => "the checks of its instances fail".to_owned(),
            [None, _] | [_, None] => format!("no healthy one matches its filter: {filter}"),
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
