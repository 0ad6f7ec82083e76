//! `spine ui`: serves a cluster's web UI on this machine, with the credential of the command.
//!
//! ```text
//!  browser ──► 127.0.0.1:PORT/SECRET/ui/… ──► gate ──► servers ──► https://SERVER/ui/…, with the credential
//! ```
//!
//! Every user of the machine can connect to the port, and a browser sends the cookies of 127.0.0.1 to all ports. So the
//! secret is in the path. The server puts it into its links, and the page's policy sends no referrer to other origins.
//! Invariants: the credential goes only to servers; no cookie passes in either direction.

mod gate;
mod servers;

use std::{convert::Infallible, net::Ipv4Addr, time::Duration};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use clap::Args;
use futures::{StreamExt, stream::FuturesUnordered};
use http::{Request, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use spine_identity::InvitationSecret;
use tokio::net::{TcpListener, TcpStream};

use self::{gate::Gate, servers::Servers};
use crate::{Connection, Streams, exit::Failure, limits::UI_CONNECTIONS_MAX};

/// Time for the head of a request. It also ends the idle connections of browsers and strangers.
const HEAD_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause after a connection couldn't be accepted, as without a free file descriptor.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
pub struct Ui {
    /// URLs of the servers' HTTP API [default: those of the context and of the members]
    #[arg(long, value_name = "URL,…", value_delimiter = ',')]
    url: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Ui {
    #[expect(clippy::disallowed_methods, reason = "this is the user's machine, not a node")]
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        // Whoever has had a known port before could have left a service worker in the browser, which would see the link.
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let secret = hex::encode(InvitationSecret::random().expose());
        let gate = Gate::new(listener.local_addr()?, &secret);
        let servers = Servers::find(self.connection, &self.url, &secret, streams).await?;
        writeln!(streams.out, "{}", gate.link())?;
        streams.out.flush()?;
        writeln!(
            streams.err,
            "note: on this machine, whoever has this link has your rights; Ctrl-C ends it"
        )?;
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < UI_CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => connections.push(serve(stream, &gate, &servers)),
                    Err(_) => tokio::time::sleep(PAUSE_AFTER_ERROR).await,
                },
                Some(()) = connections.next() => {}
            }
        }
    }
}

async fn serve(stream: TcpStream, gate: &Gate, servers: &Servers) {
    let service = service_fn(async |request| Ok::<_, Infallible>(answer(request, gate, servers).await));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX);
    // Browsers close connections at any moment.
    let _ = http.serve_connection(TokioIo::new(stream), service).await;
}

async fn answer(request: Request<Incoming>, gate: &Gate, servers: &Servers) -> Response {
    let (head, body) = request.into_parts();
    let target = match gate.admit(&head) {
        Ok(target) => target,
        Err(reason) => return (StatusCode::FORBIDDEN, [("connection", "close")], reason).into_response(),
    };
    match servers.forward(&head, target, Body::new(body)).await {
        Ok(response) => response,
        Err(problem) => (StatusCode::BAD_GATEWAY, format!("spine ui: {problem}\n")).into_response(),
    }
}
