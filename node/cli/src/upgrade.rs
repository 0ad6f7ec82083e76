//! `spine upgrade`: shows the status of an upgrade and makes it final. Until then, the servers can go back to
//! the older release.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::proto as v1;

use super::{
    Connection, Printing, Streams,
    exit::Failure,
    facts::{Fact, Report, print_report},
};

/// Show the status of an upgrade, or make it final.
#[derive(Args, Debug)]
pub struct Upgrade {
    #[command(subcommand)]
    command: UpgradeCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    /// Show whether the servers can still go back to the older release, until when, and which servers need to
    /// be upgraded
    Status,
    /// Make the upgrade final. The cluster starts to use the new features, and no server can go back to the
    /// older release. The command is rejected while a server runs an older one
    Finalize,
}

impl Upgrade {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        match self.command {
            UpgradeCommand::Status => {
                let status = client.admin.upgrade_status().await?;
                print_report(streams, self.printing.output, &UpgradeReport::from(status))
            }
            UpgradeCommand::Finalize => {
                let rules = client.admin.finalize_upgrade().await?;
                Ok(writeln!(streams.out, "the upgrade is final: rules {rules} are in force")?)
            }
        }
    }
}

/// Status of an upgrade.
#[derive(Debug, Serialize)]
struct UpgradeReport {
    /// True if no server can go back to the older release.
    r#final: bool,
    rules: u32,
    next_rules: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    final_in_ms: Option<u64>,
    held_by: Vec<String>,
}

impl From<v1::UpgradeStatusResponse> for UpgradeReport {
    fn from(status: v1::UpgradeStatusResponse) -> Self {
        Self {
            r#final: status.next_rules == status.rules,
            rules: status.rules,
            next_rules: status.next_rules,
            final_in_ms: status.final_in_ms,
            held_by: status.held_by,
        }
    }
}

impl Report for UpgradeReport {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![Fact::new("rules in force", &self.rules)];
        if self.r#final {
            facts.push(Fact::new("upgrade", "final"));
            return facts;
        }
        facts.push(Fact::new("rules that follow", &self.next_rules));
        let upgrade = match self.final_in_ms {
            _ if !self.held_by.is_empty() => "waits for servers".to_owned(),
            Some(left) => {
                let left = Duration::from_mins(left.div_ceil(60_000));
                format!(
                    "final in {}, or by `spine upgrade finalize`; until then every server can go back to the older release",
                    humantime::format_duration(left)
                )
            }
            None => {
                "waits for `spine upgrade finalize`; every server can go back to the older release".to_owned()
            }
        };
        facts.push(Fact::new("upgrade", &upgrade));
        facts.extend(self.held_by.iter().map(|held| Fact::new("waits for", held)));
        facts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::print::Row;

    fn lines(status: v1::UpgradeStatusResponse) -> Vec<String> {
        let facts = UpgradeReport::from(status).facts();
        facts.iter().map(|fact| fact.cells().join(": ")).collect()
    }

    #[test]
    fn the_report_shows_the_deadline_or_the_reason_for_the_wait() {
        let open = v1::UpgradeStatusResponse {
            rules: 2,
            next_rules: 3,
            final_in_ms: Some(6 * 24 * 3_600_000 + 1),
            held_by: vec![],
        };
        let upgrade = |status: &v1::UpgradeStatusResponse| lines(status.clone()).remove(2);
        assert!(upgrade(&open).starts_with("upgrade: final in 6days 1m, or by `spine upgrade finalize`"));
        let asked = v1::UpgradeStatusResponse { final_in_ms: None, ..open.clone() };
        assert!(upgrade(&asked).starts_with("upgrade: waits for `spine upgrade finalize`"));
        let held =
            v1::UpgradeStatusResponse { held_by: vec!["n2 runs 0.3.0: upgrade it".to_owned()], ..asked };
        assert_eq!(
            lines(held),
            [
                "rules in force: 2",
                "rules that follow: 3",
                "upgrade: waits for servers",
                "waits for: n2 runs 0.3.0: upgrade it"
            ]
        );
        let done = v1::UpgradeStatusResponse { rules: 3, final_in_ms: None, ..open };
        assert_eq!(lines(done), ["rules in force: 3", "upgrade: final"]);
    }
}
