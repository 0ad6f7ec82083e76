//! Connections to one server: the multiplexed one, and those of HTTP/1.1.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::body::Body;
use http::{HeaderValue, Request, Response, header};
use hyper::{
    body::Incoming,
    client::conn::{http1::SendRequest, http2},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use spine_replica::{limits::HEAD_BYTES_MAX, world::net::Stream};
use tokio::{sync::Notify, time::Instant};

use super::{
    Answer, Dialer, Lane, NoAnswer, ServerAddress, ServerRequest, TOO_LARGE,
    dialer::NEEDS_CERTIFICATE,
    multiplexed::{Multiplexed, Slot},
    patience::fair_timeout,
    reply::{Intake, Reply},
};
use crate::limits::AGENT_IDLE_CONNECTIONS_MAX;

/// Interval in which a late request checks whether its server is still slow.
const SLOWNESS_CHECK_EVERY: Duration = Duration::from_secs(2);

/// Server with its open connections.
pub(super) struct Server {
    pub(super) address: ServerAddress,
    pub(super) multiplexed: Multiplexed,
    /// Connections of HTTP/1.1 that aren't used: those of the agent, and those of its programs.
    idle: [Mutex<Vec<SendRequest<Body>>>; 2],
    /// Requests that wait for it.
    open: Arc<AtomicUsize>,
    /// Ends those requests, except in [`Lane::Background`].
    pub(super) went_silent: Notify,
    /// Ends its background requests, and the stream of its beats.
    pub(super) was_left: Notify,
    /// Time for which the watchdog has last waited in vain. Zero once the server has answered again.
    pub(super) unanswered: Mutex<Duration>,
    /// Time at which it was first called silent. `None` once it has answered again.
    pub(super) silent_since: Mutex<Option<Instant>>,
    /// Time of its last beat, or of another message of its feed.
    pub(super) heard_at: Mutex<Instant>,
    /// True if it was called silent because its next beat is missing.
    pub(super) owes_beat: AtomicBool,
    /// True if a call is late, until the watchdog asks.
    pub(super) is_doubted: AtomicBool,
    /// True if its last answer to the watchdog has offered the feed.
    pub(super) has_feed: AtomicBool,
    /// True if the beats of its feed are too rare for this host's lease.
    pub(super) has_rare_beats: AtomicBool,
}

/// Counts as an open request until it is dropped.
pub(super) struct OpenRequest {
    count: Arc<AtomicUsize>,
    /// Its place on the multiplexed connection.
    slot: Option<Slot>,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Exchange that has brought no response.
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    pub(super) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The server hasn't received the request.
    Unsent,
    /// The connection broke after the request was sent.
    Broken,
    /// The time of the request is over.
    Late,
    /// The watchdog has given the server up.
    Abandoned,
}

impl Server {
    pub(super) fn new(address: ServerAddress) -> Self {
        Self {
            address,
            multiplexed: Multiplexed::new(),
            idle: Default::default(),
            open: Arc::default(),
            went_silent: Notify::new(),
            was_left: Notify::new(),
            unanswered: Mutex::default(),
            silent_since: Mutex::default(),
            heard_at: Instant::now().into(),
            owes_beat: AtomicBool::new(false),
            is_doubted: AtomicBool::new(false),
            has_feed: AtomicBool::new(false),
            has_rare_beats: AtomicBool::new(false),
        }
    }

    pub(super) fn begin_request(&self) -> OpenRequest {
        self.open.fetch_add(1, Ordering::Relaxed);
        OpenRequest { count: self.open.clone(), slot: None }
    }

    pub(super) fn has_open_requests(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    pub(super) fn silent_for(&self) -> Duration {
        self.silent_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Gives up a server that doesn't answer. Its connections may lead nowhere.
    pub(super) fn abandon(&self) {
        self.went_silent.notify_waiters();
        self.was_left.notify_waiters();
        self.owes_beat.store(false, Ordering::Relaxed);
        self.multiplexed.close_unless_new();
        self.close_idle();
    }

    /// Closes the connections to a server that isn't in use.
    pub(super) fn release(&self) {
        self.multiplexed.close();
        self.close_idle();
    }

    pub(super) fn close_idle(&self) {
        for idle in &self.idle {
            idle.lock().clear();
        }
    }

    /// Sends a request, and reads as much of the response as `intake` takes.
    pub(super) async fn exchange(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
        intake: &Intake,
    ) -> Result<Reply, Failure> {
        self.exchange_patiently(dialer, request, intake, || false).await
    }

    /// The same, but it waits up to a lease longer while the server `is_slow`. A repetition would be as late, and add to
    /// the load.
    pub(super) async fn exchange_patiently(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
        intake: &Intake,
        is_slow: impl Fn() -> bool,
    ) -> Result<Reply, Failure> {
        let is_sent = AtomicBool::new(false);
        let unreadable =
            |error| NoAnswer::Unknown(format!("{}: the response can't be read: {error}", self.address));
        let mut exchange = pin!(async {
            let mut open = self.begin_request();
            open.slot = self.multiplexed.slot_for(request);
            if open.slot.is_some()
                && let Some(response) = self.attempt_multiplexed(dialer, request, &is_sent).await?
            {
                return Box::pin(intake.read(response, open)).await.map_err(unreadable);
            }
            open.slot = None;
            // Boxed, because each blocking query would otherwise keep room for a handshake.
            let attempt = Box::pin(self.attempt(dialer, request, request.body.clone().into(), &is_sent));
            let (response, connection) = attempt.await?;
            let reply = Box::pin(intake.read(response, open)).await.map_err(unreadable)?;
            if matches!(reply, Reply::Whole(_)) {
                self.keep(request.lane, connection);
            }
            Ok(reply)
        });
        let in_time = async {
            let mut outcome = fair_timeout(request.within, &mut exchange).await;
            let late_since = Instant::now();
            while outcome.is_none() && is_slow() && late_since.elapsed() < dialer.lease {
                outcome = fair_timeout(SLOWNESS_CHECK_EVERY, &mut exchange).await;
            }
            outcome
        };
        let given_up =
            if matches!(request.lane, Lane::Background) { &self.was_left } else { &self.went_silent };
        let kind = tokio::select! {
            outcome = in_time => match outcome {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(NoAnswer::Unknown(reason))) => return Err(Failure { kind: FailureKind::Broken, reason }),
                Some(Err(error)) => return Err(Failure { kind: FailureKind::Unsent, reason: error.into_reason() }),
                None => FailureKind::Late,
            },
            // A write that can't be repeated waits, because its outcome would be unknown otherwise.
            () = given_up.notified(), if request.is_repeatable => FailureKind::Abandoned,
        };
        let kind = if is_sent.load(Ordering::Relaxed) { kind } else { FailureKind::Unsent };
        Err(Failure { kind, reason: format!("{} doesn't answer", self.address) })
    }

    /// Sends a request of the agent to this server alone, and reads the whole response.
    pub(super) async fn ask(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
        intake: &Intake,
    ) -> Result<Answer, String> {
        match self.exchange(dialer, request, intake).await.map_err(|failure| failure.reason)? {
            Reply::Whole(answer) => Ok(answer),
            Reply::Long(_) => Err(format!("{}: {TOO_LARGE}", self.address)),
        }
    }

    /// Sends a request once over the multiplexed connection. `None` if it wasn't sent: the server offers no
    /// such connection, or has just closed it.
    async fn attempt_multiplexed(
        &self,
        dialer: &Dialer,
        request: &ServerRequest,
        is_sent: &AtomicBool,
    ) -> Result<Option<Response<Incoming>>, NoAnswer> {
        let connection = self
            .multiplexed
            .open(dialer, &self.address, request.lane)
            .await
            .map_err(NoAnswer::Unreachable)?;
        let Some(connection) = connection else { return Ok(None) };
        is_sent.store(true, Ordering::Relaxed);
        self.send_over(connection, request).await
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
        is_sent: &AtomicBool,
    ) -> Result<(Response<Incoming>, SendRequest<Body>), NoAnswer> {
        let mut message = self.message(request, &request.target, body)?;
        while let Some(mut connection) = self.idle_connection(request.lane) {
            is_sent.store(true, Ordering::Relaxed);
            match connection.try_send_request(message).await {
                Ok(response) => return Ok((response, connection)),
                Err(mut error) => message = error.take_message().ok_or_else(|| self.lost(error.error()))?,
            }
        }
        is_sent.store(false, Ordering::Relaxed);
        let stream = dialer.dial(&self.address).await.map_err(NoAnswer::Unreachable)?;
        let mut connection = handshake(stream).await.map_err(NoAnswer::Unreachable)?;
        is_sent.store(true, Ordering::Relaxed);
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

    fn idle_of(&self, lane: Lane) -> &Mutex<Vec<SendRequest<Body>>> {
        match lane {
            Lane::Agent | Lane::Background => &self.idle[0],
            Lane::Programs | Lane::LongReads => &self.idle[1],
        }
    }

    /// Takes an open connection that isn't used.
    fn idle_connection(&self, lane: Lane) -> Option<SendRequest<Body>> {
        let mut idle = self.idle_of(lane).lock();
        std::iter::from_fn(|| idle.pop()).find(SendRequest::is_ready)
    }

    fn keep(&self, lane: Lane, connection: SendRequest<Body>) {
        let mut idle = self.idle_of(lane).lock();
        idle.retain(|connection| !connection.is_closed());
        if idle.len() < AGENT_IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    #[cfg(test)]
    pub(super) fn idle_connections(&self, lane: Lane) -> usize {
        self.idle_of(lane).lock().len()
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
    let (sender, connection) = hyper::client::conn::http1::Builder::new()
        .max_buf_size(HEAD_BYTES_MAX as usize)
        .handshake(TokioIo::new(stream))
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
