//! State machine of the agent's link to the servers. It decides which server is used, when one is asked, left or
//! dialled, and how hard the lease is renewed. It has no I/O, clock or lock.
//!
//! ```text
//!  requests, streams, pings, the lease ──Event──► Uplink ──Action──► servers: connections and tasks
//!                                         route ◄──┘ └──► next_timeout
//! ```
//!
//! A blocking query may be silent for minutes, so it doesn't show that its server hangs. Each server in use therefore
//! sends beats over its multiplexed connection. Without such a connection it gets pings. Another server is pinged when
//! it becomes the best one. Those that have failed are pinged now and then, so that a host returns to the server that
//! it prefers. A ready server that isn't in use keeps no connection.
//!
//! | module | decides |
//! |---|---|
//! | [`timers`] | when each thing is due |
//! | [`health`] | whether a server is ready or silent, and what is kept of a silent one |
//! | [`routing`] | the server for a request, and for its next attempt |
//! | [`connection`] | whether a server is dialled |
//! | [`load`] | whether the servers are overloaded, and by how much timeouts grow |
//! | [`pause`] | how long this host waits before it leaves a lost server |
//! | [`lease`], [`urgency`] | when and how the lease is renewed |

mod connection;
mod health;
mod lease;
mod load;
mod pause;
mod routing;
#[cfg(test)]
mod tests;
pub(crate) mod timers;
mod urgency;

use std::{collections::VecDeque, time::Duration};

use spine_core::NodeName;
use tokio::time::Instant;

use self::{
    connection::Connection,
    health::{Ping, Silence, Stream},
    lease::LeaseState,
    load::LoadEstimate,
    pause::Pause,
};
pub(crate) use self::{
    connection::{Dial, DialId, DialOutcome, Transport},
    lease::RenewalOutcome,
    load::Load,
    routing::{Attempt, AttemptOutcome, Lane},
};

/// Everything that an agent knows about its servers and its lease.
#[derive(Debug)]
pub(crate) struct Uplink {
    /// In the order in which this host prefers them.
    servers: Vec<ServerState>,
    lease: LeaseState,
    load: LoadEstimate,
    pause: Pause,
    /// Time at which the servers that have failed are pinged next.
    retries_failed_at: Instant,
    next_timeout: Instant,
    actions: VecDeque<Action>,
}

/// Number of a server. It is never given to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ServerId(pub(crate) usize);

#[derive(Debug)]
struct ServerState {
    id: ServerId,
    health: Health,
    /// `None` once it has answered again.
    silence: Option<Silence>,
    connection: Connection,
    ping: Ping,
    stream: Stream,
    /// Time of the last message on a stream of it.
    heard_at: Option<Instant>,
    open_requests: usize,
    /// Time from which its connections are closed, unless it is in use. `None` if it has none.
    unused_from: Option<Instant>,
}

/// State of a server, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Ready,
    /// It hasn't answered yet. A member may advertise an address that this host can't reach.
    Untried,
    /// It answers, but has no leader.
    NotReady,
    Silent,
}

/// Input of the machine.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// [`Uplink::next_timeout`] has passed.
    Timeout,
    /// Somebody waits for a server, so no pause may go on.
    ServerNeeded,
    /// A ready server has announced the time over which the hosts of a lost server spread their reconnects.
    Spread(Duration),
    RenewalBegan,
    RenewalEnded(RenewalOutcome),
    /// It is ignored if the server is no longer known.
    Server(ServerId, ServerEvent),
}

/// Event that concerns one server.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerEvent {
    Dialled(DialId, DialOutcome),
    PingAnswered {
        is_ready: bool,
    },
    PingFailed,
    /// Its stream has brought a beat, which announces the time until the next one.
    Beat {
        interval: Duration,
        has_leader: bool,
    },
    /// Its stream has brought something else. On a slow network, a beat waits behind a long list.
    Message,
    /// It has refused or ended its stream, or the connection has broken.
    StreamEnded,
    RequestBegan,
    /// A request that should be answered at once has waited for [`timers::SLOW_REQUEST`].
    RequestSlow,
    /// The request has failed, or its response has ended with its body.
    RequestEnded,
    Attempted(Attempt),
}

/// Output of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Open the multiplexed connection, and report each step as [`ServerEvent::Dialled`].
    Dial(ServerId, Dial),
    /// Let the multiplexed connection end with its last request.
    Disconnect(ServerId),
    /// Close the connections of HTTP/1.1 that no request uses.
    CloseIdle(ServerId),
    /// End the requests that wait for the server and can be repeated, except those in [`Lane::Background`].
    EndRequests(ServerId),
    /// End those in that lane.
    EndBackgroundRequests(ServerId),
    /// Ask whether it is ready, and report the result.
    Ping {
        server: ServerId,
        within: Duration,
        lane: Lane,
    },
    /// Read its feed or its plain beats.
    OpenStream(ServerId),
    CloseStream(ServerId),
    /// Tell the copy of the services that no server answers.
    ReportOutage(Load),
}

