//! Streams whose messages take no memory once they are sent.
//!
//! The gRPC library encodes all messages of a stream in one buffer, which keeps the size of the largest one for
//! as long as the stream lasts. A watch lasts for days, and a server has thousands. So the library gets an empty
//! stream, and the real one replaces its body on the way out.

use std::sync::{Arc, Mutex};

use axum::body::Body;
use futures::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use prost::Message;
use spine_proto::{framing, v1};
use spine_registry::memory::{Budget, SHORT_MESSAGE_BYTES, Use};
use tonic::{Response, Status};

/// Extension of a response: its real body. Extensions must be `Clone`.
#[derive(Clone)]
struct OwnBody(Arc<Mutex<Body>>);

/// Message of such a stream.
pub(super) trait StreamMessage: Message + 'static {
    /// Memory that counts while it waits to be encoded. Long values don't, because they are those of the state.
    fn own_bytes(&self) -> usize {
        size_of_val(self)
    }
}

impl StreamMessage for v1::LeaderResponse {}

impl StreamMessage for v1::WatchResponse {
    /// Each event takes the memory of the largest kind, which is many times the length of a short key's.
    fn own_bytes(&self) -> usize {
        self.events.capacity() * size_of::<v1::Event>()
    }
}

/// Response with these messages.
pub(super) fn response<M: StreamMessage>(
    memory: &Budget,
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<BoxStream<'static, Result<M, Status>>> {
    let mut response = Response::new(stream::empty().boxed());
    response.extensions_mut().insert(OwnBody(Arc::new(Mutex::new(body(memory, messages)))));
    response
}

/// Body with these messages, up to the first error. A long one waits for room before it is encoded.
pub(super) fn body<M: StreamMessage>(
    memory: &Budget,
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Body {
    let pieces = stream::unfold((messages.boxed(), memory.clone()), async |(mut messages, memory)| {
        let message = match messages.next().await? {
            Ok(message) => message,
            Err(status) => return Some((Err(status), (messages, memory))),
        };
        let length = message.encoded_len();
        if length as u64 > SHORT_MESSAGE_BYTES {
            let _waiting = memory.count(Use::Responses, message.own_bytes() as u64);
            memory.wait_to_send(length as u64).await;
        }
        let piece = framing::framed(length, |bytes| message.encode_raw(bytes));
        Some((piece, (messages, memory)))
    });
    Body::new(framing::ResponseBody::new(pieces.boxed()))
}

/// Gives a [`response`] its real body.
pub(super) fn use_own_body(mut response: axum::response::Response) -> axum::response::Response {
    if let Some(OwnBody(own)) = response.extensions_mut().remove() {
        std::mem::swap(response.body_mut(), &mut own.lock().expect("nobody else locks it"));
    }
    response
}
