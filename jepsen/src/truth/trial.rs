//! One trial: starts the fleet and its instances, and plays one event after the other.

mod machines;

use std::{
    fs::File,
    io,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};
use rustix::process::Signal;
use serde_json::json;
use spine_testbed::{process::Process, wait};

use super::{
    callers::{Callers, UPSTREAM_PORT},
    fleet::{CALLING_HOST, Fleet, SERVERS},
    instances::{Address, Form, Id, Instances, MESH_SERVICE},
    record::{Shape, Trial, TrialRecord},
    week::Event,
};
use crate::{
    history::InstanceState,
    site::{PATIENCE, cluster::Failure},
    trials,
};

/// Services outside the mesh, with their numbers of instances in the large and in the small shape. The last two have some
/// only during an event.
const SERVICES: [(&str, usize, usize); 6] =
    [("shop", 24, 3), ("search", 30, 3), ("cart", 9, 2), ("db", 3, 2), ("job", 0, 0), (EDGE, 0, 0)];
/// Service of the events that need instances of their own.
const EDGE: &str = "edge";
/// Shortest time for which the effect of an event is watched. A lookup may be right at first, and wrong later.
const WATCHED: Duration = Duration::from_secs(8);
/// The same for hosts that are gone: their lease of 30 s, and the time after its end.
const WATCHED_PAST_LEASE: Duration = Duration::from_secs(36);
/// The same for an agent that is suspended, or has lost its server: longer than a dead host stays in the lookups.
const WATCHED_PAST_CONTACT: Duration = Duration::from_secs(15);
/// Shortest time for which instances that come up are watched.
const WATCHED_AT_START: Duration = Duration::from_secs(2);
/// Further time for which wrong lookups are watched. It exceeds the checker's bounds, so that an answer that stays wrong
/// breaks them.
const PROLONGED: Duration = Duration::from_secs(if cfg!(debug_assertions) { 16 } else { 10 });
/// Time between the deregistration of an instance and its end.
const GRACE: Duration = Duration::from_secs(2);

/// Plays events, or else the week of the seed, and writes the record to `directory`. Needs a process in its own
/// namespaces.
///
/// # Errors
/// The trial could not be carried out, or a server or an agent has crashed.
pub fn run(trial: Trial, events: &[Event], directory: &Path) -> io::Result<()> {
    let mut events = if events.is_empty() { Event::week(trial.shape, trial.seed) } else { events.to_vec() };
    events.retain(|event| event.applies_to(trial.target));
    let record = play(trial, &events, directory).map_err(io::Error::other)?;
    trials::write(directory, &record)
}

fn play(trial: Trial, events: &[Event], directory: &Path) -> Result<TrialRecord, Failure> {
    let mut week = Week::begin(trial, directory)?;
    let mut record = TrialRecord { trial, events: Vec::new() };
    for &event in events {
        week.fleet.site.note(&format!("\n## {event:?}"))?;
        week.callers.note(&format!("## {event:?}"));
        week.play(event)?;
        record.events.push(week.callers.take(event));
        if let Some(failure) = week.fleet.site.unexpected_failures()?.pop() {
            return Err(failure.into());
        }
    }
    drop((week.instances, week.caller_sidecar, week.python));
    week.fleet.end()?;
    Ok(record)
}

/// Trial in progress.
struct Week {
    trial: Trial,
    fleet: Fleet,
    instances: Instances,
    callers: Callers,
    caller_sidecar: Option<Process>,
    python: Process,
    /// Number of the version that the mesh's service has.
    version: usize,
    rng: StdRng,
}

