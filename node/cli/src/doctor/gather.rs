//! Collection of the facts about a cluster.

use std::{io, time::Duration};

use futures::future::join_all;
use spine_client::{Client, Error, proto as v1};
use spine_replica::world::{
    clock::{Clock, OsClock},
    net::{Net, OsNet, host_and_port},
};
use tokio::time::timeout;

use super::{
    RESTORE_QUORUM,
    cluster_facts::{AdvertisedAddress, ClusterFacts, Diagnosis, ServerFacts, loopback_host},
    obstacle::{Cause, Obstacle},
};
use crate::{
    Connection, Streams,
    connection::MemberClient,
    exit::{Failure, is_not_serving},
    used_credentials::UsedCredentials,
};

/// Timeout for a connection. A port that takes longer counts as closed.
const REACHED_WITHIN: Duration = Duration::from_secs(2);

/// Collects the answers of all members, and the results of connecting to their addresses.
pub(crate) async fn gather(
    connection: &Connection,
    streams: &mut Streams<'_>,
) -> Result<ClusterFacts, Failure> {
    // `--stale` must not hide whether there is a quorum.
    gather_with(&connection.clone().consistent().client(streams).await?, connection).await
}

/// The same with a client of the connection.
pub(crate) async fn gather_with(client: &Client, connection: &Connection) -> Result<ClusterFacts, Failure> {
    let given = client.servers();
    let facts = gather_through(client, connection, &given).await.map_err(explain)?;
    let leads =
        |server: &&ServerFacts| server.status.as_ref().is_some_and(|it| it.role() == v1::Role::Leader);
    let Some(leader) = facts.servers.iter().find(leads).filter(|_| !facts.has_quorum) else {
        return Ok(facts);
    };
    // The server that was asked is cut off from the others, or an election has just ended.
    let Ok(client) = connection.client_for_member(client, &leader.address) else { return Ok(facts) };
    Ok(gather_through(&client, connection, &given).await.unwrap_or(facts))
}

/// Collects the facts about the members that `client` lists.
async fn gather_through(
    client: &Client,
    connection: &Connection,
    given: &[String],
) -> Result<ClusterFacts, Error> {
    let stale = client.stale();
    let (listed, has_quorum) = match client.members.overview().await {
        Ok(listed) => (listed, true),
        Err(Error::NoLeader | Error::Deadline(_) | Error::Unreachable(_)) => {
            (stale.members.overview().await?, false)
        }
        Err(error) => return Err(error),
    };
    let cluster_id = client.members.server_status().await?.cluster_id;
    let cluster = AskedCluster { connection, given, cluster_id, lister: client };
    let servers = join_all(listed.members.into_iter().map(|member| cluster.server(member)));
    let identities = stale.identities();
    let ca = async { if has_quorum { identities.ca().await } else { Err(Error::NoLeader) } };
    let used = UsedCredentials::read(connection, client);
    let links = stale.links();
    let (servers, mut mirror, links, syncs, ca, governance, used, mesh, outages) = tokio::join!(
        servers,
        stale.admin.mirror(),
        links.list(),
        spine_kubernetes::statuses(&stale),
        ca,
        stale.governance.status(),
        used,
        stale.mesh.ca(),
        crate::outages::read(client)
    );
    let exposed_secrets = match &governance {
        Ok(status) if status.dry_run => stale.secrets.list("").await.map(|secrets| secrets.len()),
        Ok(_) | Err(_) => Ok(0),
    };
    let mesh_root = mesh.into_iter().flat_map(|ca| ca.roots).find(|root| root.active);
    if let Ok(Some(status)) = &mut mirror {
        let problem = spine_mirror::restore_problem(status, &cluster.cluster_id);
        status.notes.extend(problem);
    }
    Ok(ClusterFacts {
        servers,
        has_quorum,
        voters: listed.voters.map(|voters| voters as usize),
        mirror: mirror.map_err(Obstacle::from),
        links: links.map_err(Obstacle::from),
        outages: outages.map_err(Obstacle::from),
        syncs: syncs.map_err(Obstacle::from),
        ca: ca.map_err(Obstacle::from),
        mesh_root_expires_ms: mesh_root.map(|root| root.not_after_ms),
        governance: governance.map_err(Obstacle::from),
        exposed_secrets: exposed_secrets.map_err(Obstacle::from),
        used: used.map_err(Obstacle::from),
    })
}

/// Error of the command if no server lists the members.
fn explain(error: Error) -> Failure {
    if Obstacle::from(error.clone()).reports_no_quorum() {
        Failure::Other(format!("{error}; name another server with --addr. Without a quorum {RESTORE_QUORUM}"))
    } else if is_not_serving(&error) {
        // The usual remedy would be to run this command.
        Failure::Other(format!("{error}; wait until it serves, or name another server with --addr"))
    } else {
        error.into()
    }
}

/// Cluster whose members are asked.
struct AskedCluster<'a> {
    connection: &'a Connection,
    /// Addresses that the user gave.
    given: &'a [String],
    cluster_id: String,
    /// Client that has listed the members.
    lister: &'a Client,
}

