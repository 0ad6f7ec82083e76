//! Body of a request that can be taken back while no connection has begun to send it.
//!
//! A connection reads the body as soon as it has queued the headers. So an unread body shows that the instance
//! has seen nothing of the request, whatever the error was.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::Frame;
use tonic::{Status, body::Body};

/// Body that no connection has read yet, or nothing.
#[derive(Clone)]
pub(super) struct Unsent(Arc<Mutex<Option<Body>>>);

impl Unsent {
    /// Returns a body to send in place of this one, and the means to take it back.
    pub(super) fn lend(body: Body) -> (Body, Self) {
        let unsent = Self(Arc::new(Mutex::new(Some(body))));
        (Body::new(LentBody { unsent: unsent.clone(), taken: None }), unsent)
    }

    /// Takes the body. `None` if the other side was first.
    pub(super) fn take(&self) -> Option<Body> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

struct LentBody {
    unsent: Unsent,
    taken: Option<Body>,
}

impl http_body::Body for LentBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.taken.is_none() {
            self.taken = self.unsent.take();
        }
        match &mut self.taken {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(Some(Err(Status::cancelled("the request went to another instance")))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.taken.as_ref().is_some_and(Body::is_end_stream)
    }
}
