//! The server's side of a unary call.

use bytes::Bytes;
use prost::Message;
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{Body as HttpBody, BoxFuture, StdError, http, tokio_stream},
    server::{self, UnaryService},
};

use super::{AnyCodec, AnyMessage, boxed, decode};
use crate::framing;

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
    let encode = |message: Box<dyn AnyMessage>| {
        tokio_stream::once(framing::framed(message.length(), |bytes| message.append_to(bytes)))
    };
    response.map_or_else(Status::into_http, |response| framing::response(response.map(encode)).map(Body::new))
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
