//! `spine doctor`: checks a cluster for problems and says how to solve them.
//!
//! The command asks every member separately, and connects to each address that a member advertises. So it
//! notices differences between the views of the servers, and between theirs and a client's. This module
//! collects the facts. [`mod@diagnose`] derives the findings from them, without any I/O. [`local`] checks a
//! data directory without a server.

mod diagnose;
mod finding;
mod local;

use std::{path::PathBuf, time::Duration};

use clap::Args;
use futures::future::join_all;
use spine_client::{Client, Error, proto as v1};
use spine_replica::world::{
    clock::{Clock, OsClock},
    net::{Net, OsNet, host_and_port},
};
use tokio::time::timeout;

pub(super) use self::diagnose::{ClusterFacts, ServerFacts, diagnose};
use self::{
    diagnose::{AdvertisedAddress, Diagnosis},
    finding::Verdict,
};
use super::{
    Connection, Printing, Streams,
    exit::{Failure, is_not_serving},
    print,
};

/// Timeout for a connection. A port that takes longer counts as closed.
const REACHED_WITHIN: Duration = Duration::from_secs(2);

/// Remedy for a cluster without a quorum.
const RESTORE_QUORUM: &str = "nothing can be written: start the servers that are down; if they are lost permanently, spine \
                              recover starts a new cluster from the data of one that is left: see deploy/runbooks/lost-quorum.md";

/// Check a cluster for problems and say how to solve them. The exit code is 1 if a check fails.
#[derive(Args, Debug)]
pub struct Doctor {
    /// Check this data directory and its disk instead, without any server
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

impl Doctor {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let findings = match &self.data_dir {
            Some(directory) => local::diagnose(&local::collect(directory).await),
            None => diagnose(&gather(&self.connection, streams).await?),
        };
        print::rows(streams, self.printing.output, &findings)?;
        let failed = findings.iter().filter(|finding| finding.result == Verdict::Fail).count();
        match failed {
            0 => Ok(()),
            1 => Err(Failure::Other("1 check failed: see above".to_owned())),
            _ => Err(Failure::Other(format!("{failed} checks failed: see above"))),
        }
    }
}

/// Collects the answers of all members, and the results of connecting to their addresses.
pub(super) async fn gather(
    connection: &Connection,
    streams: &mut Streams<'_>,
) -> Result<ClusterFacts, Failure> {
    let client = connection.client(streams).await?;
    let v1::ListMembersResponse { members, voters, .. } = members(&client).await?;
    let servers = members.into_iter().map(|member| server(connection, member));
    Ok(ClusterFacts {
        servers: join_all(servers).await,
        voters: voters.map(|voters| voters as usize),
        mirror: client.stale().admin.mirror().await.ok().flatten(),
    })
}

/// Lists the members. Without a leader, the list is the one that the asked server knows.
async fn members(client: &Client) -> Result<v1::ListMembersResponse, Failure> {
    let listed = match client.members.overview().await {
        Err(Error::NoLeader | Error::Deadline(_)) => client.stale().members.overview().await,
        listed => listed,
    };
    listed.map_err(|error| {
        if is_not_serving(&error) {
            // The usual remedy would be to run this command.
            Failure::Other(format!(
                "{error}; name another server with --addr. Without a quorum {RESTORE_QUORUM}"
            ))
        } else {
            error.into()
        }
    })
}

async fn server(connection: &Connection, member: v1::Member) -> ServerFacts {
    let addresses =
        [("grpc", &member.grpc_address), ("http", &member.http_address), ("peer", &member.peer_address)];
    let given = addresses.into_iter().filter(|(_, address)| !address.is_empty());
    let tried = given.map(|(name, address)| async move {
        AdvertisedAddress { name, address: address.clone(), problem: reach(address).await.err() }
    });
    let (ports, answer) = tokio::join!(join_all(tried), ask(connection, &member.grpc_address));
    ServerFacts { member, answer, ports }
}

/// Asks a member for its diagnosis, and measures the round trip and its clock.
async fn ask(connection: &Connection, address: &str) -> Result<Diagnosis, Error> {
    if address.is_empty() {
        return Err(Error::Unreachable("it has no address for clients (--grpc-addr off)".into()));
    }
    let client = connection.client_for(address)?;
    // The first call opens the connection. The second one measures the round trip.
    client.members.server_status().await?;
    let began = OsClock.monotonic();
    let answer = client.admin.diagnose().await?;
    let took = OsClock.monotonic().saturating_sub(began);
    let round_trip = took.saturating_sub(Duration::from_micros(answer.took_us));
    let now = i64::try_from(OsClock.wall().0).unwrap_or(i64::MAX);
    // The server read its clock half a round trip before the response arrived.
    let then = now - i64::try_from((round_trip / 2).as_millis()).unwrap_or(0);
    Ok(Diagnosis {
        ahead_ms: i64::try_from(answer.wall_ms).unwrap_or(i64::MAX).saturating_sub(then),
        round_trip,
        answer,
    })
}

/// Checks that something listens on the address.
async fn reach(address: &str) -> Result<(), String> {
    let (host, port) = host_and_port(address).ok_or_else(|| "is not HOST:PORT".to_owned())?;
    let connecting = async {
        let found = OsNet.resolve(host, port).await?;
        let mut refused = std::io::Error::from(std::io::ErrorKind::NotFound);
        for address in found {
            match OsNet.connect(address).await {
                Ok(_) => return Ok(()),
                Err(error) => refused = error,
            }
        }
        Err(refused)
    };
    match timeout(REACHED_WITHIN, connecting).await {
        Ok(connected) => connected.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer within {REACHED_WITHIN:?}")),
    }
}
