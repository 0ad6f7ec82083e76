//! Conversion between the messages of `raft.proto` and openraft's types. Functions named `…_message` create a
//! message, those named `message_…` read one.

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use spine_proto::internal::v1 as proto;

use super::{
    leadership::LeaderContact,
    types::{LogId, Payload, RaftEntry, RaftVote, Types},
    wire::{
        Malformed, membership_message, message_membership, message_position, message_vote, position_message,
        vote_message,
    },
};

/// Creates the message of an append request: log entries or a heartbeat.
pub(super) fn append_message(
    request: AppendEntriesRequest<Types>,
    header: Option<proto::Header>,
    contact: &LeaderContact,
) -> proto::AppendRequest {
    proto::AppendRequest {
        header,
        cluster_time_ms: contact.time_of_term(request.vote.leader_id.term),
        vote: Some(vote_message(&request.vote)),
        prev_log_id: request.prev_log_id.as_ref().map(position_message),
        entries: request.entries.into_iter().map(entry_message).collect(),
        leader_commit: request.leader_commit.as_ref().map(position_message),
    }
}

/// Reads an append request. Its entries are copied, because tonic decodes them as slices of its read buffer,
/// and an entry that is kept would keep the whole buffer.
pub(super) fn message_append(
    message: proto::AppendRequest,
) -> Result<AppendEntriesRequest<Types>, Malformed> {
    let entries = message.entries.into_iter().map(message_entry);
    Ok(AppendEntriesRequest {
        vote: required_vote(message.vote)?,
        prev_log_id: position(message.prev_log_id)?,
        entries: entries.collect::<Result<_, _>>()?,
        leader_commit: position(message.leader_commit)?,
    })
}

fn entry_message(entry: RaftEntry) -> proto::Entry {
    use proto::entry::Payload as P;
    let payload = match entry.payload {
        EntryPayload::Blank => P::Blank(proto::Blank {}),
        // `ReadAhead` has taken its commands, and a later openraft might replicate from there. A follower refuses an
        // entry without a payload, where it would store an empty one.
        EntryPayload::Normal(Payload(bytes)) if bytes.is_empty() => {
            return proto::Entry { log_id: Some(position_message(&entry.log_id)), payload: None };
        }
        EntryPayload::Normal(Payload(bytes)) => P::Normal(bytes),
        EntryPayload::Membership(membership) => P::Membership(membership_message(&membership)),
    };
    proto::Entry { log_id: Some(position_message(&entry.log_id)), payload: Some(payload) }
}

fn message_entry(message: proto::Entry) -> Result<RaftEntry, Malformed> {
    use proto::entry::Payload as P;
    let payload = match message.payload.ok_or(Malformed("entry"))? {
        P::Blank(proto::Blank {}) => EntryPayload::Blank,
        P::Normal(bytes) => EntryPayload::Normal(Payload(Bytes::copy_from_slice(&bytes))),
        P::Membership(membership) => EntryPayload::Membership(message_membership(membership)?),
    };
    Ok(RaftEntry { log_id: message_position(message.log_id.ok_or(Malformed("entry"))?)?, payload })
}

/// Creates the message of the response to an append request.
pub(super) fn appended_message(result: &AppendResult<Types>) -> proto::AppendResponse {
    use proto::append_response::Result as R;
    let result = match result {
        Ok(log_id) => R::Matching(proto::Matching { log_id: log_id.as_ref().map(position_message) }),
        // Without the hint, the leader finds the last common entry by a binary search.
        Err(AppendError::Conflict { log_id, hint: _ }) => R::Conflict(position_message(log_id)),
        Err(AppendError::HigherVote(vote)) => R::HigherVote(vote_message(vote)),
    };
    proto::AppendResponse { result: Some(result), commit_may_wait: false }
}

/// Reads the response to an append request.
pub(super) fn message_appended(message: proto::AppendResponse) -> Result<AppendResult<Types>, Malformed> {
    use proto::append_response::Result as R;
    Ok(match message.result.ok_or(Malformed("answer to entries"))? {
        R::Matching(proto::Matching { log_id }) => Ok(position(log_id)?),
        R::Conflict(log_id) => Err(AppendError::Conflict { log_id: message_position(log_id)?, hint: None }),
        R::HigherVote(vote) => Err(AppendError::HigherVote(message_vote(&vote)?)),
    })
}

