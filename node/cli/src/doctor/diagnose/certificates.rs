//! Checks of the servers' certificates, and of the cluster's CA.

use std::{collections::BTreeMap, time::Duration};

use spine_core::{Status, WallTime, span};
use spine_registry::overview::{Certificate, MESH_ROOT_WARN};

use super::{ClusterFacts, Diagnosis, Finding, not_answered, or_ok};

/// Checks that no certificate of a port has expired, or will soon.
pub(super) fn expiry(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "certificates";
    let mut findings = Vec::new();
    let mut has_any = false;
    // Remaining lives of the certificates that don't renew themselves.
    let mut manual = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let Some(upkeep) = &answer.upkeep else {
            findings.push(Finding::unmeasured(CHECK, format!("the release of {name} doesn't report them")));
            continue;
        };
        // Ports usually share a certificate.
        let mut certificates: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for it in &upkeep.certificates {
            certificates.entry((it.expires_ms, it.renewal_margin_ms)).or_default().push(&it.port);
        }
        for ((expires_ms, margin_ms), ports) in certificates {
            has_any = true;
            let renewal_margin = margin_ms.map(Duration::from_millis);
            let certificate = Certificate { expires: WallTime(expires_ms), renewal_margin };
            let (status, left) = certificate.assess(WallTime(answer.wall_ms));
            let remedy = if renewal_margin.is_some() {
                "it should have renewed itself: read the server's log, and check its clock and its disk"
            } else {
                manual.push(left);
                "replace the file, and send the server SIGHUP"
            };
            let which = format!("the certificate for {}", ports.join(", "));
            findings.push(match status {
                Status::Passing => continue,
                Status::Warning => {
                    Finding::warn(CHECK, name, format!("{which} expires in {}", span(left)), remedy)
                }
                Status::Critical => Finding::fail(CHECK, name, format!("{which} has expired"), remedy),
            });
        }
    }
    facts.conclude(findings, CHECK, || match manual.into_iter().min() {
        Some(left) => format!("the first one expires in {}", span(left)),
        None if has_any => "they renew themselves".to_owned(),
        None => "no port has one".to_owned(),
    })
}

/// Warns in the last year of the mesh's root, which nothing rotates. There is no finding before that.
pub(super) fn mesh_root(facts: &ClusterFacts) -> Vec<Finding> {
    let now = facts.reached().map(|(_, diagnosis)| diagnosis.answer.wall_ms).max().unwrap_or_default();
    let ending = facts
        .mesh_root_expires_ms
        .filter(|expires| Duration::from_millis(expires.saturating_sub(now)) < MESH_ROOT_WARN);
    Vec::from_iter(ending.map(|expires| {
        let problem = format!("the root of the mesh's CA is valid until {}", WallTime(expires));
        Finding::warn("mesh CA", "", problem, "run: spine ca rotate")
    }))
}

/// Checks that the last rotation of the cluster's CA is finished, and that no former server knows a key in
/// use. There is no finding for a cluster without a CA of its own.
pub(super) fn cluster_ca(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "cluster CA";
    let ca = match &facts.ca {
        Ok(ca) if ca.generation == 0 => return Vec::new(),
        Ok(ca) => ca,
        Err(obstacle) => return not_answered(CHECK, obstacle),
    };
    let waits =
        || (!ca.waiting_for.is_empty()).then(|| format!("it waits for {}", ca.waiting_for.join(", ")));
    let former = Some(crate::cluster_ca::former_servers(ca)).filter(|servers| !servers.is_empty());
    let problems = [
        crate::rotate::step(ca).or_else(waits).map(|step| {
            (
                format!("the rotation isn't finished: {step}"),
                "start the servers that are down, or remove them if they are lost",
            )
        }),
        former.map(|servers| {
            (format!("former servers know keys in use: {servers}"), "replace them: spine rotate")
        }),
        ca.recovery_key.is_empty().then(|| {
            let remedy = "spine rotate --new-recovery-file NEW --recovery-file spine-recovery.txt";
            (
                "the cluster has no recovery key, so its recovery file opens no backup after a rotation"
                    .to_owned(),
                remedy,
            )
        }),
    ];
    let findings =
        problems.into_iter().flatten().map(|(problem, remedy)| Finding::warn(CHECK, "", problem, remedy));
    or_ok(findings.collect(), CHECK, || format!("number {}; no former server knows its key", ca.generation))
}
