//! `spine context`: keeps named clusters with their addresses, CA and credential.

mod add;
pub(crate) mod trust;
mod variables;

use std::{env, fs, time::Duration};

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::Context;
use spine_identity::{Enrolled, IdentityDirectory};

use crate::{
    Connection, Format, Printing, Streams,
    exit::Failure,
    facts::Fact,
    print::{self, Row},
};

/// Age after which a command renews an operator's context.
const RENEW_AFTER: Duration = Duration::from_hours(24);
/// Longest time that a command spends on that. A restored cluster counts only after each silent server has had its time.
const RENEW_WITHIN: Duration = Duration::from_secs(30);
/// Variables that take precedence over the current context.
const OVERRIDING: [&str; 4] = ["SPINE_CONTEXT", "SPINE_ADDR", "SPINE_TOKEN", "SPINE_TOKEN_FILE"];

/// Keep named clusters with their addresses, CA and credential
#[derive(Args, Debug)]
pub struct Contexts {
    #[command(subcommand)]
    command: ContextCommand,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum ContextCommand {
    /// Add a cluster, by an operator's invitation or by its settings. The first one becomes current
    Add(Box<add::Add>),
    /// Choose the context that commands use
    Use {
        /// Name of the context, or none
        name: String,
    },
    /// List the contexts
    List,
    /// Show the settings of a context, without its secrets
    Show(Chosen),
    /// Remove a context with its keys from this machine
    Remove {
        /// Name of the context
        name: String,
    },
    /// Fetch the present CAs of a cluster, and its addresses if it was added by an invitation
    Refresh {
        #[command(flatten)]
        chosen: Chosen,
        /// Further servers to ask, if all known ones have been replaced
        #[arg(long, value_name = "H:P,…", value_delimiter = ',')]
        addr: Vec<String>,
    },
    /// Print the variables for consul, etcdctl and Spine's clients: eval "$(spine context env)"
    Env(Chosen),
}

#[derive(Args, Debug)]
struct Chosen {
    /// Name of the context [default: that in `SPINE_CONTEXT`, or the current one]
    name: Option<String>,
}

impl Chosen {
    fn read(&self) -> Result<Context, Failure> {
        let none =
            "no context is in use; choose one with `spine context use`, or make one with `spine context add`";
        Context::find(self.name.as_deref()).map_err(missing)?.ok_or_else(|| Failure::NotFound(none.into()))
    }
}

impl Contexts {
    /// True for the subcommand that prints a script for a shell.
    pub(super) fn prints_script(&self) -> bool {
        matches!(self.command, ContextCommand::Env(_))
    }

    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let format = self.printing.output;
        match self.command {
            ContextCommand::Add(add) => add.run(streams).await,
            ContextCommand::Use { name } => choose(&name, streams),
            ContextCommand::List => list(format, streams),
            ContextCommand::Show(chosen) => show(&chosen.read()?, format, streams),
            ContextCommand::Remove { name } => remove(&name, streams),
            ContextCommand::Refresh { chosen, addr } => refresh(&chosen.read()?, &addr, streams).await,
            ContextCommand::Env(chosen) => variables::print(&chosen.read()?, format, streams),
        }
    }
}

fn choose(name: &str, streams: &mut Streams<'_>) -> Result<(), Failure> {
    Context::set_current(name).map_err(missing)?;
    match name {
        Context::NONE => writeln!(streams.out, "no context is current")?,
        _ => writeln!(streams.out, "the current context is {name}")?,
    }
    note_overriding_variables(streams)
}

fn note_overriding_variables(streams: &mut Streams<'_>) -> Result<(), Failure> {
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    let set: Vec<_> = OVERRIDING.into_iter().filter(is_set).collect();
    if !set.is_empty() {
        writeln!(streams.err, "note: variables take precedence over it; run: unset {}", set.join(" "))?;
    }
    Ok(())
}

fn list(format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
    let current = Context::current()?;
    let row = |name: String| {
        let context = Context::find(Some(&name));
        ContextRow {
            current: current.as_ref() == Some(&name),
            addresses: context.iter().flatten().map(Context::addresses).collect(),
            problem: context.err().map(|error| error.to_string()),
            name,
        }
    };
    let rows: Vec<_> = Context::names()?.into_iter().map(row).collect();
    Ok(print::rows(streams, format, &rows)?)
}

fn show(context: &Context, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
    let operator = enrolled(context).ok().flatten().map(|(_, enrolled)| enrolled.name);
    let head = [
        ("name", Some(context.name().to_owned())),
        ("file", Some(context.file().display().to_string())),
        ("operator", operator),
    ];
    let known = head.into_iter().chain(variables::of_spine(context));
    let known = known.filter_map(|(what, value)| Some((what, value?)));
    if format == Format::Table {
        let facts: Vec<_> = known.map(|(what, value)| Fact::new(what, &value)).collect();
        return Ok(print::rows(streams, format, &facts)?);
    }
    Ok(print::data(streams, format, &known.collect::<std::collections::BTreeMap<_, _>>())?)
}

