//! Findings about a cluster, derived from the collected facts. Nothing here does I/O.
//!
//! Each check is a function. It returns a finding for each problem, or a single one with the measured values
//! if there is none. Checks of something that a cluster may not have, such as a mirror, may return nothing.

mod access;
mod agents;
mod backups;
mod certificates;
mod feature_level;
mod links;
mod login;
mod machine;
mod members;
mod memory;
mod mesh;
mod mirror;
mod network;
mod protection;
mod state;
mod syncs;

pub(super) use self::machine::untrusted;
use super::{
    cluster_facts::{ClusterFacts, Diagnosis},
    finding::{Finding, Verdict},
    obstacle::{Cause, Obstacle},
};

/// Runs all checks.
pub(crate) fn diagnose(facts: &ClusterFacts) -> Vec<Finding> {
    let checks: [fn(&ClusterFacts) -> Vec<Finding>; _] = [
        members::liveness,
        members::quorum,
        members::leader,
        members::diagnoses,
        network::addresses,
        network::ports,
        network::peers,
        state::lag,
        state::digests,
        machine::clocks,
        machine::log_speed,
        machine::disk_space,
        machine::disk_kind,
        state::quota,
        memory::room,
        machine::open_files,
        feature_level::versions,
        feature_level::corrections,
        agents::silent_hosts,
        agents::overload,
        agents::host_problems,
        access::mode,
        access::expiring,
        login::audiences,
        protection::peer_tls,
        certificates::expiry,
        certificates::cluster_ca,
        certificates::mesh_root,
        mesh::dormant_settings,
        backups::schedule,
        state::mass_failure,
        state::outages,
        state::unfinished,
        mirror::copies,
        links::statuses,
        syncs::statuses,
    ];
    checks.iter().flat_map(|check| check(facts)).collect()
}

/// Problems with the servers' memory, each as a line with its remedy.
pub(crate) fn memory_warnings(facts: &ClusterFacts) -> Vec<String> {
    let problems = memory::room(facts).into_iter().filter(|finding| Verdict::of(finding) >= Verdict::Warn);
    let line = |Finding { server, text: measured, remedy, .. }| match server.as_str() {
        "" => format!("{measured}; {remedy}"),
        server => format!("{server}: {measured}; {remedy}"),
    };
    problems.map(line).collect()
}

/// Readers that any server expects public discovery to refuse. `None` if no server awaits it.
pub(crate) fn future_refusals(facts: &ClusterFacts) -> Option<Vec<String>> {
    let mut awaiting = facts.reached().filter(|(_, it)| it.answer.awaits_public_discovery).peekable();
    awaiting.peek()?;
    let readers: std::collections::BTreeSet<_> =
        awaiting.flat_map(|(_, it)| &it.answer.future_refusals).collect();
    Some(readers.into_iter().cloned().collect())
}

impl ClusterFacts {
    /// Members that returned a diagnosis, with their names.
    fn reached(&self) -> impl Iterator<Item = (&str, &Diagnosis)> + Clone {
        self.servers
            .iter()
            .filter_map(|server| Some((server.member.name.as_str(), server.answer.as_ref().ok()?)))
    }

    /// Completes the findings of a check that looks at each member's diagnosis. It is `ok` with the `measured`
    /// values only if it found nothing, and no member is left out.
    fn conclude(
        &self,
        mut findings: Vec<Finding>,
        check: &'static str,
        measured: impl FnOnce() -> String,
    ) -> Vec<Finding> {
        let missing = self.servers.iter().filter(|server| server.answer.is_err());
        let missing: Vec<_> = missing.map(|server| server.member.name.as_str()).collect();
        if self.servers.is_empty() {
            findings.push(Finding::unmeasured(check, "no member is listed yet"));
        } else if !missing.is_empty() {
            findings.push(Finding::unmeasured(check, format!("not measured on {}", missing.join(", "))));
        }
        or_ok(findings, check, measured)
    }
}

/// Returns the findings, or a single one without a problem if there are none.
fn or_ok(findings: Vec<Finding>, check: &'static str, measured: impl FnOnce() -> String) -> Vec<Finding> {
    if findings.is_empty() { vec![Finding::ok(check, measured())] } else { findings }
}

/// Finding for a check whose call has failed. A cluster that lacks the call has nothing to check.
fn not_answered(check: &'static str, obstacle: &Obstacle) -> Vec<Finding> {
    if obstacle.cause == Cause::Unsupported {
        return Vec::new();
    }
    vec![Finding::unmeasured(check, obstacle.to_string())]
}

/// Lists the first names of `count`.
fn some_of(names: &[String], count: u64) -> String {
    match count.saturating_sub(names.len() as u64) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

/// Formats a number of bytes for people.
pub(super) fn size(bytes: u64) -> String {
    spine_core::ByteSize(bytes).to_string()
}

#[cfg(test)]
mod tests;
