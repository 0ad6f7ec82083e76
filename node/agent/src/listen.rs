//! Accepts the connections of the host's programs.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use spine_replica::{
    limits::HEAD_BYTES_MAX,
    world::net::{Listener, Net, Stream},
};
use spine_server::{
    config::{HostPort, defaults},
    limits::{HEAD_TIME_MAX, HEADERS_MAX},
    server::{
        large_head::ExplainedSocket,
        unsent::{Backlog, CountedBody, UnsentResponses, WatchedSocket},
    },
};
use tokio::{task::JoinSet, time::sleep};

use super::{proxy::Proxy, upload::ShortReads};
use crate::limits::AGENT_UNSENT_BYTES_MAX;

/// Pause after a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Binds an address. A name may have several, of which IPv4 is preferred, because every client tries it.
pub(super) async fn bind(net: &dyn Net, at: &HostPort) -> io::Result<Arc<dyn Listener>> {
    let found = net.resolve(&at.host, at.port).await?;
    let address = found.iter().find(|address| address.is_ipv4()).or(found.first());
    net.listen(*address.ok_or(io::ErrorKind::NotFound)?).await
}

/// Waits for a connection for which there is room beside those in `open`.
pub(super) async fn accept(
    listener: &dyn Listener,
    open: &mut JoinSet<()>,
    open_max: usize,
) -> (Box<dyn Stream>, SocketAddr) {
    loop {
        tokio::select! {
            Some(_) = open.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(accepted) if open.len() < open_max => return accepted,
                // Closed at once, so that the client notices.
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "can't accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
}

/// Answers requests until it is dropped.
pub(super) async fn serve(listener: Arc<dyn Listener>, proxy: Arc<Proxy>) {
    let unsent = Arc::new(UnsentResponses::new(AGENT_UNSENT_BYTES_MAX));
    let mut connections = JoinSet::new();
    loop {
        let (stream, peer) = accept(&*listener, &mut connections, defaults::CONNECTIONS_MAX).await;
        let proxy = proxy.clone();
        let unsent = unsent.clone();
        connections.spawn(async move {
            let serve = move |backlog| connection(stream, proxy, backlog);
            if let Err(reason) = Backlog::watch(unsent, Some(peer.ip()), serve).await {
                tracing::info!(%peer, "closed a connection: {reason}");
            }
        });
    }
}

async fn connection(stream: Box<dyn Stream>, proxy: Arc<Proxy>, backlog: Arc<Backlog>) {
    let socket = ExplainedSocket::new(WatchedSocket::new(Box::new(ShortReads(stream)), backlog.clone()));
    let service = service_fn(move |request| {
        let proxy = proxy.clone();
        let backlog = backlog.clone();
        async move { Ok::<_, Infallible>(CountedBody::around(proxy.answer(request).await, backlog)) }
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
        let mut open: JoinSet<()> = (0..AGENT_GRPC_CONNECTIONS_MAX).map(|_| std::future::pending()).collect();
        let mut client = OsNet.connect(listener.address().unwrap()).await.unwrap();
        tokio::select! {
            _ = accept(&*listener, &mut open, AGENT_GRPC_CONNECTIONS_MAX) => panic!("there is no room"),
            read = client.read_u8() => assert!(read.is_err()),
        }
    }
}
