//! Accepts the connections of a port and passes their requests to a router, within limits.

use std::{convert::Infallible, io, pin::pin, sync::Arc};

use axum::{body::Body, extract::ConnectInfo, response::Response};
use futures::{
    TryFutureExt,
    future::{self, Either},
};
use http::{Extensions, HeaderValue, Request, Version, header};
use http_body_util::Limited;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::{conn::auto, graceful::GracefulShutdown},
};
use spine_consul::limits::MULTIPLEXED_BODY_BYTES_MAX;
use spine_native::feed::FOLLOW;
use spine_registry::{memory::with_priority, route::Priority};
use spine_replica::{
    limits::{HEAD_BYTES_MAX, PING_EVERY, PREFACE_TIME_MAX, STREAMS_MAX},
    preface::Prefaced,
    world::net::Stream,
};
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tonic::transport::server::TcpConnectInfo;
use tower::Service;
use tower_http::timeout::TimeoutBody;

use super::{
    authority::AnyAuthority,
    clients::gate::{Admission, ConnectionPermit, PortGate, Refusal, Reserves},
    corked::Corked,
    handshakes::Handshakes,
    host_contact::{AgentConnections, ClientSocket},
    large_head::ExplainedSocket,
    listen::{AcceptedConnection, ClientAddress, ClientListener, ClientStream},
    paced::{Paced, Turn},
    priority,
    refusals::RefusalLog,
    router::{PortRouter, PortService, tls_required},
    unsent::{Backlog, CountedBody, UnsentResponses, WatchedSocket},
};
use crate::{
    limits::{
        BODY_PAUSE_MAX, CANCELLED_CALLS_MAX, ETCD_STREAMS_MAX, HEAD_TIME_MAX, HEADERS_MAX,
        PING_ANSWER_TIME_MAX, STREAM_ERRORS_MAX,
    },
    telemetry::metrics::Metrics,
};

/// Protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// HTTP/1.1, and HTTP/2 for the host agents that choose it in the handshake of TLS.
    Http1,
    /// HTTP/2, as gRPC uses it.
    Http2,
    /// Both, as etcd's API uses them.
    Etcd,
}

impl Protocol {
    pub(super) fn reserves(self) -> Reserves {
        match self {
            Self::Http1 => Reserves::All,
            Self::Http2 | Self::Etcd => Reserves::Shared,
        }
    }

    fn priority<B>(self, request: &Request<B>) -> Priority {
        match self {
            Self::Http1 => priority::of_http(request),
            Self::Http2 => priority::of_grpc(request),
            Self::Etcd => priority::of_etcd(request),
        }
    }

    fn refuse(self, request: Request<Incoming>, refusal: &Refusal) -> Response {
        match self {
            Self::Http1 => refusal.http_response(),
            Self::Http2 => refusal.grpc_response(),
            Self::Etcd => spine_etcd::too_many_requests(&request.map(Body::new)),
        }
    }
}

/// A bound port that doesn't accept connections yet.
pub(super) struct BoundPort {
    pub(super) name: &'static str,
    pub(super) listener: ClientListener,
    pub(super) protocol: Protocol,
    pub(super) router: PortRouter,
    pub(super) gate: PortGate,
    pub(super) unsent: Arc<UnsentResponses>,
    pub(super) handshakes: Handshakes,
    pub(super) agents: Arc<AgentConnections>,
    pub(super) metrics: Arc<Metrics>,
}

/// Parts that decide about the requests of one connection.
struct Client {
    router: PortRouter,
    permit: Arc<ConnectionPermit>,
    handshakes: Handshakes,
    /// `None` on a port that agents don't use.
    socket: Option<Arc<ClientSocket>>,
    refusals: Arc<RefusalLog>,
    metrics: Arc<Metrics>,
}

/// A port that accepts connections.
pub(super) struct RunningPort(pub(super) JoinHandle<()>);

impl RunningPort {
    /// Waits until all connections are closed. They close after the stop signal.
    pub(super) async fn drained(mut self) {
        let _ = (&mut self.0).await;
    }
}

impl Drop for RunningPort {
    fn drop(&mut self) {
        // This ends the connections as well, because their tasks belong to this one.
        self.0.abort();
    }
}

impl BoundPort {
    /// Accepts connections until the stop signal.
    pub(super) fn serve(self, stop: watch::Receiver<bool>) -> RunningPort {
        RunningPort(tokio::spawn(self.run(stop)))
    }

