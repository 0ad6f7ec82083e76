//! `spine intention`: which services of the mesh may call which. An intention is a source in the config entry
//! `service-intentions` of its destination.

use clap::{ArgGroup, Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use spine_client::{Client, proto as v1};
use spine_model::config_entry::{Editable, Intentions, Source};

use super::verdict;
use crate::{
    Connection, Printing, Streams,
    config::EditedEntry,
    effects::{self, Consent},
    exit::Failure,
    print::{self, Row},
};

const KIND: &str = Intentions::KIND.as_str();
/// Attempts to change an entry that others change at the same time. An attempt fails only if another
/// one has succeeded, so this many commands may run in parallel.
const ATTEMPTS: usize = 200;

/// Allow or deny calls between services of the mesh.
#[derive(Args, Debug)]
pub struct Intention {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List all, those that take precedence first
    List,
    /// Show one
    #[command(alias = "get")]
    Show(Call),
    /// Create or replace one
    Write(Write),
    /// Delete one
    Delete {
        #[command(flatten)]
        call: Call,
        #[command(flatten)]
        consent: Consent,
    },
    /// Say whether a call is allowed, by any intention or by default. The exit code is 4 if it isn't
    Check(Call),
}

#[derive(Args, Debug)]
struct Call {
    /// Service that calls, or * for all
    source: String,
    /// Service that is called, or * for all
    destination: String,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("action").required(true))]
struct Write {
    #[command(flatten)]
    call: Call,
    /// Allow the calls
    #[arg(long, group = "action")]
    allow: bool,
    /// Deny the calls
    #[arg(long, group = "action")]
    deny: bool,
    /// Description, for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Fail if it exists
    #[arg(long)]
    new: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Intention {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let format = self.printing.output;
        let (call, done) = match self.command {
            Command::List => {
                let entries = client.mesh.list_config(KIND).await?;
                let mut rows: Vec<_> = entries.iter().flat_map(rows).collect();
                rows.sort_by_key(|row| std::cmp::Reverse(row.precedence));
                return Ok(print::rows(streams, format, &rows)?);
            }
            Command::Show(call) => {
                let entry = client.mesh.get_config(KIND, &call.destination).await?;
                let row =
                    entry.iter().flat_map(rows).find(|row| row.source.eq_ignore_ascii_case(&call.source));
                let row = row.ok_or_else(|| call.missing())?;
                return print::result(streams, format, &row, |streams| {
                    print::rows(streams, format, std::slice::from_ref(&row))
                });
            }
            Command::Check(call) => {
                let allowed = client.governance.may_call(call.source, call.destination).await?;
                let word = if allowed { "allowed" } else { "denied" };
                print::brief(streams, format, &json!({ "allowed": allowed }), word)?;
                return verdict(allowed);
            }
            Command::Write(Write { call, allow, description, new, consent, .. }) => {
                let (action, done) = if allow { ("allow", "allowed") } else { ("deny", "denied") };
                let (name, description) = (call.source.clone(), description.unwrap_or_default());
                let source = Source { name, action: action.into(), description, ..Source::default() };
                call.replace(&client, Some(&source), new, consent, streams).await?;
                (call, done)
            }
            Command::Delete { call, consent } => {
                call.replace(&client, None, false, consent, streams).await?;
                (call, "deleted")
            }
        };
        let Call { source, destination } = call;
        let result = json!({ "source": source, "destination": destination, "result": done });
        print::brief(streams, format, &result, format_args!("intention {source} -> {destination}: {done}"))
    }
}

impl Call {
    /// Replaces or removes the source in the entry of the destination, and keeps all others.
    async fn replace(
        &self,
        client: &Client,
        replacement: Option<&Source>,
        is_new: bool,
        consent: Consent,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        for attempt in 0..ATTEMPTS {
            let mut entry = EditedEntry::<Intentions>::read(&client.mesh, &self.destination).await?;
            let sources = &mut entry.content.sources;
            let is_this = |source: &Source| source.name.eq_ignore_ascii_case(&self.source);
            match (sources.iter().position(is_this), replacement) {
                (Some(_), Some(_)) if is_new => {
                    let text = "the intention exists already; spine intention write replaces it";
                    return Err(Failure::GuardFailed(text.to_owned()));
                }
                (Some(at), Some(source)) => sources[at] = source.clone(),
                (Some(at), None) => drop(sources.remove(at)),
                (None, Some(source)) => sources.push(source.clone()),
                (None, None) => return Err(self.missing()),
            }
            let is_last = sources.is_empty();
            if attempt == 0 {
                let planned = if is_last {
                    effects::delete_config(KIND, &self.destination)
                } else {
                    effects::put_config(&entry.content.clone().encode(&self.destination))
                };
                consent.ask(client, streams, [planned]).await?;
            }
            let written = if is_last {
                client.mesh.delete_config_if(KIND, &self.destination, entry.modify_index).await?
            } else {
                entry.try_store(&client.mesh).await?
            };
            if written.is_some() {
                return Ok(());
            }
        }
        Err(Failure::GuardFailed(
            "others change these intentions at the same time; run the command again".into(),
        ))
    }

    fn missing(&self) -> Failure {
        let Self { source, destination } = self;
        Failure::NotFound(format!(
            "there is no intention {source} -> {destination}; spine intention list shows all"
        ))
    }
}

#[derive(Serialize)]
struct IntentionRow {
    source: String,
    destination: String,
    action: String,
    precedence: u32,
    description: String,
}

impl Row for IntentionRow {
    const HEADER: &'static [&'static str] = &["SOURCE", "DESTINATION", "ACTION", "DESCRIPTION"];

    fn cells(&self) -> Vec<String> {
        [&self.source, &self.destination, &self.action, &self.description].map(String::clone).into()
    }
}

fn rows(entry: &v1::ConfigEntry) -> Vec<IntentionRow> {
    let row = |source: Source| IntentionRow {
        source: source.name,
        destination: entry.name.clone(),
        action: if source.action.is_empty() { "by permissions".to_owned() } else { source.action },
        precedence: source.precedence.unwrap_or_default(),
        description: source.description,
    };
    Intentions::parse(&entry.json).sources.into_iter().map(row).collect()
}
