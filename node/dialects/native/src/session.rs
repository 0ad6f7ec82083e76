//! Request sessions: opens them, and reads the request number of a call.

use spine_core::{Command, Outcome, RequestId, SessionId};
use spine_proto::v1::{self, sessions_server::Sessions};
use spine_registry::Error;
use tonic::{Request, Response, Status, metadata::MetadataMap};

use super::Api;

const REQUEST: &str = "spine-request";

#[tonic::async_trait]
impl Sessions for Api {
    async fn open_session(
        &self,
        request: Request<v1::OpenSessionRequest>,
    ) -> Result<Response<v1::OpenSessionResponse>, Status> {
        let (cx, _) = self.open(request);
        match self.propose(&cx, Command::OpenSession).await? {
            (_, Outcome::SessionOpened(SessionId(session))) => {
                Ok(Response::new(v1::OpenSessionResponse { session }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }
}

/// Reads the request number of a call. A client that sends a number relies on it, so a call with an invalid
/// number must not proceed without one. It gets the number of a session that is never open.
pub(super) fn number(metadata: &MetadataMap) -> Option<RequestId> {
    let text = metadata.get(REQUEST)?.to_str().unwrap_or_default();
    Some(parse(text).unwrap_or(RequestId { session: SessionId(0), sequence: 1, answered_up_to: 0 }))
}

/// Parses `SESSION:SEQUENCE:ANSWERED`.
fn parse(text: &str) -> Option<RequestId> {
    let mut parts = text.split(':').map(|part| part.parse().ok());
    let id = RequestId {
        session: SessionId(parts.next()??),
        sequence: parts.next()??,
        answered_up_to: parts.next()??,
    };
    parts.next().is_none().then_some(id)
}
