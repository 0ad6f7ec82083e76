//! `spine members` and `spine leave`: manage the servers of a cluster.

use clap::{Args, Subcommand};
use spine_client::{Client, Error, proto as v1};

use super::{Connection, Printing, Streams, exit::Failure, print, rows::MemberRow};

/// List the servers of the cluster, remove one, or transfer leadership.
#[derive(Args, Debug)]
pub struct Members {
    #[command(subcommand)]
    command: Option<MembersCommand>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    /// Remove a server permanently. If it is running, it stops. The command is rejected if too few other
    /// servers respond
    Remove {
        /// Name of the server
        name: String,
        /// Remove it even if too few other servers respond. Nothing can be written then until enough of them
        /// are back
        #[arg(long)]
        force: bool,
    },
    /// Transfer leadership to another server
    Transfer {
        /// Name of the new leader [default: the server with the most recent log]
        name: Option<String>,
    },
}

impl Members {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        match &self.command {
            None => {
                let v1::ListMembersResponse { members, rules, .. } = client.members.overview().await?;
                let has_leader = members.iter().any(|member| member.leader);
                let mut rows: Vec<_> =
                    members.into_iter().map(|member| MemberRow::within(member, rules)).collect();
                if !has_leader {
                    rows.iter_mut().for_each(MemberRow::forget_status);
                    writeln!(
                        streams.err,
                        "note: the server knows no leader, so it can't tell which members are alive; spine doctor asks each of them"
                    )?;
                }
                Ok(print::rows(streams, self.printing.output, &rows)?)
            }
            Some(MembersCommand::Remove { name, force }) => {
                client.members.remove(name, *force).await.map_err(failure)?;
                Ok(writeln!(streams.out, "{name} is a member no longer")?)
            }
            Some(MembersCommand::Transfer { name }) => {
                let transferred = client.members.transfer_leadership(name.as_deref()).await;
                let leader = match transferred {
                    // Another server leads, and only that one can do this.
                    Err(refused @ Error::Refused(_)) => {
                        let asked = self.transfer_at_leader(&client, name.as_deref()).await;
                        asked.ok_or_else(|| failure(refused))?
                    }
                    transferred => transferred.map_err(failure)?,
                };
                Ok(writeln!(streams.out, "{leader} leads")?)
            }
        }
    }

    /// Asks the leader to transfer leadership. Returns the new leader's name, or `None` if that fails as
    /// well.
    async fn transfer_at_leader(&self, client: &Client, name: Option<&str>) -> Option<String> {
        let members = client.members.overview().await.ok()?.members;
        let leader = members.into_iter().find(|member| member.leader)?;
        let leader = self.connection.client_for(&leader.grpc_address).ok()?;
        leader.members.transfer_leadership(name).await.ok()
    }
}

/// Make a server leave the cluster permanently and stop. The command is rejected if too few other servers
/// respond.
#[derive(Args, Debug)]
pub struct Leave {
    #[command(flatten)]
    connection: Connection,
}

impl Leave {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let name =
            self.connection.client_for(&self.connection.addr)?.members.leave().await.map_err(failure)?;
        Ok(writeln!(streams.out, "{name} has left the cluster, and ends")?)
    }
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Refused(refusal) if refusal.not_found => Failure::NotFound(refusal.message),
        error => error.into(),
    }
}
