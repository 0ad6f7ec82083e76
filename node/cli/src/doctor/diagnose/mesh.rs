//! Findings about the service mesh.

use super::{ClusterFacts, Finding};

/// Names each config entry with settings that an older release has stored without effect.
pub(super) fn dormant_settings(facts: &ClusterFacts) -> Vec<Finding> {
    let lists = facts.reached().map(|(_, reached)| &reached.answer.dormant_entries);
    let entries = lists.max_by_key(|list| list.len()).into_iter().flatten();
    let findings = entries.map(|entry| {
        let id = format!("{} {}", entry.kind, entry.name);
        Finding::warn(
            "mesh",
            "",
            format!("an older release has stored {} of the {id}, without effect", entry.fields.join(", ")),
            format!("remove that, or make it take effect: spine config read {id} | spine config write -"),
        )
    });
    findings.collect()
}