/// Summary for the other parts of the agent. It changes only with an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    /// Health of the best server.
    pub(crate) health: Health,
    /// True while requests in [`Lane::Background`] must wait.
    pub(crate) is_paused: bool,
    /// True if the hosts are so many that they could overload the servers by doing the same at once.
    pub(crate) is_large_fleet: bool,
}

impl Uplink {
    /// Creates the link of a host whose lease has this time to live. It knows no server yet.
    pub(crate) fn new(now: Instant, host: &NodeName, lease: Duration) -> Self {
        Self {
            servers: Vec::new(),
            lease: LeaseState::new(now, lease),
            load: LoadEstimate::new(now, lease),
            pause: Pause::new(host, lease),
            retries_failed_at: now + timers::FAILED_INTERVAL,
            next_timeout: now,
            actions: VecDeque::new(),
        }
    }

    /// Replaces the list of servers, with the preferred one first. Those that stay keep their state.
    pub(crate) fn set_servers(&mut self, now: Instant, ids: &[ServerId]) {
        for at in 0..self.servers.len() {
            // No beat or ping would end its requests any more.
            if !ids.contains(&self.servers[at].id) {
                self.abandon(now, at);
                self.release(at);
            }
        }
        let mut before = std::mem::take(&mut self.servers);
        let state = |id: &ServerId| match before.iter().position(|server| server.id == *id) {
            Some(at) => before.swap_remove(at),
            None => ServerState::new(*id),
        };
        self.servers = ids.iter().map(state).collect();
        self.run_timers(now);
    }

    pub(crate) fn handle(&mut self, now: Instant, event: Event) {
        match event {
            Event::Timeout => {}
            Event::ServerNeeded => self.pause.end(),
            Event::Spread(spread) => {
                self.pause.announce(spread);
                self.load.is_large_fleet = !spread.is_zero();
            }
            Event::RenewalBegan => self.begin_renewal(now),
            Event::RenewalEnded(outcome) => self.end_renewal(now, outcome),
            Event::Server(id, event) => {
                if let Some(at) = self.position(id) {
                    self.handle_of_server(now, at, event);
                }
            }
        }
        self.run_timers(now);
    }

    fn handle_of_server(&mut self, now: Instant, at: usize, event: ServerEvent) {
        let server = &mut self.servers[at];
        match event {
            ServerEvent::Dialled(dial, outcome) => server.connection.record(dial, outcome),
            ServerEvent::PingAnswered { is_ready } => self.record_ping_answer(now, at, is_ready),
            ServerEvent::PingFailed => self.record_ping_failure(now, at),
            ServerEvent::Beat { interval, has_leader } => self.record_beat(now, at, interval, has_leader),
            ServerEvent::Message => self.record_message(now, at),
            ServerEvent::StreamEnded => self.close_stream(at),
            ServerEvent::RequestBegan => server.open_requests += 1,
            // Rare beats would show a hung server too late for a short TTL, and beats don't show that requests fail to
            // arrive.
            ServerEvent::RequestSlow => server.ping.is_wanted |= self.load.at(now) == Load::Normal,
            ServerEvent::RequestEnded => {
                server.open_requests = server.open_requests.saturating_sub(1);
                server.unused_from = Some(now + timers::UNUSED_AFTER);
            }
            ServerEvent::Attempted(attempt) => self.record_attempt(now, at, attempt),
        }
    }

    /// Takes the next thing to do. Call it after each change, until it returns `None`.
    pub(crate) fn poll(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Time for the next [`Event::Timeout`]. Each event may change it.
    pub(crate) fn next_timeout(&self) -> Instant {
        self.next_timeout
    }

    pub(crate) fn status(&self) -> Status {
        Status {
            health: self.best_health(),
            is_paused: self.pause.ends_at().is_some(),
            is_large_fleet: self.load.is_large_fleet,
        }
    }

    /// All servers, the best one first.
    pub(crate) fn in_order(&self) -> Vec<ServerId> {
        let mut servers: Vec<_> = self.servers.iter().collect();
        servers.sort_by_key(|server| server.rank());
        servers.into_iter().map(|server| server.id).collect()
    }

    pub(crate) fn best(&self) -> Option<ServerId> {
        self.servers.iter().min_by_key(|server| server.rank()).map(|server| server.id)
    }

    /// `None` if the server is no longer known.
    pub(crate) fn health_of(&self, id: ServerId) -> Option<Health> {
        Some(self.servers[self.position(id)?].health)
    }

    fn best_health(&self) -> Health {
        self.servers.iter().map(|server| server.health).min().unwrap_or(Health::Silent)
    }

    fn position(&self, id: ServerId) -> Option<usize> {
        self.servers.iter().position(|server| server.id == id)
    }
}

impl ServerState {
    fn new(id: ServerId) -> Self {
        Self {
            id,
            health: Health::Untried,
            silence: None,
            connection: Connection::default(),
            ping: Ping::default(),
            stream: Stream::Closed,
            heard_at: None,
            open_requests: 0,
            unused_from: None,
        }
    }

    fn has_failed(&self) -> bool {
        self.health > Health::Untried
    }

    /// The least is the best. Among failed servers, that is one which needs no handshake.
    fn rank(&self) -> (Health, bool) {
        (self.health, self.has_failed() && !self.connection.is_open())
    }
}
