//! Port for peers: gRPC over HTTP/2, within limits, on Raft's runtime. With [TLS](super::tls), a connection
//! is from another server, or from anybody as long as plain text is accepted.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{Router, body::Body, response::Response};
use http::Request;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use tokio::{
    runtime::Handle,
    task::{JoinHandle, JoinSet},
    time::timeout,
};
use tonic::{Status, metadata::MetadataValue, service::Routes, transport::server::TcpConnectInfo};
use tower::Service;

use super::tls::{AcceptedPeer, PeerTls};
use crate::{
    limits::{
        HANDSHAKE_TIME_MAX, HEAD_BYTES_MAX, PEER_CONNECTION_WINDOW, PEER_CONNECTIONS_MAX, PEER_STREAM_WINDOW,
        PREFACE_TIME_MAX, STREAMS_MAX,
    },
    preface::Prefaced,
    world::net::{Listener, Stream},
};

/// Interval between pings on a quiet connection. It is closed if no answer comes. A peer that returns after a
/// partition reconnects, and its old connections would otherwise stay for ever.
const PING_EVERY: Duration = Duration::from_secs(5);
const PING_ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Time for which a peer that doesn't speak TLS is told to do so. Then its connection is closed.
const REFUSE_FOR: Duration = Duration::from_secs(1);
/// Metadata key of the refusal. Its existence says that the port accepts only TLS.
const TLS_REQUIRED: &str = "spine-peer-tls-required";

/// Extension of a request that arrived over TLS, from a server with a valid certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverTls;

/// A running port for peers. When it is dropped, it ends with all its connections.
#[derive(Debug)]
pub struct Port {
    task: JoinHandle<()>,
    address: SocketAddr,
}

impl Drop for Port {
    fn drop(&mut self) {
        // The connections are tasks of this one.
        self.task.abort();
    }
}

impl Port {
    /// Serves `routes` on `listener`, on the runtime `home`. Without `tls`, the port speaks plain text only.
    ///
    /// # Errors
    /// The listener doesn't know its address.
    pub fn serve(
        listener: Arc<dyn Listener>,
        routes: Routes,
        tls: Option<Arc<PeerTls>>,
        home: &Handle,
    ) -> io::Result<Self> {
        let address = listener.address()?;
        let peers =
            PeerServer { server: Arc::new(server()), router: routes.prepare().into_axum_router(), tls };
        Ok(Self { task: home.spawn(run(listener, peers)), address })
    }

    /// Address on which the port listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

async fn run(listener: Arc<dyn Listener>, peers: PeerServer) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, from) = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            accepted = spine_net::next_connection("peers", || listener.accept()) => accepted,
        };
        // Otherwise it is closed at once, so that the peer notices. There is room again when another connection ends.
        if connections.len() < PEER_CONNECTIONS_MAX {
            connections.spawn(peers.clone().connection(stream, from));
        }
    }
}

fn server() -> auto::Builder<TokioExecutor> {
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_stream_window_size(PEER_STREAM_WINDOW)
        .initial_connection_window_size(PEER_CONNECTION_WINDOW)
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_ANSWER_WITHIN);
    server.http2_only()
}

/// Server of the connections. Clones share everything.
#[derive(Clone)]
struct PeerServer {
    server: Arc<auto::Builder<TokioExecutor>>,
    router: Router,
    tls: Option<Arc<PeerTls>>,
}

impl PeerServer {
    async fn connection(self, stream: Box<dyn Stream>, from: SocketAddr) {
        let Some(tls) = self.tls.clone() else {
            return self.requests(stream, from, false).await;
        };
        let Ok(accepted) = timeout(HANDSHAKE_TIME_MAX, tls.accept(stream)).await else {
            return;
        };
        match accepted {
            Ok(AcceptedPeer::Tls(stream)) => self.requests(stream, from, true).await,
            Ok(AcceptedPeer::Plain(stream)) if tls.is_required() => {
                let router = Router::new().fallback(async || tls_required().into_http::<Body>());
                let refusing = Self { router, ..self };
                let _ = timeout(REFUSE_FOR, refusing.requests(stream, from, false)).await;
            }
            Ok(AcceptedPeer::Plain(stream)) => tokio::select! {
                biased;
                // The peer connects again, with TLS.
                () = tls.until_required() => {}
                () = self.requests(stream, from, false) => {}
            },
            Err(error) => tracing::debug!(%from, %error, "a TLS handshake with a peer failed"),
        }
    }

    /// Answers the requests of a connection until it ends.
    async fn requests(&self, stream: Box<dyn Stream>, from: SocketAddr, over_tls: bool) {
        let stream = Prefaced::new(stream, PREFACE_TIME_MAX);
        let router = self.router.clone();
        let service = service_fn(move |request| answer(router.clone(), request, from, over_tls));
        if let Err(error) = self.server.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%from, error = &*error, "a connection from a peer ended");
        }
    }
}

async fn answer(
    mut router: Router,
    mut request: Request<Incoming>,
    from: SocketAddr,
    over_tls: bool,
) -> Result<Response, Infallible> {
    let extensions = request.extensions_mut();
    extensions.insert(TcpConnectInfo { local_addr: None, remote_addr: Some(from) });
    if over_tls {
        extensions.insert(OverTls);
    }
    // A router is always ready.
    router.call(request.map(Body::new)).await
}

/// Status for a peer that connects without TLS, although it is required.
fn tls_required() -> Status {
    let mut status = Status::failed_precondition(
        "its port for servers accepts only TLS; start this server with --peer-tls and its certificates",
    );
    status.metadata_mut().insert(TLS_REQUIRED, MetadataValue::from_static("true"));
    status
}

/// Returns true if a peer has refused a call because it came without TLS.
pub(crate) fn requires_tls(refusal: &Status) -> bool {
    refusal.metadata().contains_key(TLS_REQUIRED)
}
