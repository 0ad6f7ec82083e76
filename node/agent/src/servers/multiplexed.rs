//! The one connection to a server that all requests share: HTTP/2 within TLS.
//!
//! Requests that would endanger the others use HTTP/1.1, each on a connection of its own: large ones, and
//! those of programs that have too many open. So do all requests to a server that doesn't offer HTTP/2.
//!
//! A response that a program doesn't read fills the window of its own stream, and never that of the connection.

use std::sync::{Arc, Weak};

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
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    Dialer, FailureCause, Server, ServerAddress, ServerRequest, SharedUplink, timeout::fair_timeout,
};
use crate::{
    limits::{AGENT_SHARED_REQUEST_BYTES_MAX, AGENT_SHARED_REQUESTS_MAX, AGENT_SHARED_WINDOW_BYTES},
    uplink::{Dial, DialOutcome, Lane, ServerEvent, ServerId, Transport},
};

/// Window of a connection that unread responses can't fill: the most that HTTP/2 allows. The windows of the
/// streams bound the memory.
pub(crate) const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// Result of a dial. `None` if the server has declined.
type DialResult = Result<Option<SendRequest<Body>>, FailureCause>;

/// Multiplexed connection to one server. The uplink decides when it is opened and closed.
pub(super) struct Multiplexed {
    newest: Mutex<Option<Shared<BoxFuture<'static, DialResult>>>>,
    /// Permits for the requests of programs.
    programs: Arc<Semaphore>,
}

/// Reports the steps of a dial.
struct Reporter {
    /// Weak, because the uplink's servers keep the connection open.
    uplink: Weak<SharedUplink>,
    server: ServerId,
    dial: Dial,
}

/// Room for one request on the connection.
pub(super) struct Slot {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Multiplexed {
    pub(super) fn new() -> Self {
        Self { newest: Mutex::default(), programs: Semaphore::new(AGENT_SHARED_REQUESTS_MAX).into() }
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

    /// Returns the connection, or `None` if the request must use HTTP/1.1.
    pub(super) async fn open(&self, uplink: &Arc<SharedUplink>, server: &Server, lane: Lane) -> DialResult {
        let address = &server.address;
        if !address.tls {
            return Ok(None);
        }
        let within = match uplink.change(|uplink, now| uplink.connect(now, server.id, lane)) {
            Transport::Multiplexed(within) => within,
            Transport::Http1 => return Ok(None),
            // In the words of a timeout, so that the log doesn't alternate between two reasons.
            Transport::BackingOff => return Err(format!("{address} doesn't answer").into()),
        };
        // On another thread, the connection may have been given up meanwhile.
        let Some(dialled) = self.newest.lock().clone() else { return Ok(None) };
        fair_timeout(within, dialled).await.unwrap_or_else(|| Err(format!("{address}: no connection").into()))
    }

    /// Returns the connection if it is open.
    pub(super) fn current(&self) -> Option<SendRequest<Body>> {
        let connection = self.newest.lock().clone()?.now_or_never()?.ok()??;
        (!connection.is_closed()).then_some(connection)
    }

    /// Connects in a task, which outlasts the requests that stop waiting for it.
    pub(super) fn dial(&self, uplink: &Arc<SharedUplink>, server: &Server, dial: Dial) {
        let reporter = Reporter { uplink: Arc::downgrade(uplink), server: server.id, dial };
        let dialer = uplink.dialer.clone();
        let address = server.address.clone();
        let task = tokio::spawn(async move {
            let reporter = Arc::new(reporter);
            let dialled = connect(&dialer, &address, reporter.clone()).await;
            match dialled {
                Ok(Some(_)) => {}
                Ok(None) => reporter.report(DialOutcome::Declined),
                Err(_) => reporter.report(DialOutcome::Closed),
            }
            dialled
        });
        let dialled = task.map(|ended| ended.unwrap_or_else(|_| Err("the agent is stopping".into())));
        *self.newest.lock() = Some(dialled.boxed().shared());
    }

    /// Lets the connection end with its last request.
    pub(super) fn close(&self) {
        *self.newest.lock() = None;
    }
}

impl Reporter {
    fn report(&self, outcome: DialOutcome) {
        if let Some(uplink) = self.uplink.upgrade() {
            uplink.report(self.server, ServerEvent::Dialled(self.dial.id, outcome));
        }
    }
}

async fn connect(dialer: &Dialer, address: &ServerAddress, reporter: Arc<Reporter>) -> DialResult {
    let stream = dialer.reach(address, reporter.dial.connect_time).await?;
    reporter.report(DialOutcome::Accepted);
    let Some(stream) = dialer.negotiate(address, stream, reporter.dial.handshake_time).await? else {
        return Ok(None);
    };
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_stream_window_size(AGENT_SHARED_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let handshake = builder.handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(|error| format!("{address}: {error}"))?;
    reporter.report(DialOutcome::Opened);
    tokio::spawn(async move {
        super::connection::drive(connection).await;
        reporter.report(DialOutcome::Closed);
    });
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
