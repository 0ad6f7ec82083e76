//! Model of an agent around its uplink. It does with steps on the fleet's clock what `servers` does with sockets.

use std::{mem, time::Duration};

use spine_core::NodeName;
use tokio::time::Instant;

use super::{
    fleet::{Fleet, Wire},
    seconds,
    server::{Fault, cost},
};
use crate::{
    host::{ANSWER_TIME, RETRY_DELAY},
    uplink::{
        Action, Attempt, AttemptOutcome, Dial, DialId, DialOutcome, Event, Health, Lane, RenewalOutcome,
        ServerEvent, ServerId, Transport, Uplink,
        timers::{CONNECT_TIME, LATE_REQUEST_CHECK, SLOW_REQUEST},
    },
};

/// Time for which a blocking query waits.
const WATCH_TIME: Duration = seconds(60);
/// Time after which a server answers that it has no leader.
const LEADER_WAIT: Duration = seconds(5);
/// One in so many hosts has a program that calls the servers.
const HOSTS_PER_CALLER: usize = 10;

pub(super) struct Host {
    pub(super) uplink: Uplink,
    /// As the servers see it.
    pub(super) lease_ends: Duration,
    timeout: Option<Instant>,
    links: [Link; 3],
    open: Vec<Exchange>,
    exchanges: u64,
    /// Requests that wait for the end of the pause.
    paused: Vec<Request>,
}

/// Connections to one server.
#[derive(Default)]
struct Link {
    /// The newest dial, and whether it has opened its connection.
    dial: Option<(DialId, bool)>,
    idle_connections: u32,
    /// Changes whenever a stream begins or ends.
    stream: u64,
}

struct Request {
    kind: Kind,
    lane: Lane,
    within: Duration,
    began: Duration,
    tried: Vec<Attempt>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It hasn't begun, and gets its lane and its time after the pause.
    NextRenewal,
    Renewal,
    Watch,
    Call,
    Ping,
}

/// Attempt of a request.
struct Exchange {
    id: u64,
    request: Request,
    server: usize,
    began: Duration,
    awaits_dial: bool,
    is_sent: bool,
    has_own_connection: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Success,
    Busy,
    NoLeader,
    BadGateway,
    Late,
    Failed,
}

impl Host {
    pub(super) fn health(&self) -> Health {
        self.uplink.status().health
    }
}

impl Fleet {
    pub(super) fn start_host(&mut self, name: &str) {
        let host = self.hosts.len();
        let mut uplink = Uplink::new(self.instant(), &NodeName::parse(name).unwrap(), self.setup.lease);
        let second = 1 + host / 3 % 2;
        uplink.set_servers(self.instant(), &[0, second, 3 - second].map(|step| ServerId((host + step) % 3)));
        self.hosts.push(Host {
            uplink,
            lease_ends: Duration::MAX,
            timeout: None,
            links: Default::default(),
            open: Vec::new(),
            exchanges: 0,
            paused: Vec::new(),
        });
        self.take_actions(host);
        self.renew(host);
        self.watch(host, Lane::Background);
        if self.setup.forwards_watches {
            self.watch(host, Lane::Programs);
        }
        if host.is_multiple_of(HOSTS_PER_CALLER) {
            // A registration that is refused is the agent's own request.
            let lane = if self.setup.has_full_old_servers { Lane::Agent } else { Lane::Programs };
            self.request(host, Kind::Call, lane, ANSWER_TIME);
        }
    }

    /// Ends the connections to a server whose process has died.
    pub(super) fn reset_connections(&mut self, host: usize, server: usize) {
        let link = &mut self.hosts[host].links[server];
        link.idle_connections = 0;
        link.stream += 1;
        if let Some((dial, _)) = link.dial {
            self.end_dial(host, server, dial, DialOutcome::Closed);
        }
        self.report(host, server, ServerEvent::StreamEnded);
        self.fail(host, server, |_| true);
    }

    fn handle(&mut self, host: usize, event: Event) {
        let now = self.instant();
        self.hosts[host].uplink.handle(now, event);
        self.take_actions(host);
    }

