//! Accepts the connections of the host's programs.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc};

use http::{HeaderValue, Request, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use spine_net::{Accepted, Listener, Net, Stream, next_connection};
use spine_registry::fair::Client;
use spine_replica::limits::HEAD_BYTES_MAX;
use spine_server::{
    config::{HostPort, defaults},
    limits::{HEAD_TIME_MAX, HEADERS_MAX},
    server::{
        gate::{Admission, ConnectionGate, ConnectionPermit, PortGate, Reserves},
        large_head::ExplainedSocket,
        priority,
        unsent::{Backlog, CountedBody, UnsentResponses, WatchedSocket},
    },
};
use tokio::task::JoinSet;

use super::{proxy::Proxy, upload::ShortReads};
use crate::limits::AGENT_UNSENT_BYTES_MAX;

/// Binds an address. A name may have several, of which IPv4 is preferred, because every client tries it.
pub(super) async fn bind(net: &dyn Net, at: &HostPort) -> io::Result<Arc<dyn Listener>> {
    let found = net.resolve(&at.host, at.port).await?;
    let address = found.iter().find(|address| address.is_ipv4()).or(found.first());
    net.listen(*address.ok_or(io::ErrorKind::NotFound)?).await
}

/// Waits for a connection that the gate admits. Meanwhile it forgets the tasks in `open` that have ended.
pub(super) async fn accept(
    listener: &dyn Listener,
    gate: &PortGate,
    open: &mut JoinSet<()>,
) -> (Accepted, Arc<ConnectionPermit>) {
    loop {
        tokio::select! {
            Some(_) = open.join_next() => {}
            accepted = next_connection("agent", || listener.accept_socket()) => {
                // The programs of a host share its address.
                if let Ok(permit) = gate.open(&Client::Local, accepted.descriptor) {
                    return (accepted, permit.into());
                }
            }
        }
    }
}

/// Serves a connection until it ends, its client doesn't read, or it loses its place in the reserve.
pub(super) async fn supervise<F: Future<Output = ()>>(
    permit: Arc<ConnectionPermit>,
    unsent: Arc<UnsentResponses>,
    peer: SocketAddr,
    serve: impl FnOnce(Arc<Backlog>) -> F,
) {
    tokio::select! {
        served = Backlog::watch(unsent, Some(peer.ip()), serve) => if let Err(reason) = served {
            tracing::info!(%peer, "closed a connection: {reason}");
        },
        _ = permit.until_evicted() => {}
    }
}

/// Answers requests until it is dropped.
pub(super) async fn serve(listener: Arc<dyn Listener>, gate: Arc<ConnectionGate>, proxy: Arc<Proxy>) {
    let gate = gate.for_port(defaults::CONNECTIONS_MAX, Reserves::Shared);
    let unsent = Arc::new(UnsentResponses::new(AGENT_UNSENT_BYTES_MAX));
    let mut connections = JoinSet::new();
    loop {
        let (Accepted { stream, peer, .. }, permit) = accept(&*listener, &gate, &mut connections).await;
        let (proxy, of_requests) = (proxy.clone(), permit.clone());
        let serve = move |backlog| connection(stream, of_requests, proxy, backlog);
        connections.spawn(supervise(permit, unsent.clone(), peer, serve));
    }
}

async fn connection(
    stream: Box<dyn Stream>,
    permit: Arc<ConnectionPermit>,
    proxy: Arc<Proxy>,
    backlog: Arc<Backlog>,
) {
    let socket = ExplainedSocket::new(WatchedSocket::new(Box::new(ShortReads(stream)), backlog.clone()));
    let service = service_fn(move |request: Request<Incoming>| {
        let proxy = proxy.clone();
        let backlog = backlog.clone();
        let Admission { result, closing } = permit.admit(&Client::Local, priority::of_http(&request));
        async move {
            let mut response = match result {
                Ok(_) => proxy.answer(request).await,
                Err(refusal) => refusal.http_response(),
            };
            if closing.follows(response.status()) {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(CountedBody::around(response, backlog))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIME_MAX)
        .max_buf_size(HEAD_BYTES_MAX as usize)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(socket), service);
    if let Err(error) = connection.await {
        // Clients often disconnect during a request.
        tracing::debug!(%error, "a connection ended");
    }
}

#[cfg(test)]
mod tests {
    use spine_replica::world::net::OsNet;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::limits::AGENT_GRPC_CONNECTIONS_MAX;

    #[tokio::test]
    async fn a_connection_beyond_the_limit_is_closed() {
        let listener = OsNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let gate = ConnectionGate::of_agent().for_port(AGENT_GRPC_CONNECTIONS_MAX, Reserves::Shared);
        let permits: Vec<_> = std::iter::from_fn(|| gate.open(&Client::Local, None).ok()).collect();
        assert_eq!(permits.len(), AGENT_GRPC_CONNECTIONS_MAX);
        let mut open = JoinSet::new();
        let mut client = OsNet.connect(listener.address().unwrap()).await.unwrap();
        tokio::select! {
            _ = accept(&*listener, &gate, &mut open) => panic!("there is no room"),
            read = client.read_u8() => assert!(read.is_err()),
        }
    }
}
