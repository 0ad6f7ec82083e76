//! The one connection to a server that all requests share: HTTP/2 within TLS.
//!
//! Requests that would endanger the others use HTTP/1.1, each on a connection of its own: large ones, and
//! those of programs that have too many open. So do all requests to a server that doesn't offer HTTP/2.
//!
//! A response that a program doesn't read fills the window of its own stream, and never that of the connection.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::Method;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use spine_replica::limits::HEAD_BYTES_MAX;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use super::{
    Dialer, Lane, ServerAddress, ServerRequest,
    dialer::{CONNECT_TIME_MAX, HANDSHAKE_TIME},
    patience::fair_timeout,
};
use crate::limits::{AGENT_SHARED_REQUEST_BYTES_MAX, AGENT_SHARED_REQUESTS_MAX, AGENT_SHARED_WINDOW_BYTES};

/// Time after which a server that has declined HTTP/2 is asked again. It may have been upgraded.
const DECLINED_TIME: Duration = Duration::from_mins(1);
/// Window of a connection that unread responses can't fill: the most that HTTP/2 allows. The windows of the
/// streams bound the memory.
pub(crate) const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// Multiplexed connection to one server. It is opened when a request needs it.
pub(super) struct Multiplexed {
    newest: Mutex<Option<Attempt>>,
    /// Permits for the requests of programs.
    programs: Arc<Semaphore>,
    reach: Arc<Mutex<Reach>>,
    backoff: Mutex<Option<DialBackoff>>,
    backoff_ended_at: Mutex<Option<Instant>>,
}

/// Tells whether the server's machine accepts connections. It does so however slow the server is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reach {
    /// It has accepted the newest attempt.
    Accepts,
    /// It has accepted an earlier one, and this change hasn't been [taken](Multiplexed::take_reach).
    Stopped,
    #[default]
    Unreachable,
}

/// Time in which no attempt begins.
#[derive(Clone, Copy)]
struct DialBackoff {
    until: Instant,
    /// Number of those before it.
    count: u32,
}

/// Attempt to connect. It runs in a task, so it outlasts the requests that stop waiting for it.
struct Attempt {
    began: Instant,
    /// Time that its handshake may take.
    handshake_time: Duration,
    /// True if the server has declined the last attempt. No request waits for this one, or fails with it: the
    /// connections of HTTP/1.1 may work although the server accepts no new one.
    follows_decline: bool,
    /// `None` if the server has declined.
    outcome: Shared<BoxFuture<'static, Result<Option<SendRequest<Body>>, String>>>,
}

/// Room for one request on the connection.
pub(super) struct Slot {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Multiplexed {
    pub(super) fn new() -> Self {
        Self {
            newest: Mutex::default(),
            programs: Semaphore::new(AGENT_SHARED_REQUESTS_MAX).into(),
            reach: Arc::default(),
            backoff: Mutex::default(),
            backoff_ended_at: Mutex::default(),
        }
    }

    /// `None` if the request needs a connection of its own.
    pub(super) fn slot_for(&self, request: &ServerRequest) -> Option<Slot> {
        let headers = request.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let bytes = request.target.len() + headers.sum::<usize>() + request.body.len();
        // A request that breaks a rule of HTTP/2 could end the connection, so only the usual ones get on it.
        let is_usual = [Method::GET, Method::PUT, Method::POST, Method::DELETE].contains(&request.method)
            && request.target.starts_with('/');
        if !is_usual || bytes > AGENT_SHARED_REQUEST_BYTES_MAX {
            return None;
        }
        let permit = match request.lane {
            Lane::Agent | Lane::Background => None,
            Lane::Programs => Some(self.programs.clone().try_acquire_owned().ok()?),
            Lane::LongReads => return None,
        };
        Some(Slot { _permit: permit })
    }

    /// Returns the connection, or `None` if the server speaks only HTTP/1.1.
    pub(super) async fn open(
        &self,
        dialer: &Dialer,
        address: &ServerAddress,
        lane: Lane,
    ) -> Result<Option<SendRequest<Body>>, String> {
        if !address.tls {
            return Ok(None);
        }
        let outcome = {
            let mut newest = self.newest.lock();
            let last = newest.take_if(|attempt| attempt.is_over());
            let follows_decline = last.is_some_and(|attempt| attempt.is_declined());
            if newest.is_none() && self.backoff.lock().is_some_and(|it| Instant::now() < it.until) {
                // In the words of a timeout, so that the log doesn't alternate between two reasons.
                return Err(format!("{address} doesn't answer"));
            }
            let attempt = newest.get_or_insert_with(|| {
                Attempt::begin(dialer.clone(), address.clone(), follows_decline, self.reach.clone())
            });
            if attempt.is_declined() {
                return Ok(None);
            }
            attempt.outcome.clone()
        };
        // Whoever stops waiting begins a second handshake, with the next server.
        let has_time = matches!(lane, Lane::Background) && dialer.is_backing_off();
        let within = if has_time { HANDSHAKE_TIME } else { CONNECT_TIME_MAX };
        let outcome = fair_timeout(dialer.allowed(within), outcome).await;
        outcome.unwrap_or_else(|| Err(format!("{address}: no connection")))
    }

