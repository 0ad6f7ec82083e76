//! One simulation from its start to its result: clients work during faults, all faults end, and the
//! observations are checked.

use std::{cell::RefCell, collections::BTreeMap, fmt, rc::Rc, time::Duration};

use spine_registry::Role;
use spine_tests::trace::{Summary, Trace};
use turmoil::Sim;

use crate::{
    audit::{self, KeyHistory},
    client::{Client, ClientSettings},
    faults::{FaultCounts, FaultKind, Faults},
    fleet::Fleet,
    history::{History, Op, Outcome},
    invariants::Invariants,
    leaderless::Outages,
    life::{self, Life, SimContext},
    node::SimServer,
    oracle,
    plan::Plan,
    revocation::Operator,
    watchdog::Steps,
};

/// Time limit for a leader, after the end of the faults.
const LEADER_WITHIN: Duration = Duration::from_secs(5);
/// Time limit for an acknowledged write, after the end of the faults.
const WRITE_WITHIN: Duration = Duration::from_secs(10);
/// Time limit for the wanted membership, after the end of the faults.
const MEMBERS_WITHIN: Duration = Duration::from_mins(1);
/// Time limit for the same state on all nodes, after the last operation of the clients.
const CONVERGED_WITHIN: Duration = Duration::from_mins(1);
/// Time in which the clients finish their current operations.
const CLIENTS_REST: Duration = Duration::from_secs(8);
/// Number of operations that a simulation needs to count.
const OPS_MIN: usize = 500;
/// Number of acknowledged writes after the first fault that a simulation needs to count.
const ACKNOWLEDGED_MIN: usize = 100;
/// Number of crashes with lost writes that a simulation needs to count.
const LOSSY_MIN: u64 = 2;
/// Number of partitions that a simulation needs to count.
const PARTITIONS_MIN: u64 = 1;
/// Number of revoked credentials that a simulation needs to count.
const REVOCATIONS_MIN: usize = 3;
/// Longest extension of a simulation that falls short of these numbers, as a multiple of its planned length.
const LENGTHS_MAX: u32 = 3;

/// Result of one seed.
pub(crate) struct Report {
    plan: Plan,
    steps: u64,
    pub(crate) simulated: Duration,
    count: FaultCounts,
    life: Option<life::EventCounts>,
    tally: Tally,
    changes: usize,
    revocations: usize,
    trace: Summary,
    /// Reason why the simulation doesn't count.
    pub(crate) void: Option<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { ok, failed, unknown, .. } = self.tally;
        write!(
            f,
            "seed {} nodes {} steps {} simulated {} s; {}{}; ops {ok} ok {failed} failed {unknown} unknown; \
             {} changes; {} revocations; digest {}",
            self.plan.seed,
            self.plan.nodes,
            self.steps,
            self.simulated.as_secs(),
            self.count,
            self.life.map_or_default(|life| life.line()),
            self.changes,
            self.revocations,
            &self.trace.digest[..16],
        )
    }
}

/// Number of operations by result.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    ok: usize,
    failed: usize,
    unknown: usize,
    /// Acknowledged writes after the first fault.
    acknowledged: usize,
}

impl Tally {
    fn of(ops: &[Op], first_fault: Option<Duration>) -> Self {
        let mut tally = Self::default();
        for op in ops {
            match op.outcome {
                Outcome::Failed => tally.failed += 1,
                Outcome::Open | Outcome::Unknown => tally.unknown += 1,
                _ => tally.ok += 1,
            }
            let acknowledged = matches!(op.outcome, Outcome::Written { .. });
            tally.acknowledged +=
                usize::from(acknowledged && first_fault.is_some_and(|first| op.invoked >= first));
        }
        tally
    }
}

/// Runs a simulation.
///
/// # Errors
/// The guarantee that was broken.
pub(crate) fn run(plan: Plan, trace: &Trace, steps: &Steps) -> Result<Report, String> {
    let mut scenario = Scenario::new(plan, trace.clone(), steps.clone());
    scenario.break_things()?;
    scenario.heal()?;
    let truth = scenario.audit()?;
    let ops = scenario.history.ops();
    let streams = scenario.history.streams();
    oracle::judge(&ops, &streams, &truth, &scenario.outages)?;
    scenario.operator.judge(&truth)?;
    let tally = Tally::of(&ops, scenario.faults.count.first);
    Ok(Report {
        steps: steps.get(),
        simulated: scenario.sim.elapsed(),
        count: scenario.faults.count.clone(),
        life: scenario.life.as_ref().map(|life| life.counted(&scenario.fleet)),
        changes: truth.changes.len(),
        revocations: scenario.operator.revocations(),
        trace: trace.summary(),
        void: scenario.falls_short(),
        tally,
        plan: scenario.plan.clone(),
    })
}

