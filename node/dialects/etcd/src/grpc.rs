//! Calls over gRPC. They don't pass tonic's server, which needs each message in memory as a whole.

use std::sync::Arc;

use axum::{body::Body, extract::Request, response::Response};
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::header::CONTENT_TYPE;
use spine_proto::framing;
use tonic::Status;

use crate::{
    call::Api,
    encoding::Encoding,
    limits,
    messages::{Deframer, Requests},
    methods::MethodId,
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
    let responses = match method.call(api, &head.headers, &connection, requests, Encoding::Protobuf).await {
        Ok(responses) => responses,
        Err(error) => return error.0.into_http(),
    };
    let (hold_back, responses) = (responses.hold_back(), responses.map_err(|error| error.0));
    if let Some(hold_back) = hold_back {
        let pieces = responses.and_then(move |piece| hold_back.clone().pass(piece).map(Ok));
        return framing::response(tonic::Response::new(pieces.boxed())).map(Body::new);
    }
    framing::response(tonic::Response::new(responses)).map(Body::new)
}
