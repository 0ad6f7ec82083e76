//! Connections to one server: the multiplexed one, and those of HTTP/1.1.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use axum::body::Body;
use http::{HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use hyper::{
    body::{Body as _, Incoming},
    client::conn::{http1::SendRequest, http2},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use spine_replica::world::net::Stream;
use tokio::sync::Notify;

use super::{
    Answer, Dialer, Lane, NoAnswer, ServerAddress, ServerRequest, TOO_LARGE, dialer::NEEDS_CERTIFICATE,
    multiplexed::Multiplexed, patience::fair_timeout,
};
use crate::limits::{AGENT_ANSWER_BYTES_MAX, AGENT_IDLE_CONNECTIONS_MAX};

/// Server with its open connections.
pub(super) struct Server {
    pub(super) address: ServerAddress,
    pub(super) multiplexed: Multiplexed,
    /// Connections of HTTP/1.1 that aren't used, for each [`Lane`].
    idle: [Mutex<Vec<SendRequest<Body>>>; 2],
    /// Requests that wait for it.
    open: AtomicUsize,
    /// Ends those requests.
    pub(super) went_silent: Notify,
    /// Time for which the watchdog has last waited in vain. Zero once the server has answered again.
    pub(super) unanswered: Mutex<Duration>,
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
        Self {
            address,
            multiplexed: Multiplexed::new(),
            idle: Default::default(),
            open: 0.into(),
            went_silent: Notify::new(),
            unanswered: Mutex::default(),
        }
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
        self.multiplexed.close_unless_new();
        self.close_idle();
    }

    /// Closes the connections to a server that isn't in use.
    pub(super) fn release(&self) {
        self.multiplexed.close();
        self.close_idle();
    }

    fn close_idle(&self) {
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
        let exchange = pin!(async {
            if let Some(_slot) = self.multiplexed.slot_for(request)
                && let Some(response) = self.attempt_multiplexed(dialer, request).await?
            {
                return collected(response).await.map_err(NoAnswer::Unknown);
            }
            // Boxed, because each blocking query would otherwise keep room for a handshake.
            let attempt = Box::pin(self.attempt(dialer, request, request.body.clone().into()));
            let (response, connection) = attempt.await?;
            let answer = collected(response).await.map_err(NoAnswer::Unknown)?;
            self.keep(request.lane, connection);
            Ok(answer)
        });
        let silent = || Err(NoAnswer::Unknown(format!("{} doesn't answer", self.address)));
        tokio::select! {
            answer = fair_timeout(request.within, exchange) => answer.unwrap_or_else(silent),
            // A write that can't be repeated waits, because its outcome would be unknown otherwise.
            () = self.went_silent.notified(), if request.is_repeatable => silent(),
        }
    }

    /// Sends a request once over the multiplexed connection. `None` if it wasn't sent: the server offers no
    /// such connection, or has just closed it.
    async fn attempt_multiplexed(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
    ) -> Result<Option<Response<Incoming>>, NoAnswer> {
        match self.multiplexed.open(dialer, &self.address).await.map_err(NoAnswer::Unreachable)? {
            Some(connection) => self.send_over(connection, request).await,
            None => Ok(None),
        }
    }

    /// `None` if the connection was closed before the request was sent.
    pub(super) async fn send_over(
        &self,
        mut connection: http2::SendRequest<Body>,
        request: &ServerRequest,
    ) -> Result<Option<Response<Incoming>>, NoAnswer> {
        let uri = format!("{}{}", self.address, request.target);
        match connection.try_send_request(self.message(request, &uri, request.body.clone().into())?).await {
            Ok(response) => Ok(Some(response)),
            Err(mut error) => error.take_message().map(|_| None).ok_or_else(|| self.lost(error.error())),
        }
    }

    /// Sends a request once with HTTP/1.1, over an open connection or a new one. The server may close an open
    /// connection at any moment, so a request that it hasn't received is sent over a new one.
    pub(super) async fn attempt(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
        body: Body,
    ) -> Result<(Response<Incoming>, SendRequest<Body>), NoAnswer> {
        let mut message = self.message(request, &request.target, body)?;
        while let Some(mut connection) = self.idle_connection(request.lane) {
            match connection.try_send_request(message).await {
                Ok(response) => return Ok((response, connection)),
                Err(mut error) => message = error.take_message().ok_or_else(|| self.lost(error.error()))?,
            }
        }
        let stream = dialer.dial(&self.address).await.map_err(NoAnswer::Unreachable)?;
        let mut connection = handshake(stream).await.map_err(NoAnswer::Unreachable)?;
        let response = connection.send_request(message).await.map_err(|error| self.lost(&error))?;
        Ok((response, connection))
    }

    fn lost(&self, error: &hyper::Error) -> NoAnswer {
        NoAnswer::Unknown(format!("{}: {}", self.address, with_cause(error)))
    }

    fn message(&self, request: &ServerRequest, uri: &str, body: Body) -> Result<Request<Body>, NoAnswer> {
        let invalid = |error: http::Error| NoAnswer::Unreachable(error.to_string());
        let mut message =
            Request::builder().method(request.method.clone()).uri(uri).body(body).map_err(invalid)?;
        *message.headers_mut() = request.headers.clone();
        let host =
            HeaderValue::from_str(&self.address.at.to_string()).map_err(|error| invalid(error.into()))?;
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
        Some(cause) if cause.contains("CertificateRequired") => NEEDS_CERTIFICATE.to_owned(),
        Some(cause) => format!("{error}: {cause}"),
        None if error.is_parse() => {
            "this port is for gRPC or for other servers, or it needs https://".to_owned()
        }
        None => error.to_string(),
    }
}

async fn handshake(stream: Box<dyn Stream>) -> Result<SendRequest<Body>, String> {
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    tokio::spawn(drive(connection));
    Ok(sender)
}

/// Runs a connection, which closes once its senders are dropped.
pub(super) async fn drive(connection: impl Future<Output = hyper::Result<()>>) {
    if let Err(error) = connection.await {
        tracing::debug!(%error, "a connection to a server ended");
    }
}

/// Reads the whole body of a response.
pub(crate) async fn collected(response: Response<Incoming>) -> Result<Answer, String> {
    let (parts, body) = response.into_parts();
    if body.size_hint().lower() > AGENT_ANSWER_BYTES_MAX as u64 {
        return Err(TOO_LARGE.to_owned());
    }
    let body = Limited::new(body, AGENT_ANSWER_BYTES_MAX).collect().await;
    Ok(Answer {
        status: parts.status,
        headers: parts.headers,
        body: body.map_err(|error| format!("the response can't be read: {error}"))?.to_bytes(),
    })
}