    async fn run(self, mut stop: watch::Receiver<bool>) {
        let server = Arc::new(self.server());
        let protocol = self.protocol;
        let graceful = GracefulShutdown::new();
        let refusals = Arc::new(RefusalLog::new(self.name));
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                biased;
                () = stopped(&mut stop) => break,
                Some(_) = connections.join_next() => continue,
                accepted = spine_net::next_connection(self.name, || self.listener.accept()) => accepted,
            };
            let permit = match self.gate.open(&accepted.peer.client(), accepted.descriptor) {
                Ok(permit) => Arc::new(permit),
                Err(closed) => {
                    closed.count(&self.metrics, self.name);
                    continue;
                }
            };
            let open = self.metrics.connection(self.name);
            let peer = accepted.peer;
            let metrics = self.metrics.clone();
            let watcher = graceful.watcher();
            let server = server.clone();
            let descriptor = accepted.descriptor.filter(|_| protocol == Protocol::Http1);
            let client = Client {
                router: self.router.clone(),
                permit: permit.clone(),
                handshakes: self.handshakes.clone(),
                socket: descriptor.map(|descriptor| ClientSocket::new(descriptor, self.agents.clone())),
                refusals: refusals.clone(),
                metrics: metrics.clone(),
            };
            let stop = stop.clone();
            let serve = move |backlog| connection(server, protocol, client, accepted, stop, watcher, backlog);
            let unsent = self.unsent.clone();
            connections.spawn(async move {
                let _open = open;
                tokio::select! {
                    biased;
                    served = Backlog::watch(unsent, peer.ip(), serve) => if let Err(reason) = served {
                        metrics.client_refused(reason.limit());
                        tracing::info!(%peer, "closed a connection: {reason}");
                    },
                    refusal = permit.until_evicted() => metrics.client_refused(refusal.limit()),
                }
            });
        }
        // No connection is accepted any more. Each open one closes once its requests are answered.
        drop(self.listener);
        graceful.shutdown().await;
    }

    fn server(&self) -> HttpServers {
        let mut server = auto::Builder::new(TokioExecutor::new());
        server
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIME_MAX)
            .max_buf_size(HEAD_BYTES_MAX as usize)
            .max_headers(HEADERS_MAX);
        if self.protocol == Protocol::Etcd {
            // Otherwise hyper copies each chunk into a buffer that keeps its size for as long as the connection
            // lasts, and the gateway's chunks are whole messages.
            server.http1().writev(true);
        }
        server
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(match self.protocol {
                Protocol::Http1 | Protocol::Http2 => STREAMS_MAX,
                Protocol::Etcd => ETCD_STREAMS_MAX,
            })
            .max_local_error_reset_streams(STREAM_ERRORS_MAX)
            .auto_date_header(self.protocol != Protocol::Etcd)
            .max_header_list_size(HEAD_BYTES_MAX)
            .keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_ANSWER_TIME_MAX);
        let of_agents = server.clone().http2_only();
        let usual = match self.protocol {
            Protocol::Http1 => server.http1_only(),
            Protocol::Http2 => server.http2_only(),
            Protocol::Etcd => server,
        };
        HttpServers { usual, of_agents }
    }
}

/// Settings of HTTP for the connections of a port.
struct HttpServers {
    usual: auto::Builder<TokioExecutor>,
    of_agents: auto::Builder<TokioExecutor>,
}

/// Waits for the stop signal. A dropped sender counts as the signal.
pub(super) async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

async fn connection(
    servers: Arc<HttpServers>,
    protocol: Protocol,
    client: Client,
    accepted: AcceptedConnection,
    mut stop: watch::Receiver<bool>,
    watcher: hyper_util::server::graceful::Watcher,
    backlog: Arc<Backlog>,
) {
    let Client { router, permit, handshakes, socket, refusals, metrics } = client;
    let peer = accepted.peer;
    let stream = tokio::select! {
        biased;
        stream = stream_of(accepted, protocol, &router, &handshakes) => stream,
        // During the handshake there is no request to answer.
        () = stopped(&mut stop) => return,
    };
    let is_multiplexed = matches!(stream, Ok(ClientStream::Multiplexed(_)));
    let server = if is_multiplexed { &servers.of_agents } else { &servers.usual };
    let (stream, tls, refusal) = match stream {
        Ok(ClientStream::Multiplexed(stream)) => (stream, None, None),
        Ok(ClientStream::Accepted(stream, tls)) => (stream, tls, None),
        Ok(ClientStream::TlsRequired(stream)) => (stream, None, Some(tls_required(protocol))),
        Err(error) => {
            tracing::debug!(%peer, %error, "a handshake failed");
            refusals.record(peer, &error, metrics.now());
            return;
        }
    };
    let stream = Box::new(ExplainedSocket::new(WatchedSocket::new(stream, backlog.clone())));
    let turn = Arc::<Turn>::default();
    // For HTTP/1.1, the timeout for the request's head starts with the connection.
    let stream: Box<dyn Stream> = if protocol == Protocol::Http1 && !is_multiplexed {
        stream
    } else {
        for_http2(stream, protocol, turn.clone())
    };
    let (stream, corked): (Box<dyn Stream>, _) = match protocol {
        Protocol::Http1 => (stream, None),
        Protocol::Http2 | Protocol::Etcd => {
            let corked = Corked::new(stream);
            (Box::new(corked.clone()), Some(corked))
        }
    };
    let etcd = (protocol == Protocol::Etcd).then(|| spine_etcd::ClientConnection {
        address: Some(peer.to_string().into()),
        is_plain: tls.is_none(),
        common_name: tls.and_then(|tls| tls.common_name).map(Into::into),
    });
    let of_calls = turn.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        add_address(request.extensions_mut(), peer, etcd.as_ref());
        if let Some(socket) = &socket {
            socket.offer_to(&mut request);
        }
        let client = router.count(protocol, &request).unwrap_or_else(|| peer.client());
        let router = refusal.clone().map_or_else(|| router.current(request.uri().path()), PortService::Left);
        let backlog = backlog.clone();
        // Clients of etcd's gateway, such as etcd3gw, take each chunk of a watch for one message.
        let reads_chunks = etcd.is_some() && request.version() < Version::HTTP_2;
        let priority = protocol.priority(&request);
        let Admission { result, closing } = permit.admit(&client, priority);
        request.extensions_mut().insert(client);
        // Most requests are spared the allocation.
        if priority != Priority::Ordinary {
            request.extensions_mut().insert(priority);
        }
        let response = if let Err(refusal) = &result {
            metrics.client_refused(refusal.limit());
            Either::Left(future::ok(protocol.refuse(request, refusal)))
        } else {
            of_calls.count_reserved();
            Either::Right(answer(router, request, protocol, priority))
        };
        let memory = result.ok().flatten();
        response.map_ok(move |mut response| {
            if closing.follows(response.status()) {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            let counted = CountedBody::around(response, backlog).map(|body| body.keeping(memory));
            if reads_chunks { counted.map(CountedBody::with_whole_chunks) } else { counted }
        })
    });
    let mut connection = pin!(watcher.watch(server.serve_connection(TokioIo::new(stream), service)));
    let connection = future::poll_fn(|cx| turn.poll(connection.as_mut(), cx));
    let served = match corked {
        Some(corked) => corked.drive(connection).await,
        None => connection.await,
    };
    if let Err(error) = served {
        // Clients often disconnect during a request. That is no problem of the server.
        tracing::debug!(%peer, error = &*error, "a connection ended");
    }
}

