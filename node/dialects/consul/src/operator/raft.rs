//! Members of the Raft cluster: their list, transfers of leadership, and removals.

use http::StatusCode;
use serde::Serialize;
use serde_json::json;
use spine_registry::registry::{AdminCommand, Consistency, Error, ServerReport};

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
};

/// Server in the Raft configuration.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RaftServerWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    leader: bool,
    protocol_version: &'static str,
    voter: bool,
    last_index: u64,
}

impl<'a> RaftServerWire<'a> {
    fn of(server: &'a ServerReport) -> Self {
        Self {
            id: &server.uuid,
            node: &server.name,
            address: &server.peer_address,
            leader: server.leads,
            protocol_version: "3",
            voter: server.votes,
            last_index: server.last_log.unwrap_or(0),
        }
    }
}

/// Lists the servers. With `?stale`, any server answers, also without a leader. It only knows its own log.
pub(crate) async fn configuration(call: Call) -> HandlerResult {
    let consistency = if call.params.has("stale") { Consistency::Stale } else { Consistency::Linearizable };
    let report = call.servers(consistency).await?;
    let servers: Vec<_> = report.servers.iter().map(RaftServerWire::of).collect();
    Ok(call.json(&json!({ "Servers": servers, "Index": report.members_index })))
}

/// Transfers leadership to the server `?id`, or to the one with the most complete log.
pub(crate) async fn transfer_leader(call: Call) -> HandlerResult {
    let name = match call.params.text("id") {
        None => None,
        Some(id) => {
            let report = call.servers(Consistency::Linearizable).await?;
            let server = report.servers.into_iter().find(|server| *server.uuid == *id);
            let unknown = || Failure::bad_request(format!("cannot find peer: no server has the id {id:?}"));
            Some(server.ok_or_else(unknown)?.name)
        }
    };
    let transferred = call.admin(Consistency::Linearizable, AdminCommand::Transfer { name });
    match transferred.await {
        Ok(_) => Ok(call.json(&json!({ "Success": true }))),
        // Clients search for the first words.
        Err(Failure::Registry(Error::Unsafe(why))) => {
            Err(Failure::bad_request(format!("cannot find peer: {why}")))
        }
        Err(failure) => Err(failure),
    }
}

/// Removes the server `?id` or `?address`.
pub(crate) async fn remove_peer(call: Call) -> HandlerResult {
    let id = call.params.text("id");
    let address = call.params.text("address");
    let (what, wanted) = match (id, address) {
        (Some(id), None) => ("id", id),
        (None, Some(address)) => ("address", address),
        (None, None) => {
            return Err(Failure::bad_request(
                "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove",
            ));
        }
        (Some(_), Some(_)) => {
            return Err(Failure::bad_request("Must specify only one of ?id or ?address"));
        }
    };
    let report = call.servers(Consistency::Linearizable).await?;
    let is_wanted = |server: &&ServerReport| match id {
        Some(_) => *server.uuid == *wanted,
        None => *server.peer_address == *wanted,
    };
    // Clients search for this text.
    let unknown =
        || Failure::bad_request(format!("{what} {wanted:?} was not found in the Raft configuration"));
    let id = report.servers.iter().find(is_wanted).ok_or_else(unknown)?.id;
    call.admin(Consistency::Linearizable, AdminCommand::RemoveServer { id }).await?;
    Ok(Reply::empty(StatusCode::OK))
}
