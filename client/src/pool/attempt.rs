//! Retry policy of calls.
//!
//! A call starts at the server that answered last. The outcome of each attempt decides the next step:
//!
//! | outcome of the attempt | read | write | numbered or repeatable write |
//! |---|---|---|---|
//! | response, or rejection by the cluster | ends | ends | ends |
//! | not sent, no leader, or server overloaded or stopping | retried | retried | retried |
//! | sent, but no response | retried | ends as unknown | retried, with the same number |
//!
//! A retry goes to the next server. After each server was tried once, a pause follows and the next round
//! starts, until the deadline. The deadline also covers the session and the number that a write needs first.
//!
//! If a rejection follows an attempt without a response, the call ends as unknown, unless the rejection is
//! the outcome that the cluster remembers under the number ([`Error::after`]).

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;

use super::{Pool, Traffic, exchange::Exchange, jittered, longer, servers::List, silence::Waiting};
use crate::{
    error::{Error, Failure, Kind, Result, Retry},
    session::Number,
};

/// Shortest timeout of an attempt that may be repeated, while there are other servers to try.
pub(crate) const READ_ATTEMPT_MIN: Duration = Duration::from_millis(500);
/// Longest timeout of such an attempt in the first round, so that a long deadline doesn't keep a call at a hung
/// server. A call that needs more time gets it at the last server, or in the next round.
const FIRST_ATTEMPT_MAX: Duration = Duration::from_secs(3);
/// Shortest timeout of a write without a number, while there are other servers to try. It covers several
/// elections in a row, because the outcome of such a write is unknown when it times out.
const WRITE_ATTEMPT_MIN: Duration = Duration::from_secs(2);
/// Metadata key of a request: its number in a request session.
const REQUEST: &str = "spine-request";

/// State that the attempts of a call share.
pub(super) struct Attempt {
    kind: Kind,
    number: Option<Number>,
    /// Error of an attempt that may have taken effect. Once it is set, only a response can show that the
    /// write was not applied.
    doubt: Option<Error>,
    until: Instant,
    /// Time for which the server may hold the request.
    wait: Duration,
    /// Pause before the current round; `None` in the first.
    pause: Option<Duration>,
}

impl Attempt {
    pub(super) fn new(kind: Kind, number: Option<Number>, until: Instant) -> Self {
        Self { kind, number, doubt: None, until, wait: Duration::ZERO, pause: None }
    }

    /// Returns true if the request may be sent again after an attempt that may have taken effect.
    fn may_repeat(&self) -> bool {
        self.number.is_some() || self.kind == Kind::Repeatable
    }

    /// Time at which an attempt that starts now times out. `others` is the number of servers still to be
    /// tried. An attempt that can't be repeated after a timeout gets a larger share of the remaining time.
    fn end(&self, others: usize) -> Instant {
        if self.kind == Kind::Read || self.may_repeat() {
            end_of_read(self.until, others, self.pause.is_none())
        } else {
            end_of_attempt(self.until, others, WRITE_ATTEMPT_MIN, Duration::MAX)
        }
    }
}

/// Time at which an attempt of a read that starts now times out. `others` is the number of servers still to
/// be tried.
pub(super) fn end_of_read(until: Instant, others: usize, is_first_round: bool) -> Instant {
    let most = if is_first_round { FIRST_ATTEMPT_MAX } else { Duration::MAX };
    end_of_attempt(until, others, READ_ATTEMPT_MIN, most)
}

/// Time at which an attempt that starts now times out. It gets half of the remaining time, from `least` to `most`,
/// while there are other servers to try.
fn end_of_attempt(until: Instant, others: usize, least: Duration, most: Duration) -> Instant {
    if others == 0 {
        return until;
    }
    let now = Instant::now();
    let left = until.saturating_duration_since(now);
    (now + (left / 2).clamp(least, most)).min(until)
}

impl Pool {
    pub(super) async fn attempt_until_answered(
        &self,
        mut attempt: Attempt,
        call: &mut dyn Exchange,
    ) -> Result<()> {
        let until = attempt.until;
        loop {
            let mut servers = self.list();
            let Err(failure) = self.round(&mut servers, &mut attempt, call).await else {
                return Ok(());
            };
            match failure.retry {
                Retry::Never => return Err(failure.error.after(attempt.doubt)),
                Retry::IfNumbered if !attempt.may_repeat() => return Err(failure.error),
                Retry::Safe | Retry::IfNumbered => {}
                Retry::InNewSession => {
                    let (Some(sessions), Some(number), None) =
                        (&self.shared.sessions, attempt.number.take(), &attempt.doubt)
                    else {
                        // The outcome of an earlier attempt was lost together with the session.
                        return Err(attempt.doubt.unwrap_or(failure.error));
                    };
                    sessions.gone(&number);
                    attempt.number = sessions.number(until, self.open_session(until)).await?;
                }
            }
            let give_up = !self.waits()
                && matches!(failure.error, Error::Unreachable(_))
                && (attempt.pause.is_some() || !self.shared.servers.have_moved(&servers, until).await);
            let pause = *attempt.pause.insert(longer(attempt.pause));
            if give_up || Instant::now() + pause >= until {
                return Err(self.in_context(attempt.doubt.unwrap_or(failure.error)));
            }
            self.shared.log.retry(&failure.error);
            sleep(jittered(pause)).await;
        }
    }

