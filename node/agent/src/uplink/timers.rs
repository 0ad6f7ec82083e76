//! Timers of the link, and their durations. Those of the lease's renewals are in [`urgency`](super::urgency).
//!
//! No timer is set or cancelled. [`Uplink::timers`] computes them from the state, so none can be forgotten.

use std::time::Duration;

use tokio::time::Instant;

use super::{Action, Health, Lane, Load, ServerState, Uplink, health::Stream};

/// Time within which a closed port refuses a connection.
pub(super) const QUICK_FAILURE: Duration = Duration::from_millis(200);
/// Time for which a request waits for a connection, with its TLS handshake.
pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(1);
/// Time for the handshake of a multiplexed connection. A server gets thousands at once when another one is lost. If
/// each agent began anew after a second, it would finish none.
pub(super) const HANDSHAKE_TIME: Duration = Duration::from_secs(5);
/// Time after which a server that has declined HTTP/2 is offered it again. It may have been upgraded.
pub(super) const DECLINED_TIME: Duration = Duration::from_mins(1);
/// First and longest time between two connections to a slow server. Each host adds up to as much.
pub(super) const DIAL_BACKOFF: Duration = Duration::from_secs(16);
pub(super) const DIAL_BACKOFF_MAX: Duration = Duration::from_secs(64);
/// Time for which a server keeps its connections after its last request, unless it is the best one.
pub(super) const UNUSED_AFTER: Duration = PING_INTERVAL;
/// Longest time for which the connection to a silent server is kept. It may lead nowhere.
pub(super) const SILENCE_MAX: Duration = Duration::from_mins(3);

/// Interval of pings. With [`PING_TIME`], a silent server is noticed within 3 s.
pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(1_250);
pub(crate) const PING_TIME: Duration = Duration::from_millis(1_500);
/// Shortest interval, however many requests fail.
pub(crate) const PING_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Interval in a large fleet while no server is ready. Each host pings all of them then.
pub(crate) const OUTAGE_INTERVAL: Duration = Duration::from_secs(4);
/// Interval for a lost server that may still return, until this host's pause ends.
const RETURN_INTERVAL: Duration = Duration::from_secs(2);
/// Interval for the servers that have failed, while another one is ready.
pub(crate) const FAILED_INTERVAL: Duration = Duration::from_secs(30);
/// Delay of a beat after which its server is silent, while timeouts have their usual length.
pub(super) const BEAT_DELAY_MAX: Duration = Duration::from_millis(1_400);

/// Time after which a request is slow.
pub(crate) const SLOW_REQUEST: Duration = Duration::from_millis(1_500);
/// Interval in which a late request checks whether it [may go on waiting](Uplink::may_wait_longer).
pub(crate) const LATE_REQUEST_CHECK: Duration = Duration::from_secs(2);
/// Delay of a beat or a ping that shows a busy server.
pub(super) const LATE: Duration = Duration::from_secs(1);
/// Time for which a sign of load counts.
pub(super) const SIGN_LASTS: Duration = Duration::from_mins(2);
/// Time for which a server counts as busy. One that still is answers late again within it.
pub(super) const BUSY_LASTS: Duration = Duration::from_secs(15);

/// Step that is due at some time. Numbers are positions in the list of servers.
#[derive(Clone, Copy, Debug)]
enum Timer {
    PauseEnd,
    UrgentRenewal,
    RetryFailed,
    MissingBeat(usize),
    Release(usize),
    OpenStream(usize),
    Ping(usize),
}

impl Uplink {
    /// Takes the steps that are due, and finds the time of the next one.
    pub(super) fn run_timers(&mut self, now: Instant) {
        loop {
            self.end_backoffs_unless_connected();
            // Each step may change the others.
            let earliest = self.timers(now).min_by_key(|(_, due)| now.max(*due));
            match earliest.expect("failed servers are always retried") {
                (timer, due) if due <= now => self.fire(now, timer),
                (_, due) => return self.next_timeout = due,
            }
        }
    }

