//! Checks of the mode, and of the credentials in use.

use spine_core::WallTime;

use super::{ClusterFacts, Finding, not_answered, or_ok};
use crate::used_credentials::describe;

/// Checks that no server enforces a stricter mode than the cluster, that no dry run exposes secrets, and that a
/// cluster with identities enforces a mode.
pub(super) fn mode(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "mode";
    let Ok(present) = &facts.governance else { return Vec::new() };
    let enforced = crate::governance::enforced(present);
    let stricter =
        facts.reached().filter(|(_, reached)| crate::governance::is_stricter(&reached.answer, &enforced));
    let mut findings: Vec<_> = stricter
        .map(|(name, reached)| {
            let least = &reached.answer.least_mode;
            let measured =
                format!("it has --governance {least}, but the cluster's mode is lower, so other servers may allow more");
            Finding::warn(
                CHECK,
                name,
                measured,
                format!("run `spine governance mode {least}`, or restart it without that option"),
            )
        })
        .collect();
    let exposed = match facts.exposed_secrets {
        Ok(0) => None,
        Ok(count) => Some(format!("{count} stored")),
        Err(_) => Some("their number is unknown".to_owned()),
    };
    if let Some(exposed) = exposed {
        findings.push(Finding::fail(
            CHECK,
            "",
            format!("a dry run lets everybody who reaches the cluster read its secrets ({exposed})"),
            "end it with `spine governance mode all --keep-discovery`, and then replace the secrets",
        ));
    } else if !enforced.is_enforced() && facts.ca.as_ref().is_ok_and(|ca| ca.generation > 0) {
        let measured = "the cluster has identities, but everybody who reaches it may do everything";
        findings.push(Finding::warn(
            CHECK,
            "",
            measured,
            "give programs credentials, and run: spine governance mode all --keep-discovery",
        ));
    }
    findings
}

/// Names the credentials that are still in use near their expiry, or after it.
pub(super) fn expiring(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "credentials";
    const REMEDY: &str = "give its holder a new one; if it isn't needed any more, revoke it";
    let used = match &facts.used {
        Ok(used) => used,
        // The credential for a diagnosis needn't read the governance tables.
        Err(obstacle) if obstacle.cause == super::Cause::Credential => {
            return vec![Finding::unmeasured(CHECK, "that needs the right to read `governance`")];
        }
        Err(obstacle) => return not_answered(CHECK, obstacle),
    };
    let findings = used.all.iter().filter(|used| used.expiring).map(|used| {
        let expires = used.expires_ms.unwrap_or_default();
        if expires <= used.used_ms {
            Finding::fail(
                CHECK,
                "",
                format!("{} has expired at {}", describe(used), WallTime(expires)),
                REMEDY,
            )
        } else {
            Finding::warn(CHECK, "", format!("{}, expires at {}", describe(used), WallTime(expires)), REMEDY)
        }
    });
    let mut findings: Vec<_> = findings.collect();
    if !used.unasked.is_empty() {
        findings.push(Finding::unmeasured(CHECK, format!("not measured on {}", used.unasked.join(", "))));
    }
    or_ok(findings, CHECK, || "none that is in use expires soon".to_owned())
}
