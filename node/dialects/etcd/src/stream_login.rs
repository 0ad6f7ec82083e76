//! Credential of a stream that takes requests for a long time.
//!
//! The token of a user is exchanged for a login when a call begins, and a login doesn't expire. So a stream
//! verifies its token again before it takes new work. That also extends a simple token, like any other use.

use http::{HeaderMap, HeaderValue};
use spine_registry::Context;

use crate::{ClientConnection, auth, call::Call};

/// Verifies the token of a stream again.
pub(crate) struct StreamLogin {
    call: Call,
    /// Second of the wall clock in which the token was last verified. A burst of requests costs one
    /// signature.
    verified_in: Option<u64>,
}

impl StreamLogin {
    pub(crate) fn new(call: &Call) -> Self {
        Self { call: call.clone().serializable(true), verified_in: None }
    }

    /// Context of the next request of the stream. Once the token has ended, the authorizer refuses its
    /// credential.
    pub(crate) async fn context(&mut self) -> Context {
        self.call.cx = self.call.cx.with_default_deadline();
        let second = Some(self.call.newest().wall().0 / 1_000);
        if self.verified_in != second
            && let Some(Ok(token)) =
                self.call.token.as_ref().map(|token| HeaderValue::from_str(token.secret()))
        {
            let headers = HeaderMap::from_iter([(http::header::AUTHORIZATION, token)]);
            let identified = auth::identify(&self.call, &headers, &ClientConnection::default()).await;
            // A JWT from before a change of users or roles counts as unknown, as at the beginning of a
            // stream.
            self.call.cx.credential = identified.unwrap_or_else(|_| self.call.token.clone());
            self.verified_in = second;
        }
        self.call.cx.clone()
    }
}
