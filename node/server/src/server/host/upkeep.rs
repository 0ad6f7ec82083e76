//! Part of a server's diagnosis: certificates, backups and silent hosts.

use spine_core::{State, Status};
use spine_proto::v1;
use spine_registry::overview::Backups;

use super::millis;
use crate::{server::upkeep::UpkeepSchedule, telemetry::metrics::Metrics};

/// Number of silent hosts that are named.
const SILENT_HOSTS_NAMED: usize = 64;

pub(super) fn report(schedule: &UpkeepSchedule, state: &State, metrics: &Metrics) -> v1::Upkeep {
    let upkeep = schedule.read(metrics);
    let certificates = upkeep.certificates.iter().map(|(port, certificate)| v1::PortCertificate {
        port: (*port).to_owned(),
        expires_ms: certificate.expires.0,
        renewal_margin_ms: certificate.renewal_margin.map(millis),
    });
    let silent = state.catalog().nodes().filter(|node| {
        let mut checks = state.health().of(&node.name, None);
        checks.any(|check| check.details.host_lease && check.status == Status::Critical)
    });
    let silent: Vec<_> = silent.map(|node| &node.name).collect();
    let encode = |backups: Backups| v1::BackupSchedule {
        every_ms: millis(backups.every),
        age_ms: backups.age.map(millis),
        failing: backups.is_failing,
        index: metrics.backup_progress().index,
    };
    v1::Upkeep {
        certificates: certificates.collect(),
        backups: upkeep.backups.map(encode),
        local_backups: upkeep.local_backups.map(encode),
        silent_hosts: silent.iter().take(SILENT_HOSTS_NAMED).map(ToString::to_string).collect(),
        silent_hosts_count: silent.len() as u64,
        lenient_definitions: Some(false),
        for_development: upkeep.is_for_development,
    }
}