impl Week {
    fn begin(trial: Trial, directory: &Path) -> Result<Self, Failure> {
        let (fleet, instances) = (Fleet::start(trial, directory)?, Instances::default());
        let services: Vec<_> = SERVICES.iter().map(|(name, ..)| *name).chain([MESH_SERVICE]).collect();
        let log = File::create(directory.join("wrong-answers.log"))?;
        let python = Callers::start_python(&fleet, directory)?;
        let callers = Callers::start(&fleet, &instances.living, &services, log)?;
        let rng = StdRng::seed_from_u64(trial.seed);
        let mut week =
            Self { trial, fleet, instances, callers, caller_sidecar: None, python, version: 0, rng };
        if week.fleet.is_spine() {
            week.fleet.must(&format!("spine intention write web {MESH_SERVICE} --allow"))?;
            week.fleet.must(&format!("spine split {MESH_SERVICE} v1=100 v2=0 --protocol http"))?;
            week.fleet.put(CALLING_HOST, "/v1/agent/service/register", &json!({ "Name": "web" }))?;
            let upstream = format!("--upstream {MESH_SERVICE}={UPSTREAM_PORT}");
            week.caller_sidecar = Some(week.fleet.start_sidecar(CALLING_HOST, "web", &upstream)?);
        }
        week.start_next_version()?;
        for (service, large, small) in SERVICES {
            week.start(service, if trial.shape == Shape::Large { large } else { small })?;
        }
        if week.fleet.is_spine() {
            week.fleet.await_sidecars(MESH_SERVICE, week.instances.of_service(MESH_SERVICE).len())?;
        }
        thread::sleep(WATCHED);
        if !wait::until_true(PATIENCE, || week.callers.are_settled()) {
            return Err("lookups are wrong before the first event: see wrong-answers.log".to_owned().into());
        }
        week.forget_counts();
        Ok(week)
    }

