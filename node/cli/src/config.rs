//! `spine config`: reads and writes config entries.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};
use spine_client::proto as v1;
use spine_registry::limits::BODY_BYTES_MAX;

use super::{
    Connection, Format, Printing, Streams,
    exit::Failure,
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
    /// Create or replace an entry
    Write {
        /// File with the entry in JSON, or - for standard input
        file: PathBuf,
    },
    /// Print an entry in JSON
    Read(EntryName),
    /// List the entries of a kind
    List {
        /// Kind, such as service-defaults
        kind: String,
    },
    /// Remove an entry
    Delete(EntryName),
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
        let mesh = self.connection.client(streams).await?.mesh;
        let (done, index) = match self.command {
            ConfigCommand::Write { file } => {
                let unreadable = |error| Failure::Other(format!("can't read {}: {error}", file.display()));
                let text = read(&file, streams).map_err(unreadable)?;
                ("stored", mesh.put_config(text).await?)
            }
            ConfigCommand::Delete(entry) => {
                let index = mesh.delete_config(&entry.kind, &entry.name).await?;
                ("deleted", index.ok_or_else(|| entry.missing())?)
            }
            ConfigCommand::Read(entry) => {
                let found = mesh.get_config(&entry.kind, &entry.name).await?;
                return Ok(print::data(
                    streams,
                    self.printing.output,
                    &content(&found.ok_or_else(|| entry.missing())?),
                )?);
            }
            ConfigCommand::List { kind } => {
                let entries = mesh.list_config(&kind).await?.into_iter();
                let rows = entries.map(|entry| EntryRow {
                    entry: content(&entry),
                    name: entry.name,
                    modify_index: entry.modify_index,
                });
                return Ok(print::rows(streams, self.printing.output, &rows.collect::<Vec<_>>())?);
            }
        };
        match self.printing.output {
            Format::Table => writeln!(streams.out, "{done} at index {index}")?,
            format @ (Format::Json | Format::Yaml) => print::data(streams, format, &json!({"index": index}))?,
        }
        Ok(())
    }
}

/// Fields of an entry, as a JSON object.
pub(super) fn content(entry: &v1::ConfigEntry) -> Value {
    Value::Object(serde_json::from_str(&entry.json).unwrap_or_default())
}

#[expect(clippy::disallowed_methods, reason = "a file of the user's")]
fn read(file: &Path, streams: &mut Streams<'_>) -> io::Result<String> {
    let source: &mut dyn Read = if file == Path::new("-") { streams.input } else { &mut File::open(file)? };
    let text = io::read_to_string(source.take(BODY_BYTES_MAX as u64 + 1))?;
    if text.len() > BODY_BYTES_MAX {
        return Err(io::Error::other("it is too long for a config entry"));
    }
    Ok(text)
}

#[derive(Serialize)]
struct EntryRow {
    name: String,
    modify_index: u64,
    entry: Value,
}

impl Row for EntryRow {
    const HEADER: &'static [&'static str] = &["NAME", "MODIFIED"];

    fn cells(&self) -> Vec<String> {
        vec![self.name.clone(), self.modify_index.to_string()]
    }
}
