//! Health of servers, from their pings and beats, and what happens to one that is silent.
//!
//! A small fleet leaves a silent server at once. A large one could make an overload worse that way: a busy server looks
//! like a hung one, the others are as busy, and a handshake costs them as much as several renewals. So there the agent
//! keeps the one connection that it has until another server is ready, and dials the others less and less often.
//!
//! That would cost the lease after a failure of the network. So the connection is given up if the other servers'
//! machines accept no connections.

use std::time::Duration;

use spine_registry::pace::{BEAT_INTERVAL, SLOW_BEAT_INTERVAL};
use tokio::time::Instant;

use super::{
    Action, Health, Load, ServerState, Uplink,
    connection::Reach,
    timers::{BEAT_DELAY_MAX, DIAL_BACKOFF, DIAL_BACKOFF_MAX, LATE, QUICK_FAILURE, SILENCE_MAX},
};

/// Pings of one server. At most one is open.
#[derive(Debug, Default)]
pub(super) struct Ping {
    /// Start of the last one.
    pub(super) began: Option<Instant>,
    pub(super) is_open: bool,
    /// True if something has made the server's health uncertain since then.
    pub(super) is_wanted: bool,
}

/// Stream on which a server sends beats.
#[derive(Debug)]
pub(super) enum Stream {
    Closed,
    /// The server has answered a ping. So one that refuses the stream is asked for it no more often than it is pinged.
    Wanted,
    Open(Beats),
}

#[derive(Debug)]
pub(super) struct Beats {
    /// Time of the last one, or of the stream's start.
    last: Instant,
    /// Interval that it has announced.
    interval: Duration,
    /// Time by which the next message must arrive.
    deadline: Instant,
    /// True if the deadline was moved because this process had stalled.
    is_extended: bool,
    /// True if the server is called silent because of this stream.
    is_overdue: bool,
}

/// Failure of a server to answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    since: Instant,
    /// Time for which the agent has last waited in vain.
    waited: Duration,
}

impl Ping {
    pub(super) fn begin(&mut self, now: Instant) {
        *self = Self { began: Some(now), is_open: true, is_wanted: false };
    }

    /// Returns the time that it has taken.
    fn end(&mut self, now: Instant) -> Duration {
        self.is_open = false;
        self.began.map_or(Duration::ZERO, |began| now - began)
    }
}

impl Stream {
    fn beats(&self) -> Option<&Beats> {
        match self {
            Self::Open(beats) => Some(beats),
            Self::Closed | Self::Wanted => None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.beats().is_some()
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.beats().is_some_and(|beats| beats.is_overdue)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(self.beats()?.deadline)
    }

    pub(super) fn interval(&self) -> Option<Duration> {
        Some(self.beats()?.interval)
    }
}

impl Uplink {
    /// Longest interval of beats that this host accepts: it must notice a hung server within a quarter of its lease.
    pub(crate) fn beat_max(&self) -> Duration {
        let is_lease_long = SLOW_BEAT_INTERVAL + BEAT_DELAY_MAX <= self.lease.duration / 4;
        if is_lease_long { SLOW_BEAT_INTERVAL } else { BEAT_INTERVAL }
    }

    pub(super) fn record_ping_answer(&mut self, now: Instant, at: usize, is_ready: bool) {
        let took = self.servers[at].ping.end(now);
        if self.servers[at].silence.is_some() && !self.load.is_large_fleet {
            // This ping may have waited for the network's return. The next one measures the server.
            self.servers[at].ping.is_wanted |= self.load.needs_measurement();
        } else {
            self.load.record_round_trip(now, took);
        }
        self.end_silence(now, at);
        if is_ready {
            if !self.servers[at].stream.is_open() {
                self.servers[at].stream = Stream::Wanted;
            }
            return self.set_ready(now, at);
        }
        self.set_failed(now, at, Health::NotReady);
        self.close_stream(at);
        // Its blocking queries would miss what the others see.
        if self.best_health() == Health::Ready && self.pause.ends_at().is_none() {
            self.abandon(now, at);
            self.release(at);
        }
    }

    pub(super) fn record_ping_failure(&mut self, now: Instant, at: usize) {
        let waited = self.servers[at].ping.end(now);
        self.call_silent(now, at, waited);
    }

    pub(super) fn open_stream(&mut self, now: Instant, at: usize) {
        let server = &mut self.servers[at];
        server.stream = Stream::Open(Beats {
            last: now,
            interval: BEAT_INTERVAL,
            deadline: now + BEAT_INTERVAL + self.load.allowed(now, BEAT_DELAY_MAX),
            is_extended: false,
            is_overdue: false,
        });
        self.actions.push_back(Action::OpenStream(server.id));
    }

