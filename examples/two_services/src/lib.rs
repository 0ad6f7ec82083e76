//! Parts that the programs `front` and `back` share. `README.md` says how to run them.

use std::{error::Error, net::SocketAddr, time::Duration};

use spine_client::{Builder, Client, Registration};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::oneshot,
};
use tonic::{
    service::Routes,
    transport::{Server, server::TcpIncoming},
};

/// Messages, clients and servers of `greeting.proto`.
#[allow(missing_docs, unused_qualifications, clippy::pedantic, reason = "generated code")]
pub mod proto {
    tonic::include_proto!("greeting");
}

/// Error that ends a program.
pub type Failure = Box<dyn Error>;

/// Sets up the log, and creates a client with the addresses, the CA and the credential of the environment.
pub fn start() -> Result<Client, Failure> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    // No call of a user waits for this client, so its start and its end may wait out a slow election.
    Ok(Builder::from_env()?.follow_members(true).deadline(Duration::from_secs(30)).build()?)
}

/// Listens at the address in the program's argument, which must be one that callers can reach.
pub async fn listen() -> Result<TcpListener, Failure> {
    let address: SocketAddr = std::env::args().nth(1).ok_or("the argument IP:PORT is missing")?.parse()?;
    Ok(TcpListener::bind(address).await?)
}

/// Serves `routes` as an instance of the service `name`, until SIGINT or SIGTERM.
pub async fn serve(
    client: &Client,
    name: &str,
    listener: TcpListener,
    routes: Routes,
) -> Result<(), Failure> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let address = listener.local_addr()?;
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let (shut_down, is_shut_down) = oneshot::channel();
    let server = Server::builder().add_routes(routes).serve_with_incoming_shutdown(incoming, async {
        is_shut_down.await.unwrap_or(());
    });
    let mut server = tokio::spawn(server);

    let service = client.serve(Registration::new(name, &address.ip().to_string(), address.port())).await?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        failed = &mut server => {
            service.stop().await?;
            return Ok(failed??);
        }
    }
    // The server takes calls until the callers know of the end, and then finishes the running ones.
    let stopped = service.stop().await;
    let _ = shut_down.send(());
    server.await??;
    Ok(stopped?)
}
