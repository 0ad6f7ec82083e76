//! `spine identity`: lists and revokes the servers, hosts and operators that have joined.

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use spine_client::proto as v1;
use spine_core::WallTime;
use spine_identity::Role;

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
    /// End the identity of a host or an operator, with its credential and the grants that it has signed
    Revoke {
        /// Role
        role: RevokedRole,
        /// Name of the host's node, or of the operator
        name: String,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RevokedRole {
    Host,
    Operator,
    #[value(hide = true)]
    Server,
}

impl Identity {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let identities = self.connection.client(streams).await?.identities();
        match self.command {
            IdentityCommand::List => {
                let rows: Vec<_> = identities.list().await?.into_iter().map(IdentityRow::of).collect();
                Ok(print::rows(streams, self.printing.output, &rows)?)
            }
            IdentityCommand::Revoke { role, name } => {
                let role = match role {
                    RevokedRole::Host => Role::Host,
                    RevokedRole::Operator => Role::Operator,
                    RevokedRole::Server => {
                        let remedy =
                            format!("the identity of a server ends with `spine members remove {name}`");
                        return Err(Failure::Usage(remedy));
                    }
                };
                identities.revoke(role.into(), &name).await.map_err(Failure::or_not_found)?;
                Ok(writeln!(streams.out, "revoked the {} {name}", role.as_str())?)
            }
        }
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
