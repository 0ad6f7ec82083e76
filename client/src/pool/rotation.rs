//! Choice of the server for a long-lived stream.
//!
//! A stream is opened at one server after another until one serves it, and again when that server fails. A
//! round, in which each server is tried once, takes as long as a call may take. As with calls, one attempt
//! gets at most half of the remaining time while there are other servers to try.

use std::{fmt, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep_until};
use tonic::{Streaming, transport::Channel};

use super::{Pool, Traffic, attempt::end_of_read, jittered, longer, server::Server};
use crate::runtime::RuntimeMark;

/// Round in which each server is tried once.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// Time at which the round ends.
    ends: Instant,
    /// Number of servers that were tried.
    tried: usize,
}

/// Stream that a server serves. It counts as a user of its connection.
#[derive(Debug)]
pub(crate) struct OpenStream<T> {
    pub(crate) messages: Streaming<T>,
    /// Address of the server.
    pub(crate) server: Arc<str>,
    _connection: Arc<Channel>,
    runtime: RuntimeMark,
}

impl<T> OpenStream<T> {
    pub(crate) fn new(messages: Streaming<T>, server: Arc<str>, connection: Arc<Channel>) -> Self {
        Self { messages, server, _connection: connection, runtime: RuntimeMark::current() }
    }

    /// Returns true if the connection belongs to another runtime than the caller's, which may be idle or gone.
    /// The stream must be opened again then.
    pub(crate) fn is_foreign(&self) -> bool {
        !self.runtime.is_current()
    }
}

/// Selects the server for each attempt to open one stream.
#[derive(Debug)]
pub(crate) struct ServerRotation {
    pub(super) pool: Pool,
    /// Server of the current attempt, or of the next one.
    pub(super) server: Arc<Server>,
    /// Number of failures since a server last served the stream.
    failures: usize,
    /// Current round; `None` while a server serves the stream.
    round: Option<Round>,
    /// Pause before the next attempt, and its end.
    pause: Option<(Duration, Instant)>,
}

impl ServerRotation {
    /// Starts at the server that answered last.
    pub(crate) fn new(pool: Pool) -> Self {
        let servers = pool.shared.servers.list();
        Self { server: servers.at(servers.preferred()).clone(), failures: 0, round: None, pause: None, pool }
    }

    /// Starts an attempt. Returns a connection to the server, which must be held as long as the stream; its
    /// address; and the time at which the attempt times out.
    pub(crate) fn take(&mut self) -> (Arc<Channel>, Arc<str>, Instant) {
        let end = self.begin();
        (self.server.connection(Traffic::Streams), self.server.label.clone(), end)
    }

    /// Starts an attempt at [`server`](Self::server). Returns the time at which it times out.
    pub(super) fn begin(&mut self) -> Instant {
        let servers = self.pool.shared.servers.list();
        self.server = servers.at(servers.place_of(&self.server).unwrap_or(servers.preferred())).clone();
        let now = Instant::now();
        let under_way = self.round.filter(|round| round.tried < servers.len() && round.ends > now);
        let round = under_way.unwrap_or_else(|| Round { ends: now + self.pool.deadline(), tried: 0 });
        self.round = Some(round);
        end_of_read(round.ends, servers.len() - 1 - round.tried, self.failures < servers.len())
    }

    /// Records that the server serves the stream.
    pub(crate) fn served(&mut self) {
        self.server.answered();
        self.failures = 0;
        self.round = None;
        self.pause = None;
    }

    /// Records that the server failed to serve the stream, or stopped doing so. The next attempt uses the
    /// next server, after [`pause`](Self::pause).
    pub(crate) fn failed(&mut self) {
        self.failed_with(&"a stream has failed");
    }

    pub(super) fn failed_with(&mut self, reason: &dyn fmt::Display) {
        self.pool.shared.failed(&self.server, reason);
        let servers = self.pool.shared.servers.list();
        let next = servers.place_of(&self.server).map_or(servers.preferred(), |at| at + 1);
        self.server = servers.at(next).clone();
        if let Some(round) = &mut self.round {
            round.tried += 1;
        }
        self.failures += 1;
        let pause = longer(self.pause.map(|(pause, _)| pause));
        self.pause = Some((pause, Instant::now() + jittered(pause)));
    }

    /// Returns true if each server has failed since one last served the stream.
    pub(super) fn all_failed(&self) -> bool {
        self.failures >= self.pool.servers()
    }

    /// Returns true if the [`pause`](Self::pause) leaves no time before `until`.
    pub(super) fn pauses_beyond(&self, until: Instant) -> bool {
        self.pause.is_some_and(|(pause, _)| Instant::now() + pause >= until)
    }

    /// Waits before the next attempt. The pause grows with each failure, and doesn't start anew if it is cancelled.
    pub(crate) async fn pause(&self) {
        if let Some((_, end)) = self.pause.filter(|(_, end)| *end > Instant::now()) {
            sleep_until(end).await;
        }
    }
}