/// Adds the limits and repairs that the library of HTTP/2 lacks.
fn for_http2(stream: Box<dyn Stream>, protocol: Protocol, turn: Arc<Turn>) -> Box<dyn Stream> {
    let stream = Box::new(Prefaced::new(stream, PREFACE_TIME_MAX));
    Box::new(match protocol {
        Protocol::Http1 => Paced::new(stream, turn, CANCELLED_CALLS_MAX),
        Protocol::Http2 => Paced::new(Box::new(AnyAuthority::new(stream)), turn, CANCELLED_CALLS_MAX),
        Protocol::Etcd => Paced::new(Box::new(AnyAuthority::new(stream)), turn, ETCD_STREAMS_MAX as usize),
    })
}

/// Stream of a connection's requests.
///
/// etcd's clients send calls to every server that has greeted them, and repeat no write. So a server that is
/// starting greets none of them, and answers only the probes of monitoring.
async fn stream_of(
    accepted: AcceptedConnection,
    protocol: Protocol,
    router: &PortRouter,
    handshakes: &Handshakes,
) -> io::Result<ClientStream> {
    match accepted.stream(handshakes).await? {
        ClientStream::Accepted(stream, tls) if protocol == Protocol::Etcd => {
            let greeted = async {
                let begun = Prefaced::begun(stream).await?;
                if !begun.begins_get() {
                    router.ready().await;
                }
                Ok(ClientStream::Accepted(Box::new(begun), tls))
            };
            tokio::time::timeout(PREFACE_TIME_MAX, greeted).await?
        }
        other => Ok(other),
    }
}

/// Adds the client's address to a request. The dialects read it from different extensions.
fn add_address(
    extensions: &mut Extensions,
    peer: ClientAddress,
    etcd: Option<&spine_etcd::ClientConnection>,
) {
    match peer {
        ClientAddress::Address(address) => {
            extensions.insert(ConnectInfo(address));
            match etcd {
                Some(connection) => drop(extensions.insert(connection.clone())),
                None => {
                    extensions.insert(TcpConnectInfo { local_addr: None, remote_addr: Some(address) });
                }
            }
        }
        ClientAddress::Unix => {
            extensions.insert(ConnectInfo(ClientAddress::UNIX));
        }
        ClientAddress::InProcess => {}
    }
}

fn answer(
    mut router: PortService,
    request: Request<Incoming>,
    protocol: Protocol,
    priority: Priority,
) -> impl Future<Output = Result<Response, Infallible>> {
    let request = match request.version() {
        // A gRPC call may be silent for long. Pings detect a dead client, and the dialect limits the time for
        // a message.
        Version::HTTP_2 if protocol != Protocol::Http1 || request.uri().path() == FOLLOW => {
            request.map(Body::new)
        }
        Version::HTTP_2 => request.map(|body| {
            Body::new(TimeoutBody::new(BODY_PAUSE_MAX, Limited::new(body, MULTIPLEXED_BODY_BYTES_MAX)))
        }),
        _ => request.map(|body| Body::new(TimeoutBody::new(BODY_PAUSE_MAX, body))),
    };
    // A router is always ready, so `poll_ready` isn't needed.
    with_priority(priority.is_served_in_shortage(), router.call(request))
}
