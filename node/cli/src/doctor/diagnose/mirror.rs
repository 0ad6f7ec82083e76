//! Findings about the mirror of another registry.

use super::{ClusterFacts, Finding, not_answered};
use crate::mirror::{HeldPlan, age_of_copies};

/// Age of the copies that causes a warning. The mirror reports every 5 s.
const AGE_WARN_MS: u64 = 30_000;

/// Checks the age of the copies, and names held changes. There is no finding if no registry is mirrored.
pub(super) fn copies(facts: &ClusterFacts) -> Vec<Finding> {
    let mirror = match &facts.mirror {
        Ok(Some(mirror)) => mirror,
        Ok(None) => return Vec::new(),
        Err(obstacle) => return not_answered("mirror", obstacle),
    };
    let warn = |measured: &str, remedy| Finding::warn("mirror", "", measured, remedy);
    let age = format!("copies from {}: {}", mirror.origin, age_of_copies(mirror.age_ms));
    let mut findings = vec![if !mirror.running {
        warn(
            &format!("no mirror runs; {age}"),
            "start it again, or run `spine mirror end` if all clients have moved",
        )
    } else if mirror.age_ms.is_none_or(|age| age > AGE_WARN_MS) {
        warn(&age, "see the mirror's log")
    } else {
        Finding::ok("mirror", age)
    }];
    let check = "check that these changes are wanted; `spine mirror compare` lists them";
    findings
        .extend(HeldPlan::all(mirror).iter().map(|held| warn(&format!("held: {}", held.describe()), check)));
    findings.extend(
        mirror.notes.iter().map(|note| warn(note, "see `spine mirror compare` and the mirror's log")),
    );
    findings
}
