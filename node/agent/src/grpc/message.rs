//! The one message of a call that the agent may answer itself, and that of its response.

use std::{future::ready, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE};
use http_body_util::{BodyDataStream, BodyExt, BodyStream, Full, StreamBody};
use hyper::body::Incoming;
use prost::Message;
use spine_native::limits::GRPC_MESSAGE_BYTES_MAX;
use spine_registry::limits::BODY_TIME_MAX;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tonic::{Status, metadata::GRPC_CONTENT_TYPE};

/// Bytes for which the shortest message counts, so that the room also limits the number of calls.
const COUNTED_BYTES_MIN: usize = 32 << 10;
/// Size of the flag for compression and of the length, which stand before a message.
const PREFIX_BYTES: usize = 5;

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
        let [0, length @ ..] = *self.beginning.first_chunk::<PREFIX_BYTES>()? else { return None };
        Some(u32::from_be_bytes(length) as usize).filter(|length| *length <= GRPC_MESSAGE_BYTES_MAX)
    }

    /// `None` unless exactly one valid message has arrived.
    pub(super) fn decode<M: Message + Default>(&self) -> Option<M> {
        let length = self.message_length()?;
        M::decode(self.beginning.get(PREFIX_BYTES..).filter(|message| message.len() == length)?).ok()
    }

    /// Body as the client has sent it.
    pub(super) fn into_body(self) -> Body {
        let read = [Ok(Bytes::from(self.beginning))].into_iter().chain(self.error.map(Err));
        Body::from_stream(stream::iter(read).chain(self.rest))
    }
}

/// Encodes the response to a call that has succeeded.
pub(super) fn response(response: tonic::Response<impl Message>) -> Response<Body> {
    let (metadata, message, _) = response.into_parts();
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).expect("the agent's responses are short");
    let framed = [&[0][..], &length.to_be_bytes(), &message].concat();
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    // Not as a body of known length: clients of gRPC expect no `content-length`.
    let body = Full::new(Bytes::from(framed)).with_trailers(ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(StreamBody::new(BodyStream::new(body))));
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}
