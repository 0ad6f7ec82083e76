//! Hosts and three servers on one simulated clock, and the measures of a run.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use spine_registry::pace::Pace;
use tokio::time::Instant;

use super::{
    host::Host,
    seconds,
    server::{Fault, Server},
};
use crate::uplink::{Health, ServerId};

/// Hosts start within this time.
const START_TIME: Duration = seconds(30);
/// Time for which a run goes on after its fault.
const RECOVERY_TIME: Duration = seconds(60);
/// Interval in which the servers' queues and the hosts are looked at.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Time that a lease has left when the servers stop extending it.
const LEASE_EXTENSION: Duration = seconds(10);
/// Work that one host causes in a second without a fault, by [`cost`](super::server::cost), in a large fleet.
const USUAL_WORK: u32 = 17;

pub(super) type Step = Box<dyn FnOnce(&mut Fleet)>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) hosts: u32,
    /// Size for which the servers announce their pace. Each model host stands for an equal part of it.
    pub(super) announced_hosts: u32,
    pub(super) lease: Duration,
    pub(super) wire: Wire,
    /// True if each host has a blocking query of a program, as with `--no-service-copy`.
    pub(super) forwards_watches: bool,
    /// True if the servers are of release 0.6.0, and their quota is full. They send no error codes, so each refused
    /// registration looks like a sign of load. Nothing else distinguishes them for an uplink.
    pub(super) has_full_old_servers: bool,
    /// True if the fault comes soon after an election, so that a large fleet expects load.
    pub(super) follows_election: bool,
}

/// Way from the hosts to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wire {
    Multiplexed,
    /// HTTP/1.1 without TLS.
    Plain,
    /// A proxy ends TLS, declines HTTP/2, and answers 502 for a dead server.
    Proxy,
}

/// Measures from the beginning of a fault.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) lost_leases: usize,
    /// Time until each host of the first server had once stopped taking it for ready.
    pub(super) left_after: Duration,
    /// Longest call of a program, and the number of those that failed.
    pub(super) slowest_call: Duration,
    pub(super) failed_calls: usize,
    /// Handshakes for 100 hosts.
    pub(super) handshakes: u32,
    /// Work of the servers, in percent of the usual work of a large fleet.
    pub(super) work: u64,
    /// Time for which work has waited for more than a second at a running server.
    pub(super) overloaded_for: Duration,
    /// Time from the end of the fault until every host had a ready server, and no server a backlog.
    pub(super) recovered_after: Duration,
}

pub(super) struct Fleet {
    pub(super) setup: Setup,
    pub(super) pace: Pace,
    pub(super) now: Duration,
    pub(super) hosts: Vec<Host>,
    pub(super) servers: [Server; 3],
    /// Zero while the fleet starts.
    pub(super) time_per_cost: Duration,
    /// Time at which the fault began.
    pub(super) failed_at: Duration,
    pub(super) report: Report,
    start: Instant,
    agenda: BTreeMap<(Duration, u64), Step>,
    steps: u64,
    rng: StdRng,
}

impl Setup {
    pub(super) const fn small(wire: Wire) -> Self {
        Self {
            hosts: 30,
            announced_hosts: 30,
            lease: seconds(30),
            wire,
            forwards_watches: false,
            has_full_old_servers: false,
            follows_election: false,
        }
    }

    pub(super) const fn large(wire: Wire) -> Self {
        Self { hosts: 300, announced_hosts: 10_000, ..Self::small(wire) }
    }
}

