//! The server's side of a unary call.

use bytes::Bytes;
use prost::Message;
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{Body as HttpBody, BoxFuture, StdError, http},
    server::{self, UnaryService},
};

use super::{AnyCodec, AnyMessage, boxed, decode};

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
    server.unary(method, request)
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
