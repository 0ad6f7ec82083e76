//! Responses of servers on their way to the agent's clients.
//!
//! A response that its client doesn't read fills the window of its stream, and holds up no other. All of them
//! together have a limit, beyond which the oldest is ended.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Body, Frame, Incoming};
use parking_lot::Mutex;
use tonic::Status;

use super::relay::server_lost;
use crate::limits::AGENT_GRPC_UNREAD_MAX;

/// Responses that wait for their clients, the oldest first. All connections share them.
#[derive(Default)]
pub(super) struct UnreadResponses {
    bodies: BTreeMap<u64, Incoming>,
    next_number: u64,
}

/// Body of a server's response. If it breaks off, it ends with a status.
pub(super) struct RelayedBody {
    unread: Arc<Mutex<UnreadResponses>>,
    stage: Stage,
}

enum Stage {
    /// The client waits for the server.
    Awaited(Incoming),
    /// The client hasn't asked for the next piece yet. The body has this number among the unread ones.
    Unread(u64),
    Ended,
}

impl RelayedBody {
    pub(super) fn new(body: Incoming, unread: Arc<Mutex<UnreadResponses>>) -> Self {
        // An error without messages must stay one frame of headers that ends the stream.
        let stage = if body.is_end_stream() { Stage::Ended } else { wait_for_client(&unread, body) };
        Self { unread, stage }
    }
}

fn wait_for_client(unread: &Mutex<UnreadResponses>, body: Incoming) -> Stage {
    let mut unread = unread.lock();
    let number = unread.next_number;
    unread.next_number += 1;
    unread.bodies.insert(number, body);
    if unread.bodies.len() > AGENT_GRPC_UNREAD_MAX {
        // This cancels the call at the server, and frees what has arrived of it.
        unread.bodies.pop_first();
    }
    Stage::Unread(number)
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("its text is a valid header");
    Frame::trailers(trailers)
}

impl Body for RelayedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let body = match std::mem::replace(&mut self.stage, Stage::Ended) {
            Stage::Awaited(body) => Some(body),
            Stage::Unread(number) => self.unread.lock().bodies.remove(&number),
            Stage::Ended => return Poll::Ready(None),
        };
        let Some(mut body) = body else {
            // Without Spine's metadata, as after a broken connection: clients continue their watches then.
            let status = Status::unavailable(
                "the agent holds too many unread responses; read each stream, or cancel it",
            );
            return Poll::Ready(Some(Ok(trailers(&status))));
        };
        match Pin::new(&mut body).poll_frame(cx) {
            Poll::Pending => {
                self.stage = Stage::Awaited(body);
                Poll::Pending
            }
            Poll::Ready(Some(Ok(frame))) => {
                if frame.is_data() {
                    self.stage = wait_for_client(&self.unread, body);
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(Some(Err(_))) => Poll::Ready(Some(Ok(trailers(&server_lost())))),
            Poll::Ready(None) => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }
}

impl Drop for RelayedBody {
    fn drop(&mut self) {
        if let Stage::Unread(number) = self.stage {
            self.unread.lock().bodies.remove(&number);
        }
    }
}
