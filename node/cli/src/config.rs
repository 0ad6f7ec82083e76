//! `spine config`: reads and writes config entries.

use std::{collections::BTreeSet, fmt::Display, path::PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};
use spine_client::{Client, Mesh, proto as v1};
use spine_core::{ConfigEntry, ConfigKind, stored::ConfigChange};
use spine_model::config_entry::{self, Editable};

use super::{
    Connection, Format, Printing, Streams,
    apply::{
        cluster, config_order, files,
        item::{self, Content, Item},
        refuse,
    },
    effects::{self, Consent},
    exit::Failure,
    items::config_kinds,
    print::{self, Row},
};

/// Read and write config entries.
#[derive(Args, Debug)]
pub struct Config {
    #[command(subcommand)]
    command: ConfigCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Create or replace entries
    Write {
        /// Files with entries in HCL or JSON, directories with them, or - for standard input
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Print an entry in JSON
    Read(EntryName),
    /// List entries
    List {
        /// Only those of this kind, such as service-defaults
        kind: Option<String>,
    },
    /// Remove an entry
    Delete {
        #[command(flatten)]
        entry: EntryName,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Args, Debug)]
struct EntryName {
    /// Kind, such as service-defaults
    kind: String,
    /// Name, usually that of a service
    name: String,
}

impl EntryName {
    fn missing(&self) -> Failure {
        Failure::NotFound(format!("there is no {} {:?}", self.kind, self.name))
    }
}

impl Config {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let (mesh, format) = (&client.mesh, self.printing.output);
        match self.command {
            ConfigCommand::Write { paths, consent } => write(&client, streams, format, &paths, consent).await,
            ConfigCommand::Delete { entry, consent } => {
                consent.ask(&client, streams, [effects::delete_config(&entry.kind, &entry.name)]).await?;
                let index = mesh.delete_config(&entry.kind, &entry.name).await?;
                print_index(streams, format, "deleted", index.ok_or_else(|| entry.missing())?)
            }
            ConfigCommand::Read(entry) => {
                let found = mesh.get_config(&entry.kind, &entry.name).await?;
                Ok(print::data(streams, format, &content(&found.ok_or_else(|| entry.missing())?))?)
            }
            ConfigCommand::List { kind: Some(kind) } => {
                let rows: Vec<_> = mesh.list_config(&kind).await?.into_iter().map(EntryRow::from).collect();
                Ok(print::rows(streams, format, &rows)?)
            }
            ConfigCommand::List { kind: None } => {
                let mut rows = Vec::new();
                for kind in config_kinds().map(ConfigKind::as_str).collect::<BTreeSet<_>>() {
                    let entries = mesh.list_config(kind).await?.into_iter();
                    rows.extend(entries.map(|entry| KindRow { kind, row: entry.into() }));
                }
                Ok(print::rows(streams, format, &rows)?)
            }
        }
    }
}

/// Checks all entries of the files, and writes them in an order that the cluster accepts.
async fn write(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    paths: &[PathBuf],
    consent: Consent,
) -> Result<(), Failure> {
    let found = files::read(paths, streams)?;
    let mut problems = found.problems;
    let items = item::read_all(found.documents, &mut problems);
    let mut changes = Vec::new();
    for item in &items {
        match &item.content {
            Content::Config(entry, json) => {
                changes.push(((item, json), ConfigChange::Set((**entry).clone())));
            }
            _ => problems
                .push(format!("{}: {} is no config entry; spine apply writes it", item.place, item.id)),
        }
    }
    if problems.is_empty() {
        problems.extend(found.empty.iter().map(|path| format!("{path} has no config entry")));
    }
    refuse(streams, problems)?;
    warn_of_entries(streams, &items);
    if let [((_, json), _)] = changes[..] {
        consent.ask(client, streams, [effects::put_config(json)]).await?;
        let index = client.mesh.put_config(json).await?;
        warn_of_outages(client, streams, &items).await;
        return print_index(streams, format, "stored", index);
    }
    let ordered = match config_order::order(&cluster::chain_entries(client).await?, changes) {
        Ok(ordered) => ordered,
        Err(refused) => {
            let problems =
                refused.iter().map(|((item, _), reason)| format!("{}: {}: {reason}", item.place, item.id));
            return refuse(streams, problems.collect());
        }
    };
    let planned: Vec<_> = ordered.iter().map(|(_, json)| effects::put_config(json)).collect();
    consent.ask(client, streams, planned).await?;
    let mut last = 0;
    for (done, (Item { id, .. }, json)) in ordered.iter().enumerate() {
        // A closed pipe must not stop the writes.
        last = client.mesh.put_config(*json).await.inspect_err(|_| {
            let _ =
                writeln!(streams.err, "{done} of {} entries are stored; it stopped at {id}", ordered.len());
        })?;
        if format == Format::Table {
            let _ = print::line(streams, &[format!("{id} stored at index {last}")]);
        }
    }
    warn_of_outages(client, streams, &items).await;
    if format != Format::Table {
        print::data(streams, format, &json!({"index": last}))?;
    }
    Ok(())
}