    fn report(&mut self, host: usize, server: usize, event: ServerEvent) {
        self.handle(host, Event::Server(ServerId(server), event));
    }

    /// As in the agent, other tasks run only after the event.
    fn take_actions(&mut self, host: usize) {
        while let Some(action) = self.hosts[host].uplink.poll() {
            let links = &mut self.hosts[host].links;
            match action {
                Action::Dial(ServerId(server), dial) => self.dial(host, server, dial),
                Action::Disconnect(ServerId(server)) => links[server].dial = None,
                Action::CloseIdle(ServerId(server)) => links[server].idle_connections = 0,
                Action::EndRequests(ServerId(server)) => {
                    self.fail(host, server, |lane| lane != Lane::Background);
                }
                Action::EndBackgroundRequests(ServerId(server)) => {
                    self.fail(host, server, |lane| lane == Lane::Background);
                }
                Action::Ping { server: ServerId(server), within, lane } => {
                    let ping = Request { kind: Kind::Ping, lane, within, began: self.now, tried: Vec::new() };
                    self.after(Duration::ZERO, move |fleet| fleet.attempt(host, server, ping));
                }
                Action::OpenStream(ServerId(server)) => {
                    links[server].stream += 1;
                    let stream = links[server].stream;
                    self.send_work(server, cost::STREAM, move |fleet, _| fleet.beat(host, server, stream));
                }
                Action::CloseStream(ServerId(server)) => links[server].stream += 1,
                Action::ReportOutage(_) => {}
            }
        }
        let now = self.instant();
        let Host { uplink, timeout, paused, .. } = &mut self.hosts[host];
        let resumed =
            if paused.is_empty() || uplink.status().is_paused { Vec::new() } else { mem::take(paused) };
        let next = uplink.next_timeout();
        if timeout.is_none_or(|set| next < set) {
            *timeout = Some(next);
            self.after(next - now, move |fleet| {
                if fleet.hosts[host].timeout.take_if(|set| *set == next).is_some() {
                    fleet.handle(host, Event::Timeout);
                }
            });
        }
        for request in resumed {
            self.after(Duration::ZERO, move |fleet| fleet.send(host, request));
        }
    }

    /// Sends a beat from the server, and plans the next one.
    fn beat(&mut self, host: usize, server: usize, stream: u64) {
        let is_open = move |fleet: &Self| fleet.hosts[host].links[server].stream == stream;
        if !is_open(self) {
            return;
        }
        let pace = self.pace.within(self.hosts[host].uplink.beat_max());
        let has_leader = self.servers[server].fault != Some(Fault::NoLeader);
        let is_ready = self.is_ready(server);
        self.reply(server, move |fleet| {
            if is_open(fleet) && is_ready {
                fleet.report(host, server, ServerEvent::Beat { interval: pace.beat, has_leader });
                fleet.handle(host, Event::Spread(pace.spread));
            } else if is_open(fleet) {
                fleet.report(host, server, ServerEvent::StreamEnded);
            }
        });
        self.after(pace.beat, move |fleet| {
            if is_open(fleet) {
                fleet.queue_work(server, cost::BEAT, move |fleet, _| fleet.beat(host, server, stream));
            }
        });
    }

    fn dial(&mut self, host: usize, server: usize, dial: Dial) {
        self.hosts[host].links[server].dial = Some((dial.id, false));
        let end = move |fleet: &mut Self, outcome| {
            if fleet.hosts[host].links[server].dial == Some((dial.id, false)) {
                fleet.end_dial(host, server, dial.id, outcome);
            }
        };
        if self.servers[server].is_cut() {
            return self.after(dial.connect_time, move |fleet| end(fleet, DialOutcome::Closed));
        }
        if !self.refuses(server) {
            self.after(Duration::ZERO, move |fleet| {
                fleet.report(host, server, ServerEvent::Dialled(dial.id, DialOutcome::Accepted));
            });
        }
        let success =
            if self.setup.wire == Wire::Proxy { DialOutcome::Declined } else { DialOutcome::Opened };
        self.shake_hands(server, move |fleet, is_open| {
            end(fleet, if is_open { success } else { DialOutcome::Closed });
        });
        self.after(dial.handshake_time, move |fleet| end(fleet, DialOutcome::Closed));
    }

