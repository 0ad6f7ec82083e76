//! Chooses the server for a request, and the next one after a failure.

use std::time::Duration;

use tokio::time::Instant;

use super::{Health, Load, ServerId, Uplink, timers::QUICK_FAILURE};

/// Sender of a request. The agent has streams and connections of its own, which programs can't use up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Agent,
    /// Requests of the agent for which nobody waits, and which it repeats. They [pause](super::pause) after the loss of
    /// a server.
    Background,
    Programs,
    /// Reads of programs whose response may be long. They stay off the multiplexed connection, because a server
    /// closes a connection on which too much is unread.
    LongReads,
}

/// Request to one server that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) server: ServerId,
    pub(crate) lane: Lane,
    pub(crate) took: Duration,
    pub(crate) outcome: AttemptOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    Answered,
    /// The server has refused it for too much work.
    Busy,
    NoLeader,
    /// It was sent, and its time is over.
    Late,
    /// It got no connection, or that has broken, or the server was given up.
    Failed,
}

impl Uplink {
    /// Server for the next attempt of a request. `None` if it should end with the outcome that it has.
    pub(crate) fn route(&self, now: Instant, tried: &[Attempt]) -> Option<ServerId> {
        let untried = self.servers.iter().filter(|server| tried.iter().all(|it| it.server != server.id));
        let next = untried.min_by_key(|server| server.rank())?;
        let Some(last) = tried.last() else { return Some(next.id) };
        // A server that is still the best one is only busy. Another would be as busy, and need a handshake.
        let stays = self.may_stay(now, last) && self.best() == Some(last.server);
        let is_leaderless = last.outcome == AttemptOutcome::NoLeader && self.best_health() > Health::Untried;
        // A client waits for one silent server only.
        let would_wait_again = last.took > QUICK_FAILURE && next.health == Health::Silent;
        (!stays && !is_leaderless && !would_wait_again).then_some(next.id)
    }

    /// True if a request that is late by so much should go on waiting. A repetition would be as late, and add to the
    /// load. A silent server is left anyway once another one is ready.
    pub(crate) fn may_wait_longer(&self, now: Instant, id: ServerId, lane: Lane, late: Duration) -> bool {
        let is_kept = self.position(id).is_some_and(|at| self.servers[at].stream.is_overdue());
        lane == Lane::Background && late < self.lease.duration && (is_kept || self.load.at(now) == Load::Busy)
    }

    pub(super) fn record_attempt(&mut self, now: Instant, at: usize, attempt: Attempt) {
        match attempt.outcome {
            AttemptOutcome::Answered | AttemptOutcome::Busy => {
                self.servers[at].ping.is_wanted |= self.best_health() == Health::Silent;
                // A program may exceed limits of its own.
                if attempt.outcome == AttemptOutcome::Busy
                    && matches!(attempt.lane, Lane::Agent | Lane::Background)
                {
                    self.load.record_busy(now);
                }
            }
            AttemptOutcome::NoLeader => {
                self.load.record_sign(now);
                self.servers[at].ping.is_wanted = true;
                // A server that is cut off from the others finds no leader, while they may have one. But a busy one
                // says the same.
                if !self.may_stay(now, &attempt) {
                    self.set_failed(now, at, Health::NotReady);
                }
            }
            // No ping has followed it, and it has waited as long as one would. A renewal that went there again would
            // leave the lease no time for another server.
            AttemptOutcome::Late
                if attempt.lane == Lane::Background && self.load.at(now) == Load::Expected =>
            {
                self.call_silent(now, at, attempt.took);
            }
            AttemptOutcome::Late | AttemptOutcome::Failed => {
                let server = &mut self.servers[at];
                server.ping.is_wanted |= !server.stream.is_open();
                // Any other request would end the pause at once.
                if server.health != Health::Silent && attempt.lane == Lane::Background {
                    self.begin_pause(now, at);
                }
            }
        }
    }

    /// True if this failure alone is no reason to leave the server.
    fn may_stay(&self, now: Instant, attempt: &Attempt) -> bool {
        let heard_at = self.position(attempt.server).and_then(|at| self.servers[at].heard_at);
        let is_alive =
            self.load.at(now) == Load::Busy || heard_at.is_some_and(|heard| now - heard < attempt.took);
        self.load.is_large_fleet
            && match attempt.lane {
                Lane::Agent => false,
                Lane::Background => true,
                Lane::Programs | Lane::LongReads => attempt.outcome == AttemptOutcome::Late && is_alive,
            }
    }
}
