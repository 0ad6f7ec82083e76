//! `spine kv`: reads and writes keys.

mod history;
mod import;
mod listing;
mod restore;
mod transfer;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;
use spine_client::{
    Client, Guard, KeyRange,
    proto::{self as v1, PutOutcome},
};
use spine_file::limits::DOCUMENT_BYTES_MAX;

use self::listing::Listing;
use super::{
    Connection, Format, Printing, Streams,
    administration::files::read_input,
    exit::Failure,
    print,
    rows::{KeyName, KeyRow},
};

/// Read and write keys.
#[derive(Args, Debug)]
pub struct Kv {
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
    #[command(subcommand)]
    command: KvCommand,
}

#[derive(Debug, Subcommand)]
enum KvCommand {
    /// Print a key's value, byte for byte (with a line feed after it on a terminal)
    Get {
        /// The key
        key: String,
        /// Print the value at this revision
        #[arg(long)]
        revision: Option<u64>,
        /// List all keys with this prefix, as `list` does
        #[arg(long, alias = "recurse", conflicts_with = "revision")]
        prefix: bool,
        /// List the keys with this prefix, without their values
        #[arg(long, alias = "keys", conflicts_with = "revision")]
        keys_only: bool,
    },
    /// Store a value
    Put {
        /// The key
        key: String,
        /// The value; - reads it from the standard input, as is needed for one that begins with @
        #[arg(allow_hyphen_values = true, required_unless_present = "file")]
        value: Option<String>,
        /// Store the content of this file
        #[arg(long, value_name = "FILE", conflicts_with = "value")]
        file: Option<PathBuf>,
        /// Number to store with the value
        #[arg(long, default_value_t = 0)]
        flags: u64,
        /// Write the value even if it is unchanged. Instances of spine run then try a refused value again
        #[arg(long)]
        rewrite: bool,
        #[command(flatten)]
        condition: PutCondition,
    },
    /// Delete a key, or all keys with a prefix
    #[command(visible_alias = "rm", alias = "del")]
    Delete {
        /// The key
        key: String,
        /// Delete all keys with this prefix
        #[arg(long, alias = "recurse", conflicts_with_all = ["index", "revision"])]
        prefix: bool,
        /// Don't ask before all keys are deleted. Without a terminal this is required
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        condition: DeleteCondition,
    },
    /// Delete the history of keys before a revision. Old history is removed automatically; this command
    /// removes it at once
    Compact {
        /// Oldest revision that remains readable
        revision: u64,
    },
    /// List keys with their values
    List {
        /// Only keys with this prefix
        #[arg(default_value = "")]
        prefix: String,
        /// Print only the keys
        #[arg(long)]
        keys_only: bool,
        /// List them as they were at this revision
        #[arg(long)]
        revision: Option<u64>,
    },
    /// Show who changed the keys with a prefix, and when
    History(history::History),
    /// Make the keys with a prefix as they were at an earlier moment, or in a backup
    #[command(override_usage = "spine kv restore [OPTIONS] <PREFIX> <--revision|--at|--from> …")]
    Restore(restore::Restore),
    /// Print keys with their values as JSON, in Consul's format. Locked and leased keys are left out
    Export {
        /// Only keys with this prefix
        #[arg(default_value = "")]
        prefix: String,
        /// Print them as they were at this revision
        #[arg(long)]
        revision: Option<u64>,
    },
    /// Store keys that `spine kv export` or `consul kv export` has printed
    Import {
        /// The file; - reads the standard input
        #[arg(default_value = "-")]
        file: String,
    },
}

/// Condition of a write (check-and-set).
#[derive(Args, Debug)]
#[group(multiple = false)]
struct PutCondition {
    /// Write only if the key doesn't exist
    #[arg(long = "if-absent")]
    absent: bool,
    /// Only if it was last changed at this index
    #[arg(long = "if-index", alias = "modify-index", value_name = "INDEX")]
    index: Option<u64>,
    /// Only if it was last changed at this revision
    #[arg(long = "if-revision", value_name = "REVISION")]
    revision: Option<u64>,
}

/// Condition of a deletion (check-and-set).
#[derive(Args, Debug)]
#[group(multiple = false)]
struct DeleteCondition {
    /// Only if it was last changed at this index
    #[arg(long = "if-index", value_name = "INDEX")]
    index: Option<u64>,
    /// Only if it was last changed at this revision
    #[arg(long = "if-revision", value_name = "REVISION")]
    revision: Option<u64>,
}

fn guard(index: Option<u64>, revision: Option<u64>) -> Option<Guard> {
    index.map(Guard::ModifyIndex).or(revision.map(Guard::ModRevision))
}

