//! Choice of the server for a long-lived stream.
//!
//! A stream is opened at one server after another until one serves it, and again when that server fails. A
//! round, in which each server is tried once, takes as long as a call may take. As with calls, one attempt
//! gets at most half of the remaining time while there are other servers to try.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tonic::{Streaming, transport::Channel};

use super::{Pool, end_of_read, jittered, longer};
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
    pool: Pool,
    /// Index of the server for the next attempt, and its address once the attempt has started.
    index: usize,
    address: Option<Arc<str>>,
    /// Number of failures since a server last served the stream.
    failures: usize,
    /// Current round; `None` while a server serves the stream.
    round: Option<Round>,
    /// Pause before the next attempt.
    pause: Option<Duration>,
}

impl ServerRotation {
    /// Starts at the server that answered last.
    pub(crate) fn new(pool: Pool) -> Self {
        Self { index: pool.preferred(), address: None, failures: 0, round: None, pause: None, pool }
    }

    /// Starts an attempt. Returns a connection to the server, which must be held as long as the stream; its
    /// address; and the time at which the attempt times out.
    pub(crate) fn take(&mut self) -> (Arc<Channel>, Arc<str>, Instant) {
        let (channel, address) = self.pool.server(self.index);
        self.address = Some(address.clone());
        (channel, address, self.end())
    }

    fn end(&mut self) -> Instant {
        let now = Instant::now();
        let servers = self.pool.servers();
        let under_way = self.round.filter(|round| round.tried < servers && round.ends > now);
        let round = under_way.unwrap_or_else(|| Round { ends: now + self.pool.deadline(), tried: 0 });
        self.round = Some(round);
        end_of_read(round.ends, servers - 1 - round.tried)
    }

    /// Records that the server serves the stream.
    pub(crate) fn served(&mut self) {
        if let Some(address) = &self.address {
            self.pool.served(address);
        }
        self.failures = 0;
        self.round = None;
        self.pause = None;
    }

    /// Records that the server failed to serve the stream, or stopped doing so. The next attempt uses the
    /// next server, after [`pause`](Self::pause).
    pub(crate) fn failed(&mut self) {
        if let Some(address) = self.address.take() {
            self.pool.failed(&address);
        }
        if let Some(round) = &mut self.round {
            round.tried += 1;
        }
        self.failures += 1;
        self.index += 1;
        self.pause = Some(longer(self.pause));
    }

    /// Returns true if each server has failed since one last served the stream.
    pub(crate) fn all_failed(&self) -> bool {
        self.failures >= self.pool.servers()
    }

    /// Longest duration of [`pause`](Self::pause).
    pub(crate) fn next_pause(&self) -> Duration {
        self.pause.unwrap_or_default()
    }

    /// Waits before the next attempt. The pause grows with each failure.
    pub(crate) async fn pause(&self) {
        sleep(jittered(self.next_pause())).await;
    }
}
