//! The one message of a call that the agent may answer itself, and that of its response.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Response;
use http_body_util::{BodyDataStream, BodyExt};
use hyper::body::Incoming;
use prost::Message;
use spine_native::limits::GRPC_MESSAGE_BYTES_MAX;
use spine_proto::framing::{self, PREFIX_BYTES, Prefix};
use spine_registry::limits::BODY_TIME_MAX;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// Bytes for which the shortest message counts, so that the room also limits the number of calls.
const COUNTED_BYTES_MIN: usize = 32 << 10;

/// Body of a request whose beginning was read.
pub(super) struct Received {
    beginning: Vec<u8>,
    error: Option<hyper::Error>,
    rest: BodyDataStream<Incoming>,
}

/// Reads the first message of a body, once there is room for it. Stops early at one that no server would read.
pub(super) async fn receive(
    body: Incoming,
    room: Arc<Semaphore>,
) -> (Received, Option<OwnedSemaphorePermit>) {
    let mut received = Received { beginning: Vec::new(), error: None, rest: body.into_data_stream() };
    received.read(PREFIX_BYTES).await;
    let Some(length) = received.message_length() else { return (received, None) };
    let permits = u32::try_from(length.max(COUNTED_BYTES_MIN)).expect("a message has a limit");
    let permit = room.acquire_many_owned(permits).await.ok();
    received.read(PREFIX_BYTES + length).await;
    (received, permit)
}

impl Received {
    /// Reads until this many bytes have arrived, the body has ended, or the client has taken too long.
    async fn read(&mut self, bytes: usize) {
        let reading = async {
            while self.beginning.len() < bytes && self.error.is_none() {
                match self.rest.next().await {
                    Some(Ok(piece)) => self.beginning.extend_from_slice(&piece),
                    Some(Err(error)) => self.error = Some(error),
                    None => break,
                }
            }
        };
        let _ = timeout(BODY_TIME_MAX, reading).await;
    }

    /// `None` for a message that is compressed or too large.
    fn message_length(&self) -> Option<usize> {
        let Prefix { is_compressed, length } = Prefix::read(&self.beginning)?;
        (!is_compressed && length <= GRPC_MESSAGE_BYTES_MAX).then_some(length)
    }

    /// `None` unless exactly one valid message has arrived.
    pub(super) fn decode<M: Message + Default>(&self) -> Option<M> {
        M::decode(framing::only_message(&self.beginning, GRPC_MESSAGE_BYTES_MAX)?).ok()
    }

    /// Body as the client has sent it.
    pub(super) fn into_body(self) -> Body {
        let read = [Ok(Bytes::from(self.beginning))].into_iter().chain(self.error.map(Err));
        Body::from_stream(stream::iter(read).chain(self.rest))
    }
}

/// Encodes the response to a call that has succeeded.
pub(super) fn response(response: tonic::Response<impl Message>) -> Response<Body> {
    let message = response.get_ref();
    let framed = framing::framed(message.encoded_len(), |bytes| message.encode_raw(bytes));
    framing::response(response.map(|_| stream::iter([framed]))).map(Body::new)
}
