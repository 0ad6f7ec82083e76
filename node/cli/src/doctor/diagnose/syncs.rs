//! Findings about the syncs of Kubernetes' services.

use spine_kubernetes::Status;

use super::{ClusterFacts, Finding, not_answered, some_of};
use crate::{
    link::age,
    sync::{age_ms, state},
};

/// Services that a finding names.
const NAMED_SERVICES: usize = 5;

/// One finding for each sync, and one for its Services with problems.
pub(super) fn statuses(facts: &ClusterFacts) -> Vec<Finding> {
    match &facts.syncs {
        Ok(syncs) => syncs.iter().flat_map(findings).collect(),
        Err(obstacle) => not_answered("sync", obstacle),
    }
}

fn findings(sync: &Status) -> Vec<Finding> {
    let Status { name, is_running, report } = sync;
    let summary = format!("{name} is {}: {} instances", state(sync), report.instances);
    let aged = format!("{summary}, age {}", age(age_ms(sync)));
    let mut findings = vec![if !is_running {
        Finding::warn("sync", "", aged, format!("start it again, or run `spine sync remove {name}`"))
    } else if let Some(outage) = sync.outage() {
        Finding::warn("sync", "", format!("{aged}: {outage}"), "see the sync's log")
    } else {
        Finding::ok("sync", summary)
    }];
    if report.problems_total > 0 {
        let first = report.problems.iter().take(NAMED_SERVICES);
        let services: Vec<_> = first.map(|problem| problem.service.clone()).collect();
        let measured = format!("{name} can't copy as asked: {}", some_of(&services, report.problems_total));
        findings.push(Finding::warn("sync", "", measured, "`spine sync status` gives the reasons"));
    }
    findings
}