struct Scenario {
    plan: Plan,
    sim: Sim<'static>,
    fleet: Fleet,
    faults: Faults,
    life: Option<Life>,
    invariants: Invariants,
    outages: Outages,
    history: History,
    operator: Operator,
    setting: Rc<ClientSettings>,
    steps: Steps,
    trace: Trace,
}

impl Scenario {
    fn new(mut plan: Plan, trace: Trace, steps: Steps) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .tick_duration(plan.tick)
            .simulation_duration(Duration::from_hours(24))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(plan.latency_max)
            .tcp_capacity(1 << 14)
            .enable_random_order()
            .build();
        let seeds = (0..plan.nodes).map(|_| plan.rng.next_u64()).collect();
        let fleet = Fleet::found(&mut sim, &plan, seeds, trace.clone());
        let history = History::new(trace.clone());
        let setting = Rc::new(ClientSettings::new(&plan, Rc::clone(&fleet.book), history.clone()));
        let mut names = Vec::new();
        for (number, work) in plan.clients.clone().into_iter().enumerate() {
            let (seed, setting) = (plan.rng.next_u64(), Rc::clone(&setting));
            let name = format!("client{number}");
            names.push(name.clone());
            sim.host(name, move || Client::new(number, seed, Rc::clone(&setting)).run(work));
        }
        let seed = plan.rng.next_u64();
        let faults = Faults::new(&plan, seed, names, trace.clone());
        Self {
            sim,
            fleet,
            faults,
            life: plan.life.clone().map(|life| Life::new(life, trace.clone())),
            invariants: Invariants::new(trace.clone()),
            outages: Outages::default(),
            history,
            operator: Operator::new(plan.rng.next_u64(), Rc::clone(&setting.team)),
            setting,
            steps,
            trace,
            plan,
        }
    }

    /// Advances the simulation by one step, and runs all checks.
    fn step(&mut self) -> Result<(), String> {
        self.sim.step().map_err(|error| self.at(&error.to_string()))?;
        self.steps.count();
        for subject in self.fleet.present() {
            if let Some(reason) = subject.died()
                && !self.is_excused(&subject, &reason)
            {
                return Err(self.at(&format!("n{} can't go on: {reason}", subject.number)));
            }
        }
        let now = self.sim.elapsed();
        self.invariants.look(now, self.fleet.all()).map_err(|what| self.at(&what))?;
        let (life, mut scene) = self.scene();
        if let Some(life) = life {
            life.step(&mut scene).map_err(|what| self.at(&what))?;
        }
        if !self.setting.are_stopped() {
            self.operator.step(now, &self.fleet);
        }
        let led = self.is_led();
        self.outages.leaderless.step(now, led);
        let may_have_quorum = led || self.may_have_quorum();
        self.outages.without_quorum.step(now, may_have_quorum);
        Ok(())
    }

    /// The cluster's life, and the context for its steps.
    fn scene(&mut self) -> (Option<&mut Life>, SimContext<'_, 'static>) {
        let scene = SimContext {
            sim: &mut self.sim,
            fleet: &mut self.fleet,
            faults: &mut self.faults,
            invariants: &self.invariants,
        };
        (self.life.as_mut(), scene)
    }

    /// Returns whether a node may stop for this reason, and if so, handles its stop.
    fn is_excused(&mut self, subject: &Rc<SimServer>, reason: &str) -> bool {
        if self.faults.is_excused(&mut self.sim, subject) {
            return true;
        }
        let (life, mut scene) = self.scene();
        let Some(life) = life.filter(|life| life.explains_stop(subject.number, reason)) else {
            return false;
        };
        life.after_removal(&mut scene, subject.number);
        true
    }

    /// Runs the phase with faults until enough has happened.
    fn break_things(&mut self) -> Result<(), String> {
        loop {
            self.step()?;
            self.faults.step(&mut self.sim, &self.fleet);
            let now = self.sim.elapsed();
            let over = now >= self.plan.length;
            if over {
                // Too little was done, perhaps because of too many faults: they become rarer from here on.
                self.faults.relax(self.lacking());
            }
            let enough = over && self.falls_short().is_none();
            if enough || now >= self.plan.length * LENGTHS_MAX {
                return Ok(());
            }
        }
    }

    /// Runs the phase after the faults, in which the cluster must recover.
    fn heal(&mut self) -> Result<(), String> {
        self.faults.heal(&mut self.sim, &self.fleet);
        if let Some(life) = &mut self.life {
            life.stop_changes();
        }
        let healed = self.sim.elapsed();
        self.until(healed + LEADER_WITHIN, "there is a leader", |scenario| {
            if scenario.is_led() { Ok(()) } else { Err("none".to_owned()) }
        })?;
        self.until(healed + WRITE_WITHIN, "a write is acknowledged", |scenario| {
            let ops = scenario.history.ops();
            let since = ops.iter().rev().take_while(|op| op.invoked >= healed);
            let mut written = since.filter(|op| matches!(op.outcome, Outcome::Written { .. }));
            written.next().map(|_| ()).ok_or_else(|| "none".to_owned())
        })?;
        self.until(healed + MEMBERS_WITHIN, "the members are those wanted", |scenario| {
            let Some(life) = &scenario.life else { return Ok(()) };
            life.check_done()?;
            life.check_members(&scenario.fleet)
        })?;
        self.setting.stop_clients();
        let resting = self.sim.elapsed() + CLIENTS_REST;
        while self.sim.elapsed() < resting {
            self.step()?;
        }
        let resting = self.sim.elapsed();
        self.until(resting + CONVERGED_WITHIN, "all nodes have the same state", |scenario| {
            Invariants::converged(&scenario.members())
        })
    }

    /// Reads all keys and changes from every node.
    fn audit(&mut self) -> Result<KeyHistory, String> {
        let reports = Rc::new(RefCell::new(BTreeMap::new()));
        let members = self.members();
        for subject in &members {
            let name = format!("auditor{}", subject.number);
            let audit = audit::audit(subject.number, Rc::clone(&reports));
            self.sim.client(name, audit);
        }
        let count = members.len();
        let until = self.sim.elapsed() + audit::WITHIN;
        self.until(until, "every node returns its audit report", |_| {
            let reports = reports.borrow().len();
            (reports == count).then_some(()).ok_or_else(|| format!("{reports} of {count} did"))
        })?;
        KeyHistory::agreed(&reports.borrow()).map_err(|what| self.at(&what))
    }

    /// Advances the simulation until a condition holds, or fails at the deadline.
    fn until(
        &mut self,
        deadline: Duration,
        what: &str,
        holds: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), String> {
        loop {
            let Err(why_not) = holds(self) else {
                return Ok(());
            };
            if self.sim.elapsed() >= deadline {
                return Err(self.at(&format!("after healing not in time: {what}: {why_not}")));
            }
            self.step()?;
        }
    }

    /// Servers that must be members.
    fn members(&self) -> Vec<Rc<SimServer>> {
        match &self.life {
            Some(life) => life.wanted(&self.fleet),
            None => self.fleet.present(),
        }
    }

    /// Returns whether there is a leader that can exchange messages with a majority of the voters.
    fn is_led(&self) -> bool {
        let present = self.fleet.present();
        present.iter().any(|subject| {
            let Some(status) = subject.status() else {
                return false;
            };
            let Some(config) = self.invariants.config(subject) else {
                return false;
            };
            let with = |id: u64| {
                let other = present.iter().find(|other| other.node_id() == Some(id));
                other.is_some_and(|other| {
                    !self.faults.is_down(other.number)
                        && (other.number == subject.number
                            || (self.faults.passes(subject.number, other.number)
                                && self.faults.passes(other.number, subject.number)))
                })
            };
            status.role == Role::Leader && status.ready && config.has_quorum(with)
        })
    }

    /// Returns false if no server reaches a majority. That is only certain while the members never change.
    fn may_have_quorum(&self) -> bool {
        let servers = self.fleet.present();
        let running =
            || servers.iter().map(|server| server.number).filter(|number| !self.faults.is_down(*number));
        let are_linked = |one, other| self.faults.passes(one, other) && self.faults.passes(other, one);
        let reached = |one| running().filter(|other| *other == one || are_linked(one, *other)).count();
        self.life.is_some() || running().any(|one| 2 * reached(one) > servers.len())
    }

    /// Kind of fault that has occurred too rarely.
    fn lacking(&self) -> Option<FaultKind> {
        let count = &self.faults.count;
        if count.lossy < LOSSY_MIN {
            Some(FaultKind::Crash)
        } else {
            (count.of(FaultKind::Partition) < PARTITIONS_MIN).then_some(FaultKind::Partition)
        }
    }

    /// Reason why the simulation doesn't count yet.
    fn falls_short(&self) -> Option<String> {
        let ops = self.history.ops();
        let count = &self.faults.count;
        let acknowledged = Tally::of(&ops, count.first).acknowledged;
        let partitions = count.of(FaultKind::Partition);
        let revocations = self.operator.revocations();
        let enough = ops.len() >= OPS_MIN
            && acknowledged >= ACKNOWLEDGED_MIN
            && revocations >= REVOCATIONS_MIN
            && self.lacking().is_none();
        let lively = self.life.as_ref().and_then(|life| life.falls_short(&self.fleet));
        let idle = (!enough).then(|| {
            format!(
                "{} operations, {acknowledged} acknowledged after the first fault, {} lossy crashes, \
                 {partitions} partitions, {revocations} revocations",
                ops.len(),
                count.lossy
            )
        });
        idle.or(lively)
    }

    fn at(&self, what: &str) -> String {
        let what = format!("at {} ms: {what}", self.sim.elapsed().as_millis());
        self.trace.record_at(self.sim.elapsed(), "scenario", format_args!("{what}"));
        what
    }
}