    /// Makes one attempt of a repeatable write that the server may hold for `wait`.
    pub(super) async fn attempt_once(
        &self,
        wait: Duration,
        until: Instant,
        call: &mut dyn Exchange,
    ) -> Result<(), Failure> {
        loop {
            let servers = self.shared.servers.list();
            let (at, now) = (servers.preferred(), Instant::now());
            let after_wait = until.saturating_duration_since(now + wait).min(self.deadline);
            let end = end_of_read(now + after_wait, servers.len() - 1, false) + wait;
            if !servers.at(at).awaits_lookup() {
                let attempt = Attempt { wait, ..Attempt::new(Kind::Repeatable, None, end) };
                return self.send(&servers, at, &attempt, end, call).await;
            }
            self.resolve(&servers, at, end.min(now + FIRST_ATTEMPT_MAX)).await?;
        }
    }

    fn list(&self) -> Arc<List> {
        let servers = &self.shared.servers;
        if self.is_for_host { servers.list_for_host() } else { servers.list() }
    }

    /// Tries each server once. A write without a number stops at the first attempt that may have taken
    /// effect. After the lookup of a name, the round begins anew with its servers.
    async fn round(
        &self,
        servers: &mut Arc<List>,
        attempt: &mut Attempt,
        call: &mut dyn Exchange,
    ) -> Result<(), Failure> {
        let leader = servers.leader().filter(|_| attempt.kind == Kind::Write);
        let mut first = leader.unwrap_or_else(|| servers.preferred());
        let mut tried = 0;
        let mut reported: Option<Failure> = None;
        loop {
            let at = (first + tried) % servers.len();
            tried += 1;
            let end = attempt.end(servers.len() - tried);
            let failure = if !servers.at(at).awaits_lookup() {
                let Err(failure) = self.send(servers, at, attempt, end, call).await else { return Ok(()) };
                failure
            } else if let Err(failure) = self.resolve(servers, at, end).await {
                failure
            } else {
                let after = self.list();
                (first, tried) = (after.place_of(servers.at(at)).unwrap_or(after.preferred()), 0);
                *servers = after;
                continue;
            };
            let goes_on = match failure.retry {
                Retry::Safe => true,
                Retry::IfNumbered => {
                    attempt.doubt = Some(failure.error.clone());
                    attempt.may_repeat()
                }
                Retry::Never | Retry::InNewSession => false,
            };
            let is_last = !goes_on || tried == servers.len() || Instant::now() >= attempt.until;
            if !is_last {
                self.shared.log.retry(&failure.error);
            }
            let failure =
                reported.filter(|before| goes_on && before.says_more_than(&failure)).unwrap_or(failure);
            if is_last {
                return Err(failure);
            }
            reported = Some(failure);
        }
    }

    /// Looks up the name at this index.
    async fn resolve(&self, servers: &List, at: usize, end: Instant) -> Result<(), Failure> {
        let server = servers.at(at);
        let waiting = Waiting::new(&self.shared, server, Instant::now());
        let resolved = self.shared.servers.resolve(&server.name, end).await;
        waiting.end();
        resolved.inspect_err(|failure| self.shared.failed(server, &failure.error))
    }

    /// Sends the request to the server at this index, and records whether it serves.
    async fn send(
        &self,
        servers: &List,
        at: usize,
        attempt: &Attempt,
        end: Instant,
        call: &mut dyn Exchange,
    ) -> Result<(), Failure> {
        let (shared, server) = (&*self.shared, servers.at(at));
        shared.servers.used(server);
        let mut request = shared.request((), end).await;
        let now = Instant::now();
        request.set_timeout(end.saturating_duration_since(now));
        if let Some(number) = &attempt.number {
            request.metadata_mut().insert(REQUEST, number.metadata());
        }
        let connection = server.connection(call.traffic());
        if call.traffic() == Traffic::Transfers {
            // A download goes on using the connection.
            request.extensions_mut().insert(connection.clone());
        }
        let due = now + attempt.wait;
        let waiting = Waiting::new(shared, server, due);
        let mut sent = call.send(Channel::clone(&connection), request);
        let overdue = due + FIRST_ATTEMPT_MAX;
        let mut answer = timeout_at(end.min(overdue), &mut sent).await;
        if answer.is_err() && overdue < end {
            // This call has to wait on, but new ones needn't join it.
            waiting.count();
            answer = timeout_at(end, &mut sent).await;
        }
        waiting.end();
        drop((sent, connection));
        let failure = match answer {
            Ok(Ok(metadata)) => {
                shared.servers.recognize_agent(server, &metadata);
                servers.answered(at, attempt.kind, shared.prefer_leader, &metadata);
                return Ok(());
            }
            Ok(Err(status)) => {
                shared.servers.recognize_agent(server, status.metadata());
                server.failure(&status, attempt.kind, end).await
            }
            Err(_) => Failure::silence(attempt.kind, &server.label),
        };
        match failure.retry {
            // Also if this call ends here: otherwise a client that only writes would stay with a hung server.
            Retry::Safe | Retry::IfNumbered => shared.failed(server, &failure.error),
            Retry::Never | Retry::InNewSession => server.silence().answered(Instant::now()),
        }
        Err(failure)
    }
}
