//! Responses whose messages are framed already.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::Frame;
use tonic::{
    Status,
    codegen::{
        http::{self, HeaderMap, HeaderValue, header::CONTENT_TYPE},
        tokio_stream::Stream,
    },
    metadata::GRPC_CONTENT_TYPE,
};

/// Converts a response with a stream of framed messages to its form in HTTP.
pub fn response<S>(response: tonic::Response<S>) -> http::Response<ResponseBody<S>> {
    let (metadata, pieces, extensions) = response.into_parts();
    let mut response = http::Response::new(ResponseBody::new(pieces));
    *response.extensions_mut() = extensions;
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Framed messages in pieces of any size, up to the first error, and then the status.
///
/// It never has a known length: clients of gRPC expect no `content-length`.
#[derive(Debug)]
pub struct ResponseBody<S>(Option<S>);

impl<S> ResponseBody<S> {
    /// Creates the body. The stream is dropped when it has ended or failed.
    pub fn new(pieces: S) -> Self {
        Self(Some(pieces))
    }
}

impl<S: Stream<Item = Result<Bytes, Status>> + Unpin> http_body::Body for ResponseBody<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(pieces) = &mut self.0 else { return Poll::Ready(None) };
        let trailers = match ready!(Pin::new(pieces).poll_next(cx)) {
            Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
            Some(Err(status)) => super::trailers(&status),
            // A `Status` would be another allocation.
            None => HeaderMap::from_iter([(Status::GRPC_STATUS, const { HeaderValue::from_static("0") })]),
        };
        self.0 = None;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}