impl Fleet {
    /// Starts a fleet, and runs it to a random moment after all hosts are settled.
    pub(super) fn new(setup: Setup, seed: u64) -> Self {
        let mut fleet = Self {
            setup,
            pace: Pace::new(setup.announced_hosts as usize, 3),
            now: Duration::ZERO,
            hosts: Vec::new(),
            servers: Default::default(),
            time_per_cost: Duration::ZERO,
            failed_at: Duration::ZERO,
            report: Report::default(),
            start: Instant::now(),
            agenda: BTreeMap::new(),
            steps: 0,
            rng: StdRng::seed_from_u64(seed),
        };
        for _ in 0..setup.hosts {
            let name = format!("web{}", fleet.rng.random::<u32>());
            let delay = fleet.up_to(START_TIME);
            fleet.after(delay, move |fleet| fleet.start_host(&name));
        }
        fleet.run_for(START_TIME + seconds(2));
        // 10,000 hosts take a quarter of the three processors, as the manual advises.
        fleet.time_per_cost = seconds(3) / 4 * setup.announced_hosts / 10_000 / USUAL_WORK / setup.hosts;
        if setup.follows_election {
            fleet.failed_at = fleet.now;
            for (fault, lasts) in [(Some(Fault::NoLeader), seconds(2)), (None, seconds(20))] {
                (0..3).for_each(|server| fleet.set_fault(server, fault));
                fleet.run_for(lasts);
            }
        }
        let settling = seconds(5) + fleet.up_to(seconds(5));
        fleet.run_for(settling);
        fleet
    }

    /// Gives the first servers a fault for a time, and runs until the fleet should have recovered.
    pub(super) fn suffer(mut self, fault: Fault, servers: usize, lasts: Duration) -> Report {
        self.report = Report::default();
        self.failed_at = self.now;
        let uses_first =
            |host: &Host| host.uplink.best() == Some(ServerId(0)) && host.health() == Health::Ready;
        let mut staying: Vec<_> =
            (0..self.hosts.len()).filter(|host| uses_first(&self.hosts[*host])).collect();
        (0..servers).for_each(|server| self.set_fault(server, Some(fault)));
        while self.now < self.failed_at + lasts {
            self.look();
            staying.retain(|host| uses_first(&self.hosts[*host]));
            self.report.left_after += if staying.is_empty() { Duration::ZERO } else { LOOK_INTERVAL };
        }

        (0..servers).for_each(|server| self.set_fault(server, None));
        let ended = self.now;
        while self.now < ended + RECOVERY_TIME {
            if self.is_overloaded() || self.hosts.iter().any(|host| host.health() != Health::Ready) {
                self.report.recovered_after = self.now.saturating_sub(ended);
            }
            self.look();
        }
        self.report.lost_leases += self.hosts.iter().filter(|host| host.lease_ends < self.now).count();
        self.report.handshakes = self.report.handshakes * 100 / self.setup.hosts;
        self.report.work = self.report.work * 100
            / u64::from(USUAL_WORK * self.setup.hosts)
            / (lasts + RECOVERY_TIME).as_secs();
        self.report
    }

    pub(super) fn instant(&self) -> Instant {
        self.start + self.now
    }

    pub(super) fn after(&mut self, delay: Duration, step: impl FnOnce(&mut Self) + 'static) {
        self.steps += 1;
        self.agenda.insert((self.now + delay, self.steps), Box::new(step));
    }

    pub(super) fn after_round_trip(&mut self, step: impl FnOnce(&mut Self) + 'static) {
        let delay = Duration::from_micros(200) + self.up_to(Duration::from_millis(2));
        self.after(delay, step);
    }

    pub(super) fn up_to(&mut self, time: Duration) -> Duration {
        time.mul_f64(self.rng.random())
    }

    pub(super) fn count_work(&mut self, cost: u32) {
        self.report.work += u64::from(cost);
    }

    fn is_overloaded(&self) -> bool {
        let mut running = self.servers.iter().filter(|server| server.fault != Some(Fault::Hung));
        running.any(|server| server.backlog(self.now) > seconds(1))
    }

    /// Takes the measures, and lets a little time pass.
    fn look(&mut self) {
        let is_overloaded = self.is_overloaded();
        self.report.overloaded_for += if is_overloaded { LOOK_INTERVAL } else { Duration::ZERO };
        // The servers extend leases in an overload and after an outage. They don't notice that hosts are cut off.
        if is_overloaded || self.servers.iter().all(|server| server.fault == Some(Fault::NoLeader)) {
            for host in self.hosts.iter_mut().filter(|host| host.lease_ends >= self.now) {
                host.lease_ends = host.lease_ends.max(self.now + LEASE_EXTENSION);
            }
        }
        self.run_for(LOOK_INTERVAL);
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(next) = self.agenda.first_entry().filter(|next| next.key().0 <= end) {
            self.now = next.key().0;
            next.remove()(self);
        }
        self.now = end;
    }
}
