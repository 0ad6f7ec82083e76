//! Model of a server: one processor with a queue, and a network that may fail.

use std::{collections::VecDeque, mem, time::Duration};

use super::fleet::{Fleet, Step};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Its process has ended, and its machine refuses connections.
    Dead,
    /// No packet passes.
    Off,
    /// No packet reaches it.
    Deaf,
    /// No packet leaves it.
    Mute,
    /// Its process stands still, and its machine accepts connections.
    Hung,
    NoLeader,
    /// Everything that it sends is so late.
    Slow(Duration),
    /// Its responses are so late, and its beats are on time.
    SlowResponses(Duration),
    /// Its work takes so many times as long.
    Starved(u32),
}

/// Work of a server, in hundredths of a renewal. The ratios come from runs of `cargo x bench --fleet`.
pub(super) mod cost {
    pub(crate) const RENEWAL: u32 = 100;
    pub(crate) const REQUEST: u32 = 100;
    pub(crate) const PING: u32 = 50;
    pub(crate) const BEAT: u32 = 25;
    pub(crate) const HANDSHAKE: u32 = 350;
    /// With the first lists of the feed.
    pub(crate) const STREAM: u32 = 500;
}

/// Wait after which a server refuses a request or a handshake. That costs half as much as serving it.
const WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Server {
    pub(super) fault: Option<Fault>,
    queue: VecDeque<Job>,
    is_working: bool,
    /// Packets that TCP will send again, with the time of their first attempt.
    lost: Vec<(Duration, Step)>,
}

struct Job {
    arrived: Duration,
    cost: u32,
    done: JobEnd,
}

/// Step after a job. It gets false if the job has waited too long.
type JobEnd = Box<dyn FnOnce(&mut Fleet, bool)>;

impl Server {
    /// Time for which the oldest job has waited.
    pub(super) fn backlog(&self, now: Duration) -> Duration {
        self.queue.front().map_or(Duration::ZERO, |job| now.saturating_sub(job.arrived))
    }

    pub(super) fn is_cut(&self) -> bool {
        matches!(self.fault, Some(Fault::Off | Fault::Deaf | Fault::Mute))
    }
}

impl Fleet {
    /// Sends work to a server.
    pub(super) fn send_work(
        &mut self,
        server: usize,
        cost: u32,
        done: impl FnOnce(&mut Self, bool) + 'static,
    ) {
        let arrive = move |fleet: &mut Self| fleet.queue_work(server, cost, done);
        if matches!(self.servers[server].fault, Some(Fault::Off | Fault::Deaf)) {
            self.servers[server].lost.push((self.now, Box::new(arrive)));
        } else {
            arrive(self);
        }
    }

    /// Adds work that a server does by itself.
    pub(super) fn queue_work(
        &mut self,
        server: usize,
        cost: u32,
        done: impl FnOnce(&mut Self, bool) + 'static,
    ) {
        if self.servers[server].fault != Some(Fault::Dead) {
            self.servers[server].queue.push_back(Job { arrived: self.now, cost, done: Box::new(done) });
            self.work(server);
        }
    }

    /// Sends something from a server to a host.
    pub(super) fn reply(&mut self, server: usize, arrive: impl FnOnce(&mut Self) + 'static) {
        match self.servers[server].fault {
            Some(Fault::Off | Fault::Mute | Fault::Hung) => {
                self.servers[server].lost.push((self.now, Box::new(arrive)));
            }
            Some(Fault::Slow(delay)) => self.after(delay, arrive),
            _ => self.after_round_trip(arrive),
        }
    }

    /// A server without a leader stays ready for the time of an election.
    pub(super) fn is_ready(&self, server: usize) -> bool {
        self.servers[server].fault != Some(Fault::NoLeader)
            || self.now < self.failed_at + Duration::from_secs(3)
    }

    pub(super) fn set_fault(&mut self, server: usize, fault: Option<Fault>) {
        let was_cut = self.servers[server].is_cut();
        self.servers[server].fault = fault;
        if fault == Some(Fault::Dead) {
            self.servers[server].queue.clear();
            (0..self.hosts.len()).for_each(|host| self.reset_connections(host, server));
        }
        for (sent, arrive) in mem::take(&mut self.servers[server].lost) {
            // TCP doubles the time between its attempts.
            let age = self.now.saturating_sub(sent);
            let next =
                (0..16).map(|attempt| Duration::from_millis(200 << attempt)).find(|at| *at >= age).unwrap();
            self.after(if was_cut { next.saturating_sub(age) } else { Duration::ZERO }, arrive);
        }
        self.work(server);
    }

    fn work(&mut self, number: usize) {
        let server = &mut self.servers[number];
        if server.is_working || server.fault == Some(Fault::Hung) {
            return;
        }
        let is_in_time = server.backlog(self.now) <= WAIT_MAX;
        let Some(job) = server.queue.pop_front() else { return };
        server.is_working = true;
        let slowdown = if let Some(Fault::Starved(factor)) = server.fault { factor } else { 1 };
        let cost = if is_in_time { job.cost } else { job.cost.min(cost::REQUEST) / 2 };
        self.count_work(cost);
        self.after(self.time_per_cost * cost * slowdown, move |fleet| {
            fleet.servers[number].is_working = false;
            if fleet.servers[number].fault != Some(Fault::Dead) {
                (job.done)(fleet, is_in_time);
            }
            fleet.work(number);
        });
    }
}
