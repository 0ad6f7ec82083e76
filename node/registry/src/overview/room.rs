//! Findings on the room in the state: what fills a full one, and what each team uses.

use std::cmp::Reverse;

use spine_core::{ByteSize, Status, TeamUses, TeamView};

use super::{Finding, is_operator};
use crate::{
    Registry, View,
    memory::{is_state_full, state_limit},
};

/// Teams beyond which those with the most room are left out.
const TEAMS_NAMED: usize = 10;
/// Number of the largest parts that a finding names.
const PARTS_NAMED: usize = 3;
/// Share of its quota from which a team gets a warning.
const WARNING_PERCENT: u64 = 90;

/// Finding for an operator while the cluster refuses new data.
pub(super) fn full_state(view: &View, registry: &dyn Registry) -> Option<Finding> {
    let status = registry.status();
    let remedy = if status.state_bytes > status.state_quota {
        "raise --state-quota-bytes"
    } else if is_state_full(registry) {
        "give the servers more memory"
    } else {
        return None;
    };
    let mut tables = registry.hub().newest().largest_tables();
    tables.truncate(PARTS_NAMED);
    let has_trail = tables.iter().any(|(name, _)| *name == "audit records");
    let text = format!("full, so new data is refused; the most memory is taken by {}", listed(tables));
    let remedy = format!(
        "delete data, {}or {remedy}",
        if has_trail { "keep fewer records (spine audit keep), " } else { "" }
    );
    is_operator(view).then(|| Finding::new("state", Status::Critical, text).with_remedy(remedy))
}

/// Findings on the teams that the sender may know, the fullest first.
pub fn teams(view: &View, registry: &dyn Registry) -> Vec<Finding> {
    let may_ask = is_operator(view) || view.sender_name().is_some();
    let mut teams = may_ask.then(|| view.ask(&TeamUses).ok()).flatten().map_or_default(|answer| answer.value);
    teams.sort_by_key(|team| Reverse(percent(team)));
    let mut findings: Vec<_> = teams.iter().take(TEAMS_NAMED).map(team).collect();
    if let Some(next) = teams.get(TEAMS_NAMED) {
        let (count, percent) = (teams.len() - TEAMS_NAMED, percent(next));
        let text = format!("{count} more use up to {percent} % of their quotas; spine team list shows all");
        findings.push(Finding::new("teams", team(next).status, text));
    }
    let (sum, limit) = (teams.iter().map(|team| team.quota).sum(), state_limit(registry));
    if sum > limit && is_operator(view) {
        let [sum, limit] = [sum, limit].map(ByteSize);
        let text = format!(
            "their quotas add up to {sum}, but the state holds {limit}, so they can crowd each other out"
        );
        findings.push(
            Finding::new("teams", Status::Warning, text)
                .with_remedy("spine team write --merge --quota lowers one"),
        );
    }
    findings
}

fn team(team: &TeamView) -> Finding {
    let text = format!("{} uses {} of {}", team.name, ByteSize(team.used), ByteSize(team.quota));
    if percent(team) < WARNING_PERCENT {
        return Finding::new("team", Status::Passing, text);
    }
    let largest = listed(team.parts.iter().take(PARTS_NAMED).map(|(part, amount)| (part, amount.bytes)));
    Finding::new("team", Status::Warning, format!("{text}, most of it for {largest}"))
        .with_remedy("delete some of its data, or raise its quota")
}

fn percent(team: &TeamView) -> u64 {
    team.used * 100 / team.quota
}

fn listed(parts: impl IntoIterator<Item = (impl std::fmt::Display, u64)>) -> String {
    parts
        .into_iter()
        .map(|(name, bytes)| format!("{name} ({})", ByteSize(bytes)))
        .collect::<Vec<_>>()
        .join(", ")
}