impl Kv {
    /// True for the subcommand that prints a value as it is stored.
    pub(super) fn prints_value(&self) -> bool {
        matches!(self.command, KvCommand::Get { .. })
    }

    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let format = self.printing.output;
        match self.command {
            KvCommand::Get { key, prefix, keys_only, .. } if prefix || keys_only => {
                list(&client, streams, format, key, keys_only, None).await
            }
            KvCommand::Get { key, revision, .. } => get(&client, streams, format, &key, revision).await,
            KvCommand::Put { key, value, file, flags, rewrite, condition } => {
                let value = value_to_put(streams, value, file.as_deref())?;
                let guard = if condition.absent {
                    Some(Guard::Absent)
                } else {
                    guard(condition.index, condition.revision)
                };
                let request = v1::PutRequest {
                    key: key.into(),
                    value: value.into(),
                    flags,
                    guard: guard.map(Into::into),
                    write_unchanged: rewrite,
                    ..v1::PutRequest::default()
                };
                put(&client, streams, format, request).await
            }
            KvCommand::Delete { key, prefix: true, yes, .. } => {
                if key.is_empty() && !yes {
                    confirm_deleting_all(streams)?;
                }
                delete_prefix(&client, streams, format, key).await
            }
            KvCommand::Delete { key, prefix: false, condition, .. } => {
                let guard = guard(condition.index, condition.revision);
                delete(&client, streams, format, key, guard).await
            }
            KvCommand::Compact { revision } => compact(&client, streams, format, revision).await,
            KvCommand::List { prefix, keys_only, revision } => {
                list(&client, streams, format, prefix, keys_only, revision).await
            }
            KvCommand::History(history) => history.run(&client, format, streams).await,
            KvCommand::Restore(restore) => restore.run(&self.connection, format, streams).await,
            KvCommand::Export { prefix, revision } => {
                transfer::export(&client, streams, prefix, revision).await
            }
            KvCommand::Import { file } => import::import(&client, streams, &file).await,
        }
    }
}

/// A script's empty prefix is most often a variable that isn't set.
fn confirm_deleting_all(streams: &mut Streams<'_>) -> Result<(), Failure> {
    let refusal = "the prefix is empty; name one, or delete every key with --yes";
    streams.require_consent("This deletes every key. Go on?", refusal.into())
}

/// Returns the bytes to store. `@name` is refused: it means a file to `consul`, and text to `etcdctl`.
fn value_to_put(
    streams: &mut Streams<'_>,
    value: Option<String>,
    file: Option<&Path>,
) -> Result<Vec<u8>, Failure> {
    if let Some(file) = file {
        return spine_file::read(file, DOCUMENT_BYTES_MAX)
            .map_err(|error| Failure::Other(format!("can't read {}: {error}", file.display())));
    }
    let value = value.unwrap_or_default();
    if value == "-" {
        return read_input(streams, DOCUMENT_BYTES_MAX);
    }
    if value.starts_with('@') {
        return Err(Failure::Usage(
            "a value that begins with @ may mean a file; store a file with --file FILE, or such a text with \
             `printf %s TEXT | spine kv put KEY -`"
                .into(),
        ));
    }
    Ok(value.into_bytes())
}

async fn get(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    key: &str,
    revision: Option<u64>,
) -> Result<(), Failure> {
    let answer = client.kv.get_at(key.to_owned(), revision).await?;
    let Some(kv) = answer.kv else {
        return Err(Failure::NotFound(format!("there is no key {key:?}; store it with spine kv put")));
    };
    match format {
        Format::Json | Format::Yaml => print::data(streams, format, &KeyRow::from(kv))?,
        Format::Table => {
            streams.out.write_all(&kv.value)?;
            if streams.terminal {
                writeln!(streams.out)?;
            }
        }
    }
    Ok(())
}

async fn put(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    request: v1::PutRequest,
) -> Result<(), Failure> {
    let answer = client.kv.put_with(request).await?;
    let outcome = match answer.outcome() {
        PutOutcome::Written => "written",
        PutOutcome::Unchanged => "unchanged",
        PutOutcome::GuardFailed => return Err(guard_failed()),
        PutOutcome::Unspecified => {
            return Err(Failure::Other("the server's response has no outcome; upgrade spine".into()));
        }
    };
    let v1::PutResponse { index, revision, .. } = answer;
    let result = json!({ "outcome": outcome, "index": index, "revision": revision });
    print::brief(streams, format, &result, format_args!("{outcome} at index {index}"))
}

fn guard_failed() -> Failure {
    Failure::GuardFailed("the condition does not hold, nothing was written; read the key again".into())
}

async fn delete(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    key: String,
    guard: Option<Guard>,
) -> Result<(), Failure> {
    let answer = match guard {
        Some(guard) => client.kv.delete_if(key.clone(), guard).await?,
        None => client.kv.delete(KeyRange::Key(key.clone().into())).await?,
    };
    if answer.guard_failed {
        return Err(guard_failed());
    }
    if answer.deleted == 0 {
        return Err(Failure::NotFound(format!("there is no key {key:?}; nothing was deleted")));
    }
    deleted(streams, format, &answer)
}

async fn delete_prefix(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    prefix: String,
) -> Result<(), Failure> {
    let answer = client.kv.delete(KeyRange::Prefix(prefix.into())).await?;
    deleted(streams, format, &answer)
}

fn deleted(streams: &mut Streams<'_>, format: Format, answer: &v1::DeleteResponse) -> Result<(), Failure> {
    let v1::DeleteResponse { index, deleted, revision, .. } = answer;
    let result = json!({ "deleted": deleted, "index": index, "revision": revision });
    print::brief(streams, format, &result, format_args!("{deleted} deleted at index {index}"))
}

async fn compact(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    revision: u64,
) -> Result<(), Failure> {
    let index = client.kv.compact(revision).await?;
    let result = json!({ "revision": revision, "index": index });
    print::brief(streams, format, &result, format_args!("history begins at revision {revision}"))
}

async fn list(
    client: &Client,
    streams: &mut Streams<'_>,
    format: Format,
    prefix: String,
    keys_only: bool,
    revision: Option<u64>,
) -> Result<(), Failure> {
    let listing = Listing::begin(client, streams, prefix, keys_only, revision).await?;
    if keys_only {
        listing.print::<KeyName>(streams, format).await
    } else {
        listing.print::<KeyRow>(streams, format).await
    }
}