/// Warns of the services that callers don't reach after the config entries among some items were written.
pub(super) async fn warn_of_outages<'a>(
    client: &Client,
    streams: &mut Streams<'_>,
    items: impl IntoIterator<Item = &'a Item>,
) {
    let steered = |item: &'a Item| match &item.content {
        Content::Config(entry, _) if entry.kind.is_in_chains() => Some(&entry.name),
        _ => None,
    };
    let names: Vec<_> = items.into_iter().filter_map(steered).collect();
    if !names.is_empty() {
        crate::outages::warn(client, streams, |service| {
            names.iter().any(|it| it.eq_ignore_ascii_case(service))
        })
        .await;
    }
}

/// Names the fields without effect in the config entries among the items of files.
pub(super) fn warn_of_entries<'a>(streams: &mut Streams<'_>, items: impl IntoIterator<Item = &'a Item>) {
    for Item { id, content, place, .. } in items {
        if let Content::Config(entry, _) = content {
            warn_of_ignored_fields(streams, &format_args!("{place}: {id}"), entry);
        }
    }
}

/// Names the fields of an entry that have no effect. No server is asked, so its release doesn't matter.
pub(super) fn warn_of_ignored_fields(streams: &mut Streams<'_>, subject: &dyn Display, entry: &ConfigEntry) {
    let ignored = config_entry::ignored_fields(entry);
    let consequence = match entry.kind {
        ConfigKind::IngressGateway | ConfigKind::JwtProvider => {
            "are not supported, and may close a port or a route"
        }
        _ => "have no effect in Spine",
    };
    if !ignored.is_empty() {
        // A closed pipe must not stop the writes.
        let _ = writeln!(streams.err, "warning: {subject}: these fields {consequence}: {ignored}");
    }
}

fn print_index(streams: &mut Streams<'_>, format: Format, done: &str, index: u64) -> Result<(), Failure> {
    print::brief(streams, format, &json!({"index": index}), format_args!("{done} at index {index}"))
}

/// Config entry that is read, changed and stored again. It goes as JSON, which servers of all releases take.
pub(super) struct EditedEntry<T> {
    name: String,
    pub(super) content: T,
    /// Index of its last change. 0 if it is new.
    pub(super) modify_index: u64,
}

impl<T: Editable> EditedEntry<T> {
    pub(super) async fn read(mesh: &Mesh, name: &str) -> Result<Self, Failure> {
        Ok(match mesh.get_config(T::KIND.as_str(), name).await? {
            Some(found) => {
                Self { content: T::parse(&found.json), name: found.name, modify_index: found.modify_index }
            }
            None => Self { content: T::default(), name: name.to_owned(), modify_index: 0 },
        })
    }

    /// Returns the index of the request. `None` if somebody else has changed the entry since it was read.
    pub(super) async fn try_store(self, mesh: &Mesh) -> Result<Option<u64>, Failure> {
        Ok(mesh.put_config_if(self.content.encode(&self.name), self.modify_index).await?)
    }

    pub(super) async fn store(self, mesh: &Mesh) -> Result<u64, Failure> {
        let kind = T::KIND.as_str();
        let changed =
            || Failure::GuardFailed(format!("somebody else has just changed the {kind}; try again"));
        self.try_store(mesh).await?.ok_or_else(changed)
    }
}

/// Fields of an entry, as a JSON object.
pub(super) fn content(entry: &v1::ConfigEntry) -> Value {
    Value::Object(serde_json::from_str(&entry.json).unwrap_or_default())
}

#[derive(Serialize)]
struct EntryRow {
    name: String,
    modify_index: u64,
    entry: Value,
}

impl From<v1::ConfigEntry> for EntryRow {
    fn from(entry: v1::ConfigEntry) -> Self {
        Self { entry: content(&entry), name: entry.name, modify_index: entry.modify_index }
    }
}

impl Row for EntryRow {
    const HEADER: &'static [&'static str] = &["NAME", "MODIFIED"];

    fn cells(&self) -> Vec<String> {
        vec![self.name.clone(), self.modify_index.to_string()]
    }
}

/// Entry in a list of all kinds.
#[derive(Serialize)]
struct KindRow {
    kind: &'static str,
    #[serde(flatten)]
    row: EntryRow,
}

impl Row for KindRow {
    const HEADER: &'static [&'static str] = &["KIND", "NAME", "MODIFIED"];

    fn cells(&self) -> Vec<String> {
        [vec![self.kind.to_owned()], self.row.cells()].concat()
    }
}
