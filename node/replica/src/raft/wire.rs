//! Encoding of votes, memberships and log positions, for the log and the network. They are protobuf messages,
//! so that fields can be added. The payload of an entry is opaque here.
//!
//! Functions named `…_message` create a message, those named `message_…` read one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use openraft::{EntryPayload, impls::leader_id_std::LeaderId, type_config::alias::CommittedLeaderIdOf};
use prost::Message;
use spine_proto::internal::v1 as proto;
use spine_storage::log::Position;

use super::{
    roster::{Roster, RosterMember},
    types::{LogId, Membership, Payload, Peer, RaftEntry, RaftVote, StoredMembership, Types},
};
use crate::startup::identity::ClusterId;

/// Error for bytes that can't be decoded. Names the part that is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(pub &'static str);

/// Format number of a membership change. The bytes of other entries begin with the format number that
/// `spine_core::codec` writes. An entry without any bytes is the first one of a new leader.
const MEMBERSHIP_FORMAT: [u8; 2] = [0xff, 0xff];

/// Converts openraft's log id to a position in the log. The leader's node id is left out, because a term has
/// only one leader.
pub(super) fn position(id: &LogId) -> Position {
    Position { term: id.leader_id.term, leader: 0, index: id.index }
}

/// Converts a position in the log to openraft's log id.
pub(super) fn log_id(position: Position) -> LogId {
    LogId { leader_id: CommittedLeaderIdOf::<Types>::new(position.term), index: position.index }
}

/// Encodes the payload of an entry for the log.
pub(super) fn encode_payload(payload: &EntryPayload<Payload, Membership>) -> Bytes {
    match payload {
        EntryPayload::Blank => Bytes::new(),
        EntryPayload::Normal(Payload(bytes)) => {
            debug_assert!(
                !bytes.is_empty() && !bytes.starts_with(&MEMBERSHIP_FORMAT),
                "an entry has a format"
            );
            bytes.clone()
        }
        EntryPayload::Membership(membership) => {
            let message = membership_message(membership);
            let mut bytes = BytesMut::with_capacity(MEMBERSHIP_FORMAT.len() + message.encoded_len());
            bytes.put_slice(&MEMBERSHIP_FORMAT);
            message.encode(&mut bytes).expect("the buffer grows");
            bytes.freeze()
        }
    }
}

/// Decodes an entry of the log.
pub(super) fn decode_entry(entry: spine_storage::log::LogEntry) -> Result<RaftEntry, Malformed> {
    let payload = match entry.payload {
        bytes if bytes.is_empty() => EntryPayload::Blank,
        bytes if bytes.starts_with(&MEMBERSHIP_FORMAT) => {
            let message = proto::Membership::decode(&bytes[MEMBERSHIP_FORMAT.len()..])
                .map_err(|_| Malformed("membership"))?;
            EntryPayload::Membership(message_membership(message)?)
        }
        bytes => EntryPayload::Normal(Payload(bytes)),
    };
    Ok(RaftEntry { log_id: log_id(entry.position), payload })
}

/// Decodes the membership in an entry of the log. `None` for other entries.
pub(super) fn membership_in(
    entry: &spine_storage::log::LogEntry,
) -> Result<Option<StoredMembership>, Malformed> {
    let Some(bytes) = entry.payload.strip_prefix(&MEMBERSHIP_FORMAT[..]) else {
        return Ok(None);
    };
    let message = proto::Membership::decode(bytes).map_err(|_| Malformed("membership"))?;
    let id = log_id(entry.position);
    Ok(Some(StoredMembership::new(Some(id), message_membership(message)?)))
}

/// Returns the encoded commands in an entry of the log. `None` for other entries.
pub(super) fn commands_in(entry: &spine_storage::log::LogEntry) -> Option<&[u8]> {
    let bytes = &entry.payload[..];
    (!bytes.is_empty() && !bytes.starts_with(&MEMBERSHIP_FORMAT)).then_some(bytes)
}

