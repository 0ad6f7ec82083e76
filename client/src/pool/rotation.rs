//! Choice of the server for a long-lived stream.
//!
//! A stream is opened at one server after another until one serves it, and again when that server fails. A
//! round, in which each server is tried once, takes as long as a call may take. As with calls, one attempt
//! gets at most half of the remaining time while there are other servers to try. The first one gets 3 s at most, and
//! the next ones then get half of the deadline. An attempt runs in a task, so it goes on if its caller is cancelled.

use std::{fmt, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep_until};

use super::{Pool, attempt::end_of_sole_attempt, jittered, longer, server::Server};

/// Round in which each server is tried once.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// Time at which the round ends.
    ends: Instant,
    /// Number of servers that were tried.
    tried: usize,
}

/// Selects the server for each attempt to open one stream.
#[derive(Debug)]
pub(super) struct ServerRotation {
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
    pub(super) fn new(pool: Pool) -> Self {
        let servers = pool.shared.servers.list();
        Self { server: servers.at(servers.preferred()).clone(), failures: 0, round: None, pause: None, pool }
    }

    /// Starts an attempt at [`server`](Self::server). Returns the time at which it times out.
    pub(super) fn begin(&mut self) -> Instant {
        let servers = self.pool.shared.servers.list();
        self.server = servers.at(servers.place_of(&self.server).unwrap_or(servers.preferred())).clone();
        let now = Instant::now();
        let under_way = self.round.filter(|round| round.tried < servers.len() && round.ends > now);
        let round = under_way.unwrap_or_else(|| Round { ends: now + self.pool.deadline(), tried: 0 });
        self.round = Some(round);
        end_of_sole_attempt(
            round.ends,
            servers.len() - 1 - round.tried,
            self.pool.deadline(),
            self.failures > 0,
        )
    }

    /// Records that the server serves the stream.
    pub(super) fn served(&mut self) {
        self.server.answered();
        self.reset();
    }

    /// Forgets the failures.
    pub(super) fn reset(&mut self) {
        self.failures = 0;
        self.round = None;
        self.pause = None;
    }

    /// Records that the server failed to serve the stream, or stopped doing so. The next attempt uses the
    /// next server, after [`pause`](Self::pause).
    pub(super) fn failed(&mut self, reason: &dyn fmt::Display) {
        self.pool.shared.failed(&self.server, reason);
        self.advance();
        if let Some(round) = &mut self.round {
            round.tried += 1;
        }
        self.failures += 1;
        self.pause_for(longer(self.pause.map(|(pause, _)| pause)));
    }

    /// Makes the next attempt use the next server.
    pub(super) fn advance(&mut self) {
        let servers = self.pool.shared.servers.list();
        let next = servers.place_of(&self.server).map_or(servers.preferred(), |at| at + 1);
        self.server = servers.at(next).clone();
    }

    /// Sets the [`pause`](Self::pause) before the next attempt.
    pub(super) fn pause_for(&mut self, pause: Duration) {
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
    pub(super) async fn pause(&self) {
        if let Some((_, end)) = self.pause.filter(|(_, end)| *end > Instant::now()) {
            sleep_until(end).await;
        }
    }
}
