//! Check of the scheduled backups.

use std::time::Duration;

use spine_client::proto as v1;
use spine_core::Status;
use spine_registry::overview::Backups;

use super::{ClusterFacts, Finding};

const CHECK: &str = "backups";

/// Checks that the leader writes backups, and that each other server would.
pub(super) fn schedule(facts: &ClusterFacts) -> Vec<Finding> {
    let reports: Vec<_> = facts
        .reached()
        .filter_map(|(name, it)| Some((name, &it.answer, it.answer.upkeep.as_ref()?)))
        .collect();
    let Some((leader, _, upkeep)) = reports.iter().find(|(_, answer, _)| answer.role() == v1::Role::Leader)
    else {
        return vec![Finding::unmeasured(CHECK, "no leader has reported them")];
    };
    if reports.iter().all(|(_, _, upkeep)| upkeep.backups.is_none()) {
        return vec![Finding::warn(
            CHECK,
            "",
            "none are scheduled",
            "give all servers --backup-to: see docs/backups.md",
        )];
    }
    let lacking = reports.iter().filter(|(_, _, upkeep)| upkeep.backups.is_none()).map(|(name, ..)| {
        let remedy = "give all servers the same --backup-to";
        Finding::warn(CHECK, name, "no backups are written while it leads", remedy)
    });
    upkeep.backups.map(|backups| of_leader(leader, backups)).into_iter().chain(lacking).collect()
}

fn of_leader(name: &str, backups: v1::BackupSchedule) -> Finding {
    const REMEDY: &str = "read the leader's log, and check the destination (--backup-to)";
    let every = Duration::from_millis(backups.every_ms);
    let age = backups.age_ms.map(Duration::from_millis);
    let (status, text) = Backups { every, age, is_failing: backups.failing }.assess();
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
