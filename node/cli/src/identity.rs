//! `spine identity`: lists and revokes the servers, hosts and operators that have joined.

pub(crate) mod departure;
mod ending;

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use spine_client::{Client, Error, proto as v1};
use spine_core::WallTime;
use spine_identity::Role;

use self::{
    departure::{Departure, KeptGrants},
    ending::{Ending, Management},
};
use crate::{
    Connection, Printing, Streams,
    effects::{self, Consent, Planned},
    exit::Failure,
    print::{self, Row},
};

/// List or revoke the servers, hosts and operators that have joined
#[derive(Args, Debug)]
pub struct Identity {
    #[command(subcommand)]
    command: IdentityCommand,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum IdentityCommand {
    /// List the servers, hosts and operators
    List,
    /// End the identity of a host, an operator or a linked cluster, or the logins of a person. Grants that an operator
    /// has signed end too, and so do the open invitations that they or the person have made
    Revoke(Revoke),
}

#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent options of the command")]
struct Revoke {
    /// Role
    role: RevokedRole,
    /// Name of the host's node, of the operator or of the cluster; for a person METHOD/SUBJECT, or METHOD/NAME while
    /// they are logged in
    name: String,
    #[command(flatten)]
    kept: KeptGrants,
    /// End the tokens and authorities that they have made and that can obtain every right. Those of applications stay
    #[arg(long)]
    end_management: bool,
    /// Keep those tokens and authorities, unless one of the next two options ends them. If there are any, you must
    /// choose
    #[arg(long, conflicts_with = "end_management")]
    keep_management: bool,
    /// Delete all tokens that they have made, too
    #[arg(long)]
    end_tokens: bool,
    /// Revoke all authorities that they have registered, too, with all their grants
    #[arg(long)]
    end_authorities: bool,
    /// Change nothing, and name all that stems from them
    #[arg(long)]
    dry_run: bool,
    /// Don't ask if this ends something that is in use
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RevokedRole {
    Host,
    Operator,
    /// Somebody who logs in with a browser
    Person,
    Cluster,
    #[value(hide = true)]
    Server,
}

impl Identity {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        match self.command {
            IdentityCommand::List => {
                let rows: Vec<_> =
                    client.identities().list().await?.into_iter().map(IdentityRow::of).collect();
                Ok(print::rows(streams, self.printing.output, &rows)?)
            }
            IdentityCommand::Revoke(revoke) => revoke.run(&self.connection, &client, streams).await,
        }
    }
}

impl Revoke {
    async fn run(
        self,
        connection: &Connection,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let name = &self.name;
        let has_options = self.ending() != Ending::default() || self.dry_run || !self.kept.is_empty();
        let role = match self.role {
            RevokedRole::Server => {
                return Err(Failure::Usage(format!(
                    "the identity of a server ends with `spine members remove {name}`"
                )));
            }
            RevokedRole::Host | RevokedRole::Cluster if has_options => {
                return Err(Failure::Usage(
                    "only operators and persons have grants and tokens to name, to keep or to end".into(),
                ));
            }
            RevokedRole::Person if !name.contains('/') || !self.kept.is_empty() => {
                return Err(Failure::Usage("name a person as METHOD/SUBJECT, without grants to keep".into()));
            }
            RevokedRole::Person => {
                let departure = Departure::read(connection, client, name).await.map_err(|error| match error {
                    Error::Refused(refusal) if refusal.not_found => Failure::NotFound(format!(
                        "nobody has logged in with a browser as {name}; `spine token list` shows other logins and the creators of \
                         tokens, and `spine token delete` ends them"
                    )),
                    error => error.into(),
                })?;
                return self.revoke_human(&departure, client, streams).await;
            }
            RevokedRole::Host => Role::Host,
            RevokedRole::Cluster => Role::Cluster,
            RevokedRole::Operator => {
                let departure =
                    Departure::read(connection, client, name).await.map_err(Failure::or_not_found)?;
                return self.revoke_human(&departure, client, streams).await;
            }
        };
        let lost = match role {
            // Its instances fail when its lease ends, which hits the same callers as a maintenance.
            Role::Host => Some(effects::maintenance(name.clone(), None)),
            Role::Cluster => {
                Some(Planned::SetExport(v1::SetExportRequest { cluster: name.clone(), services: Vec::new() }))
            }
            _ => None,
        };
        Consent { yes: self.yes }.ask(client, streams, lost).await?;
        client.identities().revoke(role.into(), name).await.map_err(Failure::or_not_found)?;
        Ok(writeln!(streams.out, "revoked the {} {name}", role.as_str())?)
    }

    fn ending(&self) -> Ending {
        let management = match (self.end_management, self.keep_management) {
            (true, _) => Management::End,
            (false, true) => Management::Keep,
            (false, false) => Management::Undecided,
        };
        Ending { tokens: self.end_tokens, authorities: self.end_authorities, management }
    }

    async fn revoke_human(
        &self,
        departure: &Departure,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        if departure.is_person() != matches!(self.role, RevokedRole::Person) {
            let role = if departure.is_person() { "person" } else { "operator" };
            return Err(Failure::NotFound(format!(
                "{0} has another role; run `spine identity revoke {role} {0}`",
                self.name
            )));
        }
        let (ending, kept) = (self.ending(), departure.kept(&self.kept)?);
        if !self.dry_run {
            departure.check_decided(ending, streams)?;
        }
        let mut effects = departure.ending_grants(&kept);
        effects.extend(departure.ending_credentials(ending));
        streams.announce(&effects, self.yes || self.dry_run)?;
        if self.dry_run {
            departure.report_remains(ending, streams)?;
            return Ok(writeln!(streams.out, "nothing was changed")?);
        }
        departure.end(kept, client, streams).await?;
        departure.end_credentials(ending, client, streams).await?;
        departure.report_remains(ending, streams)
    }
}

#[derive(Serialize)]
struct IdentityRow {
    role: &'static str,
    name: String,
    revoked: bool,
    joined: String,
    invitation: String,
    token_accessor: String,
}

impl IdentityRow {
    fn of(identity: v1::Identity) -> Self {
        Self {
            role: Role::of(identity.role()).map_or("unknown", Role::as_str),
            name: identity.name,
            revoked: identity.revoked,
            joined: WallTime(identity.joined_ms).to_string(),
            invitation: identity.invitation_id,
            token_accessor: identity.token_accessor,
        }
    }
}

impl Row for IdentityRow {
    const HEADER: &'static [&'static str] = &["ROLE", "NAME", "STATE", "JOINED", "INVITATION"];
    const OPTIONAL: &'static [&'static str] = &["INVITATION"];

    fn cells(&self) -> Vec<String> {
        let state = if self.revoked { "revoked" } else { "valid" };
        [self.role, &self.name, state, &self.joined, &self.invitation].map(str::to_owned).into()
    }
}
