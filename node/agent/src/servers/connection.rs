//! Connections to one server.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::body::Body;
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use hyper::{
    body::{Body as _, Incoming},
    client::conn::http1::SendRequest,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use spine_replica::{
    connector::{self, DialError},
    world::net::{Net, Stream},
};
use tokio::{sync::Notify, time::timeout};

use super::{Answer, ClientTls, Lane, NoAnswer, ServerAddress, ServerRequest};
use crate::limits::{AGENT_ANSWER_BYTES_MAX, AGENT_IDLE_CONNECTIONS_MAX};

/// Time for a connection to a server, with its TLS handshake.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);

/// Opens connections to servers.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) tls: Arc<ClientTls>,
    /// True if the connections lead to the ports for gRPC.
    pub(crate) is_grpc: bool,
}

impl Dialer {
    /// The error names the server.
    pub(crate) async fn dial(&self, address: &ServerAddress) -> Result<Box<dyn Stream>, String> {
        let host = address.at.host.as_str();
        let dial = async {
            let stream = connector::dial(&*self.net, host, address.at.port, None).await.map_err(reason)?;
            if !address.tls {
                return Ok(stream);
            }
            let config = self.tls.config(self.is_grpc).map_err(|error| error.to_string())?;
            connector::secure(stream, self.tls.name_of(host)?, config).await.map_err(reason)
        };
        let dialed =
            timeout(CONNECT_TIME_MAX, dial).await.unwrap_or_else(|_| Err("no connection".to_owned()));
        dialed.map_err(|reason| format!("{address}: {reason}"))
    }
}

/// Server with its open connections.
pub(super) struct Server {
    pub(super) address: ServerAddress,
    /// Connections that aren't used, for each [`Lane`].
    idle: [Mutex<Vec<SendRequest<Body>>>; 2],
    /// Requests that wait for it.
    open: AtomicUsize,
    /// Ends those requests.
    pub(super) went_silent: Notify,
}

/// Counts as an open request until it is dropped.
pub(super) struct OpenRequest<'a>(&'a AtomicUsize);

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Server {
    pub(super) fn new(address: ServerAddress) -> Self {
        Self { address, idle: Default::default(), open: 0.into(), went_silent: Notify::new() }
    }

    pub(super) fn begin_request(&self) -> OpenRequest<'_> {
        self.open.fetch_add(1, Ordering::Relaxed);
        OpenRequest(&self.open)
    }

    pub(super) fn has_open_requests(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    /// Gives up a server that doesn't answer. Its connections may lead nowhere.
    pub(super) fn abandon(&self) {
        self.went_silent.notify_waiters();
        for idle in &self.idle {
            idle.lock().clear();
        }
    }

    /// Sends a request and reads the whole response.
    pub(super) async fn exchange(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
    ) -> Result<Answer, NoAnswer> {
        let _open = self.begin_request();
        let exchange = async {
            let (response, connection) = self.attempt(dialer, request, request.body.clone().into()).await?;
            let answer = collected(response).await.map_err(NoAnswer::Unknown)?;
            self.keep(request.lane, connection);
            Ok(answer)
        };
        let silent = || Err(NoAnswer::Unknown(format!("{} doesn't answer", self.address)));
        tokio::select! {
            answer = timeout(request.within, exchange) => answer.unwrap_or_else(|_| silent()),
            // A write that can't be repeated waits, because its outcome would be unknown otherwise.
            () = self.went_silent.notified(), if request.is_repeatable => silent(),
        }
    }

    /// Sends a request once, over an open connection or a new one. The server may close an open connection at
    /// any moment, so a request that it hasn't received is sent over a new one.
    pub(super) async fn attempt(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
        body: Body,
    ) -> Result<(Response<Incoming>, SendRequest<Body>), NoAnswer> {
        let lost =
            |error: &hyper::Error| NoAnswer::Unknown(format!("{}: {}", self.address, with_cause(error)));
        let mut message =
            self.message(request, body).map_err(|error| NoAnswer::Unreachable(error.to_string()))?;
        while let Some(mut connection) = self.idle_connection(request.lane) {
            match connection.try_send_request(message).await {
                Ok(response) => return Ok((response, connection)),
                Err(mut error) => message = error.take_message().ok_or_else(|| lost(error.error()))?,
            }
        }
        let stream = dialer.dial(&self.address).await.map_err(NoAnswer::Unreachable)?;
        let mut connection = handshake(stream).await.map_err(NoAnswer::Unreachable)?;
        let response = connection.send_request(message).await.map_err(|error| lost(&error))?;
        Ok((response, connection))
    }

    fn message(&self, request: &ServerRequest, body: Body) -> Result<Request<Body>, http::Error> {
        let mut message =
            Request::builder().method(request.method.clone()).uri(&request.target).body(body)?;
        *message.headers_mut() = request.headers.clone();
        let host = HeaderValue::from_str(&self.address.at.to_string())?;
        message.headers_mut().insert(header::HOST, host);
        Ok(message)
    }

    /// Takes an open connection that isn't used.
    fn idle_connection(&self, lane: Lane) -> Option<SendRequest<Body>> {
        let mut idle = self.idle[lane as usize].lock();
        std::iter::from_fn(|| idle.pop()).find(SendRequest::is_ready)
    }

    fn keep(&self, lane: Lane, connection: SendRequest<Body>) {
        let mut idle = self.idle[lane as usize].lock();
        idle.retain(|connection| !connection.is_closed());
        if idle.len() < AGENT_IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    #[cfg(test)]
    pub(super) fn idle_connections(&self, lane: Lane) -> usize {
        self.idle[lane as usize].lock().len()
    }
}

/// With TLS 1.3, a server that wants a client certificate says so only in the cause of the first error.
fn with_cause(error: &hyper::Error) -> String {
    match std::error::Error::source(error).map(ToString::to_string) {
        Some(cause) if cause.contains("CertificateRequired") => {
            "it demands a certificate; give --client-cert".to_owned()
        }
        Some(cause) => format!("{error}: {cause}"),
        None if error.is_parse() => {
            "this port is for gRPC or for other servers, or it needs https://".to_owned()
        }
        None => error.to_string(),
    }
}

/// Text of an error without the server's address, which the caller adds.
fn reason(error: DialError) -> String {
    match error {
        DialError::Unresolved(_, error) | DialError::Connect(_, error) => error.to_string(),
        DialError::NoAddress(_) => "the name has no address".to_owned(),
        DialError::Tls(ref cause) if cause.to_string().contains("UnknownIssuer") => {
            format!("{error}; join with an invitation of its cluster, or name its CA with --tls-ca")
        }
        DialError::Denied(_) | DialError::Tls(_) => error.to_string(),
    }
}

async fn handshake(stream: Box<dyn Stream>) -> Result<SendRequest<Body>, String> {
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // It ends with the connection, which closes once the sender is dropped.
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection to a server ended");
        }
    });
    Ok(sender)
}

async fn collected(response: Response<Incoming>) -> Result<Answer, String> {
    let (parts, body) = response.into_parts();
    if body.size_hint().lower() > AGENT_ANSWER_BYTES_MAX as u64 {
        return Err("the response is too large for a host agent; ask a server".to_owned());
    }
    let body = Limited::new(body, AGENT_ANSWER_BYTES_MAX).collect().await;
    Ok(Answer {
        status: parts.status,
        headers: parts.headers,
        body: body.map_err(|error| format!("the response can't be read: {error}"))?.to_bytes(),
    })
}