    fn end_dial(&mut self, host: usize, server: usize, dial: DialId, outcome: DialOutcome) {
        self.hosts[host].links[server].dial = (outcome == DialOutcome::Opened).then_some((dial, true));
        self.report(host, server, ServerEvent::Dialled(dial, outcome));
        let waiting = self.hosts[host].open.iter().filter(|it| it.server == server && it.awaits_dial);
        for id in waiting.map(|it| it.id).collect::<Vec<_>>() {
            match outcome {
                DialOutcome::Opened => self.transmit(host, id),
                DialOutcome::Declined => self.connect_alone(host, id),
                DialOutcome::Accepted | DialOutcome::Closed => self.end(host, id, Outcome::Failed),
            }
        }
    }

    fn refuses(&self, server: usize) -> bool {
        self.servers[server].fault == Some(Fault::Dead) && self.setup.wire != Wire::Proxy
    }

    /// `done` gets true if the connection is open.
    fn shake_hands(&mut self, server: usize, done: impl FnOnce(&mut Self, bool) + 'static) {
        if self.refuses(server) {
            self.after_round_trip(|fleet| done(fleet, false));
        } else if self.setup.wire == Wire::Multiplexed {
            self.report.handshakes += 1;
            self.send_work(server, cost::HANDSHAKE, move |fleet, is_in_time| {
                fleet.reply(server, move |fleet| done(fleet, is_in_time));
            });
        } else {
            self.after_round_trip(|fleet| done(fleet, true));
        }
    }

    fn renew(&mut self, host: usize) {
        let lane = self.hosts[host].uplink.renewal_lane(self.instant());
        self.request(host, Kind::NextRenewal, lane, Duration::ZERO);
    }

    fn renew_when_due(&mut self, host: usize, last: Duration) {
        let due = last + self.hosts[host].uplink.renewal_interval(self.instant());
        match due.checked_sub(self.now).filter(|left| !left.is_zero()) {
            Some(left) => self.after(left, move |fleet| fleet.renew_when_due(host, last)),
            None => self.renew(host),
        }
    }

    fn watch(&mut self, host: usize, lane: Lane) {
        let within = WATCH_TIME + self.hosts[host].uplink.unhurried(self.instant(), ANSWER_TIME);
        self.request(host, Kind::Watch, lane, within);
    }

    fn request(&mut self, host: usize, kind: Kind, lane: Lane, within: Duration) {
        self.send(host, Request { kind, lane, within, began: self.now, tried: Vec::new() });
    }

    fn send(&mut self, host: usize, request: Request) {
        if self.hosts[host].uplink.status().is_paused {
            if request.lane == Lane::Background {
                return self.hosts[host].paused.push(request);
            }
            self.handle(host, Event::ServerNeeded);
        }
        let now = self.instant();
        if request.kind == Kind::NextRenewal {
            self.handle(host, Event::RenewalBegan);
            let uplink = &self.hosts[host].uplink;
            return self.request(host, Kind::Renewal, uplink.renewal_lane(now), uplink.renewal_time(now));
        }
        match self.hosts[host].uplink.route(now, &request.tried) {
            Some(ServerId(server)) => self.attempt(host, server, request),
            None => self.finish(host, &request, Outcome::Failed),
        }
    }

