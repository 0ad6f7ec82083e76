//! Forwarding from a follower to the leader: writes, renewals and read indexes for this node's clients.
//!
//! ```text
//!  registry::follow ─► LeaderClient ─► peer port of the leader ─► service.rs ─► queue of its registry,
//!  registry::barrier ┘  (link.rs)                                               as its own clients' requests
//! ```
//!
//! Requests that arrive while calls are in progress are sent together in the next call, as the leader puts
//! them together into entries. Each gets an answer of its own. A request that was sent and not answered is
//! sent again to the next leader, under the number that it has in this node's own request session
//! ([`session`]), so that it is applied once. Requests that arrive at [`service`] are never forwarded again.

pub mod link;
pub mod service;
pub mod session;

use std::{fmt::Debug, time::Duration};

use async_trait::async_trait;
use spine_proto::internal::v1 as proto;

use crate::raft::{Leader, ReadError};

/// Client for calls to the leader.
#[async_trait]
pub trait LeaderClient: Send + Sync + Debug {
    /// Sends requests to `leader`, which proposes them. Returns an answer for each.
    async fn propose(
        &self,
        leader: &Leader,
        requests: Vec<proto::Forwarded>,
        within: Duration,
    ) -> Result<Vec<proto::Answer>, CallError>;

    /// Sends renewals to `leader`, which proposes them. Returns an answer for each.
    async fn propose_renewals(
        &self,
        leader: &Leader,
        renewals: Vec<proto::Forwarded>,
        within: Duration,
    ) -> Result<Vec<proto::Answer>, CallError>;

    /// Asks `leader` for a read index: the log index that a read which begins now must have applied.
    async fn read_index(&self, leader: &Leader, within: Duration) -> Result<u64, ReadError>;
}

/// Failure of a call to the leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call didn't arrive, or was refused as a whole. Nothing was proposed.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The call was sent. Its requests may or may not have been proposed.
    #[error("no answer: {0}")]
    Lost(String),
}
