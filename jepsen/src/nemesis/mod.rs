//! Injects the faults of a schedule, and records the effect of each.
//!
//! [`Nemesis`] waits for the time of each step, injects the fault, keeps it up, undoes it, and looks for
//! evidence of its effect: a process that ended by a signal, packets that were dropped, a clock that shows
//! another time. A fault without evidence is recorded without it. The run then proves nothing about this
//! fault, whatever the checkers find.
//!
//! [`process`] kills and suspends processes, [`membership`] changes the members, [`partition`] drops packets,
//! [`packets`] disturbs them, [`power`] cuts the power of disks, [`disk`] lets them fail, [`damage`] damages
//! files, [`wall_clock`] sets clocks, [`snapshot`] lets a server fall behind, and [`upgrade`] changes
//! releases. [`ballast`] writes data, so that a fault of a disk has something to destroy. [`pair`] injects a
//! second fault while the first is active. [`compaction`] compacts the history of the keys, and [`seal`]
//! replaces the sealing key between the faults.
//!
//! One blocking thread injects all faults, so they happen in one order, which can be recorded.

mod ballast;
pub(crate) mod compaction;
pub(crate) mod damage;
mod disk;
mod membership;
mod packets;
mod pair;
mod partition;
mod power;
mod process;
mod seal;
mod snapshot;
mod upgrade;
mod wall_clock;

use std::{
    collections::BTreeSet,
    io, mem,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use ballast::Ballast;
use compaction::Compactor;
use pair::Second;

use crate::{
    clock::{Clock, Micros},
    db::{Cluster, READY_WITHIN},
    fault::Fault,
    net::Node,
    schedule::{Action, QUIET_MIN, Schedule, ScheduledFault, Target},
};

/// Handle that ends a schedule early. Clones end the same schedule.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Prevents all further faults. The current fault is still undone at its planned time.
    pub fn now(&self) {
        self.0.store(true, Relaxed);
    }
}

/// Injector of faults into a cluster.
#[derive(Debug)]
pub struct Nemesis<'a> {
    cluster: &'a mut Cluster,
    clock: Clock,
    ballast: Ballast,
    compactor: Compactor,
    incidents: Vec<String>,
    given_up: BTreeSet<Node>,
    /// Servers that have lost their data in the current fault.
    replaced: Vec<Node>,
    /// Time in which the current fault has kept a majority of the servers from running.
    no_quorum: Option<Range<Micros>>,
    second: Second,
    rotations: Option<seal::Rotations>,
}

/// Effect of a fault.
#[derive(Debug, Default)]
struct FaultEffect {
    detail: String,
    nodes: Vec<Node>,
    cut_off: Vec<Node>,
    evidence: Option<String>,
}

impl FaultEffect {
    /// Effect on one server, which may have been without a majority meanwhile.
    fn on(node: Node, detail: String, evidence: Option<String>) -> Self {
        Self { detail, nodes: vec![node], cut_off: vec![node], evidence }
    }
}

impl<'a> Nemesis<'a> {
    /// Creates a nemesis for a cluster. `clock` is that of the run's history.
    pub fn new(cluster: &'a mut Cluster, clock: Clock) -> Self {
        Self {
            cluster,
            clock,
            ballast: Ballast::default(),
            compactor: Compactor::default(),
            incidents: Vec::new(),
            given_up: BTreeSet::new(),
            replaced: Vec::new(),
            no_quorum: None,
            second: Second::None,
            rotations: None,
        }
    }

    /// Injects all steps of the schedule, one after another, as long as a majority of the servers comes
    /// back. Passes each fault to `record` after its end. When this function returns, no fault is active any
    /// more, as far as this thread can ensure it.
    ///
    /// # Errors
    /// The harness itself failed, and the run proves nothing.
    pub fn play(
        &mut self,
        schedule: &Schedule,
        stop: &Stop,
        mut record: impl FnMut(&Fault),
    ) -> io::Result<()> {
        let compacts = schedule.steps.iter().any(|step| step.action == Action::Compact);
        let mut free = Duration::ZERO;
        for step in &schedule.steps {
            let at = step.at.max(free);
            if at + step.lasts > schedule.until && !step.is_required() {
                continue;
            }
            self.rotate_until(at, &mut record)?;
            if !self.wait_until(at, stop) {
                break;
            }
            self.second = step.second.clone().map_or(Second::None, Second::Pending);
            let first = self.inject(step, compacts)?;
            self.restart_ended_servers()?;
            self.ballast.check(&self.cluster.endpoints());
            let replaced = names(&mem::take(&mut self.replaced));
            let first = Fault { replaced, compactions: mem::take(&mut self.compactor.sent), ..first };
            record(&first);
            if let Second::Undone(second) = mem::replace(&mut self.second, Second::None) {
                record(&pair::beside(*second, &first, &names(&self.cluster.nodes())));
            }
            if self.has_lost_majority() {
                break;
            }
            free = self.now() + QUIET_MIN;
        }
        self.finish_rotation(&mut record)
    }

    /// Returns the failures that no fault explains: servers that ended by themselves, panicked or didn't come
    /// back, and writes of the nemesis that were lost. Each of them breaks a promise, so a run with one has
    /// failed.
    pub fn incidents(&mut self) -> Vec<String> {
        self.incidents.extend(self.ballast.losses());
        mem::take(&mut self.incidents)
    }

    /// Injects a fault, and undoes it. With `compacts`, the history is compacted meanwhile.
    fn inject(&mut self, step: &ScheduledFault, compacts: bool) -> io::Result<Fault> {
        let from = self.clock.now();
        let effect = if compacts { self.make_and_compact(step)? } else { self.make(step)? };
        Ok(Fault {
            fault: step.action.kind().to_string(),
            detail: effect.detail,
            from,
            until: self.clock.now(),
            nodes: names(&effect.nodes),
            cut_off: names(&effect.cut_off),
            replaced: Vec::new(),
            compactions: Vec::new(),
            no_quorum: self.no_quorum.take(),
            evidence: effect.evidence,
        })
    }