/// Connection to a member that has confirmed who it is.
struct Contact {
    client: MemberClient,
    /// Empty if another server passes the calls on.
    address: String,
    status: v1::ServerStatusResponse,
}

impl AskedCluster<'_> {
    async fn server(&self, member: v1::Member) -> ServerFacts {
        let (advertised, relayed) =
            tokio::join!(self.contact(&member, &member.grpc_address), self.contact_by_relay(&member));
        let problem = match &advertised {
            // The port needs TLS, so only its being open can be checked.
            Err(obstacle) if obstacle.cause == Cause::BehindAgent && relayed.is_ok() => {
                closed_port(&member.grpc_address).await
            }
            advertised => advertised.as_ref().err().cloned(),
        };
        let grpc = AdvertisedAddress { name: "gRPC", address: member.grpc_address.clone(), problem };
        // A loopback port is meant for the server's own machine, and can only be judged there.
        let own_machine = loopback_host(&member.grpc_address).filter(|_| advertised.is_ok());
        let contact = match (advertised, relayed) {
            (Err(_), Ok(contact)) if grpc.problem.is_none() => {
                Ok(Contact { address: grpc.address.clone(), ..contact })
            }
            (Ok(contact), _) | (Err(_), Ok(contact)) => Ok(contact),
            (Err(own), Err(of_relay)) => {
                let is_of_relay = own.cause == Cause::BehindAgent && of_relay.cause == Cause::Closed;
                self.contact_at_given_address(&member).await.ok_or(if is_of_relay { of_relay } else { own })
            }
        };
        let answer = async { diagnosis(&contact.as_ref().map_err(Clone::clone)?.client).await };
        let (answer, mut ports) = tokio::join!(answer, http_ports(&member, own_machine.as_deref()));
        if !grpc.address.is_empty() {
            ports.insert(0, grpc);
        }
        let (address, status) = match contact {
            Ok(contact) => (contact.address, Some(contact.status)),
            Err(_) => (member.grpc_address.clone(), None),
        };
        ServerFacts { member, address, status, answer, ports }
    }

    /// Connects to an address, and checks that it leads to this member.
    async fn contact(&self, member: &v1::Member, address: &str) -> Result<Contact, Obstacle> {
        if address.is_empty() {
            return Err(Obstacle::new(Cause::NoAddress, "it has no address for clients (--grpc-addr off)"));
        }
        let client = match self.connection.client_for_member(self.lister, address) {
            Err(_) if self.lister.needs_agent() => {
                return Err(Obstacle::new(Cause::BehindAgent, "this command speaks plain text to an agent"));
            }
            client => client?,
        };
        self.confirm(member, MemberClient::direct(client), address).await
    }

    async fn contact_by_relay(&self, member: &v1::Member) -> Result<Contact, Obstacle> {
        self.confirm(member, MemberClient::relayed(self.lister, &member.name), "").await
    }

    async fn confirm(
        &self,
        member: &v1::Member,
        client: MemberClient,
        address: &str,
    ) -> Result<Contact, Obstacle> {
        let status = client.status().await?;
        let other = if status.cluster_id != self.cluster_id {
            "a server of another cluster"
        } else if status.name != member.name {
            &status.name
        } else {
            return Ok(Contact { client, address: address.to_owned(), status });
        };
        Err(Obstacle::new(Cause::OtherServer, format!("{other} answers at {address}")))
    }

    async fn contact_at_given_address(&self, member: &v1::Member) -> Option<Contact> {
        let others = self.given.iter().filter(|address| **address != member.grpc_address);
        join_all(others.map(|address| self.contact(member, address))).await.into_iter().find_map(Result::ok)
    }
}

/// Asks a member for its diagnosis over an open connection, and measures the round trip and its clock.
async fn diagnosis(client: &MemberClient) -> Result<Diagnosis, Obstacle> {
    let began = OsClock.monotonic();
    let answer = client.diagnose().await?;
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

/// Connects to the HTTP ports of a member. Of its loopback addresses, only those of `own_machine` are tried.
async fn http_ports(member: &v1::Member, own_machine: Option<&str>) -> Vec<AdvertisedAddress> {
    let is_for_this_machine = |address: &str| {
        !address.is_empty() && loopback_host(address).is_none_or(|host| Some(host.as_str()) == own_machine)
    };
    let addresses = [("HTTP", Some(&member.http_address)), ("HTTPS", member.addresses.get("https"))];
    let tried = addresses.into_iter().filter_map(|(name, address)| {
        let address = address.filter(|address| is_for_this_machine(address))?.clone();
        Some(async move { AdvertisedAddress { name, problem: closed_port(&address).await, address } })
    });
    join_all(tried.collect::<Vec<_>>()).await
}

async fn closed_port(address: &str) -> Option<Obstacle> {
    reach(address).await.err().map(|why| Obstacle::new(Cause::Closed, format!("{address}: {why}")))
}

/// Checks that something listens on the address.
async fn reach(address: &str) -> Result<(), String> {
    let (host, port) = host_and_port(address).ok_or_else(|| "is not HOST:PORT".to_owned())?;
    let connecting = async {
        let found = OsNet.resolve(host, port).await?;
        let mut refused = io::Error::from(io::ErrorKind::NotFound);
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
