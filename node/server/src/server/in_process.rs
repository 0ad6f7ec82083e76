//! Clients in the process of their server.
//!
//! They connect through pipes in memory, which are served like the connections of the gRPC port. So their
//! calls pass the same checks of rights and the same limits, also if that port is off.

use std::{io, path::PathBuf};

use hyper_util::rt::TokioIo;
use spine_client::{Builder, Client};
use spine_replica::world::net::Stream;
use tokio::{
    io::DuplexStream,
    sync::{Mutex, mpsc},
};

use super::Server;
use crate::config::Config;

/// Bytes that a pipe holds in each direction, like the buffer of a socket.
const PIPE_BYTES: usize = 64 << 10;

impl Server {
    /// Creates a client of this server that needs no port. It is governed like any other client. Its
    /// credential is this server's management token; a server without an identity has none.
    ///
    /// # Errors
    /// The file with the token can't be read.
    pub fn client(&self) -> Result<Client, spine_client::Error> {
        self.client_builder().build()
    }

    /// Creates a builder for such a client, on which [`Builder::token`] sets another credential. The client
    /// talks to this server alone, so settings for TLS and for the choice of a server have no effect.
    pub fn client_builder(&self) -> Builder {
        let PipeConnector { pipes, token_file } = self.in_process.clone();
        let connector = tower::service_fn(move |_| connect(pipes.clone()));
        let builder =
            Builder::in_process(move |endpoint| endpoint.connect_with_connector_lazy(connector.clone()));
        match token_file {
            Some(file) => builder.token_file(file),
            None => builder,
        }
    }
}

/// Clients' way to a [`PipeListener`], with their default credential.
#[derive(Clone)]
pub(super) struct PipeConnector {
    pipes: mpsc::Sender<DuplexStream>,
    token_file: Option<PathBuf>,
}

impl PipeConnector {
    pub(super) fn new(config: &Config) -> (Self, PipeListener) {
        let (pipes, receiver) = mpsc::channel(1);
        let token_file = config.identity.as_ref().map(|identity| identity.directory.token_file());
        (Self { pipes, token_file }, PipeListener(Mutex::new(receiver)))
    }
}

async fn connect(pipes: mpsc::Sender<DuplexStream>) -> io::Result<TokioIo<DuplexStream>> {
    let (client, server) = tokio::io::duplex(PIPE_BYTES);
    let stopped = |_| io::Error::new(io::ErrorKind::ConnectionRefused, "the server has stopped");
    pipes.send(server).await.map_err(stopped)?;
    Ok(TokioIo::new(client))
}

/// Server's ends of new pipes.
pub(super) struct PipeListener(Mutex<mpsc::Receiver<DuplexStream>>);

impl PipeListener {
    /// Accepts the next pipe. Never returns once the server and all its clients are dropped.
    pub(super) async fn accept(&self) -> Box<dyn Stream> {
        let pipe = self.0.lock().await.recv().await;
        match pipe {
            Some(pipe) => Box::new(pipe),
            None => std::future::pending().await,
        }
    }
}
