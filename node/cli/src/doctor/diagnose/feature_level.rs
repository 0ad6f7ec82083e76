//! Checks of what an upgrade has left to do: releases and the feature level.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::RULES_KNOWN;

use super::{ClusterFacts, Diagnosis, Finding};
use crate::{doctor::ServerFacts, upgrade};

/// Checks that all servers run the same release, and know the feature level in force.
pub(super) fn versions(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "versions";
    let mut findings = Vec::new();
    let mut releases: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for ServerFacts { member, .. } in &facts.servers {
        releases.entry(&member.version).or_default().push(&member.name);
    }
    let list = |releases: &BTreeMap<&str, Vec<&str>>| {
        let each = releases.iter().map(|(release, names)| format!("{release} on {}", names.join(" and ")));
        each.collect::<Vec<_>>().join("; ")
    };
    if releases.len() > 1 {
        findings.push(Finding::warn(
            CHECK,
            "",
            list(&releases),
            "continue the upgrade: new features can be used once all servers support them",
        ));
    }
    let rules: BTreeSet<_> = facts.reached().map(|(_, reached)| reached.answer.rules).collect();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        if answer.rules > answer.rules_known {
            findings.push(Finding::fail(
                CHECK,
                name,
                format!("rules {} are in force, but it only supports {}", answer.rules, answer.rules_known),
                "upgrade it",
            ));
        }
    }
    facts.conclude(findings, CHECK, || {
        let rules: Vec<_> = rules.iter().map(ToString::to_string).collect();
        format!("{}; rules {}", list(&releases), rules.join(" and "))
    })
}

/// Names the corrections that wait for a final upgrade. There is no finding after that.
pub(super) fn corrections(facts: &ClusterFacts) -> Vec<Finding> {
    // A server that lags behind reports an older level.
    let newest = facts.reached().map(|(_, reached)| reached.answer.rules).max();
    let rules = newest.unwrap_or(RULES_KNOWN);
    let mut waiting = upgrade::corrections(rules, RULES_KNOWN);
    let closes_keys = super::future_refusals(facts).is_some();
    if closes_keys {
        waiting.insert(0, upgrade::KEYS_NEED_A_RIGHT);
    }
    if waiting.is_empty() {
        return Vec::new();
    }
    let all_know_them = facts.reached().all(|(_, reached)| reached.answer.rules_known >= RULES_KNOWN);
    vec![Finding::warn(
        "rules",
        "",
        format!(
            "rules {rules} are in force; these corrections need rules {RULES_KNOWN}: {}",
            waiting.join(", ")
        ),
        if all_know_them && closes_keys {
            "give a credential to each reader that `spine upgrade status` names, then run `spine upgrade finalize`"
        } else if all_know_them {
            "run `spine upgrade finalize`; after that there is no way back to the earlier release"
        } else {
            "upgrade all servers, then run `spine upgrade finalize`"
        },
    )]
}