    fn play(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Deployment | Event::DeploymentWithoutDeregistration => {
                let old = self.instances.of_service("shop");
                self.start("shop", old.len())?;
                self.watch(WATCHED_AT_START);
                self.end(&old, event == Event::Deployment)?;
                if event == Event::Deployment {
                    return Ok(());
                }
                let crashed = self.choose("shop", 1);
                self.fail_for_a_while(&crashed, InstanceState::Stopped);
            }
            Event::ScaleIn | Event::ScaleInWithoutDeregistration => {
                let surplus = self.choose("search", 22);
                self.end(&surplus, event == Event::ScaleIn)?;
                self.start("search", surplus.len())?;
            }
            Event::Drain => {
                let chosen = self.choose("shop", 21);
                self.instances.set_maintenance(&self.fleet, chosen[0], true)?;
                self.fail_for_a_while(&chosen[1..], InstanceState::Failing);
                self.instances.set_maintenance(&self.fleet, chosen[0], false)?;
            }
            Event::BatchJob => {
                let job = self.start("job", 20)?;
                self.watch(WATCHED_AT_START);
                return self.end(&job, false);
            }
            Event::Crash => {
                let chosen = [self.choose("db", 2), self.choose(MESH_SERVICE, 1)].concat();
                self.fail_for_a_while(&chosen, InstanceState::Stopped);
            }
            Event::Hang => {
                let chosen = [self.choose("cart", 6), self.choose(MESH_SERVICE, 1)].concat();
                self.fail_for_a_while(&chosen, InstanceState::Hung);
            }
            Event::Rollout | Event::Upgrade => return self.replace_version(event == Event::Rollout),
            Event::AgentRestart => {
                for host in self.fleet.hosts.sample(&mut self.rng, 2) {
                    self.fleet.site.start_again(host)?;
                }
                self.watch(WATCHED);
                return Ok(());
            }
            Event::AgentPause => {
                let hosts = &self.shuffled_hosts()[..2];
                self.fleet.signal(hosts, Signal::STOP)?;
                thread::sleep(WATCHED_PAST_CONTACT);
                self.fleet.signal(hosts, Signal::CONT)?;
            }
            Event::Shutdown | Event::ZoneLoss => {
                let (one, other) = self.fleet.hosts.split_at(self.fleet.hosts.len() / 2);
                let zone = if self.rng.random() { one } else { other };
                self.lose_hosts(zone, event == Event::Shutdown)?;
            }
            Event::PowerLoss => {
                let host = self.shuffled_hosts()[0];
                self.lose_hosts(&[host], false)?;
            }
            Event::ServerDies | Event::ServerHangs | Event::ServerCutOff | Event::ServerLosesHosts => {
                self.lose_leader(event)?;
            }
            Event::Delay => {
                self.fleet.delay_servers(Duration::from_millis(125));
                let chosen = self.choose("db", 1);
                self.fail_for_a_while(&chosen, InstanceState::Stopped);
                self.fleet.site.matrix().heal();
            }
            Event::Throttle => self.crash_under_throttled_servers()?,
            Event::HostsCutOff => {
                let mut hosts = self.shuffled_hosts();
                hosts[0] = CALLING_HOST;
                self.cut_off(&hosts, WATCHED_PAST_LEASE + WATCHED);
            }
            Event::Outage | Event::RepeatedOutage | Event::PartialOutage => self.interrupt(event),
            Event::HostReceivesNothing | Event::HostSendsNothing => self.lose_one_direction(event),
            Event::NewAddress | Event::RebootWithNewAddress => self.change_address(event)?,
            Event::CrashBesideServer => self.crash_beside_server()?,
            Event::RollingRestart => self.restart_beside_programs()?,
            Event::ServerMachineDies => self.lose_server_machine()?,
            Event::HeartbeatsStop => self.stop_heartbeats()?,
            Event::Restore => self.restore()?,
            Event::SlowClock => self.restart_under_slow_clock()?,
            Event::Split => self.split()?,
        }
        self.watch(WATCHED_AT_START);
        Ok(())
    }

    /// Lets the callers count for at least this time, and longer while they get wrong answers.
    fn watch(&self, shortest: Duration) {
        thread::sleep(shortest);
        wait::until_true(PROLONGED, || self.callers.are_settled());
    }

    /// Drops what the callers have counted, because it belongs to a preparation.
    fn forget_counts(&self) {
        self.callers.note("## counts begin here");
        self.callers.take(Event::Deployment);
    }

    fn shuffled_hosts(&mut self) -> Vec<&'static str> {
        let mut hosts = self.fleet.hosts.to_vec();
        hosts.shuffle(&mut self.rng);
        hosts
    }

    /// Returns all hosts, those without an instance of the mesh first.
    fn hosts_outside_mesh_first(&mut self) -> Vec<&'static str> {
        let (mut hosts, taken) = (self.shuffled_hosts(), self.instances.hosts_of(MESH_SERVICE));
        hosts.sort_by_key(|host| taken.contains(host));
        hosts
    }

    /// Starts instances, on one host after the other.
    fn start(&mut self, service: &'static str, count: usize) -> Result<Vec<Id>, Failure> {
        let hosts: Vec<_> = self.shuffled_hosts().into_iter().cycle().take(count).collect();
        let form = Form { address: Address::Own, is_checked: true };
        self.instances.start(&mut self.fleet, service, &hosts, "v1", form)
    }

    /// Chooses up to `count` instances of a service, and never all.
    fn choose(&mut self, service: &str, count: usize) -> Vec<Id> {
        let all = self.instances.of_service(service);
        all.sample(&mut self.rng, count.min(all.len() - 1)).copied().collect()
    }

    /// Ends instances for good, and watches the effect.
    fn end(&mut self, ids: &[Id], deregisters: bool) -> Result<(), Failure> {
        if deregisters {
            self.instances.deregister(&self.fleet, ids)?;
            thread::sleep(GRACE);
        }
        self.instances.kill(ids);
        self.watch(WATCHED);
        Ok(())
    }

    /// Puts instances into a bad state for as long as its effect is watched.
    fn fail_for_a_while(&self, ids: &[Id], state: InstanceState) {
        self.instances.set(ids, state);
        self.watch(WATCHED);
        self.instances.set(ids, InstanceState::Up);
    }

    /// Starts the next version of the mesh's service, if possible on hosts that have none of its instances.
    fn start_next_version(&mut self) -> Result<(), Failure> {
        self.version += 1;
        let count = if self.trial.shape == Shape::Large { 3 } else { 2 };
        let (hosts, version) = (self.hosts_outside_mesh_first(), format!("v{}", self.version));
        let form = Form { address: Address::OfMachine, is_checked: true };
        self.instances.start(&mut self.fleet, MESH_SERVICE, &hosts[..count], &version, form).map(drop)
    }

    fn replace_version(&mut self, rolls_out: bool) -> Result<(), Failure> {
        let old = self.instances.of_service(MESH_SERVICE);
        self.start_next_version()?;
        if self.fleet.is_spine() {
            self.fleet.await_sidecars(MESH_SERVICE, 2 * old.len())?;
        }
        self.watch(WATCHED_AT_START);
        if rolls_out && self.fleet.is_spine() {
            self.fleet.must(&format!("spine rollout {MESH_SERVICE} --to v{} --every 1s", self.version))?;
        }
        self.end(&old, true)
    }

    /// Takes hosts down for longer than their leases, and boots them again.
    fn lose_hosts(&mut self, hosts: &[&'static str], is_orderly: bool) -> Result<(), Failure> {
        self.take_down(hosts, is_orderly)?;
        self.watch(WATCHED_PAST_LEASE);
        self.boot(hosts)
    }

    fn take_down(&mut self, hosts: &[&'static str], is_orderly: bool) -> io::Result<()> {
        if !is_orderly {
            self.fleet.isolate(hosts);
        }
        self.instances.halt(&self.instances.on_hosts(hosts));
        if is_orderly {
            self.fleet.site.shut_down(hosts)?;
            self.fleet.isolate(hosts);
        } else {
            hosts.iter().try_for_each(|host| self.fleet.site.kill(host))?;
        }
        Ok(())
    }

    fn boot(&mut self, hosts: &[&'static str]) -> Result<(), Failure> {
        let ids = self.instances.on_hosts(hosts);
        self.fleet.site.matrix().heal();
        hosts.iter().try_for_each(|host| self.fleet.site.start_again(host))?;
        // A machine starts its agent before its programs.
        thread::sleep(WATCHED_AT_START);
        self.instances.boot(&mut self.fleet, &ids)?;
        if self.fleet.is_spine() {
            self.fleet.await_sidecars(MESH_SERVICE, self.instances.of_service(MESH_SERVICE).len())?;
        }
        Ok(())
    }

    fn crash_under_throttled_servers(&mut self) -> io::Result<()> {
        let chosen = self.choose("db", 1);
        self.instances.set(&chosen, InstanceState::Stopped);
        let end = Instant::now() + WATCHED_PAST_CONTACT;
        while Instant::now() < end {
            self.fleet.signal(&SERVERS, Signal::STOP)?;
            thread::sleep(Duration::from_millis(90));
            self.fleet.signal(&SERVERS, Signal::CONT)?;
            thread::sleep(Duration::from_millis(10));
        }
        self.instances.set(&chosen, InstanceState::Up);
        Ok(())
    }

    fn lose_leader(&mut self, event: Event) -> Result<(), Failure> {
        let leader = self.fleet.leader()?;
        self.callers.avoid_server(leader);
        match event {
            Event::ServerDies => self.fleet.site.kill(leader)?,
            Event::ServerHangs => self.fleet.site.process(leader).signal(Signal::STOP)?,
            Event::ServerLosesHosts => {
                self.fleet.cut(&[leader], self.fleet.hosts);
                thread::sleep(WATCHED_PAST_CONTACT);
            }
            _ => self.fleet.isolate(&[leader]),
        }
        let chosen = self.choose("db", 1);
        self.fail_for_a_while(&chosen, InstanceState::Stopped);
        match event {
            Event::ServerDies => self.fleet.site.start_again(leader)?,
            Event::ServerHangs => self.fleet.site.process(leader).signal(Signal::CONT)?,
            _ => self.fleet.site.matrix().heal(),
        }
        self.fleet.await_listed(leader)
    }
}
