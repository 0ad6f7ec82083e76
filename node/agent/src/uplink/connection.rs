//! State of the multiplexed connection to a server. It is dialled when a request needs it.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    Action, Lane, ServerId, Uplink,
    timers::{CONNECT_TIME, DECLINED_TIME, HANDSHAKE_TIME},
};

#[derive(Debug, Default)]
pub(super) struct Connection {
    /// `None` while there is no connection, and no attempt to get one.
    newest: Option<NewestDial>,
    dials: u64,
    pub(super) reach: Reach,
    backoff: Option<Backoff>,
    backoff_ended_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct NewestDial {
    dial: Dial,
    began: Instant,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Dialling,
    /// The same after the server has declined. No request waits for this dial, or fails with it: the connections of
    /// HTTP/1.1 may work although the server accepts no new one.
    Redialling,
    Open,
    Declined,
}

/// Attempt to connect. It outlasts the requests that stop waiting for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dial {
    pub(crate) id: DialId,
    pub(crate) connect_time: Duration,
    pub(crate) handshake_time: Duration,
}

/// Number of a [`Dial`] among those to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DialId(u64);

/// Step of a [`Dial`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialOutcome {
    /// The server's machine has accepted the connection. The handshake follows.
    Accepted,
    Opened,
    /// The other end speaks only HTTP/1.1: it is a proxy.
    Declined,
    /// The dial has failed, or its connection has ended.
    Closed,
}

/// Way by which a request reaches a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    /// The connection of the newest dial, if that succeeds within this time.
    Multiplexed(Duration),
    Http1,
    /// None: the server is too slow to be dialled now.
    BackingOff,
}

/// Tells whether the server's machine accepts connections. It does so however slow the server is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reach {
    /// It has accepted the newest dial.
    Accepts,
    /// It has accepted an earlier one, and this change hasn't been [taken](Connection::take_reach).
    AcceptedEarlier,
    #[default]
    Unreachable,
}

/// Time in which no dial begins.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    until: Instant,
    /// Number of those in a row, with this one.
    count: u32,
}

impl Uplink {
    /// Chooses the transport of a request to a server with TLS, and dials it if need be.
    pub(crate) fn connect(&mut self, now: Instant, id: ServerId, lane: Lane) -> Transport {
        let Some(at) = self.position(id) else { return Transport::Http1 };
        if self.servers[at].connection.backs_off_until().is_some_and(|until| now < until) {
            return Transport::BackingOff;
        }
        let connection = &mut self.servers[at].connection;
        let next_stage = match connection.newest {
            None => Some(Stage::Dialling),
            Some(NewestDial { stage: Stage::Declined, began, .. }) if now - began > DECLINED_TIME => {
                Some(Stage::Redialling)
            }
            Some(_) => None,
        };
        if let Some(stage) = next_stage {
            connection.dials += 1;
            let dial = Dial {
                id: DialId(connection.dials),
                connect_time: self.load.allowed(now, CONNECT_TIME),
                handshake_time: self.load.allowed(now, HANDSHAKE_TIME),
            };
            connection.newest = Some(NewestDial { dial, began: now, stage });
            if connection.reach == Reach::Accepts {
                connection.reach = Reach::AcceptedEarlier;
            }
            self.actions.push_back(Action::Dial(id, dial));
        }
        if connection.is_declined() {
            return Transport::Http1;
        }
        // Whoever stops waiting begins a second handshake, with the next server.
        let has_time = lane == Lane::Background && self.load.has_longer_timeouts(now);
        Transport::Multiplexed(self.load.allowed(now, if has_time { HANDSHAKE_TIME } else { CONNECT_TIME }))
    }

    /// A backoff holds only while the host has a connection to another server.
    pub(super) fn end_backoffs_unless_connected(&mut self) {
        if !self.servers.iter().any(|server| server.connection.is_open()) {
            self.servers.iter_mut().for_each(|server| server.connection.backoff = None);
        }
    }
}

impl Connection {
    /// Time before which no dial begins.
    pub(super) fn backs_off_until(&self) -> Option<Instant> {
        Some(self.backoff.filter(|_| self.newest.is_none())?.until)
    }

    pub(super) fn record(&mut self, id: DialId, outcome: DialOutcome) {
        if outcome == DialOutcome::Accepted {
            self.reach = Reach::Accepts;
        }
        let Some(newest) = self.newest.as_mut().filter(|newest| newest.dial.id == id) else { return };
        match (outcome, newest.stage) {
            (DialOutcome::Accepted, _) => {}
            (DialOutcome::Opened, _) => newest.stage = Stage::Open,
            (DialOutcome::Declined, _) | (DialOutcome::Closed, Stage::Redialling) => {
                newest.stage = Stage::Declined;
            }
            (DialOutcome::Closed, _) => self.newest = None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open_since().is_some()
    }

    /// Time at which the open connection was dialled.
    pub(super) fn open_since(&self) -> Option<Instant> {
        self.newest.filter(|newest| newest.stage == Stage::Open).map(|newest| newest.began)
    }

    fn is_declined(&self) -> bool {
        self.newest.is_some_and(|newest| matches!(newest.stage, Stage::Declined | Stage::Redialling))
    }

    /// Returns true if there was a connection or a dial. That the server has declined is remembered.
    pub(super) fn close(&mut self) -> bool {
        !self.is_declined() && self.newest.take().is_some()
    }

    /// Closes a connection that is older than its handshake may take. Returns true if there was one.
    pub(super) fn close_unless_new(&mut self, now: Instant) -> bool {
        self.newest.take_if(|newest| now - newest.began > newest.dial.handshake_time).is_some()
    }

    /// Returns [`Reach::AcceptedEarlier`] only once for each loss.
    pub(super) fn take_reach(&mut self) -> Reach {
        let taken = self.reach;
        if taken == Reach::AcceptedEarlier {
            self.reach = Reach::Unreachable;
        }
        taken
    }

    /// Number of backoffs since the server has last answered.
    pub(super) fn backoffs(&self) -> u32 {
        self.backoff.map_or(0, |backoff| backoff.count)
    }

    /// Begins no dial for a time, after the agent has `waited` in vain.
    pub(super) fn back_off(&mut self, now: Instant, waited: Duration, length: Duration) {
        // Whoever has ended the backoff wants a dial that begins after that.
        if self.backoff_ended_at.is_none_or(|ended| now - ended >= waited) {
            self.backoff = Some(Backoff { until: now + length, count: self.backoffs() + 1 });
        }
    }

    pub(super) fn end_backoff(&mut self, now: Instant) {
        self.backoff = None;
        self.backoff_ended_at = Some(now);
    }
}
