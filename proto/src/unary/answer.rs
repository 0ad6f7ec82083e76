//! The server's side of a unary call.

use std::convert::Infallible;

use bytes::{BufMut, Bytes};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{Body as HttpBody, BoxFuture, StdError, http, tokio_stream},
    metadata::GRPC_CONTENT_TYPE,
    server::{self, UnaryService},
};

use super::{AnyCodec, AnyMessage, boxed, decode};

/// Extension of a request whose only message was received already, within the server's limits and not compressed. A
/// unary method then needs none of tonic's streams and buffers, and doesn't compress its response.
#[derive(Clone, Debug)]
pub struct ReceivedMessage(pub Bytes);

/// Decodes a request, and answers it with the result of `method`.
pub(crate) fn answer<S, B, Q>(
    server: &mut server::Grpc<AnyCodec>,
    mut method: S,
    request: http::Request<B>,
) -> impl Future<Output = http::Response<Body>>
where
    S: UnaryService<Q, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
    Q: Message + Default,
{
    let method = AnyMethod(Box::new(move |request| {
        let (metadata, extensions, bytes) = request.into_parts();
        let response = method.call(Request::from_parts(metadata, extensions, decode(bytes)?));
        Ok(Box::pin(async { Ok(response.await?.map(boxed)) }))
    }));
    answer_any(server, method, request)
}

async fn answer_any<B>(
    server: &mut server::Grpc<AnyCodec>,
    mut method: AnyMethod,
    mut request: http::Request<B>,
) -> http::Response<Body>
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    let Some(ReceivedMessage(message)) = request.extensions_mut().remove() else {
        // Boxed, so that the usual call isn't larger for it.
        return Box::pin(server.unary(method, request)).await;
    };
    let response = method.call(Request::from_http(request.map(|_| message))).await;
    response.and_then(encode).unwrap_or_else(Status::into_http)
}

/// Encodes a response with its status.
fn encode(response: Response<Box<dyn AnyMessage>>) -> Result<http::Response<Body>, Status> {
    let (metadata, message, extensions) = response.into_parts();
    let length = message.length();
    let announced =
        u32::try_from(length).map_err(|_| Status::resource_exhausted("the response has over 4 GiB"))?;
    let mut bytes = Vec::with_capacity(size_of::<u8>() + size_of::<u32>() + length);
    // The flag for no compression.
    bytes.put_u8(0);
    bytes.put_u32(announced);
    message.append_to(&mut bytes);
    let ok =
        http::HeaderMap::from_iter([(Status::GRPC_STATUS, const { http::HeaderValue::from_static("0") })]);
    let frames = [Frame::data(Bytes::from(bytes)), Frame::trailers(ok)].map(Ok::<_, Infallible>);
    let mut response = http::Response::new(Body::new(StreamBody::new(tokio_stream::iter(frames))));
    *response.extensions_mut() = extensions;
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

type PendingResponse = BoxFuture<Response<Box<dyn AnyMessage>>, Status>;

/// Handler of any method. It fails at once if the request can't be decoded.
struct AnyMethod(Box<dyn FnMut(Request<Bytes>) -> Result<PendingResponse, Status> + Send>);

impl UnaryService<Bytes> for AnyMethod {
    type Response = Box<dyn AnyMessage>;
    type Future = PendingResponse;

    fn call(&mut self, request: Request<Bytes>) -> PendingResponse {
        self.0(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}