    pub(super) fn close_stream(&mut self, at: usize) {
        let server = &mut self.servers[at];
        if std::mem::replace(&mut server.stream, Stream::Closed).is_open() {
            self.actions.push_back(Action::CloseStream(server.id));
        }
    }

    pub(super) fn record_beat(&mut self, now: Instant, at: usize, interval: Duration, has_leader: bool) {
        let Stream::Open(beats) = &mut self.servers[at].stream else { return };
        self.load.record_lateness(now, (now - beats.last).saturating_sub(beats.interval));
        beats.last = now;
        beats.interval = interval;
        // The hosts of the lost leader are about to reconnect.
        if !has_leader {
            self.load.record_sign(now);
        }
        self.record_message(now, at);
    }

    /// A message ends a silence for which the stream was the reason. After an unanswered ping it proves nothing: the
    /// network may work in one direction only.
    pub(super) fn record_message(&mut self, now: Instant, at: usize) {
        if self.servers[at].stream.is_overdue() && self.servers[at].health == Health::Silent {
            self.end_silence(now, at);
            self.load.record_busy(now);
            self.servers[at].ping.is_wanted = false;
            self.set_ready(now, at);
            self.pause.end();
        }
        let server = &mut self.servers[at];
        let Stream::Open(beats) = &mut server.stream else { return };
        server.heard_at = Some(now);
        beats.deadline = now + beats.interval + self.load.allowed(now, BEAT_DELAY_MAX);
        beats.is_extended = false;
        beats.is_overdue = false;
    }

    /// The stream stays open in a large fleet: a slow server would have to open it again.
    pub(super) fn record_missing_beat(&mut self, now: Instant, at: usize) {
        let Stream::Open(beats) = &mut self.servers[at].stream else { return };
        let waited = self.load.allowed(now, BEAT_DELAY_MAX);
        // After a stall of this process, the beat may be in the socket.
        let stall = now - beats.deadline;
        beats.is_extended = !beats.is_extended && !stall.is_zero();
        if beats.is_extended {
            beats.deadline = now + stall.min(beats.interval + waited);
        } else {
            beats.deadline = now + beats.interval + waited;
            beats.is_overdue = true;
            self.call_silent(now, at, waited);
        }
    }

    fn end_silence(&mut self, now: Instant, at: usize) {
        let server = &mut self.servers[at];
        if let Stream::Open(beats) = &mut server.stream {
            beats.is_overdue = false;
        }
        server.connection.end_backoff(now);
        // A server that answers after a timeout may have been slow. Only a large fleet could make that worse.
        if let Some(silence) = server.silence.take().filter(|_| self.load.is_large_fleet) {
            self.load.record_delay(now, silence.waited);
        }
    }

    fn set_ready(&mut self, now: Instant, at: usize) {
        let server = &mut self.servers[at];
        let has_returned = server.has_failed() && self.pause.follows_loss_of(server.id);
        server.health = Health::Ready;
        if has_returned {
            self.pause.end();
            self.servers.iter_mut().for_each(|server| server.ping.is_wanted = false);
        }
        for other in 0..self.servers.len() {
            let ServerState { health, connection, ping, stream, open_requests, .. } = &self.servers[other];
            let is_kept = self.load.is_large_fleet && *health == Health::Silent && connection.is_open();
            // A connection with nothing but a ping on it is that of a retry, which may find the server back.
            if is_kept && (!ping.is_open || stream.is_open() || *open_requests > 0) {
                self.abandon(now, other);
                self.release(other);
            }
        }
    }

    /// The loss of the server in use begins the pause.
    pub(super) fn set_failed(&mut self, now: Instant, at: usize, health: Health) {
        if self.is_ready_and_best(at) {
            self.begin_pause(now, at);
        }
        self.servers[at].health = health;
    }

    pub(super) fn begin_pause(&mut self, now: Instant, at: usize) {
        self.pause.begin(now, self.servers[at].id, self.lease.urgent_at());
    }

    fn is_ready_and_best(&self, at: usize) -> bool {
        self.servers.iter().position(|server| server.health == Health::Ready) == Some(at)
    }

