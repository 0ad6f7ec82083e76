//! Fair use: limits for what each client takes of this server.
//!
//! | limit | counted for |
//! |---|---|
//! | requests in a second, and requests in progress | the credential, if the cluster asks for one and it is valid; otherwise the network address |
//! | connections | the network address, because a connection begins without a credential |
//!
//! Heartbeats, repeated registrations and renewals of leases are never refused: without them, a healthy
//! service would be removed or a lock lost. Other servers use another port, so their requests aren't limited
//! either.

pub mod gate;
mod places;
mod requests;
mod reserve;
mod usage;

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::{Body, Bytes};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
pub(super) use spine_registry::fair::counted_address;

pub(super) use self::requests::{ClientRequests, client_of};

/// Body of a response with a guard that is dropped when the body has been sent, or the client is gone.
struct GuardedBody<G> {
    body: Body,
    _guard: G,
}

impl<G: Unpin> HttpBody for GuardedBody<G> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
