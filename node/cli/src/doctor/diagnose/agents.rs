//! Checks of the agents on hosts.

use super::{ClusterFacts, Finding};

/// Names the hosts whose agents are recognized by their address. There is no finding without such a host.
pub(super) fn old_agents(facts: &ClusterFacts) -> Vec<Finding> {
    // A server of release 0.4.0 reports none.
    let answers = facts.reached().map(|(_, reached)| &reached.answer);
    let most = answers.max_by_key(|answer| answer.old_agents_count);
    let Some(answer) = most.filter(|answer| answer.old_agents_count > 0) else {
        return Vec::new();
    };
    let more = match answer.old_agents_count.saturating_sub(answer.old_agents.len() as u64) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    vec![Finding::warn(
        "host agents",
        "",
        format!(
            "older than 0.5.0, so every client at an agent's address speaks for its host: {}{more}",
            answer.old_agents.join(", ")
        ),
        "upgrade the agents on these hosts",
    )]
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
