//! Findings about the links to other clusters.

use spine_client::proto as v1;

use super::{ClusterFacts, Finding, not_answered};
use crate::link::age;

const REMEDY: &str = "mend what the reason names; if there is no answer, check the other cluster and the way to its gRPC ports";

/// One finding for each link.
pub(super) fn statuses(facts: &ClusterFacts) -> Vec<Finding> {
    let finding = |v1::Link { name, status, age_ms, round_trip_ms, instances, problem, .. }: &v1::Link| {
        let down = format!("{name} is {status}, age {}: {problem}", age(*age_ms));
        match status.as_str() {
            "up" => Finding::ok(
                "links",
                format!("{name} is up: {instances} instances, round trip {round_trip_ms} ms"),
            ),
            "importing" => Finding::warn(
                "links",
                "",
                format!("{name} is importing: {instances} instances so far"),
                "wait",
            ),
            "down" => Finding::warn("links", "", down, REMEDY),
            _ => Finding::fail("links", "", down, REMEDY),
        }
    };
    match &facts.links {
        Ok(links) => links.iter().map(finding).collect(),
        Err(obstacle) => not_answered("links", obstacle),
    }
}
