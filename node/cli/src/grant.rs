//! `spine grant`: issues, narrows and shows grants without a server, and asks the cluster about them.

mod inspection;
mod online;
mod restrictions;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use spine_client::Context;
use spine_core::access::{Authority, Reason};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_grant::{Contents, GrantToken, IssueError, NewGrant, PublicKey, SigningKey};
use spine_replica::world::clock::{Clock, OsClock};

pub(super) use self::restrictions::{Rights, lifetime, time};
use self::{
    inspection::GrantReport,
    online::{Explain, List, Revoke},
    restrictions::{Conditions, resources_help},
};
use super::{Printing, Streams, administration::SecretFile, exit::Failure, facts::print_report, governance};

/// Issue, narrow, show, explain and revoke grants
#[derive(Args, Debug)]
pub struct Grant {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Issue a grant and print it. Whoever has it can use it, so treat it like a password
    #[command(after_help = resources_help())]
    Issue(Issue),
    /// Print a grant with fewer rights, made from another one. The new grant can be revoked alone
    #[command(after_help = resources_help())]
    Narrow(Narrow),
    /// Show what a grant allows, and the IDs by which it can be revoked
    Inspect(Inspect),
    /// Ask the cluster whether a credential allows an access, and why
    Explain(Explain),
    /// List the grants that clients have presented to the servers since these started
    List(List),
    /// Revoke a grant or its ID, with all grants that were narrowed from it
    Revoke(Revoke),
}

#[derive(Args, Debug)]
struct Issue {
    /// File with the signing key, which `spine governance init` makes [default: `SPINE_AUTHORITY`, or that of
    /// the context]
    #[arg(long, value_name = "KEYFILE")]
    authority: Option<PathBuf>,
    /// Context whose signing key is used [default: SPINE_CONTEXT, or the current one]
    #[expect(clippy::doc_markdown, reason = "this is the text of --help")]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Name of the holder in audit records, such as a team or a pipeline
    #[arg(long)]
    subject: String,
    #[command(flatten)]
    rights: Rights,
    #[command(flatten)]
    conditions: Conditions,
    /// Time for which the grant is valid, such as 10m, 1h or 30d
    #[arg(long, value_parser = lifetime, value_name = "TIME")]
    ttl: Duration,
    /// Write the grant to this file, which only you can read, instead of printing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Args, Debug)]
struct Narrow {
    #[command(flatten)]
    held: HeldGrant,
    #[command(flatten)]
    rights: Rights,
    #[command(flatten)]
    conditions: Conditions,
    /// Time for which the new grant is valid, such as 10m. It never outlives the other one
    #[arg(long, value_parser = lifetime, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Write the grant to this file, which only you can read, instead of printing it
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Args, Debug)]
struct Inspect {
    #[command(flatten)]
    held: HeldGrant,
    /// Check the signatures with this public key
    #[arg(long, value_name = "PUBFILE")]
    authority: Option<PathBuf>,
    #[command(flatten)]
    printing: Printing,
}

/// Grant that a command reads.
#[derive(Args, Clone, Debug)]
struct HeldGrant {
    /// The grant; - reads it from the standard input, so that it isn't in the list of processes
    #[arg(required_unless_present = "file")]
    grant: Option<GrantToken>,
    /// Read the grant from this file
    #[arg(long, value_name = "FILE", conflicts_with = "grant")]
    file: Option<PathBuf>,
}

impl Grant {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        match self.command {
            Command::Issue(issue) => issue.run(streams).await,
            Command::Narrow(narrow) => narrow.run(streams),
            Command::Inspect(inspect) => inspect.run(streams),
            Command::Explain(explain) => explain.run(streams).await,
            Command::List(list) => list.run(streams).await,
            Command::Revoke(revoke) => revoke.run(streams).await,
        }
    }
}

