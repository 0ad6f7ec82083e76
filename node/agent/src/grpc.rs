//! Port for the native API and xDS, so that the host's programs need no address.
//!
//! ```text
//!  client ──► Connection ──► call for this host ──► native ──► programs
//!                 │
//!                 └────────► any other call ──────► Relay ───► gRPC port of a server
//! ```
//!
//! Each connection of a client has one to a server, so the servers' limits hold for it as without an agent. A
//! client that begins with TLS speaks to the server itself: the agent copies its bytes, and reads none.

mod deadline;
mod message;
mod relay;
mod unread;

use std::{
    convert::Infallible,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use axum::body::Body;
use http::{HeaderName, Request, Response};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use spine_net::Accepted;
use spine_registry::{Error, fair::Client};
use spine_replica::{
    limits::{HEAD_BYTES_MAX, PING_EVERY, PREFACE_TIME_MAX, STREAMS_MAX},
    preface::Prefaced,
    world::net::{Listener, Stream},
};
use spine_server::{
    config::{HostPort, defaults},
    limits::{CANCELLED_CALLS_MAX, PING_ANSWER_TIME_MAX},
    server::{
        authority::AnyAuthority,
        gate::{ConnectionPermit, Reserves},
        unsent::{Backlog, CountedBody, UnsentResponses, WatchedSocket},
    },
};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout},
};
use tonic::Status;

pub(super) use self::{deadline::Deadline, relay::Relay};
use super::{
    listen::{accept, bind, supervise},
    native::{Call, Cause, Handled, HostCalls},
    tokens::Token,
};
use crate::limits::{AGENT_GRPC_CONNECTIONS_MAX, AGENT_GRPC_READ_BYTES_MAX, AGENT_UNSENT_BYTES_MAX};

/// Metadata of every response: the node of this host. By it a client knows that it speaks to an agent.
const HOST: HeaderName = HeaderName::from_static(spine_native::HOST);
const HOST_ADDRESS: HeaderName = HeaderName::from_static(spine_native::HOST_ADDRESS);
/// Metadata of every response if the agent reaches the servers by TLS. A client without TLS must not try them itself.
const SERVERS_TLS: HeaderName = HeaderName::from_static("spine-servers-tls");
const REGISTER: &str = "/spine.v1.Catalog/Register";
const DEREGISTER: &str = "/spine.v1.Catalog/Deregister";
/// Bytes of a stream that wait for the client's window.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// Address for gRPC if the options name none.
pub(super) const DEFAULT_ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), defaults::GRPC_PORT);

/// Takes the default port once it is known that no server on this machine wants it, and serves it.
pub(super) async fn serve_default(calls: Arc<HostCalls>) {
    let host = calls.host.clone();
    let (servers, own_address) = (host.servers.clone(), host.node().address.clone());
    let at = HostPort::new(DEFAULT_ADDRESS.ip().to_string(), DEFAULT_ADDRESS.port());
    let mut members = servers.members.subscribe();
    let Ok(members) = members.wait_for(|members| !members.is_empty()).await.map(|members| members.clone())
    else {
        return;
    };
    let advertised = members.iter().filter_map(|member| member.grpc.parse::<HostPort>().ok());
    let mut on_this_machine = false;
    for server in advertised.filter(|server| server.port == at.port) {
        let found = servers.dialer.net.resolve(&server.host, server.port).await.unwrap_or_default();
        // The route to an address of this machine begins at that address.
        let is_own = |ip: IpAddr| spine_server::own_address::towards(ip) == Some(ip);
        let is_near = servers.addresses().iter().any(|server| server.at.is_loopback());
        on_this_machine |= *server.host == *own_address
            || found.iter().any(|at| if at.ip().is_loopback() { is_near } else { is_own(at.ip()) });
    }
    if on_this_machine {
        return tracing::info!(%at, "a server on this machine has the port for gRPC");
    }
    match bind(&*servers.dialer.net, &at).await {
        Ok(listener) => serve(listener, calls).await,
        Err(error) => {
            host.listeners.lock().grpc = None;
            tracing::warn!(%at, %error, "gRPC doesn't pass through this agent; see --grpc-addr");
        }
    }
}

/// Serves connections, until it is dropped.
pub(super) async fn serve(listener: Arc<dyn Listener>, calls: Arc<HostCalls>) {
    let unsent = Arc::new(UnsentResponses::new(AGENT_UNSENT_BYTES_MAX));
    let room = Arc::new(Semaphore::new(AGENT_GRPC_READ_BYTES_MAX));
    let relay = Relay::new(calls.host.servers.clone());
    let gate = calls.host.gate.for_port(AGENT_GRPC_CONNECTIONS_MAX, Reserves::Shared);
    let mut connections = JoinSet::new();
    loop {
        let (Accepted { stream, peer, .. }, permit) = accept(&*listener, &gate, &mut connections).await;
        let connection = Arc::new(Connection {
            relay: relay.sibling(),
            calls: calls.clone(),
            permit: permit.clone(),
            room: room.clone(),
        });
        connections
            .spawn(supervise(permit, unsent.clone(), peer, move |backlog| connection.serve(stream, backlog)));
    }
}

