//! Settings of the autopilot. Each has the effect that Consul describes, or is refused.

use serde::{Deserialize, Serialize};
use spine_core::{
    Autopilot, AutopilotSettings, AutopilotUpdate, Command, Index, Outcome, StoredAutopilot, Ttl,
};

use crate::{
    body,
    call::{Call, HandlerResult},
    duration::GoDuration,
    error::Failure,
};

/// Settings as Consul's clients read them.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AutopilotWire {
    cleanup_dead_servers: bool,
    last_contact_threshold: String,
    max_trailing_logs: u64,
    min_quorum: u32,
    server_stabilization_time: String,
    redundancy_zone_tag: &'static str,
    disable_upgrade_migration: bool,
    upgrade_version_tag: &'static str,
    create_index: u64,
    modify_index: u64,
}

/// Settings as Consul's clients send them. A missing one gets its default.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AutopilotBody {
    cleanup_dead_servers: bool,
    last_contact_threshold: Option<GoDuration>,
    max_trailing_logs: Option<u64>,
    min_quorum: u32,
    server_stabilization_time: GoDuration,
    redundancy_zone_tag: String,
    disable_upgrade_migration: bool,
    upgrade_version_tag: String,
}

/// Reads the settings.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let stored = call.query(&AutopilotSettings).await?.value;
    let StoredAutopilot { settings, create_index, modify_index } = stored;
    Ok(call.json(&AutopilotWire {
        cleanup_dead_servers: settings.replaces_lost,
        last_contact_threshold: GoDuration::from(settings.silence_max).to_string(),
        max_trailing_logs: settings.entries_behind_max,
        min_quorum: settings.voters_min,
        server_stabilization_time: GoDuration::from(settings.stable_before_vote).to_string(),
        redundancy_zone_tag: "",
        disable_upgrade_migration: false,
        upgrade_version_tag: "",
        create_index: create_index.0,
        modify_index: modify_index.0,
    }))
}

/// Replaces the settings, with `?cas` only if they were last changed at this index.
pub(crate) async fn write(call: Call) -> HandlerResult {
    let settings = body::decode::<AutopilotBody>(&call)?.settings()?;
    let guard = call.params.number("cas")?.map(Index);
    let update = AutopilotUpdate { settings, guard };
    match call.propose(Command::AutopilotSet(update)).await? {
        Outcome::AutopilotSet { written } => Ok(call.json(&written)),
        other => unreachable!("the autopilot has no outcome {other:?}"),
    }
}

impl AutopilotBody {
    fn settings(self) -> Result<Autopilot, Failure> {
        let enterprise = [
            ("RedundancyZoneTag", !self.redundancy_zone_tag.is_empty()),
            ("DisableUpgradeMigration", self.disable_upgrade_migration),
            ("UpgradeVersionTag", !self.upgrade_version_tag.is_empty()),
        ];
        if let Some((name, _)) = enterprise.iter().find(|(_, is_set)| *is_set) {
            return Err(Failure::bad_request(format!(
                "{name} belongs to Consul Enterprise and is not supported"
            )));
        }
        if self.min_quorum > 0 && !self.cleanup_dead_servers {
            return Err(Failure::bad_request(
                "MinQuorum only limits CleanupDeadServers, which is off: set both, or neither",
            ));
        }
        let defaults = Autopilot::default();
        Ok(Autopilot {
            replaces_lost: self.cleanup_dead_servers,
            voters_min: self.min_quorum,
            silence_max: self
                .last_contact_threshold
                .map_or(defaults.silence_max, |silence| silence.ttl().unwrap_or(Ttl(0))),
            entries_behind_max: self.max_trailing_logs.unwrap_or(defaults.entries_behind_max),
            stable_before_vote: self.server_stabilization_time.ttl().unwrap_or(Ttl(0)),
        })
    }
}
