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
//! While there are other servers to try, an attempt gets half of the remaining time. If a request that may be
//! repeated has no response after 3 s, the other servers are asked beside it. So a long deadline keeps no call at a
//! hung server, and a slow call loses no time. A cancelled attempt counts against its server ([`super::silence`]).
//!
//! If a rejection follows an attempt without a response, the call ends as unknown, unless the rejection is
//! the outcome that the cluster remembers under the number ([`Error::after`]).

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::{FusedFuture, FutureExt};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::transport::Channel;

use super::{Pool, Traffic, exchange::Exchange, jittered, longer, servers::List, silence::Waiting};
use crate::{
    error::{Error, Failure, Kind, Result, Retry},
    session::Number,
};

/// Shortest timeout of an attempt that may be repeated, while there are other servers to try.
pub(crate) const READ_ATTEMPT_MIN: Duration = Duration::from_millis(500);
/// Time without a response after which a server may be hung, so that the next one is asked.
const OVERDUE_AFTER: Duration = Duration::from_secs(3);
/// Shortest timeout of a write without a number, while there are other servers to try. It covers an
/// election, because the outcome of such a write is unknown when it times out.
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

    fn is_repeatable(&self) -> bool {
        self.kind == Kind::Read || self.may_repeat()
    }

    /// Time at which an attempt that starts now times out. `others` is the number of servers still to be
    /// tried. An attempt that can't be repeated after a timeout gets a larger share of the remaining time.
    fn end(&self, others: usize) -> Instant {
        end_of_attempt(
            self.until,
            others,
            if self.is_repeatable() { READ_ATTEMPT_MIN } else { WRITE_ATTEMPT_MIN },
        )
    }
}

/// Time at which an attempt that starts now times out, if no other can run beside it: that of a stream or a lock.
/// The first one ends when it is overdue. A retry then gets the half of the deadline that the first one has missed.
pub(super) fn end_of_sole_attempt(
    until: Instant,
    others: usize,
    deadline: Duration,
    is_retry: bool,
) -> Instant {
    let (now, end) = (Instant::now(), end_of_attempt(until, others, READ_ATTEMPT_MIN));
    if others == 0 || deadline / 2 <= OVERDUE_AFTER {
        end
    } else if is_retry {
        until.min(now + deadline / 2)
    } else {
        end.min(now + OVERDUE_AFTER)
    }
}

/// Time at which an attempt that starts now times out. It gets half of the remaining time, and at least `least`,
/// while there are other servers to try.
fn end_of_attempt(until: Instant, others: usize, least: Duration) -> Instant {
    if others == 0 {
        return until;
    }
    let now = Instant::now();
    let left = until.saturating_duration_since(now);
    (now + (left / 2).max(least)).min(until)
}

