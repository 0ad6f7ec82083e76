//! `spine upgrade`: shows the status of an upgrade and makes it final. Until then, the servers can go back to
//! the older release.

mod splits;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::proto as v1;
use spine_core::Feature;
use tokio::time::timeout;

use super::{
    Connection, Printing, Streams, doctor,
    effects::Consent,
    exit::Failure,
    facts::{Fact, Report, print_report},
};

/// Time for asking the servers about their memory and their readers. During an upgrade one of them is often down.
const SERVERS_ASKED_WITHIN: Duration = Duration::from_secs(3);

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
    Finalize(Consent),
}

impl Upgrade {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let gathered = timeout(SERVERS_ASKED_WITHIN, doctor::gather(&self.connection, streams)).await;
        let facts = gathered.ok().and_then(Result::ok);
        // The server that is asked for the status may be of the older release, which doesn't know of the switch.
        let refused_readers = facts.as_ref().and_then(doctor::future_refusals);
        match self.command {
            UpgradeCommand::Status => {
                let status = client.admin.upgrade_status().await?;
                let changed_splits = match splits::changes(&client.mesh, status.rules).await {
                    Ok(changes) => changes,
                    Err(failure) => {
                        let cause = failure.line().unwrap_or_default();
                        writeln!(streams.err, "warning: the splits weren't checked: {cause}")?;
                        Vec::new()
                    }
                };
                let report = UpgradeReport { refused_readers, changed_splits, ..status.into() };
                print_report(streams, self.printing.output, &report)?;
                // Upgraded servers refuse growth beyond their memory as soon as they are a majority.
                let unchecked =
                    || vec!["the servers' memory and readers weren't checked: run spine doctor".to_owned()];
                for warning in facts.as_ref().map_or_else(unchecked, doctor::memory_warnings) {
                    writeln!(streams.err, "warning: {warning}")?;
                }
                Ok(())
            }
            UpgradeCommand::Finalize(consent) => {
                if let Some(readers) = refused_readers {
                    let refused = readers.iter().map(|reader| format!("this refuses {reader}"));
                    let effects: Vec<_> = [KEYS_NEED_A_RIGHT.to_owned()].into_iter().chain(refused).collect();
                    streams.announce(&effects, consent.yes)?;
                }
                let rules = client.admin.finalize_upgrade().await?;
                Ok(writeln!(streams.out, "the upgrade is final: rules {rules} are in force")?)
            }
        }
    }
}

/// Announcement of the switch to public discovery.
pub(crate) const KEYS_NEED_A_RIGHT: &str = "the mode changes from `writes` to `all --keep-discovery`: everybody finds services, \
    but keys need a right; `spine governance mode writes` keeps the mode";

/// Features that change what a running system does, in the operator's words.
const CORRECTIONS: &[(Feature, &str)] = &[
    (
        Feature::RemoteChecksAvoidLoopback,
        "no name or redirect leads a check from another machine to a server's loopback interface",
    ),
    (Feature::PublicDiscovery, "--keep-discovery shows no intentions or headers, and applies to every token"),
    (Feature::FutureFloorsEnd, "new credentials work although a leader's clock was once far ahead"),
];

/// Corrections that begin when the feature level rises from one number to another.
pub(crate) fn corrections(from: u32, to: u32) -> Vec<&'static str> {
    let begun = CORRECTIONS.iter().filter(|(feature, _)| from < feature.level() && feature.level() <= to);
    begun.map(|(_, text)| *text).collect()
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
    corrections: Vec<&'static str>,
    /// Readers that public discovery will refuse. `None` if the cluster keeps its mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    refused_readers: Option<Vec<String>>,
    /// Stored splits whose effect changes with each upgraded server and client, before the upgrade is final.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changed_splits: Vec<String>,
}

impl From<v1::UpgradeStatusResponse> for UpgradeReport {
    fn from(status: v1::UpgradeStatusResponse) -> Self {
        Self {
            r#final: status.next_rules == status.rules,
            rules: status.rules,
            next_rules: status.next_rules,
            final_in_ms: status.final_in_ms,
            held_by: status.held_by,
            corrections: corrections(status.rules, status.next_rules),
            refused_readers: None,
            changed_splits: Vec::new(),
        }
    }
}

impl Report for UpgradeReport {
    fn facts(&self) -> Vec<Fact> {
        let mut facts = vec![Fact::new("rules in force", &self.rules)];
        if let Some(readers) = &self.refused_readers {
            facts.push(Fact::new("once final", KEYS_NEED_A_RIGHT));
            facts.push(Fact::new("readers checked", "only those of upgraded servers, since their start"));
            facts.extend(readers.iter().map(|reader| Fact::new("will be refused", reader)));
        }
        facts.extend(self.changed_splits.iter().map(|change| Fact::new("with this release", change)));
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
        facts.extend(self.corrections.iter().map(|text| Fact::new("once final", text)));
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

    #[test]
    fn the_report_names_only_the_corrections_that_are_still_to_come() {
        let printed = lines(v1::UpgradeStatusResponse { rules: 10, next_rules: 11, ..Default::default() });
        assert!(printed[4].starts_with("once final: --keep-discovery shows no intentions"), "{printed:?}");
        assert!(corrections(11, 11).is_empty());
    }
}
