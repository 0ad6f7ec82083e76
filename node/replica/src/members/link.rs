//! Requests from one server to another about members.

use std::time::Duration;

use spine_core::RULES_KNOWN;
use spine_proto::internal::v1::{
    self as proto, join_response::Result as JoinResult, members_client::MembersClient,
    remove_response::Result as RemoveResult, transfer_response::Result as TransferResult,
};
use tonic::{Response, Status, transport::Channel};

use super::{decide::RemovalRequest, transfer::Transferred};
use crate::{
    limits::MEMBERSHIP_BYTES_MAX,
    peer::{Lane, Links, NoAnswer},
    raft::{Leader, NodeBoot, Peer, roster::Roster, wire},
};

/// Timeout of a request. A change takes one entry or two, and a hop to the leader before that.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Result of a request to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The server is a member of this roster.
    Member(Roster),
    /// The server can't be a member: cause and remedy.
    Refused(String),
    /// A member has the same name.
    NameInUse(String),
    /// Reason why no server can join at present.
    NotNow(String),
}

/// Result of a request to remove a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removed {
    /// The server is no longer a member. The value was its node id.
    Done(u64),
    /// No member has the name.
    Unknown,
    /// The removal would be unsafe: cause and remedy.
    Refused(String),
    /// Reason why no server can be removed at present. Nothing was done.
    NotNow(String),
}

/// Asks the server at `address` to admit `me`, whose directory has the node id `node`.
///
/// # Errors
/// A short reason why there is no answer.
pub async fn join(links: &Links, address: &str, me: &Peer, node: u64) -> Result<Joined, String> {
    let request = proto::JoinRequest {
        me: Some(wire::server_message(me)),
        node_id: node,
        forwarded: false,
        rules: RULES_KNOWN,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    ask_join(links, address, request).await
}

/// Passes a request to join on to the server at `address`.
pub(super) async fn ask_join(
    links: &Links,
    address: &str,
    request: proto::JoinRequest,
) -> Result<Joined, String> {
    let answer = ask(links, address, async |mut client| client.join(request).await).await?;
    read_joined(answer)
}

async fn ask<T>(
    links: &Links,
    address: &str,
    call: impl AsyncFnOnce(MembersClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<T, String> {
    let call = async |channel| {
        call(MembersClient::new(channel).max_decoding_message_size(MEMBERSHIP_BYTES_MAX)).await
    };
    let answer = links.call(Lane::Hello, address, ANSWER_WITHIN, call).await;
    answer.map_err(|error| match error {
        NoAnswer::Failed(status) => status.message().to_owned(),
        timeout @ NoAnswer::Timeout(_) => timeout.to_string(),
    })
}

fn read_joined(response: proto::JoinResponse) -> Result<Joined, String> {
    Ok(match response.result {
        Some(JoinResult::Joined(roster)) => {
            Joined::Member(wire::message_roster(roster).map_err(|error| error.to_string())?)
        }
        Some(JoinResult::Refused(why)) => Joined::Refused(why),
        Some(JoinResult::NameInUse(why)) => Joined::NameInUse(why),
        Some(JoinResult::NotNow(why)) => Joined::NotNow(why),
        None => return Err("an empty answer".to_owned()),
    })
}

/// Message for the result of a request to join.
pub(super) fn joined_message(joined: Joined) -> proto::JoinResponse {
    proto::JoinResponse {
        result: Some(match joined {
            Joined::Member(roster) => JoinResult::Joined(wire::roster_message(&roster)),
            Joined::Refused(why) => JoinResult::Refused(why),
            Joined::NameInUse(why) => JoinResult::NameInUse(why),
            Joined::NotNow(why) => JoinResult::NotNow(why),
        }),
    }
}

/// Asks the leader to remove a server, on behalf of the server `me`.
///
/// # Errors
/// A short reason why the result is unknown.
pub(super) async fn remove(
    links: &Links,
    me: NodeBoot,
    leader: &Leader,
    wish: &RemovalRequest,
) -> Result<Removed, String> {
    let request = proto::RemoveRequest {
        header: Some(me.header(leader.id)),
        name: wish.name.clone(),
        force: wish.forced,
        node_ids: wish.nodes.iter().copied().collect(),
    };
    let answer = ask(links, &leader.peer_address, async |mut client| client.remove(request).await).await?;
    Ok(match answer.result {
        Some(RemoveResult::Removed(removed)) => Removed::Done(removed.node_id),
        Some(RemoveResult::Unknown(_)) => Removed::Unknown,
        Some(RemoveResult::Refused(why)) => Removed::Refused(why),
        Some(RemoveResult::NotNow(why)) => Removed::NotNow(why),
        None => return Err("an empty answer".to_owned()),
    })
}

/// Message for the result of a request to remove a server.
pub(super) fn removed_message(removed: Removed) -> proto::RemoveResponse {
    proto::RemoveResponse {
        result: Some(match removed {
            Removed::Done(node_id) => RemoveResult::Removed(proto::remove_response::Removed { node_id }),
            Removed::Unknown => RemoveResult::Unknown(proto::remove_response::Unknown {}),
            Removed::Refused(why) => RemoveResult::Refused(why),
            Removed::NotNow(why) => RemoveResult::NotNow(why),
        }),
    }
}

/// Asks the leader to transfer leadership, on behalf of the server `me`.
///
/// # Errors
/// A short reason why the result is unknown.
pub(super) async fn transfer(
    links: &Links,
    me: NodeBoot,
    leader: &Leader,
    name: Option<&str>,
) -> Result<Transferred, String> {
    let request = proto::TransferRequest {
        header: Some(me.header(leader.id)),
        name: name.unwrap_or_default().to_owned(),
    };
    let answer = ask(links, &leader.peer_address, async |mut client| client.transfer(request).await).await?;
    Ok(match answer.result {
        Some(TransferResult::Leader(name)) => Transferred::To(name),
        Some(TransferResult::Unknown(_)) => Transferred::Unknown,
        Some(TransferResult::Refused(why)) => Transferred::Refused(why),
        Some(TransferResult::NotLeader(_)) => Transferred::NotLeader,
        None => return Err("an empty answer".to_owned()),
    })
}

/// Message for the result of a request to transfer leadership.
pub(super) fn transferred_message(transferred: Transferred) -> proto::TransferResponse {
    proto::TransferResponse {
        result: Some(match transferred {
            Transferred::To(name) => TransferResult::Leader(name),
            Transferred::Unknown => TransferResult::Unknown(proto::transfer_response::Unknown {}),
            Transferred::Refused(why) => TransferResult::Refused(why),
            Transferred::NotLeader => TransferResult::NotLeader(proto::transfer_response::NotLeader {}),
        }),
    }
}

/// Asks the leader for the servers as it sees them.
///
/// # Errors
/// A short reason why there is no answer.
pub(super) async fn report(
    links: &Links,
    me: NodeBoot,
    leader: &Leader,
) -> Result<proto::ReportResponse, String> {
    let request = proto::ReportRequest { header: Some(me.header(leader.id)) };
    ask(links, &leader.peer_address, async |mut client| client.report(request).await).await
}
