//! Check of the scheduled backups.

use std::time::Duration;

use spine_client::proto as v1;
use spine_core::Status;
use spine_registry::overview::Backups;

use super::{ClusterFacts, Finding};

const CHECK: &str = "backups";

/// Checks that the leader writes backups to a destination, and that each other server would.
pub(super) fn schedule(facts: &ClusterFacts) -> Vec<Finding> {
    let reports: Vec<_> = facts
        .reached()
        .filter_map(|(name, it)| Some((name, &it.answer, it.answer.upkeep.as_ref()?)))
        .collect();
    let Some((leader, _, upkeep)) = reports.iter().find(|(_, answer, _)| answer.role() == v1::Role::Leader)
    else {
        return vec![Finding::unmeasured(CHECK, "no leader has reported them")];
    };
    if upkeep.for_development && upkeep.backups.is_none() {
        return vec![Finding::ok(CHECK, "a development server needs none")];
    }
    if reports.iter().all(|(_, _, upkeep)| upkeep.backups.is_none()) {
        let local: Vec<_> =
            reports.iter().filter_map(|(name, _, upkeep)| Some((*name, upkeep.local_backups?))).collect();
        return without_destination(&local);
    }
    let lacking = reports.iter().filter(|(_, _, upkeep)| upkeep.backups.is_none()).map(|(name, ..)| {
        let remedy = "give all servers the same --backup-to";
        Finding::warn(CHECK, name, "no backups leave the machines while it leads", remedy)
    });
    upkeep.backups.map(|backups| of_leader(leader, backups)).into_iter().chain(lacking).collect()
}

/// Findings of a cluster that has at most the backups in its servers' data directories.
fn without_destination(local: &[(&str, v1::BackupSchedule)]) -> Vec<Finding> {
    let text = if local.is_empty() { "none are scheduled" } else { "none is off the servers' machines" };
    let mut findings =
        vec![Finding::warn(CHECK, "", text, "give all servers --backup-to, with a directory or a bucket")];
    for (name, backups) in local {
        if let (Some(Status::Warning | Status::Critical), text) = assess(*backups) {
            findings.push(Finding::warn(
                CHECK,
                name,
                text,
                "read its log, and check the free space of its disk",
            ));
        }
    }
    findings
}

fn assess(backups: v1::BackupSchedule) -> (Option<Status>, String) {
    let every = Duration::from_millis(backups.every_ms);
    let age = backups.age_ms.map(Duration::from_millis);
    Backups { every, age, is_failing: backups.failing }.assess()
}

fn of_leader(name: &str, backups: v1::BackupSchedule) -> Finding {
    const REMEDY: &str = "read the leader's log, and check the destination (--backup-to)";
    let (status, text) = assess(backups);
    match status {
        Some(Status::Passing) => Finding::ok(CHECK, text),
        Some(Status::Warning) => Finding::warn(CHECK, name, text, REMEDY),
        Some(Status::Critical) => Finding::fail(CHECK, name, text, REMEDY),
        None => {
            let remedy = "run this again in a minute; if this remains, check the destination (--backup-to)";
            Finding::unknown(CHECK, name, text, remedy)
        }
    }
}