fn remove(name: &str, streams: &mut Streams<'_>) -> Result<(), Failure> {
    let directory = Context::directory_of(name)?;
    let is_current = Context::current()?.as_deref() == Some(name);
    let mut operator = None;
    // A link leads to the identity of a server, which stays.
    let removed = if directory.is_symlink() {
        fs::remove_file(&directory)
    } else if directory.exists() {
        operator = IdentityDirectory::new(&directory).enrolled().ok().flatten();
        fs::remove_dir_all(&directory)
    } else if is_current {
        Ok(())
    } else {
        return Err(Failure::NotFound(format!(
            "there is no context {name}; `spine context list` shows them"
        )));
    };
    removed.map_err(|error| Failure::Other(format!("can't remove {}: {error}", directory.display())))?;
    if is_current {
        Context::set_current(Context::NONE)?;
    }
    writeln!(
        streams.out,
        "removed the context {name}{}",
        if is_current { "; none is current now" } else { "" }
    )?;
    if let Some(Enrolled { name, .. }) = operator {
        writeln!(
            streams.err,
            "note: the cluster knows {name} until `spine identity revoke operator {name}`"
        )?;
    }
    Ok(())
}

async fn refresh(context: &Context, also: &[String], streams: &mut Streams<'_>) -> Result<(), Failure> {
    let name = context.name();
    let Some((directory, _)) = enrolled(context)? else {
        if !also.is_empty() {
            return Err(Failure::Usage(format!(
                "--addr: the servers of {name} are those in {}",
                context.file().display()
            )));
        }
        trust::refresh(context).await?;
        return Ok(writeln!(streams.out, "the context {name} has the cluster's present CAs")?);
    };
    let enrolled = spine_identity::renew(&directory, also).await?;
    add::write_settings(&directory, &enrolled)?;
    Ok(writeln!(streams.out, "the context {name} has the servers {}", enrolled.grpc_addresses.join(", "))?)
}

/// Fetches the present CAs and addresses, if a connection uses an operator's context. Returns the addresses. A failure
/// is only noted, because the command may work without them.
pub(crate) async fn renew(
    connection: &Connection,
    streams: &mut Streams<'_>,
) -> Result<Option<String>, Failure> {
    let Some(directory) = operator_of(connection) else { return Ok(None) };
    let renewed = match tokio::time::timeout(RENEW_WITHIN, spine_identity::renew(&directory, &[])).await {
        Ok(Ok(enrolled)) => enrolled,
        // A context may be on a read-only volume, and the command's own call names a cluster that is away.
        Ok(Err(spine_identity::Error::File { .. } | spine_identity::Error::Unreachable(_))) | Err(_) => {
            return Ok(None);
        }
        Ok(Err(error)) => {
            writeln!(streams.err, "note: the context can't be refreshed: {error}")?;
            return Ok(None);
        }
    };
    add::write_settings(&directory, &renewed)?;
    Ok(Some(renewed.grpc_addresses.join(",")))
}

/// Whether an operator's context should be renewed. `None` if the connection uses none.
pub(crate) fn is_old(connection: &Connection) -> Option<bool> {
    Some(operator_of(connection)?.age().is_some_and(|age| age > RENEW_AFTER))
}

fn operator_of(connection: &Connection) -> Option<IdentityDirectory> {
    let context = connection.context().ok()?.filter(|_| connection.has_addresses_of_context())?;
    Some(enrolled(context).ok()??.0)
}

/// Identity of a context that was added by an invitation.
fn enrolled(context: &Context) -> Result<Option<(IdentityDirectory, Enrolled)>, Failure> {
    let Some(directory) = context.file().parent().map(IdentityDirectory::new) else {
        return Ok(None);
    };
    let operator = directory.enrolled()?.filter(|enrolled| enrolled.role == spine_identity::Role::Operator);
    Ok(operator.map(|enrolled| (directory, enrolled)))
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn missing(error: spine_client::Error) -> Failure {
    Failure::NotFound(error.to_string())
}

#[derive(Serialize)]
struct ContextRow {
    name: String,
    current: bool,
    addresses: String,
    /// Reason for which it can't be used.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl Row for ContextRow {
    const HEADER: &'static [&'static str] = &["NAME", "CURRENT", "SERVERS"];

    fn cells(&self) -> Vec<String> {
        let servers = self.problem.as_ref().unwrap_or(&self.addresses);
        vec![self.name.clone(), if self.current { "yes" } else { "no" }.to_owned(), servers.clone()]
    }
}
