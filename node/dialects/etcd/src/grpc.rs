//! Calls over gRPC. They don't pass tonic's server, which needs each message in memory as a whole.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{body::Body, extract::Request, response::Response};
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderValue, header::CONTENT_TYPE};
use http_body::Frame;
use tonic::{Status, metadata::GRPC_CONTENT_TYPE};

use crate::{
    call::Api,
    encoding::Encoding,
    limits,
    messages::{Deframer, Requests, once_there_is_room},
    methods::MethodId,
    status::CallError,
};

pub(crate) fn is_grpc(request: &Request) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

pub(crate) async fn answer(api: Arc<Api>, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    let path = head.uri.path();
    let Some(method) = MethodId::of_grpc(path) else {
        return Status::unimplemented(format!("unknown method {path}")).into_http();
    };
    let received = api.counters.received_bytes.clone();
    let bytes = body.into_data_stream().fuse().map(move |bytes| {
        let bytes = bytes.map_err(|error| Status::cancelled(error.to_string()))?;
        received.inc_by(bytes.len() as u64);
        Ok(bytes)
    });
    let requests =
        |meter| Requests::new(Deframer::new(bytes, limits::MESSAGE_BYTES_MAX, Some(meter)).boxed());
    let connection = head.extensions.remove().unwrap_or_default();
    let memory = method.method().broadcasts().then(|| api.memory().clone());
    let responses = match method.call(api, &head.headers, &connection, requests, Encoding::Protobuf).await {
        Ok(responses) => responses,
        Err(error) => return error.0.into_http(),
    };
    let body = if let Some(memory) = memory {
        let pieces = responses.and_then(move |piece| once_there_is_room(memory.clone(), piece).map(Ok));
        Body::new(GrpcBody(Some(pieces.boxed())))
    } else {
        Body::new(GrpcBody(Some(responses)))
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Responses, followed by their status.
struct GrpcBody<S>(Option<S>);

impl<S: Stream<Item = Result<Bytes, CallError>> + Unpin> http_body::Body for GrpcBody<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(responses) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let mut trailers = HeaderMap::new();
        match ready!(responses.poll_next_unpin(cx)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(error)) => error.0.add_header(&mut trailers).expect("its text is percent-encoded"),
            None => drop(trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") })),
        }
        self.0 = None;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}
