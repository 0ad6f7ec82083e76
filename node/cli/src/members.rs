//! `spine members` and `spine leave`: manage the servers of a cluster.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use spine_client::{Client, Error, proto as v1};
use tokio::time::{sleep, timeout};

use super::{
    Connection, Format, Printing, Streams,
    cluster_ca::warn_of_former_servers,
    exit::Failure,
    print::{self, Row},
    rows::MemberRow,
};

/// Longest wait for a removed server to leave the list.
const UNLISTED_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
            None => list(&client, self.printing.output, streams).await,
            Some(MembersCommand::Remove { name, force }) => {
                let ca = own_ca(&client).await;
                client.members.remove(name, *force).await.map_err(Failure::or_not_found)?;
                let is_unlisted = wait_until_unlisted(&client, name).await;
                writeln!(streams.out, "{name} is a member no longer")?;
                if !is_unlisted && ca.is_some() {
                    writeln!(
                        streams.err,
                        "note: before `spine rotate`, wait until `spine members` lacks {name}"
                    )?;
                }
                warn_of_keys(ca, name, streams)
            }
            Some(MembersCommand::Transfer { name }) => {
                let transferred = client.members.transfer_leadership(name.as_deref()).await;
                let leader = match transferred {
                    // Another server leads, and only that one can do this.
                    Err(refused @ Error::Refused(_)) => {
                        let asked = self.transfer_at_leader(&client, name.as_deref()).await;
                        asked.ok_or_else(|| Failure::or_not_found(refused))?
                    }
                    transferred => transferred.map_err(Failure::or_not_found)?,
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
        let leader = self.connection.client_for_member(client, &leader.grpc_address).ok()?;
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
        // No other port and no other server is tried: the one that answers is the one that leaves.
        let client = self.connection.client_for(&self.connection.addr)?;
        if client.servers().len() > 1 && self.connection.has_addresses_of_context() {
            return Err(Failure::Usage(
                "the context has several servers; name the one that leaves with --addr".into(),
            ));
        }
        let ca = own_ca(&client).await;
        let name = client.members.leave().await.map_err(Failure::or_not_found)?;
        writeln!(streams.out, "{name} has left the cluster, and ends")?;
        warn_of_keys(ca, &name, streams)
    }
}

/// A removed leader leaves the members, and loses its identity, only under the next one. A rotation of the keys before
/// that would give it the new ones. Returns false if it wasn't seen to have left.
async fn wait_until_unlisted(client: &Client, name: &str) -> bool {
    let unlisted = async {
        while client.members.list().await?.iter().any(|it| it.name.eq_ignore_ascii_case(name)) {
            sleep(POLL_INTERVAL).await;
        }
        Ok::<_, Error>(())
    };
    matches!(timeout(UNLISTED_WITHIN, unlisted).await, Ok(Ok(())))
}

/// Prints the members. Without a leader they are those that one server knows.
async fn list(client: &Client, format: Format, streams: &mut Streams<'_>) -> Result<(), Failure> {
    let v1::ListMembersResponse { members, rules, .. } = match client.members.overview().await {
        Err(Error::NoLeader | Error::Deadline(_)) => {
            let mut stale = client.stale().members.overview().await?;
            stale.members.iter_mut().for_each(|member| member.leader = false);
            stale
        }
        listed => listed?,
    };
    let has_leader = members.iter().any(|member| member.leader);
    if !has_leader {
        writeln!(
            streams.err,
            "note: the server knows no leader, so this list may be stale, and it can't tell which members are alive; spine doctor asks each of them"
        )?;
    }
    let row = |member: v1::Member| {
        let https = member.addresses.get("https").cloned().unwrap_or_default();
        let mut member = MemberRow::within(member, rules);
        if !has_leader {
            member.forget_status();
        }
        HttpsRow { member, https }
    };
    let rows: Vec<_> = members.into_iter().map(row).collect();
    if format == Format::Table && rows.iter().any(|row| !row.https.is_empty()) {
        return Ok(print::rows(streams, format, &rows)?);
    }
    let rows: Vec<_> = rows.into_iter().map(|row| row.member).collect();
    Ok(print::rows(streams, format, &rows)?)
}

/// State of the cluster's own CA, if it has one and the user may read it. It is read before a removal, which
/// may end the only server that the client knows.
async fn own_ca(client: &Client) -> Option<v1::GetClusterCaResponse> {
    client.identities().ca().await.ok().filter(|keys| keys.generation > 0)
}

/// Says that a removed server has known the keys, as those that were removed before it may have.
fn warn_of_keys(
    before: Option<v1::GetClusterCaResponse>,
    removed: &str,
    streams: &mut Streams<'_>,
) -> Result<(), Failure> {
    before.map_or(Ok(()), |mut keys| {
        keys.ca_key_known_to.push(removed.to_owned());
        warn_of_former_servers(&keys, streams)
    })
}

/// Member of a cluster with HTTPS.
#[derive(Serialize)]
struct HttpsRow {
    member: MemberRow,
    https: String,
}

impl Row for HttpsRow {
    const HEADER: &'static [&'static str] =
        &["NAME", "LEADER", "VOTE", "STATUS", "GRPC", "HTTP", "HTTPS", "PEER", "VERSION"];
    const OPTIONAL: &'static [&'static str] = &["HTTP", "PEER", "VERSION", "HTTPS"];

    fn cells(&self) -> Vec<String> {
        let mut cells = self.member.cells();
        let at = Self::HEADER.iter().position(|column| *column == "HTTPS").expect("it is in the header");
        cells.insert(at, self.https.clone());
        cells
    }
}
