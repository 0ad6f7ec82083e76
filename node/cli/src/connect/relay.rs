//! Passes Envoy's stream of xDS on to a server.
//!
//! Envoy reads its credential, its CAs and its servers only once. So it connects to a socket of this command, and each
//! new stream gets the present ones. The command decodes no message, so it works with servers of any release.

use std::{
    convert::Infallible,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use spine_client::Client;
use tokio::{net::UnixListener, task::JoinSet};
use tonic::{Status, body::Body};

use crate::Connection;

pub(super) struct Relay {
    connection: Connection,
    /// Client that follows the members of the cluster.
    client: Client,
    /// Number of the next stream. It begins at random, so that the proxies spread over the servers.
    turn: AtomicU32,
}

impl Relay {
    pub(super) fn new(connection: Connection, client: Client) -> Self {
        let turn = u32::from(RandomState::new().hash_one(0).to_le_bytes()[0]);
        Self { connection, client, turn: turn.into() }
    }

    /// Serves a socket until it is dropped, or the socket fails.
    pub(super) async fn serve(self, socket: UnixListener) -> std::io::Error {
        let (relay, mut connections) = (Arc::new(self), JoinSet::new());
        loop {
            let stream = match socket.accept().await {
                Ok((stream, _)) => TokioIo::new(stream),
                Err(error) => return error,
            };
            while connections.try_join_next().is_some() {}
            let relay = relay.clone();
            let service = service_fn(move |request| {
                let relay = relay.clone();
                async move { Ok::<_, Infallible>(relay.pass(request).await.unwrap_or_else(Status::into_http)) }
            });
            connections.spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service));
        }
    }

    /// Envoy opens a new stream after each failure, and logs the reason. So each one goes to the next server.
    async fn pass(&self, request: http::Request<Incoming>) -> Result<http::Response<Body>, Status> {
        let servers = self.client.servers();
        let server = &servers[self.turn.fetch_add(1, Ordering::Relaxed) as usize % servers.len()];
        let client =
            self.connection.client_for(server).map_err(|error| Status::unavailable(error.to_string()))?;
        client.proxies.relay(request.map(Body::new)).await
    }
}
