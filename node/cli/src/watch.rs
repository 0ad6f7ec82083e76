//! `spine watch`: prints changes as they happen.

use std::{ffi::OsString, io, process::Stdio};

use clap::Args;
use serde::Serialize;
use spine_client::{
    Topic,
    proto::{self as v1, event::Change},
};
use tokio::{io::AsyncWriteExt, process::Command};

use super::{
    Connection, Streams,
    exit::Failure,
    lock::start_error,
    rows::{CheckRow, InstanceRow, Key, KeyRow, MemberRow, NodeRow},
};

/// Print changes as they happen, one JSON event per line, until interrupted. Without a topic, all changes are
/// printed.
#[derive(Args, Debug)]
pub struct Watch {
    #[command(flatten)]
    connection: Connection,
    /// Watch this key, or all keys with this prefix if it ends with /
    #[arg(value_name = "KEY")]
    key: Option<String>,
    /// Run this command for each event, one at a time, with the event as its standard input
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Watch this key; may be repeated
    #[arg(long = "key", value_name = "KEY")]
    keys: Vec<String>,
    /// Watch the keys with this prefix; may be repeated
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefixes: Vec<String>,
    /// Watch this secret; may be repeated. Events don't contain its value
    #[arg(long = "secret", value_name = "NAME")]
    secrets: Vec<String>,
    /// Watch the instances of this service and their checks; may be repeated
    #[arg(long = "service", value_name = "SERVICE")]
    services: Vec<String>,
    /// Watch this node and its own checks; may be repeated
    #[arg(long = "node", value_name = "NODE")]
    nodes: Vec<String>,
    /// Watch the servers of the cluster
    #[arg(long)]
    members: bool,
    /// Start after this index, taken from an event or a response [default: now]
    #[arg(long, alias = "from-rev", value_name = "INDEX")]
    from: Option<u64>,
    /// Exit after this number of events
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

impl Watch {
    fn topics(&self) -> Vec<Topic> {
        let mut topics: Vec<_> = self.keys.iter().cloned().map(Topic::key).collect();
        topics.extend(self.key.iter().map(|key| {
            if key.ends_with('/') { Topic::prefix(key.clone()) } else { Topic::key(key.clone()) }
        }));
        topics.extend(self.prefixes.iter().cloned().map(Topic::prefix));
        topics.extend(self.secrets.iter().cloned().map(Topic::Secret));
        topics.extend(self.services.iter().cloned().map(Topic::Service));
        topics.extend(self.nodes.iter().cloned().map(Topic::Node));
        if self.members {
            topics.push(Topic::Servers);
        }
        if topics.is_empty() {
            topics.push(Topic::Everything);
        }
        topics
    }

    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client_with_failover(streams).await?;
        let mut request = client.watch.topics(self.topics());
        if let Some(index) = self.from {
            request = request.after(index);
        }
        let mut left = self.count.unwrap_or(u64::MAX);
        let mut watch = request.start().await?;
        while left > 0 {
            for event in
                watch.next().await?.events.into_iter().take(usize::try_from(left).unwrap_or(usize::MAX))
            {
                left -= 1;
                let Some(line) = line(event)? else { continue };
                if self.command.is_empty() {
                    streams.out.write_all(&line)?;
                } else {
                    run(&self.command, &line, streams).await?;
                }
            }
            streams.out.flush()?;
        }
        Ok(())
    }
}

/// Formats an event as a line of JSON. Returns `None` for an event that this release doesn't know.
fn line(event: v1::Event) -> io::Result<Option<Vec<u8>>> {
    let Some(change) = event.change else {
        return Ok(None);
    };
    let line = EventLine { index: event.index, what: change.into() };
    let mut line = serde_json::to_vec(&line)?;
    line.push(b'\n');
    Ok(Some(line))
}

/// Runs the command with an event as its standard input, and waits for its end.
async fn run(command: &[OsString], event: &[u8], streams: &mut Streams<'_>) -> Result<(), Failure> {
    let Some((program, arguments)) = command.split_first() else {
        return Ok(());
    };
    let mut starting = Command::new(program);
    starting.args(arguments).stdin(Stdio::piped()).kill_on_drop(true);
    let mut child = starting.spawn().map_err(|error| start_error(program, &error))?;
    if let Some(mut input) = child.stdin.take() {
        // The command doesn't have to read its input.
        let _ = input.write_all(event).await;
    }
    let status = child.wait().await?;
    if !status.success() {
        writeln!(streams.err, "warning: {} ended with {status}", program.display())?;
    }
    Ok(())
}

/// An event. It contains `gone` if the row was removed, and otherwise the new `row`.
#[derive(Serialize)]
struct EventLine {
    index: u64,
    #[serde(flatten)]
    what: PrintedChange,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum PrintedChange {
    Key {
        #[serde(flatten)]
        key: Key,
        #[serde(flatten)]
        after: RowAfter<KeyRow>,
    },
    Node {
        name: String,
        #[serde(flatten)]
        after: RowAfter<NodeRow>,
    },
    Instance {
        node: String,
        id: String,
        service: String,
        #[serde(flatten)]
        after: RowAfter<InstanceRow>,
    },
    Check {
        node: String,
        id: String,
        service: String,
        #[serde(flatten)]
        after: RowAfter<CheckRow>,
    },
    Member {
        name: String,
        #[serde(flatten)]
        after: RowAfter<MemberRow>,
    },
    Lease {
        id: String,
        began: bool,
    },
    CaRoots {
        active_root: String,
    },
    Hold {
        service: String,
        begins: bool,
    },
    Governance {
        table: String,
        id: String,
    },
    Secret {
        name: String,
    },
    Stored {
        kind: String,
        name: String,
        removed: bool,
    },
}

/// Row after a change.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum RowAfter<R> {
    Row(R),
    Gone(bool),
}

impl<R> RowAfter<R> {
    fn of<T: Into<R>>(row: Option<T>) -> Self {
        row.map_or(Self::Gone(true), |row| Self::Row(row.into()))
    }
}

impl From<Change> for PrintedChange {
    fn from(change: Change) -> Self {
        match change {
            Change::Key(change) => {
                Self::Key { key: Key::from(&change.key[..]), after: RowAfter::of(change.after) }
            }
            Change::Node(change) => Self::Node { name: change.name, after: RowAfter::of(change.after) },
            Change::Instance(change) => Self::Instance {
                node: change.node,
                id: change.id,
                service: change.service,
                after: RowAfter::of(change.after),
            },
            Change::Check(change) => Self::Check {
                node: change.node,
                id: change.id,
                service: change.service,
                after: RowAfter::of(change.after),
            },
            Change::Member(change) => {
                Self::Member { name: change.name, after: RowAfter::of(change.after.map(MemberRow::of_event)) }
            }
            Change::Lease(change) => Self::Lease { id: hex::encode(&change.id), began: change.began },
            Change::CaRoots(change) => Self::CaRoots { active_root: change.active_root },
            Change::Hold(change) => Self::Hold { service: change.service, begins: change.begins },
            Change::Secret(change) => Self::Secret { name: change.name },
            Change::Stored(change) => {
                Self::Stored { kind: change.kind, name: change.name, removed: change.removed }
            }
            Change::Governance(change) => Self::Governance {
                table: change.table,
                id: str::from_utf8(&change.id).map_or_else(|_| hex::encode(&change.id), str::to_owned),
            },
        }
    }
}
