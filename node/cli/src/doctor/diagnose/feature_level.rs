//! Findings about protections that the feature level in force lacks.

use spine_core::Feature;

use super::{ClusterFacts, Finding};

/// First feature level at which clients are isolated from each other.
const ISOLATING_LEVEL: u32 = Feature::SessionsHaveOwners.level();

/// Protections that come with this level.
const PROTECTIONS: [&str; 8] = [
    "request sessions have owners",
    "leases record their creator",
    "reports are bound to the instance's own check",
    "one service can't start a hold of all",
    "bounds on work are replicated",
    "the mirror's held deletions survive its restart",
    "alias checks copy only what their author may read",
    "all actions of operators are audited under their names",
];

/// Warns while an upgrade isn't final that isolates clients from each other. There is no finding after that.
pub(super) fn isolation(facts: &ClusterFacts) -> Vec<Finding> {
    // A server that lags behind reports an older level.
    let newest = facts.reached().map(|(_, reached)| reached.answer.rules).max();
    let Some(rules) = newest.filter(|rules| *rules < ISOLATING_LEVEL) else {
        return Vec::new();
    };
    let all_know_them = facts.reached().all(|(_, reached)| reached.answer.rules_known >= ISOLATING_LEVEL);
    vec![Finding::warn(
        "rules",
        "",
        format!(
            "rules {rules} are in force; these protections need rules {ISOLATING_LEVEL}: {}",
            PROTECTIONS.join(", ")
        ),
        if all_know_them {
            "run `spine upgrade finalize`; after that there is no way back to the earlier release"
        } else {
            "upgrade all servers, then run `spine upgrade finalize`"
        },
    )]
}