    fn attempt(&mut self, host: usize, server: usize, request: Request) {
        let Request { kind, lane, within, .. } = request;
        self.hosts[host].exchanges += 1;
        let id = self.hosts[host].exchanges;
        if kind != Kind::Ping {
            self.report(host, server, ServerEvent::RequestBegan);
        }
        self.hosts[host].open.push(Exchange {
            id,
            request,
            server,
            began: self.now,
            awaits_dial: false,
            is_sent: false,
            has_own_connection: false,
        });
        self.after(within, move |fleet| fleet.time_out(host, id, Duration::ZERO));
        if kind != Kind::Ping && within <= ANSWER_TIME {
            self.after(SLOW_REQUEST, move |fleet| {
                if fleet.exchange(host, id).is_some() {
                    fleet.report(host, server, ServerEvent::RequestSlow);
                }
            });
        }

        let now = self.instant();
        let transport = match self.setup.wire {
            Wire::Plain => Transport::Http1,
            Wire::Multiplexed | Wire::Proxy => self.hosts[host].uplink.connect(now, ServerId(server), lane),
        };
        self.take_actions(host);
        match (transport, self.hosts[host].links[server].dial) {
            (Transport::Http1, _) => self.connect_alone(host, id),
            (Transport::BackingOff, _) => {
                self.after(Duration::ZERO, move |fleet| fleet.end(host, id, Outcome::Failed));
            }
            (Transport::Multiplexed(_), Some((_, true))) => self.transmit(host, id),
            (Transport::Multiplexed(time), _) => {
                self.exchange(host, id).unwrap().awaits_dial = true;
                self.fail_unless_sent(host, id, time);
            }
        }
    }

    /// Sends a request over a connection of HTTP/1.1.
    fn connect_alone(&mut self, host: usize, id: u64) {
        let Some(exchange) = self.exchange(host, id) else { return };
        exchange.has_own_connection = true;
        let server = exchange.server;
        let idle = &mut self.hosts[host].links[server].idle_connections;
        if let Some(rest) = idle.checked_sub(1) {
            *idle = rest;
            return self.transmit(host, id);
        }
        self.fail_unless_sent(host, id, self.hosts[host].uplink.allowed(self.instant(), CONNECT_TIME));
        if !self.servers[server].is_cut() {
            self.shake_hands(server, move |fleet, is_open| {
                if is_open { fleet.transmit(host, id) } else { fleet.end(host, id, Outcome::Failed) }
            });
        }
    }

    fn fail_unless_sent(&mut self, host: usize, id: u64, time: Duration) {
        self.after(time, move |fleet| {
            if fleet.exchange(host, id).is_some_and(|exchange| !exchange.is_sent) {
                fleet.end(host, id, Outcome::Failed);
            }
        });
    }

    fn transmit(&mut self, host: usize, id: u64) {
        let Some(exchange) = self.exchange(host, id) else { return };
        exchange.awaits_dial = false;
        exchange.is_sent = true;
        let (server, kind) = (exchange.server, exchange.request.kind);
        if self.servers[server].fault == Some(Fault::Dead) {
            return self.after_round_trip(move |fleet| fleet.end(host, id, Outcome::BadGateway));
        }
        let cost = match kind {
            Kind::Ping => cost::PING,
            Kind::NextRenewal | Kind::Renewal => cost::RENEWAL,
            Kind::Watch | Kind::Call => cost::REQUEST,
        };
        let respond = move |fleet: &mut Self, outcome| {
            if kind == Kind::Renewal && outcome == Outcome::Success {
                let ended = mem::replace(&mut fleet.hosts[host].lease_ends, fleet.now + fleet.setup.lease);
                fleet.report.lost_leases += usize::from(ended < fleet.now);
            }
            let end = move |fleet: &mut Self| fleet.end(host, id, outcome);
            match fleet.servers[server].fault {
                Some(Fault::SlowResponses(delay)) => fleet.after(delay, end),
                _ => fleet.reply(server, end),
            }
        };
        let outcome_now = move |fleet: &Self| match fleet.servers[server].fault {
            Some(Fault::NoLeader) => Outcome::NoLeader,
            _ => Outcome::Success,
        };
        self.send_work(server, cost, move |fleet, is_in_time| {
            let wait = match (kind, outcome_now(fleet)) {
                (Kind::Ping, _) if fleet.is_ready(server) => return respond(fleet, Outcome::Success),
                (Kind::Ping, outcome) => return respond(fleet, outcome),
                _ if !is_in_time => return respond(fleet, Outcome::Busy),
                (_, Outcome::NoLeader) => LEADER_WAIT,
                (Kind::Watch, _) => WATCH_TIME,
                (Kind::Call, _) if fleet.setup.has_full_old_servers => return respond(fleet, Outcome::Busy),
                _ => return respond(fleet, Outcome::Success),
            };
            fleet.after(wait, move |fleet| {
                if fleet.exchange(host, id).is_some() {
                    respond(fleet, outcome_now(fleet));
                }
            });
        });
    }

