//! `spine seal`: shows and replaces the sealing key, which protects secrets and the key of the mesh's CA.

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::proto as v1;

use super::{
    Connection, Printing, Streams,
    exit::Failure,
    print::{self, Row},
};

/// Warning after a rotation.
const RECOVERY_FILE: &str =
    "the recovery file doesn't have this key, which a restore of later snapshots needs; keep a copy with it";
/// Show which servers have which sealing keys, or seal everything with the newest one.
#[derive(Args, Debug)]
pub struct Seal {
    #[command(subcommand)]
    command: SealCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum SealCommand {
    /// Show the IDs of each server's sealing keys, and what is sealed with which
    Status,
    /// Seal everything with the newest key. The command is rejected while a server doesn't have it
    Rotate,
}

impl Seal {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let secrets = &client.secrets;
        match self.command {
            SealCommand::Status => {
                let status = secrets.seal_status().await?;
                let members = status.members.into_iter().map(SealRow::of_member);
                let rows: Vec<_> = members.chain(status.sealed.into_iter().map(SealRow::of_key)).collect();
                Ok(print::rows(streams, self.printing.output, &rows)?)
            }
            SealCommand::Rotate => {
                let done = secrets.rotate_seal().await?;
                let (key, resealed) = (&done.key_id, done.resealed);
                let result = serde_json::json!({ "key": key, "resealed": resealed });
                let line = format!("everything is sealed with the key {key}: {resealed} were sealed again");
                print::brief(streams, self.printing.output, &result, line)?;
                // Only a cluster with a CA of its own has a recovery file.
                let Some(ca) = client.identities().ca().await.ok().filter(|ca| ca.generation > 0) else {
                    if done.resealed == 0 {
                        writeln!(
                            streams.err,
                            "warning: nothing was replaced; first restart the servers with a new --seal-key"
                        )?;
                    }
                    return Ok(());
                };
                if !ca.seal_key_known_to.is_empty() {
                    let servers = ca.seal_key_known_to.join(", ");
                    writeln!(
                        streams.err,
                        "warning: this key is known to {servers}; replace it: spine rotate"
                    )?;
                } else if done.resealed == 0 {
                    writeln!(streams.err, "note: the servers have no newer key; `spine rotate` makes one")?;
                } else if ca.recovery_key.is_empty() {
                    writeln!(streams.err, "warning: {RECOVERY_FILE}")?;
                }
                Ok(())
            }
        }
    }
}

/// Server with its sealing keys, or a key that is sealed.
#[derive(Serialize)]
struct SealRow {
    what: String,
    keys: Vec<String>,
    /// Text in place of the keys, if they aren't known.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'static str>,
}

impl SealRow {
    fn of_member(member: v1::MemberSealKeys) -> Self {
        let note = match (member.unknown, member.key_ids.is_empty()) {
            (true, _) => Some("not known: it doesn't answer, or its release has no secrets"),
            (false, true) => Some("none"),
            (false, false) => None,
        };
        Self { what: format!("server {}", member.name), keys: member.key_ids, note }
    }

    fn of_key(key: v1::SealedKey) -> Self {
        let is_named = !key.key_id.is_empty();
        Self {
            what: key.name,
            keys: is_named.then_some(key.key_id).into_iter().collect(),
            note: (!is_named).then_some("not named: sealed by release 0.3.0"),
        }
    }
}

impl Row for SealRow {
    const HEADER: &'static [&'static str] = &["WHAT", "SEALING KEYS"];

    fn cells(&self) -> Vec<String> {
        let keys = self.note.map_or_else(|| self.keys.join(", "), str::to_owned);
        vec![self.what.clone(), keys]
    }
}