/// Encodes a vote.
pub(super) fn encode_vote(vote: &RaftVote) -> Bytes {
    vote_message(vote).encode_to_vec().into()
}

/// Decodes a vote.
pub(crate) fn decode_vote(bytes: &[u8]) -> Result<RaftVote, Malformed> {
    message_vote(&proto::Vote::decode(bytes).map_err(|_| Malformed("vote"))?)
}

/// Creates the message of a vote.
pub(super) fn vote_message(vote: &RaftVote) -> proto::Vote {
    proto::Vote {
        leader_id: Some(proto::LeaderId { term: vote.leader_id.term, node_id: vote.leader_id.voted_for }),
        committed: vote.committed,
    }
}

/// Reads a vote.
pub(super) fn message_vote(message: &proto::Vote) -> Result<RaftVote, Malformed> {
    let proto::LeaderId { term, node_id } = message.leader_id.ok_or(Malformed("vote"))?;
    Ok(RaftVote { leader_id: LeaderId { term, voted_for: node_id }, committed: message.committed })
}

/// Creates the message of a log position.
pub(super) fn position_message(id: &LogId) -> proto::LogId {
    proto::LogId { leader_id: Some(proto::LeaderId { term: id.leader_id.term, node_id: 0 }), index: id.index }
}

/// Reads a log position.
pub(super) fn message_position(message: proto::LogId) -> Result<LogId, Malformed> {
    let term = message.leader_id.ok_or(Malformed("position"))?.term;
    Ok(log_id(Position { term, leader: 0, index: message.index }))
}

/// Creates the message of a position in the log.
pub(crate) fn log_position_message(position: Position) -> proto::LogId {
    position_message(&log_id(position))
}

/// Reads a position in the log.
pub(crate) fn message_log_position(message: proto::LogId) -> Result<Position, Malformed> {
    message_position(message).map(|id| position(&id))
}

/// Creates the message of a server's name and address.
pub(crate) fn server_message(peer: &Peer) -> proto::Server {
    proto::Server { name: peer.name.clone(), peer_address: peer.address.clone() }
}

/// Reads a server's name and address.
pub(crate) fn message_server(message: proto::Server) -> Peer {
    Peer { name: message.name, address: message.peer_address }
}

/// Creates the message of a roster.
pub(crate) fn roster_message(roster: &Roster) -> proto::Roster {
    let servers = |votes: bool| {
        let members = roster.members.iter().filter(move |(_, member)| member.votes == votes);
        members.map(|(id, member)| (*id, server_message(&member.peer))).collect()
    };
    proto::Roster {
        cluster_id: roster.cluster.to_bytes(),
        at: roster.at.map(log_position_message),
        voters: servers(true),
        learners: servers(false),
    }
}

/// Reads a roster.
pub(crate) fn message_roster(message: proto::Roster) -> Result<Roster, Malformed> {
    let cluster = ClusterId::from_bytes(&message.cluster_id).ok_or(Malformed("roster"))?;
    let at = message.at.map(message_log_position).transpose()?;
    let member = |(id, server), votes| {
        let peer = message_server(server);
        (id, RosterMember { peer, votes })
    };
    let learners = message.learners.into_iter().map(|learner| member(learner, false));
    let voters = message.voters.into_iter().map(|voter| member(voter, true));
    Ok(Roster { cluster, at, members: learners.chain(voters).collect() })
}

/// Creates the message of a membership.
pub(super) fn membership_message(membership: &Membership) -> proto::Membership {
    let configs = membership.get_joint_config().iter();
    let servers = membership.nodes();
    proto::Membership {
        configs: configs.map(|ids| proto::NodeIdSet { node_ids: ids.iter().copied().collect() }).collect(),
        servers: servers.map(|(id, peer)| (*id, server_message(peer))).collect(),
    }
}