    fn make(&mut self, step: &ScheduledFault) -> io::Result<FaultEffect> {
        match &step.action {
            Action::Kill(target) => {
                let node = self.resolve(*target);
                self.kill(&[node], step.lasts)
            }
            Action::KillAll => self.kill(&self.cluster.nodes(), step.lasts),
            Action::KillOthers(target) => self.kill(&self.others(*target), step.lasts),
            Action::CrashLoop(target, times) => self.crash_loop(self.resolve(*target), *times, step.lasts),
            Action::Pause(target) => {
                let node = self.resolve(*target);
                self.pause(&[node], step.lasts)
            }
            Action::PauseAll => self.pause(&self.cluster.nodes(), step.lasts),
            Action::PauseOthers(target) => self.pause(&self.others(*target), step.lasts),
            Action::Partition(shape) => self.partition(shape, step.lasts),
            Action::PowerCut(target) => {
                let node = self.resolve(*target);
                self.cut_power(&[node], step.lasts)
            }
            Action::PowerCutAll => self.cut_power(&self.cluster.nodes(), step.lasts),
            Action::Restart(target) => self.restart(self.resolve(*target), step.lasts),
            Action::Members(change, kill) => self.change_members(*change, *kill, step.lasts),
            Action::Clock(target, seconds) => self.set_clock(self.resolve(*target), *seconds, step.lasts),
            Action::Packets(fault, target) => {
                self.disturb(*fault, target.map(|target| self.resolve(target)), step.lasts)
            }
            Action::Disk(fault, target) => self.fail_disk(*fault, self.resolve(*target), step.lasts),
            Action::Damage(damage, target) => self.damage(*damage, self.resolve(*target), step.lasts),
            // `make_and_compact` does the work.
            Action::Compact => {
                self.hold(&[], step.lasts)?;
                Ok(FaultEffect { detail: step.action.to_string(), ..FaultEffect::default() })
            }
            Action::Overload(target) => self.overload(self.resolve(*target), step.lasts),
            Action::Throttle { waits, runs } => self.throttle(*waits, *runs, step.lasts),
            Action::Drift(target, percent) => self.drift(self.resolve(*target), *percent, step.lasts),
            Action::Snapshot(target, absence, killed) => {
                self.outrun(self.resolve(*target), *absence, *killed)
            }
            Action::Roll(node, release) => self.roll(*node, *release, step.lasts),
            Action::Finalize => Ok(self.finalize()),
        }
    }

    /// Returns the server of a target. That of a second fault isn't the server of the first.
    fn resolve(&self, target: Target) -> Node {
        let mut nodes = self.cluster.nodes();
        if let Second::Active { spared } = &self.second {
            nodes.retain(|node| !spared.contains(node));
        }
        target.resolve(&nodes, self.cluster.leader().filter(|leader| nodes.contains(leader)))
    }

    /// Returns all servers but that of a target.
    fn others(&self, target: Target) -> Vec<Node> {
        let spared = self.resolve(target);
        self.cluster.nodes().into_iter().filter(|node| *node != spared).collect()
    }

    /// Starts the servers that don't run, and waits until they are ready. A server that doesn't become ready
    /// is an incident, and nothing waits for it again.
    fn bring_back(&mut self, nodes: &[Node]) -> io::Result<()> {
        for node in nodes {
            self.cluster.start_node(*node)?;
        }
        let start = Instant::now();
        for node in nodes {
            if self.given_up.contains(node) {
                continue;
            }
            let left = READY_WITHIN.saturating_sub(start.elapsed());
            if let Err(error) = self.cluster.await_ready(*node, left) {
                self.incidents.push(error.to_string());
                self.given_up.insert(*node);
            }
        }
        Ok(())
    }

    /// Returns whether too few servers came back for a majority. Further faults would only break a broken
    /// cluster.
    fn has_lost_majority(&self) -> bool {
        2 * self.given_up.len() >= self.cluster.nodes().len()
    }

    /// Records unexpected failures as incidents, and restarts the servers that ended, so that the run
    /// continues.
    fn restart_ended_servers(&mut self) -> io::Result<()> {
        let unexpected_failures = self.cluster.unexpected_failures()?;
        self.incidents.extend(unexpected_failures);
        let nodes = self.cluster.nodes().into_iter();
        let down: Vec<Node> =
            nodes.filter(|node| self.cluster.server(*node).process().id().is_none()).collect();
        self.bring_back(&down)
    }

    /// Returns the time since the start of the run.
    fn now(&self) -> Duration {
        self.clock.now().since(Micros::default())
    }

    /// Waits for a time of the run. Returns false if the schedule was ended.
    fn wait_until(&self, at: Duration, stop: &Stop) -> bool {
        loop {
            if stop.0.load(Relaxed) {
                return false;
            }
            let left = at.saturating_sub(self.now());
            if left.is_zero() {
                return true;
            }
            thread::sleep(left.min(POLL_INTERVAL));
        }
    }
}

/// Interval between two checks whether the schedule was ended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn names(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(Node::to_string).collect()
}

/// Lists the names of servers: `n1, n2`.
fn list(nodes: &[Node]) -> String {
    names(nodes).join(", ")
}

/// Joins the parts of the evidence. If one part is missing, there is no evidence.
fn all(evidence: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    let parts: Option<Vec<String>> = evidence.into_iter().collect();
    parts.filter(|parts| !parts.is_empty()).map(|parts| parts.join("; "))
}
