//! `spine identity`: lists and revokes the servers, hosts and operators that have joined.

pub(crate) mod departure;

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use spine_client::{Client, Error, proto as v1};
use spine_core::WallTime;
use spine_identity::Role;

use self::departure::{Departure, KeptGrants};
use crate::{
    Connection, Printing, Streams,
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
    /// End the identity of a host, an operator or a linked cluster. An operator's grants and open invitations end with it
    Revoke(Revoke),
}

#[derive(Args, Debug)]
struct Revoke {
    /// Role
    role: RevokedRole,
    /// Name of the host's node, of the operator or of the cluster
    name: String,
    #[command(flatten)]
    kept: KeptGrants,
    /// Delete the tokens that the operator has made, too
    #[arg(long)]
    end_tokens: bool,
    /// Don't ask before credentials in use end
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RevokedRole {
    Host,
    Operator,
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
        let (name, has_options) = (&self.name, self.end_tokens || !self.kept.is_empty());
        let role = match self.role {
            RevokedRole::Server => {
                return Err(Failure::Usage(format!(
                    "the identity of a server ends with `spine members remove {name}`"
                )));
            }
            RevokedRole::Host | RevokedRole::Cluster if has_options => {
                return Err(Failure::Usage(
                    "only an operator has grants and tokens to keep or to end".into(),
                ));
            }
            RevokedRole::Host => Role::Host,
            RevokedRole::Cluster => Role::Cluster,
            RevokedRole::Operator => match Departure::read(connection, client, name).await {
                Ok(departure) => return self.revoke_operator(&departure, client, streams).await,
                // Servers before release 0.6.0 know nothing more about an operator.
                Err(Error::Refused(refusal)) if !has_options && !refusal.not_found => Role::Operator,
                Err(error) => return Err(Failure::or_not_found(error)),
            },
        };
        client.identities().revoke(role.into(), name).await.map_err(Failure::or_not_found)?;
        Ok(writeln!(streams.out, "revoked the {} {name}", role.as_str())?)
    }

    async fn revoke_operator(
        &self,
        departure: &Departure,
        client: &Client,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let kept = departure.kept(&self.kept)?;
        let mut effects = departure.ending_grants(&kept);
        effects.extend(departure.ending_tokens().filter(|_| self.end_tokens));
        streams.announce(&effects, self.yes)?;
        departure.end_own_invitations(client, streams).await?;
        client.identities().revoke_operator(&self.name, kept).await.map_err(Failure::or_not_found)?;
        writeln!(streams.out, "revoked the operator {}", self.name)?;
        if self.end_tokens {
            departure.end_tokens(client, streams).await?;
        }
        departure.report(self.end_tokens, streams)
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
