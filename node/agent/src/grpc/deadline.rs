//! Deadlines of the calls that the agent reads itself.

use std::time::Duration;

use http::HeaderMap;
use spine_proto::framing::TIMEOUT;
use tokio::time::{Instant, timeout_at};
use tonic::{Extensions, Request, metadata::MetadataMap};

/// Time by which a response must be sent to reach its client. A call without `grpc-timeout` has none.
#[derive(Clone, Copy)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// Reads it as a server does.
    pub(super) fn of_call(headers: &HeaderMap) -> Self {
        Self(headers.get(TIMEOUT).map(|timeout| {
            let mut only = HeaderMap::new();
            only.insert(TIMEOUT, timeout.clone());
            let request = Request::from_parts(MetadataMap::from_headers(only), Extensions::new(), ());
            spine_native::context_of(&request).deadline
        }))
    }

    /// Time that is left.
    pub(crate) fn left(self) -> Option<Duration> {
        self.0.map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// Waits for a result. `None` after the deadline.
    pub(super) async fn limit<F: Future>(self, work: F) -> Option<F::Output> {
        match self.0 {
            Some(at) => timeout_at(at, work).await.ok(),
            None => Some(work.await),
        }
    }

    /// Leaves a server only the time that the agent hasn't used.
    pub(super) fn pass_on(self, headers: &mut HeaderMap) {
        if let Some(left) = self.left() {
            let mut request = Request::new(());
            request.set_timeout(left);
            headers.extend(request.into_parts().0.into_headers());
        }
    }
}