/// Creates the message of a vote request.
pub(super) fn vote_request_message(
    request: &VoteRequest<Types>,
    header: proto::Header,
) -> proto::VoteRequest {
    proto::VoteRequest {
        header: Some(header),
        vote: Some(vote_message(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(position_message),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// Reads a vote request for a node whose own vote is `own_vote`.
///
/// A leadership transfer overrides the lease only of the leader that asked for it. The message needn't name
/// that leader: its candidate campaigns in the next term, and a term has only one leader.
pub(super) fn message_vote_request(
    message: &proto::VoteRequest,
    own_vote: RaftVote,
) -> Result<VoteRequest<Types>, Malformed> {
    let vote = required_vote(message.vote)?;
    let follows_asking_leader =
        own_vote.committed && vote.leader_id.term.checked_sub(1) == Some(own_vote.leader_id.term);
    Ok(VoteRequest {
        vote,
        last_log_id: position(message.last_log_id)?,
        leadership_transfer_from: (message.leadership_transfer && follows_asking_leader).then_some(own_vote),
    })
}

/// Creates the message of a vote response.
pub(super) fn vote_response_message(response: &VoteResponse<Types>) -> proto::VoteResponse {
    proto::VoteResponse {
        vote: Some(vote_message(&response.vote)),
        vote_granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(position_message),
    }
}

/// Reads a vote response.
pub(super) fn message_vote_response(message: proto::VoteResponse) -> Result<VoteResponse<Types>, Malformed> {
    Ok(VoteResponse {
        vote: required_vote(message.vote)?,
        vote_granted: message.vote_granted,
        last_log_id: position(message.last_log_id)?,
    })
}

/// Creates the message of a request to take over leadership.
pub(super) fn transfer_message(
    request: &TransferLeaderRequest<Types>,
    header: proto::Header,
) -> proto::TransferLeaderRequest {
    proto::TransferLeaderRequest {
        header: Some(header),
        from_leader: Some(vote_message(request.from_leader())),
        to_node_id: *request.to_node_id(),
        last_log_id: request.last_log_id().map(position_message),
    }
}

/// Reads a request to take over leadership.
pub(super) fn message_transfer(
    message: &proto::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<Types>, Malformed> {
    Ok(TransferLeaderRequest::new(
        required_vote(message.from_leader)?,
        message.to_node_id,
        position(message.last_log_id)?,
    ))
}

/// Creates the message of the response to a leadership transfer.
pub(super) fn transferred_message(response: &TransferLeaderResponse<Types>) -> proto::TransferLeaderResponse {
    use proto::transfer_leader_response::Result as R;
    let result = match response {
        Ok(()) => R::Accepted(proto::TransferAccepted {}),
        Err(TransferLeaderError::VoteChanged { actual, .. }) => R::VoteChanged(vote_message(actual)),
        Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
            R::NotFlushed(proto::TransferNotFlushed { last_log_id: actual.as_ref().map(position_message) })
        }
    };
    proto::TransferLeaderResponse { result: Some(result) }
}

/// Reads the response to the leadership transfer request `asked`.
pub(super) fn message_transferred(
    message: proto::TransferLeaderResponse,
    asked: &TransferLeaderRequest<Types>,
) -> Result<TransferLeaderResponse<Types>, Malformed> {
    use proto::transfer_leader_response::Result as R;
    Ok(match message.result.ok_or(Malformed("answer to a transfer"))? {
        R::Accepted(proto::TransferAccepted {}) => Ok(()),
        R::VoteChanged(vote) => Err(TransferLeaderError::VoteChanged {
            expected: *asked.from_leader(),
            actual: message_vote(&vote)?,
        }),
        R::NotFlushed(proto::TransferNotFlushed { last_log_id }) => Err(TransferLeaderError::LogNotFlushed {
            expected: asked.last_log_id().copied(),
            actual: position(last_log_id)?,
        }),
    })
}

/// Reads a vote that a message must have.
pub(super) fn required_vote(message: Option<proto::Vote>) -> Result<RaftVote, Malformed> {
    message_vote(&message.ok_or(Malformed("vote"))?)
}

/// Reads a log position that a message may have.
pub(super) fn position(message: Option<proto::LogId>) -> Result<Option<LogId>, Malformed> {
    message.map(message_position).transpose()
}

#[cfg(test)]
mod tests {
    use spine_storage::log::Position;

    use super::*;
    use crate::raft::{Timing, wire};

    fn log_id(term: u64, index: u64) -> LogId {
        wire::log_id(Position { term, leader: 0, index })
    }

    #[test]
    fn entries_survive_encoding_and_are_copied() {
        let payload = Bytes::from_static(b"\x01\0entry");
        let request = AppendEntriesRequest::<Types> {
            vote: RaftVote::new_committed(3, 7),
            prev_log_id: Some(log_id(2, 8)),
            entries: vec![
                RaftEntry { log_id: log_id(3, 9), payload: EntryPayload::Blank },
                RaftEntry { log_id: log_id(3, 10), payload: EntryPayload::Normal(Payload(payload.clone())) },
            ],
            leader_commit: None,
        };
        let back =
            message_append(append_message(request.clone(), None, &LeaderContact::new(Timing::default())))
                .unwrap();
        assert_eq!(back.vote, request.vote);
        assert_eq!(back.prev_log_id, request.prev_log_id);
        assert_eq!(back.entries, request.entries);
        let EntryPayload::Normal(Payload(bytes)) = &back.entries[1].payload else {
            panic!("the second entry has bytes");
        };
        assert_ne!(bytes.as_ptr(), payload.as_ptr(), "a slice of the buffer would keep all of it");
    }

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_asked_for_it() {
        let leader = RaftVote::new_committed(4, 1);
        let ordinary = VoteRequest::<Types>::new(RaftVote::new(5, 2), Some(log_id(4, 9)));
        let transfer = VoteRequest { leadership_transfer_from: Some(leader), ..ordinary.clone() };
        let received = |request, own_vote| {
            message_vote_request(&vote_request_message(request, proto::Header::default()), own_vote).unwrap()
        };
        assert_eq!(received(&transfer, leader), transfer);
        assert_eq!(received(&ordinary, leader), ordinary);
        for other in [RaftVote::new_committed(3, 1), RaftVote::new(4, 3), RaftVote::new_committed(5, 3)] {
            assert_eq!(received(&transfer, other), ordinary);
        }
    }

    #[test]
    fn responses_survive_encoding() {
        let answers: [AppendResult<Types>; 4] = [
            Ok(None),
            Ok(Some(log_id(3, 10))),
            Err(AppendError::Conflict { log_id: log_id(2, 8), hint: None }),
            Err(AppendError::HigherVote(RaftVote::new(4, 9))),
        ];
        for answer in answers {
            assert_eq!(message_appended(appended_message(&answer)), Ok(answer));
        }
        let vote = VoteResponse::<Types>::new(RaftVote::new(4, 9), Some(log_id(2, 8)), true);
        assert_eq!(message_vote_response(vote_response_message(&vote)), Ok(vote));
        let asked = TransferLeaderRequest::<Types>::new(RaftVote::new_committed(4, 9), 7, Some(log_id(4, 9)));
        let refused: TransferLeaderResponse<Types> =
            Err(TransferLeaderError::LogNotFlushed { expected: Some(log_id(4, 9)), actual: None });
        for answer in [Ok(()), refused] {
            assert_eq!(message_transferred(transferred_message(&answer), &asked), Ok(answer));
        }
    }

    #[test]
    fn no_follower_stores_an_entry_that_has_lost_its_commands() {
        let emptied =
            RaftEntry { log_id: log_id(1, 2), payload: EntryPayload::Normal(Payload(Bytes::new())) };
        assert!(message_entry(entry_message(emptied)).is_err());
    }
}