impl Issue {
    async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let Some(rules) = self.rights.rules()? else {
            return Err(Failure::Usage("a grant needs a right, such as --write service:photo".to_owned()));
        };
        if self.subject == Authority::REVOKER {
            return Err(Failure::Usage(format!("the subject {} is reserved; choose another", self.subject)));
        }
        let file = self.authority.map_or_else(|| signing_key(self.context.as_deref()), Ok)?;
        let key = SigningKey::read(&file).map_err(governance::failed)?;
        let context = Context::find(self.context.as_deref()).ok().flatten();
        if let Some(context) = context.filter(|context| context.signing_key() == Some(file)) {
            online::check_operators_rights(&context, &rules).await?;
        }
        let now = OsClock.wall();
        let grant = NewGrant {
            subject: self.subject,
            issued: now,
            restrictions: self.conditions.restrictions(Some(rules), Some(self.ttl), now),
        };
        let token = spine_grant::issue(&grant, &key).map_err(failed)?;
        hand_over(streams, &token, self.out.as_deref())
    }
}

impl Narrow {
    fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let held = self.held.read(streams)?;
        let now = OsClock.wall();
        let expires = Contents::read(held.as_str()).map_err(unreadable)?.expires();
        if expires <= now {
            return Err(Failure::GuardFailed(format!("the grant expired at {expires}; get a new one")));
        }
        let restrictions = self.conditions.restrictions(self.rights.rules()?, self.ttl, now);
        let token = spine_grant::narrow(held.as_str(), &restrictions).map_err(failed)?;
        hand_over(streams, &token, self.out.as_deref())
    }
}

impl Inspect {
    fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let held = self.held.read(streams)?;
        let contents = match &self.authority {
            Some(file) => {
                let key = PublicKey::read(file).map_err(governance::failed)?;
                Contents::read_signed(held.as_str(), key)
            }
            None => Contents::read(held.as_str()),
        };
        let contents = contents.map_err(unreadable)?;
        let report =
            GrantReport::new(&contents, self.authority.is_some(), OsClock.wall()).map_err(unreadable)?;
        print_report(streams, self.printing.output, &report)
    }
}

impl HeldGrant {
    fn read(self, streams: &mut Streams<'_>) -> Result<GrantToken, Failure> {
        let text = match (self.grant, self.file) {
            (Some(token), _) if token.as_str() != "-" => return Ok(token),
            (_, Some(file)) => spine_file::read_text(&file, SMALL_FILE_BYTES_MAX)
                .map_err(|error| Failure::Other(format!("can't read {}: {error}", file.display())))?,
            (_, None) => spine_file::read_text_from(&mut *streams.input, SMALL_FILE_BYTES_MAX)
                .map_err(|error| Failure::Other(format!("can't read the standard input: {error}")))?,
        };
        Ok(text.trim().to_owned().into())
    }
}

/// File with the signing key. `--context` overrides the variable, which may be that of another cluster.
fn signing_key(context: Option<&str>) -> Result<PathBuf, Failure> {
    let in_variable = std::env::var_os("SPINE_AUTHORITY").filter(|file| !file.is_empty());
    if let (None, Some(file)) = (context, in_variable) {
        return Ok(file.into());
    }
    let missing = "name the signing key with --authority, or use a context of an operator, which has one";
    Context::find(context)?
        .and_then(|context| context.signing_key())
        .ok_or_else(|| Failure::Usage(missing.into()))
}

/// Prints a new grant, or writes it to a file.
fn hand_over(streams: &mut Streams<'_>, grant: &GrantToken, out: Option<&Path>) -> Result<(), Failure> {
    let Some(out) = out else {
        return Ok(writeln!(streams.out, "{}", grant.as_str())?);
    };
    SecretFile::open(out)?.write(grant.as_str())?;
    Ok(writeln!(streams.out, "the grant is in {}", out.display())?)
}

/// Converts a refusal to issue or narrow a grant.
#[expect(clippy::needless_pass_by_value, reason = "as `map_err` passes it")]
fn failed(error: IssueError) -> Failure {
    match error {
        IssueError::Subject
        | IssueError::Missing(_)
        | IssueError::Empty(_)
        | IssueError::Interval
        | IssueError::NeverValid
        | IssueError::TooLarge => Failure::Usage(error.to_string()),
        IssueError::Wider(_) | IssueError::Sealed => Failure::GuardFailed(error.to_string()),
        IssueError::Malformed => Failure::Other(error.to_string()),
    }
}

/// Converts the reason why a grant can't be read.
fn unreadable(reason: Reason) -> Failure {
    Failure::Other(match reason.row() {
        Some(row) => format!("{}; {}", row.meaning, row.remedy),
        None => "the grant can't be read".to_owned(),
    })
}
