//! `spine secret`: reads and writes encrypted values for services.

use std::{
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use spine_client::proto as v1;
use spine_file::limits::SMALL_FILE_BYTES_MAX;

use super::{
    Connection, Format, Printing, Streams,
    administration::files::read_input,
    exit::Failure,
    print::{self, Row},
};

/// Read and write secrets: encrypted values with numbered versions.
#[derive(Args, Debug)]
pub struct Secret {
    #[command(subcommand)]
    command: SecretCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum SecretCommand {
    /// Store the next version of a secret. The value is read from the standard input, byte for byte
    Put(Put),
    /// Print the value of a secret, byte for byte (with a line feed after it on a terminal)
    Get {
        /// Name of the secret
        name: String,
        /// Number of an older version [default: the newest one]
        #[arg(long, value_name = "NUMBER")]
        version: Option<u64>,
    },
    /// List the secrets that you may read or list, without their values
    List {
        /// Only secrets whose names begin like this
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Store a new random value as the next version of a secret: 64 hexadecimal digits. Older versions stay
    /// readable with `get --version`. Nobody else learns the new value: tell it to whatever checks the
    /// secret, such as the database
    Rotate {
        /// Name of the secret
        name: String,
    },
    /// Delete a secret with all its versions
    #[command(visible_alias = "rm", alias = "del")]
    Delete {
        /// Name of the secret
        name: String,
        /// Destroy only this version, which must not be the newest
        #[arg(long, value_name = "NUMBER")]
        version: Option<u64>,
        /// Don't ask. Without a terminal, nothing is deleted unless this is given
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
struct Put {
    /// Name of the secret
    name: String,
    /// The value; - reads it from the standard input. Other users of this machine can see the arguments of a
    /// command
    #[arg(default_value = "-", allow_hyphen_values = true)]
    value: String,
    /// Store the content of this file
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Write only if there is no such secret
    #[arg(long = "if-absent", conflicts_with = "version")]
    absent: bool,
    /// Write only if this is the newest version
    #[arg(long = "if-version", value_name = "NUMBER")]
    version: Option<u64>,
}

impl Secret {
    /// True for the subcommand that prints a value as it is stored.
    pub(super) fn prints_value(&self) -> bool {
        matches!(self.command, SecretCommand::Get { .. })
    }

    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let format = self.printing.output;
        let secrets = self.connection.client(streams).await?.secrets;
        match self.command {
            SecretCommand::Put(put) => {
                let value = put.value(streams)?;
                let Put { name, absent, version, .. } = put;
                let version = match version.or(absent.then_some(0)) {
                    None => secrets.put(&name, value).await?,
                    Some(expected) => {
                        let put = secrets.put_if(&name, value, expected).await?;
                        put.map_err(|newest| conflict(&name, newest))?
                    }
                };
                stored(streams, format, &name, version)
            }
            SecretCommand::Get { name, version } => {
                let found = secrets.get(&name, version).await?;
                let found = found.ok_or_else(|| missing(&name, version))?;
                streams.out.write_all(&found.value)?;
                if streams.terminal {
                    writeln!(streams.out)?;
                }
                Ok(())
            }
            SecretCommand::List { prefix } => {
                let rows = secrets.list(prefix).await?;
                let rows: Vec<_> = rows.into_iter().map(SecretRow::from).collect();
                Ok(print::rows(streams, format, &rows)?)
            }
            SecretCommand::Rotate { name } => {
                let version = secrets.rotate(&name).await?;
                stored(streams, format, &name, version.ok_or_else(|| missing(&name, None))?)?;
                Ok(writeln!(
                    streams.err,
                    "note: readers get the new value from now on; set it in whatever checks it, such as the database"
                )?)
            }
            SecretCommand::Delete { name, version, yes } => {
                if !yes {
                    confirm_deletion(streams, &name, version)?;
                }
                let (found, which) = match version {
                    Some(number) => (secrets.destroy(&name, number).await?, format!(", version {number}")),
                    None => (secrets.delete(&name).await?, String::new()),
                };
                if !found {
                    return Err(missing(&name, version));
                }
                Ok(writeln!(streams.out, "deleted: {name}{which}")?)
            }
        }
    }
}

impl Put {
    /// Value to store.
    fn value(&self, streams: &mut Streams<'_>) -> Result<Vec<u8>, Failure> {
        let value = if let Some(file) = &self.file {
            let unreadable = |error| Failure::Other(format!("can't read {}: {error}", file.display()));
            spine_file::read(file, SMALL_FILE_BYTES_MAX).map_err(unreadable)?
        } else if self.value == "-" {
            read_input(streams, SMALL_FILE_BYTES_MAX)?
        } else {
            self.value.clone().into_bytes()
        };
        if value.is_empty() {
            return Err(Failure::Usage("the value is empty: nothing was written".to_owned()));
        }
        Ok(value)
    }
}

/// Asks before a deletion. Unlike a key, a secret has no history from which it could be restored.
fn confirm_deletion(streams: &mut Streams<'_>, name: &str, version: Option<u64>) -> Result<(), Failure> {
    let which = version.map_or_else(|| "all versions".to_owned(), |number| format!("version {number}"));
    streams.require_consent(
        &format!("Delete {which} of {name:?} for good?"),
        format!("this would delete {which} of {name:?} for good; to do that, add --yes"),
    )
}

fn stored(streams: &mut Streams<'_>, format: Format, name: &str, version: u64) -> Result<(), Failure> {
    let result = json!({ "name": name, "version": version });
    print::brief(streams, format, &result, format_args!("stored: {name}, version {version}"))
}

fn missing(name: &str, version: Option<u64>) -> Failure {
    Failure::NotFound(match version {
        Some(version) => {
            format!("there is no version {version} of {name:?}; `spine secret list` shows what is kept")
        }
        None => format!("there is no secret {name:?}; store it with spine secret put"),
    })
}

fn conflict(name: &str, newest: u64) -> Failure {
    Failure::GuardFailed(match newest {
        0 => format!("there is no secret {name:?}; nothing was written"),
        newest => format!("the newest version of {name:?} is {newest}; nothing was written"),
    })
}

/// Secret in a list.
#[derive(Serialize)]
struct SecretRow {
    name: String,
    version: u64,
    /// Numbers of the versions that are kept.
    versions: Vec<u64>,
    /// Time of the newest version, in milliseconds since 1970.
    written_ms: u64,
}

impl From<v1::SecretSummary> for SecretRow {
    fn from(secret: v1::SecretSummary) -> Self {
        let newest = secret.versions.last().copied().unwrap_or_default();
        Self {
            name: secret.name,
            version: newest.number,
            versions: secret.versions.iter().map(|version| version.number).collect(),
            written_ms: newest.written_ms,
        }
    }
}

impl Row for SecretRow {
    const HEADER: &'static [&'static str] = &["NAME", "VERSION", "OLDEST", "WRITTEN"];
    const OPTIONAL: &'static [&'static str] = &["OLDEST"];

    fn cells(&self) -> Vec<String> {
        let written = UNIX_EPOCH + Duration::from_millis(self.written_ms);
        vec![
            self.name.clone(),
            self.version.to_string(),
            self.versions.first().map_or_default(ToString::to_string),
            humantime::format_rfc3339_seconds(written).to_string(),
        ]
    }
}