    /// Gives up a server for which the agent has `waited` in vain.
    pub(super) fn call_silent(&mut self, now: Instant, at: usize, waited: Duration) {
        let server = &self.servers[at];
        let is_refused = waited <= QUICK_FAILURE;
        // It has sent beats until now, so its process has died, and its other hosts will reconnect. An idle server
        // that refuses may only be cut off.
        let has_beaten = server.heard_at.is_some_and(|heard| now - heard < SLOW_BEAT_INTERVAL + LATE);
        if server.health == Health::Ready && is_refused && has_beaten {
            self.load.record_sign(now);
        }
        // After a timeout the others may be cut off too, and programs can't wait for each in turn. But servers that
        // are slow must be spared the handshakes.
        if self.is_ready_and_best(at) && !is_refused && !self.load.has_longer_timeouts(now) {
            for (position, other) in self.servers.iter_mut().enumerate() {
                other.ping.is_wanted |= position == at || !other.stream.is_open();
            }
        }
        let since = self.servers[at].silence.map_or(now, |silence| silence.since);
        self.servers[at].silence = Some(Silence { since, waited });
        self.set_failed(now, at, Health::Silent);
        if self.load.is_large_fleet {
            self.leave_unless_best_connection(now, at, Silence { since, waited });
        } else {
            self.abandon(now, at);
        }
        if self.best_health() == Health::Silent {
            self.record_outage(now, waited);
        }
    }

    /// One silent server may be dead. If all are silent, no haste finds a better one.
    fn record_outage(&mut self, now: Instant, waited: Duration) {
        self.load.record_outage(now, waited);
        // Servers whose machines accept connections may be too busy to give a new sign of load. An open connection was
        // accepted long ago, perhaps before a cut.
        let accepts =
            |server: &ServerState| server.connection.reach == Reach::Accepts && !server.connection.is_open();
        if self.load.at(now) != Load::Normal && self.servers.iter().any(accepts) {
            self.load.record_sign(now);
        }
        self.actions.push_back(Action::ReportOutage(self.load.at(now)));
    }

    /// If the connection to a silent server is the best that the host has, it stays, with the beats and the background
    /// requests on it. Among those to silent servers, the oldest is the best.
    fn leave_unless_best_connection(&mut self, now: Instant, at: usize, silence: Silence) {
        let id = self.servers[at].id;
        let own = self.servers[at].connection.open_since();
        let connected = || self.servers.iter().filter(|other| other.id != id && other.connection.is_open());
        let has_ready = connected().any(|other| other.health == Health::Ready);
        let has_older = connected().any(|other| own.is_none() || other.connection.open_since() <= own);
        let has_other = connected().next().is_some();
        if !has_ready && !has_older && self.servers.len() > 1 && now - silence.since < SILENCE_MAX {
            self.actions.extend([Action::EndRequests(id), Action::CloseIdle(id)]);
            self.actions.extend(own.is_none().then_some(Action::EndBackgroundRequests(id)));
            return;
        }
        self.abandon(now, at);
        if has_ready && own.is_some() {
            self.release(at);
        }
        if has_other {
            self.review_kept_connections(now, at, silence.waited);
        }
    }

    /// Decides by the failure of a further server whether the connections to silent ones are still worth keeping.
    fn review_kept_connections(&mut self, now: Instant, failed: usize, waited: Duration) {
        let is_kept = |at: &usize| {
            *at != failed
                && self.servers[*at].health == Health::Silent
                && self.servers[*at].connection.is_open()
        };
        let kept: Vec<usize> = (0..self.servers.len()).filter(is_kept).collect();
        match self.servers[failed].connection.take_reach() {
            // A quick failure is no sign of load.
            Reach::Accepts if waited <= QUICK_FAILURE => {}
            Reach::Accepts => {
                if !kept.is_empty() {
                    self.load.record_sign(now);
                }
                if self.load.at(now) != Load::Normal {
                    self.release(failed);
                    let backoffs = self.servers[failed].connection.backoffs();
                    let length = self.staggered_backoff(DIAL_BACKOFF, backoffs, DIAL_BACKOFF_MAX);
                    self.servers[failed].connection.back_off(now, waited, length);
                }
            }
            Reach::Unreachable if self.load.at(now) != Load::Normal => {}
            // The network may have failed. A new connection finds its return sooner than the retransmissions of an old
            // one.
            Reach::AcceptedEarlier | Reach::Unreachable => {
                for at in kept {
                    self.abandon(now, at);
                }
            }
        }
    }

    /// Ends everything that waits for a server. Its connections may lead nowhere. A new one stays: its server is more
    /// likely busy with the handshakes of other agents than gone.
    pub(super) fn abandon(&mut self, now: Instant, at: usize) {
        self.close_stream(at);
        let server = &mut self.servers[at];
        let id = server.id;
        self.actions.extend([
            Action::EndRequests(id),
            Action::EndBackgroundRequests(id),
            Action::CloseIdle(id),
        ]);
        self.actions.extend(server.connection.close_unless_new(now).then_some(Action::Disconnect(id)));
    }

    /// Closes the connections to a server that isn't in use.
    pub(super) fn release(&mut self, at: usize) {
        self.close_stream(at);
        let server = &mut self.servers[at];
        server.unused_from = None;
        self.actions.push_back(Action::CloseIdle(server.id));
        self.actions.extend(server.connection.close().then_some(Action::Disconnect(server.id)));
    }
}
