//! Checks of the replicated state, and of each server's copy.

use std::collections::{BTreeMap, BTreeSet};

use spine_client::proto as v1;
use spine_registry::shell;

use super::{ClusterFacts, Diagnosis, Finding, size};
use crate::doctor::finding::Verdict;

/// Unapplied entries that cause a warning: more than the writes of a second.
const LAG_WARN: u64 = 20_000;

/// Checks that each server has applied what is committed.
pub(super) fn lag(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "lag";
    let committed = facts.reached().map(|(_, reached)| reached.answer.committed).max();
    let mut greatest = 0;
    let mut findings = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let behind = committed.unwrap_or_default().saturating_sub(answer.applied);
        greatest = greatest.max(behind);
        if answer.apply_stuck_ms > 0 {
            findings.push(Finding::fail(
                CHECK,
                name,
                format!("not ready: its apply loop has been stuck for {} s", answer.apply_stuck_ms / 1_000),
                "check its processors and memory; don't restart it, which repeats the entry; report it with `spine debug`",
            ));
        } else if answer.leader.is_empty() {
            findings.push(Finding::unmeasured(CHECK, format!("{name} knows no leader")));
        } else if !answer.ready {
            findings.push(Finding::fail(
                CHECK,
                name,
                format!("not ready: {behind} entries are not applied"),
                "wait until it has caught up; if the number doesn't fall, check its log and its disk",
            ));
        } else if behind > LAG_WARN {
            findings.push(Finding::warn(
                CHECK,
                name,
                format!("{behind} entries behind"),
                "check its disk and the network to it",
            ));
        }
    }
    facts.conclude(findings, CHECK, || format!("at most {greatest} entries"))
}

/// Checks that the servers have the same state at the same index. There is no finding while no two of them
/// have a digest of the same index, as in a new cluster.
pub(super) fn digests(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "digests";
    const REMEDY: &str = "restart the server that differs, so that it applies its log again; keep a copy of its directory \
                          for the investigation";
    let mut findings = Vec::new();
    let mut known: BTreeMap<u64, (&[u8], &str)> = BTreeMap::new();
    let mut compared = BTreeSet::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        if answer.digest_mismatches > 0 {
            let measured =
                format!("another server's state differed from its own {} times", answer.digest_mismatches);
            findings.push(Finding::fail(CHECK, name, measured, REMEDY));
        }
        for mark in &answer.marks {
            let (digest, first) = *known.entry(mark.index).or_insert((&mark.digest, name));
            if first != name {
                compared.insert(mark.index);
            }
            if digest != &mark.digest[..] {
                let measured = format!("its state at index {} differs from that of {first}", mark.index);
                findings.push(Finding::fail(CHECK, name, measured, REMEDY));
                break;
            }
        }
    }
    let mut findings = facts.conclude(findings, CHECK, || format!("{} states compared", compared.len()));
    findings.retain(|finding| Verdict::of(finding) != Verdict::Ok || !compared.is_empty());
    findings
}

/// Checks the size of the state.
pub(super) fn quota(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "quota";
    let mut greatest = 0;
    let mut findings = Vec::new();
    for (name, Diagnosis { answer, .. }) in facts.reached() {
        let percent = answer.state_bytes.saturating_mul(100) / answer.state_bytes_max.max(1);
        greatest = greatest.max(percent);
        let measured = format!("{percent} % of {} of state", size(answer.state_bytes_max));
        if percent >= 100 {
            let remedy = "delete data, for which spine overview names the largest parts: writes that make the state grow are rejected";
            findings.push(Finding::fail(CHECK, name, measured, remedy));
        } else if percent >= 90 {
            let remedy = "delete keys, or keep less history (--history-revisions): writes are slowed down";
            findings.push(Finding::warn(CHECK, name, measured, remedy));
        }
    }
    facts.conclude(findings, CHECK, || format!("{greatest} % used"))
}

/// Warns while failed instances are held.
pub(super) fn mass_failure(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "mass failure";
    let suspects = facts.reached().map(|(_, reached)| reached.answer.suspects).max();
    match suspects {
        None => vec![Finding::unmeasured(CHECK, "no member returned a diagnosis")],
        Some(0) => vec![Finding::ok(CHECK, "none is held")],
        Some(suspects) => vec![Finding::warn(
            CHECK,
            "",
            format!("{suspects} instances fell silent at once and are held"),
            "check the network between them and the servers; if the services are really down: spine health release",
        )],
    }
}

/// Warns of each service that is down, and of the other problems of services that no check shows.
pub(super) fn outages(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECK: &str = "callers";
    let overview = match &facts.outages {
        Ok(overview) => overview,
        Err(obstacle) => return super::not_answered(CHECK, obstacle),
    };
    let finding = |v1::FailingSubject { service, state, output, remedy, .. }: &v1::FailingSubject| {
        let (cause, remedy) = match remedy.as_str() {
            _ if service.is_empty() => return None,
            "" if state != "down" => return None,
            "" => ("its checks fail", shell::spine("overview", &[service], &[])),
            _ => (output.as_str(), remedy.clone()),
        };
        Some(Finding::warn(CHECK, "", format!("{service} is {state}: {cause}"), remedy))
    };
    let mut findings: Vec<_> = overview.failures.iter().filter_map(finding).collect();
    // The worst come first, so more can be down only if the last one is.
    if overview.more_failures > 0 && overview.failures.last().and_then(finding).is_some() {
        let text = format!("{} more services and nodes fail, or are in maintenance", overview.more_failures);
        findings.push(Finding::warn(CHECK, "", text, "spine service list"));
    }
    findings
}

/// Shows what the servers' overviews call unfinished. None of it makes the command fail.
pub(super) fn unfinished(facts: &ClusterFacts) -> Vec<Finding> {
    const CHECKS: [&str; 4] = ["dry run", "rollout", "login", "team"];
    // Each server reports the same state.
    let all = facts.reached().flat_map(|(_, reached)| &reached.answer.findings);
    let distinct: BTreeMap<_, _> = all.map(|it| ((&it.subject, &it.text), it)).collect();
    let findings = distinct.into_values().map(|it| {
        let check = CHECKS.into_iter().find(|check| *check == it.subject).unwrap_or("overview");
        match it.status() {
            v1::Status::Unspecified => Finding::unknown(check, "", &it.text, &it.remedy),
            v1::Status::Passing => Finding::ok(check, &it.text),
            v1::Status::Warning | v1::Status::Critical => Finding::warn(check, "", &it.text, &it.remedy),
        }
    });
    findings.collect()
}
