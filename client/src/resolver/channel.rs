//! Tonic channel in front of a [`Balanced`] service.
//!
//! A `Channel` can't wrap a service, and tonic's own balancer neither tells the outcome of a request nor starts
//! its deadline before there is an instance. So the channel connects through a pipe in memory, and a task at the
//! other end passes each request to the service.

use std::{convert::Infallible, io};

use futures::{StreamExt, future};
use http::{HeaderMap, HeaderValue, Request, Response, header::USER_AGENT};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use hyper::{body::Incoming, server::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::DuplexStream;
use tonic::{
    body::Body,
    transport::{Channel, Endpoint},
};

use super::{
    Balanced, Resolver,
    balanced::{WithoutInstance, plain},
};

/// Bytes that the pipe holds in each direction, like the buffer of a socket.
const PIPE_BYTES: usize = 64 << 10;
/// Bytes of a stream that wait for their reader, in addition to those at the instance's connection.
const STREAM_WINDOW: u32 = 64 << 10;
/// Largest window of HTTP/2, so that unread streams don't delay the other requests in the pipe.
const PIPE_WINDOW: u32 = (1 << 31) - 1;
/// Size limit of headers in the pipe. The connections to the instances apply their own.
const HEADER_BYTES: u32 = 16 << 20;

impl Resolver {
    /// Creates a tonic channel to the service, which treats requests as [`Balanced`] does. But while no instance
    /// passes its checks, a request waits for one, until its timeout. And while all breakers are open, requests are
    /// sent anyway. Requests pass through a pipe in memory, which [`Resolver::balanced`] saves.
    ///
    /// The connections have no TLS; use [`Resolver::channel_with`] for others. Must be called within a tokio
    /// runtime. The channel keeps the resolver's watch running.
    pub fn channel(&self) -> Channel {
        self.channel_with(plain)
    }

    /// Creates a channel like [`Resolver::channel`], with endpoints that `endpoint` makes of an address,
    /// `HOST:PORT`. Addresses for which it returns `None` get no requests.
    pub fn channel_with(
        &self,
        endpoint: impl Fn(&str) -> Option<Endpoint> + Send + Sync + 'static,
    ) -> Channel {
        let balanced = Balanced::with(self.clone(), endpoint);
        let connector = tower::service_fn(move |_| {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            tokio::spawn(serve(far, balanced.clone()));
            future::ok::<_, io::Error>(TokioIo::new(near))
        });
        Endpoint::from_static("http://resolver.invalid")
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(PIPE_WINDOW)
            .http2_max_header_list_size(HEADER_BYTES)
            .http2_max_local_error_reset_streams(None)
            .connect_with_connector_lazy(connector)
    }
}

/// Serves the requests of a pipe until its channel and their responses are dropped.
async fn serve(pipe: DuplexStream, balanced: Balanced) {
    let service = hyper::service::service_fn(move |request| forward(balanced.clone(), request));
    // The limits for strangers would end all requests because the program has cancelled some.
    let connection = http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(None)
        .max_pending_accept_reset_streams(usize::MAX)
        .max_local_error_reset_streams(None)
        .max_header_list_size(HEADER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(PIPE_WINDOW)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(pipe), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "the pipe of a resolver's channel has ended");
    }
}

async fn forward(balanced: Balanced, mut request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    remove_last_user_agent(request.headers_mut());
    Ok(match balanced.send(request.map(Body::new), WithoutInstance::Wait).await {
        Ok(response) => response.map(with_error_as_trailers),
        Err(status) => status.into_http(),
    })
}

/// Removes the name that the channel has appended, because the instance's connection appends its own.
fn remove_last_user_agent(headers: &mut HeaderMap) {
    let before = |all: HeaderValue| HeaderValue::from_str(all.to_str().ok()?.rsplit_once(' ')?.0).ok();
    if let Some(own) = headers.remove(USER_AGENT).and_then(before) {
        headers.insert(USER_AGENT, own);
    }
}

/// Passes the error of a response on as its status. A reset of the stream would lose code and message.
fn with_error_as_trailers(body: Body) -> Body {
    if http_body::Body::is_end_stream(&body) {
        return body;
    }
    let trailers = |status| Ok::<_, Infallible>(Frame::trailers(spine_proto::framing::trailers(&status)));
    Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| frame.or_else(trailers))))
}
