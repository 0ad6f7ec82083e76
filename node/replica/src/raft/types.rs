//! Types that configure openraft: log entries, votes, memberships and responses.
//!
//! openraft doesn't look into an entry. The content is a [`Payload`]: the bytes of a [`spine_core::Entry`],
//! encoded once by the proposer. The same bytes are written to the log and sent to the followers.

use std::fmt::{self, Debug, Display};

use bytes::Bytes;
use openraft::{
    ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig,
    impls::{BoxedErrorSource, InlineBatch, Vote, leader_id_std},
    raft::responder::Responder,
    rt::deterministic_rng::DeterministicRng,
    type_config::alias,
};
use openraft_rt_tokio::TokioRuntime;
use serde::{Deserialize, Serialize};
use spine_core::Applied;

/// Type parameters for openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl RaftTypeConfig for Types {
    type D = Payload;
    type R = Response;
    type NodeId = u64;
    type Node = Peer;
    type Term = u64;
    /// Allows one leader per term, so that an API can show the term alone.
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<u64, Peer>;
    type Payload = EntryPayload<Payload, Membership>;
    type Entry = alias::DefaultEntryOf<Self>;
    type Responder<T>
        = ResponseCallback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    /// Draws openraft's random numbers from a seed, in production as in the simulator.
    type AsyncRuntime = DeterministicRng<TokioRuntime>;
    type ErrorSource = BoxedErrorSource;
}

/// Log entry in the form of openraft. [`storage::log`](spine_storage::log) stores it as bytes.
pub(super) type RaftEntry = alias::EntryOf<Types>;
/// Log position: term and index.
pub(super) type LogId = alias::LogIdOf<Types>;
/// Vote: the term, the node voted for, and whether that node leads the term.
pub(super) type RaftVote = alias::VoteOf<Types>;
/// Voters and learners, with their names and addresses.
pub(super) type Membership = openraft::Membership<u64, Peer>;
/// Membership with the position of the log entry that set it.
pub(super) type StoredMembership = alias::StoredMembershipOf<Types>;
/// Log position and membership of a snapshot.
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<Types>;

/// Content of a log entry: an encoded [`spine_core::Entry`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload(pub Bytes);

impl Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

/// Results of the requests in an entry, in order. Empty for an entry without requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Response(pub Vec<Applied>);

/// Name and address of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Name of the server.
    pub name: String,
    /// Address for other servers.
    pub address: String,
}

/// Callback for the result of a write. If openraft has no result, it drops the callback. That also drops
/// everything that the closure owns, for example a channel, so the waiting caller notices.
pub struct ResponseCallback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> ResponseCallback<T> {
    /// Creates a callback from `answer`, which is called at most once, on the task that applies entries.
    pub fn new(answer: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(answer))
    }
}

impl<T> Debug for ResponseCallback<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResponseCallback(..)")
    }
}

impl<T: OptionalSend + 'static> Responder<Types, T> for ResponseCallback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}