    /// Table of the timers. Of those that are due, the first one fires first.
    fn timers(&self, now: Instant) -> impl Iterator<Item = (Timer, Instant)> {
        let best = self.best();
        let of_server = move |(at, server): (usize, &ServerState)| {
            let is_in_use = Some(server.id) == best || server.open_requests > 0;
            let is_spare = server.health == Health::Ready && !is_in_use && !server.ping.is_open;
            [
                (Timer::MissingBeat(at), server.stream.deadline()),
                (Timer::Release(at), server.unused_from.filter(|_| is_spare)),
                (Timer::OpenStream(at), (is_in_use && self.may_open_stream(server)).then_some(now)),
                (Timer::Ping(at), self.next_ping(now, server, is_in_use)),
            ]
        };
        let of_host = [
            (Timer::PauseEnd, self.pause.ends_at()),
            (Timer::UrgentRenewal, self.lease.urgent_at().filter(|_| !self.lease.has_dialled_all)),
            (Timer::RetryFailed, Some(self.retries_failed_at)),
        ];
        let all = of_host.into_iter().chain(self.servers.iter().enumerate().flat_map(of_server));
        all.filter_map(|(timer, due)| Some((timer, due?)))
    }

    fn fire(&mut self, now: Instant, timer: Timer) {
        match timer {
            Timer::PauseEnd => self.pause.end(),
            Timer::UrgentRenewal => self.allow_dialling_all(now),
            // All servers share one interval, which begins with the agent. So the hosts that have lost a server at
            // the same moment don't return to it at the same moment.
            Timer::RetryFailed => {
                self.retries_failed_at = now + FAILED_INTERVAL;
                for server in self.servers.iter_mut().filter(|server| server.has_failed()) {
                    server.ping.is_wanted = true;
                }
            }
            Timer::MissingBeat(at) => self.record_missing_beat(now, at),
            Timer::Release(at) => self.release(at),
            Timer::OpenStream(at) => self.open_stream(now, at),
            Timer::Ping(at) => {
                let (usual, lane) = match self.load.at(now) {
                    Load::Normal => (PING_TIME, Lane::Agent),
                    Load::Expected | Load::Busy => (2 * PING_TIME, Lane::Background),
                };
                let server = &mut self.servers[at];
                server.ping.begin(now);
                server.unused_from.get_or_insert(now);
                // While the host pauses anyway, a late answer of its server can save it the handshake with another.
                let pause = self.pause.ends_at().filter(|_| server.has_failed());
                let within = self.load.allowed(now, usual).max(pause.map_or(Duration::ZERO, |end| end - now));
                self.actions.push_back(Action::Ping { server: server.id, within, lane });
            }
        }
    }

    /// While a server is untried, it may turn out to be the one to use.
    fn may_open_stream(&self, server: &ServerState) -> bool {
        matches!(server.stream, Stream::Wanted)
            && server.health == Health::Ready
            && server.connection.is_open()
            && self.servers.iter().all(|other| other.health != Health::Untried)
    }

    fn next_ping(&self, now: Instant, server: &ServerState, is_in_use: bool) -> Option<Instant> {
        // The next beat of a silent server will say that it is back.
        if server.ping.is_open || (server.health == Health::Silent && server.stream.is_overdue()) {
            return None;
        }
        let is_paused = self.pause.ends_at().is_some();
        // A ready server whose connection has broken is dialled at once: only that shows whether its process has died.
        let needs_handshake = server.has_failed() && !server.connection.is_open();
        if is_paused && (!self.pause.follows_loss_of(server.id) || needs_handshake) {
            return None;
        }
        let is_outage = self.best_health() != Health::Ready;
        let has_beats = server.stream.interval().is_some_and(|interval| interval <= self.beat_max());
        let interval = if is_paused && server.has_failed() {
            RETURN_INTERVAL
        } else if is_outage && self.load.is_large_fleet {
            OUTAGE_INTERVAL
        } else if server.ping.is_wanted || server.health == Health::Untried {
            PING_INTERVAL_MIN
        } else if is_outage || (is_in_use && !has_beats) {
            PING_INTERVAL
        } else {
            return None;
        };
        let due = server.ping.began.map_or(now, |last| last + interval);
        Some(server.connection.backs_off_until().map_or(due, |until| until.max(due)))
    }
}