    fn time_out(&mut self, host: usize, id: u64, late: Duration) {
        let Some(&mut Exchange { server, is_sent, request: Request { kind, lane, .. }, .. }) =
            self.exchange(host, id)
        else {
            return;
        };
        if kind != Kind::Ping
            && self.hosts[host].uplink.may_wait_longer(self.instant(), ServerId(server), lane, late)
        {
            self.after(LATE_REQUEST_CHECK, move |fleet| fleet.time_out(host, id, late + LATE_REQUEST_CHECK));
        } else {
            self.end(host, id, if is_sent { Outcome::Late } else { Outcome::Failed });
        }
    }

    fn fail(&mut self, host: usize, server: usize, is_meant: impl Fn(Lane) -> bool) {
        let meant =
            self.hosts[host].open.iter().filter(|it| it.server == server && is_meant(it.request.lane));
        for id in meant.map(|it| it.id).collect::<Vec<_>>() {
            self.after(Duration::ZERO, move |fleet| fleet.end(host, id, Outcome::Failed));
        }
    }

    fn exchange(&mut self, host: usize, id: u64) -> Option<&mut Exchange> {
        self.hosts[host].open.iter_mut().find(|exchange| exchange.id == id)
    }

    /// Ends an attempt, unless it has ended already.
    fn end(&mut self, host: usize, id: u64, outcome: Outcome) {
        let Some(exchange) = self.hosts[host].open.extract_if(.., |exchange| exchange.id == id).next() else {
            return;
        };
        let Exchange { mut request, server, began, has_own_connection, .. } = exchange;
        let is_answered = !matches!(outcome, Outcome::Late | Outcome::Failed);
        self.hosts[host].links[server].idle_connections += u32::from(is_answered && has_own_connection);
        if request.kind == Kind::Ping {
            let is_ready = outcome == Outcome::Success;
            self.report(
                host,
                server,
                if is_answered { ServerEvent::PingAnswered { is_ready } } else { ServerEvent::PingFailed },
            );
            if is_ready {
                self.handle(host, Event::Spread(self.pace.spread));
            }
            return;
        }
        let attempt = Attempt {
            server: ServerId(server),
            lane: request.lane,
            took: self.now.saturating_sub(began),
            outcome: match outcome {
                Outcome::Success | Outcome::BadGateway => AttemptOutcome::Answered,
                Outcome::Busy => AttemptOutcome::Busy,
                Outcome::NoLeader => AttemptOutcome::NoLeader,
                Outcome::Late => AttemptOutcome::Late,
                Outcome::Failed => AttemptOutcome::Failed,
            },
        };
        self.report(host, server, ServerEvent::RequestEnded);
        self.report(host, server, ServerEvent::Attempted(attempt));
        if is_answered && outcome != Outcome::NoLeader {
            self.finish(host, &request, outcome);
        } else {
            request.tried.push(attempt);
            self.send(host, request);
        }
    }

    /// Ends a request, and plans the next one of its kind.
    fn finish(&mut self, host: usize, request: &Request, outcome: Outcome) {
        let &Request { kind, lane, began, .. } = request;
        if kind == Kind::Renewal {
            let outcome = match outcome {
                Outcome::Success => RenewalOutcome::Renewed,
                Outcome::Busy => RenewalOutcome::Busy,
                _ => RenewalOutcome::Failed,
            };
            self.handle(host, Event::RenewalEnded(outcome));
            self.renew_when_due(host, began);
        } else if kind == Kind::Watch {
            let pause = self.hosts[host].uplink.unhurried(self.instant(), RETRY_DELAY / 2);
            self.after(pause, move |fleet| fleet.watch(host, lane));
        } else {
            self.report.slowest_call = self.report.slowest_call.max(self.now.saturating_sub(began));
            self.report.failed_calls += usize::from(outcome != Outcome::Success);
            let pause = self.up_to(seconds(10));
            self.after(pause, move |fleet| fleet.request(host, Kind::Call, lane, ANSWER_TIME));
        }
    }
}