    /// Returns the connection if it is open.
    pub(super) fn current(&self) -> Option<SendRequest<Body>> {
        let connection = self.newest.lock().as_ref()?.result()?.ok()??;
        (!connection.is_closed()).then_some(connection)
    }

    /// Time at which the open connection was begun.
    pub(super) fn open_since(&self) -> Option<Instant> {
        self.current()?;
        Some(self.newest.lock().as_ref()?.began)
    }

    pub(super) fn reach(&self) -> Reach {
        *self.reach.lock()
    }

    /// Returns [`Reach::Stopped`] only once for each loss.
    pub(super) fn take_reach(&self) -> Reach {
        let mut reach = self.reach.lock();
        let taken = *reach;
        if taken == Reach::Stopped {
            *reach = Reach::Unreachable;
        }
        taken
    }

    /// Gives up a connection for which the agent has `waited` in vain, and begins no new one for a time. `length` gets
    /// the number of the backoffs so far.
    pub(super) fn back_off(&self, waited: Duration, length: impl FnOnce(u32) -> Duration) {
        self.close();
        // Whoever has ended the backoff wants an attempt that begins after that.
        if self.backoff_ended_at.lock().is_some_and(|at| at.elapsed() < waited) {
            return;
        }
        let mut backoff = self.backoff.lock();
        let count = backoff.map_or(0, |before| before.count + 1);
        *backoff = Some(DialBackoff { until: Instant::now() + length(count), count });
    }

    pub(super) fn end_backoff(&self) {
        *self.backoff.lock() = None;
        *self.backoff_ended_at.lock() = Some(Instant::now());
    }

    /// Lets the connection end with its last request.
    pub(super) fn close(&self) {
        self.newest.lock().take_if(|attempt| !attempt.is_declined());
    }

    /// The same after the server was silent. A new connection stays: its server is more likely busy with the
    /// handshakes of other agents than gone.
    pub(super) fn close_unless_new(&self) {
        self.newest.lock().take_if(|attempt| attempt.began.elapsed() > attempt.handshake_time);
    }
}

impl Attempt {
    fn begin(
        dialer: Dialer,
        address: ServerAddress,
        follows_decline: bool,
        reach: Arc<Mutex<Reach>>,
    ) -> Self {
        if *reach.lock() == Reach::Accepts {
            *reach.lock() = Reach::Stopped;
        }
        let handshake_time = dialer.allowed(HANDSHAKE_TIME);
        let task = tokio::spawn(async move {
            connect(&dialer, &address, &reach)
                .await
                .or_else(|reason| if follows_decline { Ok(None) } else { Err(reason) })
        });
        let outcome = task.map(|ended| ended.unwrap_or_else(|_| Err("the agent is stopping".to_owned())));
        Self { began: Instant::now(), handshake_time, follows_decline, outcome: outcome.boxed().shared() }
    }

    /// `None` while it runs.
    fn result(&self) -> Option<Result<Option<SendRequest<Body>>, String>> {
        self.outcome.clone().now_or_never()
    }

    /// True if requests use HTTP/1.1 for now.
    fn is_declined(&self) -> bool {
        self.result().map_or(self.follows_decline, |result| matches!(result, Ok(None)))
    }

    /// True if the next request needs a new attempt.
    fn is_over(&self) -> bool {
        match self.result() {
            None => false,
            Some(Ok(Some(connection))) => connection.is_closed(),
            Some(Ok(None)) => self.began.elapsed() > DECLINED_TIME,
            Some(Err(_)) => true,
        }
    }
}

async fn connect(
    dialer: &Dialer,
    address: &ServerAddress,
    reach: &Mutex<Reach>,
) -> Result<Option<SendRequest<Body>>, String> {
    let stream = dialer.reach(address).await?;
    *reach.lock() = Reach::Accepts;
    let Some(stream) = dialer.negotiate(address, stream).await? else { return Ok(None) };
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_stream_window_size(AGENT_SHARED_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let handshake = builder.handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(|error| format!("{address}: {error}"))?;
    tokio::spawn(super::connection::drive(connection));
    Ok(Some(sender))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_leave_room_on_the_connection_for_the_agent() {
        let connection = Multiplexed::new();
        let own = ServerRequest::own(Method::GET, "/", "");
        let of_program = ServerRequest { lane: Lane::Programs, ..own.clone() };
        let mut slots: Vec<_> =
            (0..=AGENT_SHARED_REQUESTS_MAX).filter_map(|_| connection.slot_for(&of_program)).collect();
        assert_eq!(slots.len(), AGENT_SHARED_REQUESTS_MAX);
        assert!(connection.slot_for(&own).is_some());
        slots.pop();
        assert!(connection.slot_for(&of_program).is_some());
    }
}
