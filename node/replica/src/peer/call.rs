//! Calls to peers, except those of Raft, which have timeouts of their own.

use std::{error::Error, time::Duration};

use tokio::time::timeout;
use tonic::{Response, Status, transport::Channel};

use super::{Lane, Links, port::requires_tls};

/// Reason why a peer's answer is missing.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// The peer refused the call, or the connection broke.
    #[error("{}: {}", .0.code(), .0.message())]
    Failed(Status),
    /// The peer didn't answer in time.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
}

impl NoAnswer {
    /// Returns true if the connection may be unusable. If the peer refused the call, it isn't.
    fn is_broken(&self) -> bool {
        match self {
            Self::Failed(status) => status.source().is_some(),
            Self::Timeout(_) => true,
        }
    }
}

impl Links {
    /// Calls the peer at `address`, and returns its answer. Discards the connection if it may be unusable.
    ///
    /// # Errors
    /// [`NoAnswer`].
    pub async fn call<T>(
        &self,
        lane: Lane,
        address: &str,
        within: Duration,
        call: impl AsyncFnOnce(Channel) -> Result<Response<T>, Status>,
    ) -> Result<T, NoAnswer> {
        let link = self.get(lane, address);
        let failure = match timeout(within, call(link.channel.clone())).await {
            Ok(Ok(answer)) => return Ok(answer.into_inner()),
            Ok(Err(status)) => {
                if requires_tls(&status) {
                    self.record_tls(address, true);
                }
                NoAnswer::Failed(status)
            }
            Err(_) => NoAnswer::Timeout(within),
        };
        if failure.is_broken() {
            self.discard(&link);
        }
        Err(failure)
    }
}