/// Reads a membership.
pub(super) fn message_membership(message: proto::Membership) -> Result<Membership, Malformed> {
    let configs = message.configs.into_iter().map(|set| set.node_ids.into_iter().collect::<BTreeSet<_>>());
    let servers = message.servers.into_iter();
    let peers = servers.map(|(id, server)| (id, message_server(server)));
    Membership::new(configs.collect(), peers.collect::<BTreeMap<_, _>>()).map_err(|_| Malformed("membership"))
}

/// Creates the message of a membership and the position of its log entry.
pub(super) fn stored_membership_message(stored: &StoredMembership) -> proto::StoredMembership {
    proto::StoredMembership {
        log_id: stored.log_id().as_ref().map(position_message),
        membership: stored.log_id().is_some().then(|| membership_message(stored.membership())),
    }
}

/// Reads a membership and the position of its log entry.
pub(super) fn message_stored_membership(
    message: proto::StoredMembership,
) -> Result<StoredMembership, Malformed> {
    match (message.log_id, message.membership) {
        (Some(id), Some(membership)) => {
            Ok(StoredMembership::new(Some(message_position(id)?), message_membership(membership)?))
        }
        (None, None) => Ok(StoredMembership::default()),
        (Some(_), None) | (None, Some(_)) => Err(Malformed("stored membership")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership() -> Membership {
        let peer = |name: &str| Peer { name: name.to_owned(), address: format!("{name}:8300") };
        let peers = BTreeMap::from([(1, peer("a")), (2, peer("b")), (3, peer("c"))]);
        Membership::new(vec![BTreeSet::from([1, 2]), BTreeSet::from([2])], peers).unwrap()
    }

    #[test]
    fn payloads_survive_their_bytes() {
        let place = Position { term: 7, leader: 0, index: 9 };
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Payload(Bytes::from_static(b"\x01\0entry"))),
            EntryPayload::Membership(membership()),
        ];
        for payload in payloads {
            let stored = spine_storage::log::LogEntry { position: place, payload: encode_payload(&payload) };
            let entry = decode_entry(stored).unwrap();
            assert_eq!(wire_of(&entry), (place, payload));
        }
    }

    fn wire_of(entry: &RaftEntry) -> (Position, EntryPayload<Payload, Membership>) {
        (position(&entry.log_id), entry.payload.clone())
    }

    #[test]
    fn votes_and_memberships_survive_their_bytes() {
        let vote = RaftVote::new_committed(3, 5);
        assert_eq!(decode_vote(&encode_vote(&vote)), Ok(vote));
        let id = log_id(Position { term: 1, leader: 0, index: 2 });
        for stored in [StoredMembership::default(), StoredMembership::new(Some(id), membership())] {
            assert_eq!(message_stored_membership(stored_membership_message(&stored)), Ok(stored));
        }
    }

    #[test]
    fn rosters_survive_their_bytes() {
        let id = log_id(Position { term: 3, leader: 0, index: 9 });
        let stored = StoredMembership::new(Some(id), membership());
        let roster = Roster::of(ClusterId(u128::MAX - 1), &stored).unwrap();
        assert_eq!(message_roster(roster_message(&roster)), Ok(roster.clone()));
        let founding = Roster { at: None, ..roster };
        assert_eq!(message_roster(roster_message(&founding)), Ok(founding.clone()));
        let mut nonsense = roster_message(&founding);
        nonsense.cluster_id = vec![1; 15].into();
        assert_eq!(message_roster(nonsense), Err(Malformed("roster")));
    }

    #[test]
    fn malformed_bytes_are_refused() {
        assert_eq!(decode_vote(b"\xff\xff"), Err(Malformed("vote")));
        let entry = spine_storage::log::LogEntry {
            position: Position { term: 1, leader: 0, index: 0 },
            payload: Bytes::from_static(b"\xff\xff\xff"),
        };
        assert_eq!(decode_entry(entry).unwrap_err(), Malformed("membership"));
    }
}