/// Connection of one client.
struct Connection {
    calls: Arc<HostCalls>,
    relay: Relay,
    permit: Arc<ConnectionPermit>,
    /// Permits for the bytes of the messages that the agent reads. All connections share them.
    room: Arc<Semaphore>,
}

impl Connection {
    async fn serve(self: Arc<Self>, stream: Box<dyn Stream>, backlog: Arc<Backlog>) {
        let Ok(Ok(stream)) = timeout(PREFACE_TIME_MAX, Prefaced::begun(stream)).await else { return };
        if stream.begins_tls() {
            self.calls.host.warnings.warn(Cause::Tls, None, None, None);
        }
        if stream.begins_tls() || stream.begins_get() {
            if let Ok(link) = self.calls.host.servers.open_grpc().await {
                link.carry(stream).await;
            }
            return;
        }
        let socket = WatchedSocket::new(Box::new(stream), backlog.clone());
        let socket = AnyAuthority::new(Box::new(Prefaced::new(Box::new(socket), PREFACE_TIME_MAX)));
        let service = service_fn(move |request| {
            let (connection, backlog) = (self.clone(), backlog.clone());
            async move { Ok::<_, Infallible>(CountedBody::around(connection.answer(request).await, backlog)) }
        });
        let served = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(CANCELLED_CALLS_MAX)
            .max_header_list_size(HEAD_BYTES_MAX)
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .auto_date_header(false)
            .keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_ANSWER_TIME_MAX)
            .serve_connection(TokioIo::new(socket), service);
        if let Err(error) = served.await {
            // Clients often disconnect during a call.
            tracing::debug!(%error, "a connection ended");
        }
    }

    async fn answer(&self, mut request: Request<Incoming>) -> Response<Body> {
        let class = spine_native::classify(request.uri().path());
        if let Err(refusal) = self.permit.admit(&Client::Local, class.priority).result {
            return refusal.grpc_response();
        }
        let mut response = match request.uri().path() {
            REGISTER => self.handle(request, Call::register).await,
            DEREGISTER => self.handle(request, Call::deregister).await,
            "/spine.v1.Catalog/UpdateInstance" => self.handle(request, Call::update_instance).await,
            "/spine.v1.Maintenance/SetMaintenance" => self.handle(request, Call::set_maintenance).await,
            "/spine.v1.Health/UpdateCheck" => self.handle(request, Call::update_check).await,
            "/spine.v1.Mesh/RegisterSidecar" => self.handle(request, Call::register_sidecar).await,
            "/spine.v1.Queries/ExecuteQuery" => {
                request.headers_mut().insert(HOST, self.calls.host.name_header());
                self.relay.pass(request.map(Body::new)).await
            }
            "/spine.v1.Catalog/Resolve" => {
                request.headers_mut().insert(HOST_ADDRESS, self.calls.host.address_header());
                self.relay.pass(request.map(Body::new)).await
            }
            _ => self.relay.pass(request.map(Body::new)).await,
        };
        if class.effect.may_change_lookups() {
            self.calls.host.servers.copies.table().record_write(Instant::now());
        }
        response.headers_mut().insert(HOST, self.calls.host.name_header());
        response.headers_mut().insert(HOST_ADDRESS, self.calls.host.address_header());
        if self.calls.host.servers.use_tls() {
            response.headers_mut().insert(SERVERS_TLS, 1.into());
        }
        response
    }

    /// Offers a call to a handler. A server gets it unchanged if the handler declines, or if its message can't
    /// be read: then the client gets the server's own error.
    async fn handle<Q, A, F>(
        &self,
        request: Request<Incoming>,
        handler: impl FnOnce(Call, Q) -> F,
    ) -> Response<Body>
    where
        Q: Message + Default,
        A: Message + 'static,
        F: Future<Output = Handled<A>> + Send + 'static,
    {
        let (mut head, body) = request.into_parts();
        let deadline = Deadline::of_call(&head.headers);
        let Some((received, room)) = deadline.limit(message::receive(body, self.room.clone())).await else {
            return Status::from(Error::Deadline("the agent waited to read the request".into())).into_http();
        };
        if let Some(message) = received.decode() {
            let token = Token::of_call(&head.headers);
            let handling =
                handler(Call::new(self.calls.clone(), self.relay.clone(), token, deadline), message);
            // The task goes on if the client leaves, so the agent learns what a server did.
            let handled = tokio::spawn(async move {
                let _room = room;
                handling.await
            });
            let stopping = |_| Err(Error::Unknown("the agent is stopping".into()).into());
            let late = || Error::Unknown("the agent had not finished the call by its deadline".into());
            let handled = deadline.limit(handled).await.unwrap_or_else(|| Ok(Err(late().into())));
            if let Some(result) = handled.unwrap_or_else(stopping).transpose() {
                return result.map_or_else(Status::into_http, message::response);
            }
        } else {
            drop(room);
        }
        // Such a call may name the host's node, and the client's next one may mean that row.
        let adds_or_removes = matches!(head.uri.path(), REGISTER | DEREGISTER);
        deadline.pass_on(&mut head.headers);
        let response = self.relay.pass(Request::from_parts(head, received.into_body())).await;
        if adds_or_removes {
            self.calls.host.reads.lock().record_change();
        }
        response
    }
}
