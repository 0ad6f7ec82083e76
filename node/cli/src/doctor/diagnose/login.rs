//! Findings about auth methods.

use std::collections::BTreeSet;

use super::{ClusterFacts, Finding};

/// Names each auth method that accepts JWTs for any audience.
pub(super) fn audiences(facts: &ClusterFacts) -> Vec<Finding> {
    let names = facts.reached().flat_map(|(_, reached)| &reached.answer.methods_for_any_audience);
    let warn = |name| {
        Finding::warn(
            "login",
            "",
            format!("the auth method {name:?} accepts JWTs that were issued for other services"),
            "set BoundAudiences in its Config",
        )
    };
    names.collect::<BTreeSet<_>>().into_iter().map(warn).collect()
}