impl Pool {
    pub(super) async fn attempt_until_answered(
        &self,
        mut attempt: Attempt,
        call: &dyn Exchange,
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
        is_retry: bool,
        call: &dyn Exchange,
    ) -> Result<(), Failure> {
        loop {
            let servers = self.shared.servers.list();
            let (at, now) = (servers.preferred(), Instant::now());
            let after_wait = until.saturating_duration_since(now + wait).min(self.deadline);
            let end =
                end_of_sole_attempt(now + after_wait, servers.len() - 1, self.deadline, is_retry) + wait;
            if self.is_current(&servers, at, end.min(now + OVERDUE_AFTER)).await? {
                let attempt = Attempt { wait, ..Attempt::new(Kind::Repeatable, None, end) };
                return self.send(&servers, at, &attempt, end, call).await;
            }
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
        call: &dyn Exchange,
    ) -> Result<(), Failure> {
        let leader = servers.leader().filter(|_| attempt.kind == Kind::Write);
        let mut first = leader.unwrap_or_else(|| servers.preferred());
        let mut tried = 0;
        let mut reported: Option<Failure> = None;
        loop {
            let at = (first + tried) % servers.len();
            tried += 1;
            let others = servers.len() - tried;
            let end = attempt.end(others);
            // A lookup goes on while the other servers are tried.
            let lookup_end = if others == 0 { end } else { end.min(Instant::now() + OVERDUE_AFTER) };
            let failure = match self.is_current(servers, at, lookup_end).await {
                Ok(true) => match self.send_with_backup(servers, at, others, attempt, call).await {
                    Ok(()) => return Ok(()),
                    Err(failure) => failure,
                },
                Ok(false) => {
                    let after = self.list();
                    (first, tried) = (after.place_of(servers.at(at)).unwrap_or(after.preferred()), 0);
                    *servers = after;
                    continue;
                }
                Err(failure) => failure,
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

    /// [`Servers::is_current`](super::Servers::is_current) for the server at this index.
    async fn is_current(&self, servers: &List, at: usize, end: Instant) -> Result<bool, Failure> {
        let server = servers.at(at);
        let waiting = Waiting::new(&self.shared, server, Instant::now());
        let is_current = self.shared.servers.is_current(server, end).await;
        waiting.end();
        is_current.inspect_err(|failure| self.shared.failed(server, &failure.error))
    }

    /// Sends the request to the server at this index. While that is overdue, the `others` after it are asked too, one
    /// at a time. Only their success counts, because an error of theirs must not end a call that is just slow.
    async fn send_with_backup(
        &self,
        servers: &List,
        at: usize,
        others: usize,
        attempt: &mut Attempt,
        call: &dyn Exchange,
    ) -> Result<(), Failure> {
        let end = attempt.end(others);
        if others == 0 || !attempt.is_repeatable() || end <= Instant::now() + OVERDUE_AFTER {
            return self.send(servers, at, attempt, end, call).await;
        }
        let overdue = Instant::now() + OVERDUE_AFTER;
        let backup_may_be_applied = AtomicBool::new(false);
        let backup = async {
            sleep_until(overdue).await;
            for step in 1..=others {
                let end = if step == others { end } else { end.min(Instant::now() + OVERDUE_AFTER) };
                let Ok(_) = self.is_current(servers, at + step, end).await else { continue };
                let current = self.list();
                let Some(other) = current.place_of(servers.at(at + step)) else { continue };
                let before = backup_may_be_applied.swap(true, Ordering::Relaxed);
                match self.send(&current, other, attempt, end, call).await {
                    Ok(()) => return true,
                    Err(failure) => {
                        backup_may_be_applied
                            .store(before || !failure.error.is_not_applied(), Ordering::Relaxed);
                    }
                }
            }
            false
        };
        let ended = {
            let mut backup = pin!(backup.fuse());
            let ended = tokio::select! {
                biased;
                ended = self.send(servers, at, attempt, end, call) => ended,
                true = &mut backup => Ok(()),
            };
            // If the second request was applied first, only its response may have the results.
            let awaits_backup = ended.as_ref().is_err_and(|failure| failure.retry == Retry::IfNumbered)
                && Instant::now() >= overdue
                && !backup.is_terminated();
            if awaits_backup && timeout_at(end, backup).await == Ok(true) { Ok(()) } else { ended }
        };
        if backup_may_be_applied.into_inner() && attempt.kind != Kind::Read {
            attempt.doubt = Some(Failure::silence(attempt.kind, &servers.at(at).label).error);
        }
        ended
    }

    /// Sends the request to the server at this index, and records whether it serves.
    async fn send(
        &self,
        servers: &List,
        at: usize,
        attempt: &Attempt,
        end: Instant,
        call: &dyn Exchange,
    ) -> Result<(), Failure> {
        let (shared, server) = (&*self.shared, servers.at(at));
        let mut request = self.request((), end).await;
        let now = Instant::now();
        request.set_timeout(end.saturating_duration_since(now));
        if let Some(number) = &attempt.number {
            request.metadata_mut().insert(REQUEST, number.metadata());
        }
        let connection = server.connection(call.traffic());
        let (channel, mut connection) = (Channel::clone(&connection), Some(connection));
        if let Some(connection) = connection.take_if(|_| call.traffic() == Traffic::Transfers) {
            // A download goes on using the connection.
            request.extensions_mut().insert(connection);
        }
        let due = now + attempt.wait;
        let waiting = Waiting::new(shared, server, due);
        let mut sent = call.send(channel, request);
        let overdue = due + OVERDUE_AFTER;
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
