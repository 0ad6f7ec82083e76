//! Stored splits that have another effect than in release 0.7.0.

use spine_client::Mesh;
use spine_model::config_entry::{Editable, Split, Splitter};
use spine_proto::split::VersionShares;

use crate::{
    exit::Failure,
    split::entries::{ENDS_WITH_VERSIONS, LOOKUPS, version_shares},
};

/// Highest feature level of release 0.7.0.
const RULES_OF_0_7: u32 = 10;

/// Describes each change in a cluster with these rules in force. There is none once the upgrade is final.
pub(super) async fn changes(mesh: &Mesh, rules: u32) -> Result<Vec<String>, Failure> {
    let mut changes = Vec::new();
    if rules <= RULES_OF_0_7 {
        for entry in mesh.list_config(Splitter::KIND.as_str()).await? {
            let shares = version_shares(mesh, &entry.name).await?;
            changes.extend(change(&entry.name, &Splitter::parse(&entry.json), &shares));
        }
    }
    Ok(changes)
}

fn change(service: &str, splitter: &Splitter, shares: &VersionShares) -> Option<String> {
    let has = |marker: &str| splitter.meta.get(marker).is_some_and(|value| value == "true");
    let is_own_subset = |split: &Split| {
        !split.subset.is_empty() && (split.service.is_empty() || split.service.eq_ignore_ascii_case(service))
    };
    let mut effects = Vec::new();
    match (has(LOOKUPS), shares.is_empty()) {
        (false, false) => effects.push("steers Spine's clients".to_owned()),
        (true, true) => {
            effects.push("no longer steers Spine's clients, because a subset is no version".to_owned());
        }
        (true, false) | (false, true) => {}
    }
    let without_share = shares.0.iter().filter(|(_, share)| **share == 0);
    effects.extend(without_share.map(|(version, _)| format!("takes {version} out of DNS")));
    if !has(ENDS_WITH_VERSIONS) && splitter.splits.iter().any(is_own_subset) {
        effects.push("ends with its versions".to_owned());
    }
    (!effects.is_empty()).then(|| format!("the split of {service} {}", effects.join("; it ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_is_named_for_each_effect_that_changes() {
        let of = |markers: &[&str], shares: &[(&str, u32)]| {
            let mut splitter = Splitter::parse(r#"{"Splits": [{"ServiceSubset": "v1", "Weight": 100}]}"#);
            splitter.meta.extend(markers.iter().map(|marker| ((*marker).to_owned(), "true".to_owned())));
            let shares = shares.iter().map(|(version, share)| ((*version).to_owned(), *share));
            change("api", &splitter, &VersionShares(shares.collect())).unwrap_or_default()
        };
        assert_eq!(
            of(&[], &[("v1", 10_000), ("v2", 0)]),
            "the split of api steers Spine's clients; it takes v2 out of DNS; it ends with its versions"
        );
        assert_eq!(of(&[LOOKUPS, ENDS_WITH_VERSIONS], &[("v1", 10_000)]), "");
        assert_eq!(of(&[ENDS_WITH_VERSIONS], &[]), "");
        assert!(of(&[LOOKUPS, ENDS_WITH_VERSIONS], &[]).contains("no longer steers"));
    }
}
