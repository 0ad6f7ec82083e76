//! Connections to one server: the multiplexed one, and those of HTTP/1.1.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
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
    Answer, FailureCause, NoAnswer, ServerAddress, ServerRequest, SharedUplink, TOO_LARGE,
    dialer::of_request,
    multiplexed::{Multiplexed, Slot},
    reply::{Intake, Reply},
    timeout::fair_timeout,
};
use crate::{
    limits::AGENT_IDLE_CONNECTIONS_MAX,
    uplink::{
        Lane, ServerEvent, ServerId,
        timers::{CONNECT_TIME, LATE_REQUEST_CHECK},
    },
};

/// Server with its open connections.
pub(super) struct Server {
    pub(super) id: ServerId,
    pub(super) address: ServerAddress,
    pub(super) multiplexed: Multiplexed,
    /// Reason why it couldn't be used at the last ping.
    pub(super) failure: Mutex<Option<String>>,
    /// Connections of HTTP/1.1 that aren't used: those of the agent, and those of its programs.
    idle: [Mutex<Vec<SendRequest<Body>>>; 2],
    /// Ends the requests that wait for it, except in [`Lane::Background`].
    pub(super) ends_requests: Notify,
    /// Ends those in that lane.
    pub(super) ends_background: Notify,
    /// True if its answer to the last ping has offered the feed.
    has_feed: AtomicBool,
}

/// Request whose response hasn't ended. The default is one that doesn't count as a use of its server, such as a ping.
#[derive(Default)]
pub(super) struct OpenRequest {
    counted: Option<(Arc<SharedUplink>, ServerId)>,
    /// Its place on the multiplexed connection.
    slot: Option<Slot>,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if let Some((uplink, server)) = &self.counted {
            uplink.report(*server, ServerEvent::RequestEnded);
        }
    }
}

/// Exchange that has brought no response.
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    pub(super) cause: FailureCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The server hasn't received the request.
    Unsent,
    /// The connection broke after the request was sent.
    Broken,
    /// The time of the request is over.
    Late,
    /// The uplink has given the server up.
    Abandoned,
}

impl Server {
    pub(super) fn new(id: ServerId, address: ServerAddress) -> Self {
        Self {
            id,
            address,
            multiplexed: Multiplexed::new(),
            failure: Mutex::default(),
            idle: Default::default(),
            ends_requests: Notify::new(),
            ends_background: Notify::new(),
            has_feed: AtomicBool::new(false),
        }
    }

    pub(super) fn begin_request(&self, uplink: &Arc<SharedUplink>) -> OpenRequest {
        uplink.report(self.id, ServerEvent::RequestBegan);
        OpenRequest { counted: Some((uplink.clone(), self.id)), slot: None }
    }

    pub(super) fn has_feed(&self) -> bool {
        self.has_feed.load(Ordering::Relaxed)
    }

    pub(super) fn set_has_feed(&self, has_feed: bool) {
        self.has_feed.store(has_feed, Ordering::Relaxed);
    }

    pub(super) fn close_idle(&self) {
        for idle in &self.idle {
            idle.lock().clear();
        }
    }

    /// Sends a request, and reads as much of the response as `intake` takes.
    pub(super) async fn exchange(
        &self,
        uplink: &Arc<SharedUplink>,
        request: &ServerRequest,
        intake: &Intake,
        mut open: OpenRequest,
    ) -> Result<Reply, Failure> {
        let is_sent = AtomicBool::new(false);
        let is_counted = open.counted.is_some();
        let unreadable = |error| {
            NoAnswer::Unknown(format!("{}: the response can't be read: {error}", self.address).into())
        };
        let mut exchange = pin!(async {
            open.slot = self.multiplexed.slot_for(request);
            if open.slot.is_some()
                && let Some(response) = self.attempt_multiplexed(uplink, request, &is_sent).await?
            {
                return Box::pin(intake.read(response, open)).await.map_err(unreadable);
            }
            open.slot = None;
            // Boxed, because each blocking query would otherwise keep room for a handshake.
            let attempt = Box::pin(self.attempt(uplink, request, request.body.clone().into(), &is_sent));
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
            let may_wait =
                || uplink.ask(|it, now| it.may_wait_longer(now, self.id, request.lane, now - late_since));
            // A ping exists to find out whether the server is silent.
            while outcome.is_none() && is_counted && may_wait() {
                outcome = fair_timeout(LATE_REQUEST_CHECK, &mut exchange).await;
            }
            outcome
        };
        let given_up =
            if request.lane == Lane::Background { &self.ends_background } else { &self.ends_requests };
        let kind = tokio::select! {
            outcome = in_time => match outcome {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(NoAnswer::Unknown(cause))) => return Err(Failure { kind: FailureKind::Broken, cause }),
                Some(Err(error)) => return Err(Failure { kind: FailureKind::Unsent, cause: error.cause().clone() }),
                None => FailureKind::Late,
            },
            // A write that can't be repeated waits, because its outcome would be unknown otherwise.
            () = given_up.notified(), if request.is_repeatable => FailureKind::Abandoned,
        };
        let kind = if is_sent.load(Ordering::Relaxed) { kind } else { FailureKind::Unsent };
        Err(Failure { kind, cause: format!("{} doesn't answer", self.address).into() })
    }

    /// Sends a request of the agent to this server alone, and reads the whole response.
    pub(super) async fn ask(
        &self,
        uplink: &Arc<SharedUplink>,
        request: &ServerRequest,
        intake: &Intake,
    ) -> Result<Answer, String> {
        match self
            .exchange(uplink, request, intake, OpenRequest::default())
            .await
            .map_err(|failure| failure.cause.text)?
        {
            Reply::Whole(answer) => Ok(answer),
            Reply::Long(_) => Err(format!("{}: {TOO_LARGE}", self.address)),
        }
    }

    /// Sends a request once over the multiplexed connection. `None` if it wasn't sent: the server offers no
    /// such connection, or has just closed it.
    async fn attempt_multiplexed(
        &self,
        uplink: &Arc<SharedUplink>,
        request: &ServerRequest,
        is_sent: &AtomicBool,
    ) -> Result<Option<Response<Incoming>>, NoAnswer> {
        let connection =
            self.multiplexed.open(uplink, self, request.lane).await.map_err(NoAnswer::Unreachable)?;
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
        uplink: &Arc<SharedUplink>,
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
        let time = uplink.ask(|uplink, now| uplink.allowed(now, CONNECT_TIME));
        let stream = uplink.dialer.dial(&self.address, &[], time).await.map_err(NoAnswer::Unreachable)?;
        let mut connection = handshake(stream).await.map_err(NoAnswer::Unreachable)?;
        is_sent.store(true, Ordering::Relaxed);
        let response = connection.send_request(message).await.map_err(|error| self.lost(&error))?;
        Ok((response, connection))
    }

    fn lost(&self, error: &hyper::Error) -> NoAnswer {
        NoAnswer::Unknown(of_request(&self.address, error))
    }

    fn message(&self, request: &ServerRequest, uri: &str, body: Body) -> Result<Request<Body>, NoAnswer> {
        let invalid = |error: http::Error| NoAnswer::Unreachable(error.to_string().into());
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

async fn handshake(stream: Box<dyn Stream>) -> Result<SendRequest<Body>, FailureCause> {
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
