//! Checks of the agents on hosts.

use std::time::Duration;

use spine_core::span;

use super::{ClusterFacts, Finding, some_of};

/// Time for which an overload is shown after its end.
const OVERLOAD_SHOWN: Duration = Duration::from_mins(10);

/// Names the hosts whose agents don't renew their lease.
pub(super) fn silent_hosts(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "hosts";
    let reports = facts.reached().filter_map(|(_, it)| Some((it.answer.applied, it.answer.upkeep.as_ref()?)));
    let Some((_, upkeep)) = reports.max_by_key(|(applied, _)| *applied) else {
        return vec![Finding::unmeasured(CHECK, "no member has reported them")];
    };
    if upkeep.silent_hosts_count == 0 {
        return vec![Finding::ok(CHECK, "none is silent")];
    }
    vec![Finding::warn(
        CHECK,
        "",
        format!(
            "silent, so their instances count as critical: {}",
            some_of(&upkeep.silent_hosts, upkeep.silent_hosts_count)
        ),
        "start the agents of these hosts, or check their network; retire a host that is gone with spine nodes remove NAME",
    )]
}

/// Names the servers that were too busy to hear the hosts. There is no finding without such a server.
pub(super) fn overload(facts: &ClusterFacts) -> Vec<Finding> {
    let overloaded = facts.reached().filter_map(|(name, reached)| {
        let ago = Duration::from_millis(reached.answer.host_overload_ms?);
        let measured = format!(
            "many renewals of hosts waited over a second, last {} ago; leases of hosts are extended meanwhile, so \
             a dead host may be noticed three minutes and one lease later",
            span(ago)
        );
        let remedy = "give the servers more processors or faster disks; `spine overview` names the busiest clients";
        (ago < OVERLOAD_SHOWN).then(|| Finding::warn("overload", name, measured, remedy))
    });
    overloaded.collect()
}

/// Shows the problems that agents report with their leases.
pub(super) fn host_problems(facts: &ClusterFacts) -> Vec<Finding> {
    let answers = facts.reached().map(|(_, reached)| &reached.answer);
    let Some(answer) = answers.max_by_key(|answer| answer.host_problems_count) else {
        return Vec::new();
    };
    let named = answer.host_problems.iter().map(|reported| {
        let (host, problem) = (&reported.host, &reported.problem);
        Finding::warn(
            "host agents",
            "",
            format!("{host}: {problem}"),
            "look at the log of the agent on that host",
        )
    });
    let more = answer.host_problems_count.saturating_sub(answer.host_problems.len() as u64);
    let rest = (more > 0).then(|| {
        Finding::warn(
            "host agents",
            "",
            format!("{more} more problems"),
            "look at the output of the hosts' checks `serfHealth`",
        )
    });
    named.chain(rest).collect()
}
