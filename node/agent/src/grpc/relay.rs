//! Passes gRPC calls to a server, with their headers, messages and trailers as they are.
//!
//! If the server falls silent or its connection breaks, each open call ends with `UNAVAILABLE`, as on a broken
//! connection of the client's own. The next call goes to the best server of that moment.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use axum::body::Body;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::{Request, Response, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use spine_registry::grpc_status::not_ready;
use spine_replica::limits::PING_EVERY;
use spine_server::limits::PING_ANSWER_TIME_MAX;
use tonic::{Status, codegen::Service};

use super::unread::{RelayedBody, UnreadBytes};
use crate::servers::{CONNECTION_WINDOW, Servers};

/// Bytes of one response that a server may send ahead of the client. In a burst, the server encodes so much for
/// each watch before the agent has read any of it, so this sets the memory of both.
pub(super) const STREAM_WINDOW: u32 = 64 << 10;
/// Bytes between HTTP/2 and the socket, in each direction.
const PIPE_BYTES: usize = 32 << 10;

/// Attempt to connect, which all calls of that moment share.
type Connecting = Shared<BoxFuture<'static, Result<SendRequest<Body>, String>>>;

/// Connection to a server, which is opened when a call needs it. Clones share it, and it ends with the last one.
#[derive(Clone)]
pub(crate) struct Relay {
    servers: Arc<Servers>,
    newest: Arc<Mutex<Option<Connecting>>>,
    unread: UnreadBytes,
}

impl Relay {
    pub(crate) fn new(servers: Arc<Servers>) -> Self {
        Self { servers, newest: Arc::default(), unread: UnreadBytes::default() }
    }

    /// Creates a relay with a connection of its own. Both share the limit for unread responses.
    pub(super) fn sibling(&self) -> Self {
        Self { newest: Arc::default(), ..self.clone() }
    }

    /// Sends a call to a server once, and returns the response while it arrives.
    pub(super) async fn pass(&self, mut request: Request<Body>) -> Response<Body> {
        // A server that stops takes no new calls, which shows only when one is sent.
        for _ in 0..2 {
            let mut connection = match self.connection().await {
                Ok(connection) => connection,
                Err(reason) => {
                    return not_ready(&format!("the agent reaches no server: {reason}")).into_http();
                }
            };
            match connection.try_send_request(request).await {
                Ok(response) => {
                    return response.map(|body| Body::new(RelayedBody::new(body, self.unread.clone())));
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    None => return server_lost().into_http(),
                },
            }
        }
        not_ready("the servers close the agent's connections").into_http()
    }

    fn connection(&self) -> Connecting {
        let is_over = |attempt: &mut Connecting| {
            attempt.peek().is_some_and(|result| !result.as_ref().is_ok_and(|open| !open.is_closed()))
        };
        let mut newest = self.newest.lock();
        newest.take_if(is_over);
        newest.get_or_insert_with(|| connect(self.servers.clone()).boxed().shared()).clone()
    }
}

async fn connect(servers: Arc<Servers>) -> Result<SendRequest<Body>, String> {
    let link = servers.open_grpc().await?;
    // The link closes the pipe when its server falls silent, and that ends all calls at once.
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    tokio::spawn(link.carry(far));
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(super::SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_ANSWER_TIME_MAX)
        .handshake(TokioIo::new(near))
        .await
        .map_err(|error| error.to_string())?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Status of a call that a server may have received. It lacks Spine's metadata, by which clients know that the
/// outcome of a write is unknown.
pub(super) fn server_lost() -> Status {
    Status::unavailable("the agent has lost its connection to the server")
}

/// Transport of the generated clients, for the calls that the agent makes itself.
impl Service<Request<tonic::body::Body>> for Relay {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<tonic::body::Body>) -> Self::Future {
        // HTTP/2 demands a scheme and a host, and servers read neither.
        let uri = Uri::builder().scheme("http").authority("spine").path_and_query(request.uri().path());
        *request.uri_mut() = uri.build().expect("it has the path of a valid URI");
        let relay = self.clone();
        Box::pin(async move { Ok(relay.pass(request.map(Body::new)).await) })
    }
}
