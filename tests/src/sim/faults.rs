//! Fault injection: draws one fault after another, applies it to the simulation, and ends it again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    rc::Rc,
    time::Duration,
};

use spine_tests::{
    disk::{Faults as DiskFaults, Rng},
    trace::Trace,
};
use turmoil::Sim;

use crate::{
    fleet::Fleet,
    node::{self, SimServer},
    plan::Plan,
};

/// Kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    /// Power failure of one node, or of all nodes at once.
    Crash,
    /// Network partition between hosts, in both directions or in one.
    Partition,
    /// Short cut of the connections between two hosts. It breaks them, because the simulated TCP never
    /// retransmits.
    Glitch,
    /// Delay of all messages from and to a node; they all arrive when it ends.
    Stall,
    /// Disk that takes much longer to flush.
    SlowDisk,
    /// Disk that fails to flush or is full: the node must stop.
    BadDisk,
    /// Jump of a node's wall clock.
    WallClock,
    /// Latencies as between regions, on all links.
    Delay,
}

impl FaultKind {
    /// Kinds that occur in every simulation.
    pub(crate) const ALWAYS: [Self; 2] = [Self::Crash, Self::Partition];
    /// Kinds that occur in some simulations.
    pub(crate) const SOMETIMES: [Self; 5] =
        [Self::Glitch, Self::Stall, Self::SlowDisk, Self::BadDisk, Self::WallClock];

    fn label(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Partition => "partition",
            Self::Glitch => "glitch",
            Self::Stall => "stall",
            Self::SlowDisk => "slow disk",
            Self::BadDisk => "bad disk",
            Self::WallClock => "wall clock",
            Self::Delay => "delay",
        }
    }
}

/// A fault that has not ended yet.
#[derive(Clone, Debug)]
enum ActiveFault {
    /// Messages from the first host of each pair don't reach the second.
    Cut(BTreeSet<(String, String)>),
    /// Messages between this host and those are delayed.
    Held(String, Vec<String>),
    /// The disk of this node is slow.
    Slow(usize),
    /// This node crashes as soon as it has unflushed writes, or when this fault ends.
    Doomed(usize),
    /// This node is down.
    Down(usize),
    /// All messages take longer.
    Delayed,
}

/// Number of faults so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultCounts {
    by_kind: BTreeMap<FaultKind, u64>,
    /// Crashes that lost unflushed writes.
    pub(crate) lossy: u64,
    /// Start of the first fault.
    pub(crate) first: Option<Duration>,
}

impl FaultCounts {
    /// Number of faults of one kind.
    pub(crate) fn of(&self, kind: FaultKind) -> u64 {
        self.by_kind.get(&kind).copied().unwrap_or(0)
    }
}

impl fmt::Display for FaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, count) in &self.by_kind {
            write!(f, "{} {count}, ", kind.label())?;
        }
        write!(f, "lossy {}", self.lossy)
    }
}

/// Longest pause between two faults once a simulation is extended because too little was done.
const RELAXED_PAUSE: Duration = Duration::from_secs(8);
/// Longest latency of a message during a [`FaultKind::Delay`]. The mean is a fifth of it.
const DELAYED_LATENCY_MAX: Duration = Duration::from_millis(400);

/// Fault injector of a simulation.
pub(crate) struct Faults {
    rng: Rng,
    kinds: Vec<FaultKind>,
    /// Only kind to draw from now on. It is set when a simulation is extended because this kind occurred too
    /// rarely.
    lacking: Option<FaultKind>,
    fault_pause: Duration,
    usual_latency_max: Duration,
    clients: Vec<String>,
    next: Duration,
    broken: Vec<(Duration, ActiveFault)>,
    /// Nodes whose disk has failed or filled up since their last start.
    bad: BTreeSet<usize>,
    /// Times of the crashes.
    pub(crate) crashes: Vec<Duration>,
    pub(crate) count: FaultCounts,
    trace: Trace,
}

impl Faults {
    /// Creates an injector without active faults.
    pub(crate) fn new(plan: &Plan, seed: u64, clients: Vec<String>, trace: Trace) -> Self {
        Self {
            rng: Rng::new(seed),
            kinds: plan.kinds.clone(),
            lacking: None,
            fault_pause: plan.fault_pause,
            usual_latency_max: plan.latency_max,
            clients,
            next: Duration::from_secs(2),
            broken: Vec::new(),
            bad: BTreeSet::new(),
            crashes: Vec::new(),
            count: FaultCounts::default(),
            trace,
        }
    }

    /// Ends the faults that are due, and begins the next one if it is due.
    pub(crate) fn step(&mut self, sim: &mut Sim<'_>, fleet: &Fleet) {
        let now = sim.elapsed();
        self.mend(sim, fleet, now);
        if now >= self.next {
            let drawn = self.below(self.kinds.len());
            let kind = self.lacking.unwrap_or(self.kinds[drawn]);
            self.begin(sim, &fleet.present(), kind, now);
            self.next = now + self.for_ms(100, u64::try_from(self.fault_pause.as_millis()).expect("seconds"));
        }
    }

    /// Makes the pauses between faults longer. If `lacking` is given, only this kind is drawn from now on.
    pub(crate) fn relax(&mut self, lacking: Option<FaultKind>) {
        self.fault_pause = self.fault_pause.max(RELAXED_PAUSE);
        self.lacking = lacking;
    }

    /// Ends all faults. Nodes that stopped because of their disk are restarted.
    pub(crate) fn heal(&mut self, sim: &mut Sim<'_>, fleet: &Fleet) {
        let now = sim.elapsed();
        for number in std::mem::take(&mut self.bad) {
            self.cut_power(sim, fleet.subject(number), now);
        }
        for (until, _) in &mut self.broken {
            *until = now;
        }
        self.broken.retain(|(_, broken)| !matches!(broken, ActiveFault::Doomed(_)));
        self.mend(sim, fleet, now);
        self.note(now, format_args!("all is mended"));
    }

    /// Handles a node that stopped by itself. Returns `false` if no disk fault explains that.
    pub(crate) fn is_excused(&mut self, sim: &mut Sim<'_>, subject: &Rc<SimServer>) -> bool {
        let excused = self.bad.contains(&subject.number);
        if excused {
            self.cut_power(sim, subject, sim.elapsed());
        }
        excused
    }

    /// Takes a node down until `until`, and drops all other faults planned for it. This doesn't count as a
    /// fault.
    pub(crate) fn take_down(&mut self, sim: &mut Sim<'_>, subject: &Rc<SimServer>, until: Duration) {
        let now = sim.elapsed();
        self.retire(sim, subject);
        self.note(now, format_args!("n{} is taken down", subject.number));
        self.broken.push((until, ActiveFault::Down(subject.number)));
    }

    /// Takes a node down for good. This doesn't count as a fault.
    pub(crate) fn retire(&mut self, sim: &mut Sim<'_>, subject: &Rc<SimServer>) {
        let number = subject.number;
        if !self.is_down(number) {
            subject.machine().cut_power(&mut self.rng);
            subject.clear_run();
            sim.crash(node::name(number));
        }
        subject.machine().set_slow(false);
        self.bad.remove(&number);
        self.broken.retain(|(_, broken)| {
            !matches!(broken, ActiveFault::Down(of) | ActiveFault::Doomed(of) | ActiveFault::Slow(of) if *of == number)
        });
    }

    /// Crashes a node at once. This counts as a fault.
    pub(crate) fn crash(&mut self, sim: &mut Sim<'_>, subject: &Rc<SimServer>) {
        if !self.is_down(subject.number) {
            *self.count.by_kind.entry(FaultKind::Crash).or_default() += 1;
            self.cut_power(sim, subject, sim.elapsed());
        }
    }

    /// Cuts the connections between two nodes for a moment. This counts as a fault. Returns whether it was
    /// possible.
    pub(crate) fn disconnect(&mut self, sim: &mut Sim<'_>, one: usize, other: usize) -> bool {
        let (now, one, other) = (sim.elapsed(), node::name(one), node::name(other));
        let pairs = [(one.clone(), other.clone()), (other, one)].into();
        let cut = self.cut(sim, pairs, now);
        if cut {
            *self.count.by_kind.entry(FaultKind::Glitch).or_default() += 1;
        }
        cut
    }

    /// Cuts a node off from all other nodes until `until`. This doesn't count as a fault. Returns whether it
    /// was possible.
    pub(crate) fn cut_off(
        &mut self,
        sim: &mut Sim<'_>,
        subject: &SimServer,
        nodes: &[Rc<SimServer>],
        until: Duration,
    ) -> bool {
        let own = node::name(subject.number);
        let others = nodes.iter().filter(|other| other.number != subject.number);
        let others = others.map(|other| node::name(other.number));
        let pairs = others.flat_map(|other| [(own.clone(), other.clone()), (other, own.clone())]);
        self.cut(sim, pairs.collect(), until)
    }

    /// Returns whether messages pass from one node to another.
    pub(crate) fn passes(&self, from: usize, to: usize) -> bool {
        let (from, to) = (node::name(from), node::name(to));
        !self.broken.iter().any(|(_, broken)| match broken {
            ActiveFault::Cut(pairs) => pairs.contains(&(from.clone(), to.clone())),
            ActiveFault::Held(host, others) => {
                (*host == from && others.contains(&to)) || (*host == to && others.contains(&from))
            }
            ActiveFault::Slow(_) | ActiveFault::Doomed(_) | ActiveFault::Down(_) | ActiveFault::Delayed => {
                false
            }
        })
    }

    /// Returns whether a node is down.
    pub(crate) fn is_down(&self, number: usize) -> bool {
        self.broken.iter().any(|(_, broken)| matches!(broken, ActiveFault::Down(down) if *down == number))
    }

    fn begin(&mut self, sim: &mut Sim<'_>, nodes: &[Rc<SimServer>], kind: FaultKind, now: Duration) {
        let begun = match kind {
            FaultKind::Crash => self.doom(nodes, now),
            FaultKind::Partition => {
                let pairs = self.partition(nodes);
                let until = now + self.for_ms(300, 5_000);
                self.cut(sim, pairs, until)
            }
            FaultKind::Glitch => {
                let pairs = self.glitch(nodes);
                self.cut(sim, pairs, now)
            }
            FaultKind::Stall => self.stall(sim, nodes, now),
            FaultKind::Delay => self.delay(sim, now),
            FaultKind::SlowDisk => self.slow_down(nodes, now),
            FaultKind::BadDisk => self.spoil(nodes),
            FaultKind::WallClock => {
                let by = self.rng.below(7_200_000).cast_signed() - 3_600_000;
                let jumps = self.one_of(nodes);
                jumps.machine().jump_wall(by);
                true
            }
        };
        if begun {
            *self.count.by_kind.entry(kind).or_default() += 1;
            self.count.first.get_or_insert(now);
            let last = format!("{:?}", self.broken.last());
            self.note(now, format_args!("{kind:?} begins: {last}"));
        }
    }

    /// Chooses one node, or all, to lose power as soon as they have unflushed writes.
    fn doom(&mut self, nodes: &[Rc<SimServer>], now: Duration) -> bool {
        let all = self.rng.one_in(8);
        let chosen = self.one_of(nodes).number;
        let until = now + Duration::from_secs(2);
        for subject in nodes {
            let number = subject.number;
            if (all || number == chosen) && !self.is_down(number) {
                self.broken.push((until, ActiveFault::Doomed(number)));
            }
        }
        true
    }

    /// Host pairs of a random partition. With one node, it separates that node from clients.
    fn partition(&mut self, nodes: &[Rc<SimServer>]) -> BTreeSet<(String, String)> {
        let names: Vec<String> = nodes.iter().map(|subject| node::name(subject.number)).collect();
        let nodes = names.len();
        let (mut here, mut there) = (Vec::new(), Vec::new());
        let with_clients = nodes == 1 || self.rng.one_in(4);
        if with_clients {
            let cut_off = self.below(nodes);
            here.push(names[cut_off].clone());
            let clients = self.clients.clone();
            there.extend(clients.into_iter().filter(|_| !self.rng.one_in(3)));
        }
        if nodes > 1 {
            let chosen = self.below(nodes);
            let alone = self.rng.one_in(2);
            let (one, other): (Vec<_>, Vec<_>) = names
                .into_iter()
                .enumerate()
                .partition(|(place, _)| *place == chosen || (!alone && self.rng.one_in(3)));
            here.extend(one.into_iter().map(|(_, name)| name));
            there.extend(other.into_iter().map(|(_, name)| name));
        }
        let ways = [(true, true), (true, true), (true, false), (false, true)][self.below(4)];
        let mut pairs = BTreeSet::new();
        for from in &here {
            for to in there.iter().filter(|to| *to != from) {
                if ways.0 {
                    pairs.insert((from.clone(), to.clone()));
                }
                if ways.1 {
                    pairs.insert((to.clone(), from.clone()));
                }
            }
        }
        pairs
    }

    /// Both directions between a random node and another host.
    fn glitch(&mut self, nodes: &[Rc<SimServer>]) -> BTreeSet<(String, String)> {
        let one = node::name(self.one_of(nodes).number);
        let others = self.others(&one, nodes);
        let other = others[self.below(others.len())].clone();
        [(one.clone(), other.clone()), (other, one)].into()
    }

    fn cut(&mut self, sim: &mut Sim<'_>, pairs: BTreeSet<(String, String)>, until: Duration) -> bool {
        // turmoil can't combine a partition and a hold on one link.
        if pairs.is_empty() || self.broken.iter().any(|(_, broken)| matches!(broken, ActiveFault::Held(..))) {
            return false;
        }
        for (from, to) in &pairs {
            sim.partition_oneway(from.as_str(), to.as_str());
        }
        self.broken.push((until, ActiveFault::Cut(pairs)));
        true
    }

    /// All hosts except one.
    fn others(&self, one: &str, nodes: &[Rc<SimServer>]) -> Vec<String> {
        let nodes = nodes.iter().map(|subject| node::name(subject.number));
        let all = nodes.chain(self.clients.iter().cloned());
        all.filter(|other| *other != one).collect()
    }

    fn stall(&mut self, sim: &mut Sim<'_>, nodes: &[Rc<SimServer>], now: Duration) -> bool {
        let cut = |(_, broken): &(Duration, ActiveFault)| {
            matches!(broken, ActiveFault::Cut(_) | ActiveFault::Held(..))
        };
        if self.broken.iter().any(cut) {
            return false;
        }
        let host = node::name(self.one_of(nodes).number);
        let others = self.others(&host, nodes);
        for other in &others {
            sim.hold(host.as_str(), other.as_str());
        }
        let until = now + self.for_ms(50, 1_800);
        self.broken.push((until, ActiveFault::Held(host, others)));
        true
    }

    fn delay(&mut self, sim: &mut Sim<'_>, now: Duration) -> bool {
        if self.broken.iter().any(|(_, broken)| matches!(broken, ActiveFault::Delayed)) {
            return false;
        }
        sim.set_max_message_latency(DELAYED_LATENCY_MAX);
        let until = now + self.for_ms(1_000, 8_000);
        self.broken.push((until, ActiveFault::Delayed));
        true
    }

    fn slow_down(&mut self, nodes: &[Rc<SimServer>], now: Duration) -> bool {
        if self.broken.iter().any(|(_, broken)| matches!(broken, ActiveFault::Slow(_))) {
            return false;
        }
        let slow = self.one_of(nodes);
        slow.machine().set_slow(true);
        let until = now + self.for_ms(500, 8_000);
        self.broken.push((until, ActiveFault::Slow(slow.number)));
        true
    }

    fn spoil(&mut self, nodes: &[Rc<SimServer>]) -> bool {
        let spoiled = self.one_of(nodes);
        let number = spoiled.number;
        // One failing disk at a time: no cluster has to survive the failure of a majority.
        if !self.bad.is_empty() || self.is_down(number) {
            return false;
        }
        let full = self.rng.one_in(3);
        spoiled.machine().disk().set_faults(DiskFaults { fail_sync: !full, full, ..DiskFaults::default() });
        self.bad.insert(number);
        true
    }

    /// Ends the faults that are due. Nodes that are chosen to crash do so once they have unflushed writes.
    fn mend(&mut self, sim: &mut Sim<'_>, fleet: &Fleet, now: Duration) {
        let (mut due, mut going) = (Vec::new(), Vec::new());
        for (until, broken) in std::mem::take(&mut self.broken) {
            let is_due = match &broken {
                ActiveFault::Doomed(number) => {
                    now >= until || fleet.subject(*number).machine().disk().unsynced_bytes() > 0
                }
                _ => now >= until,
            };
            if is_due {
                due.push(broken);
            } else {
                going.push((until, broken));
            }
        }
        self.broken = going;
        // `is_down` no longer knows a node that comes back in this step. Crashed again, it would start twice.
        let back: Vec<usize> = due
            .iter()
            .filter_map(|it| if let ActiveFault::Down(number) = it { Some(*number) } else { None })
            .collect();
        due.retain(|it| !matches!(it, ActiveFault::Doomed(number) if back.contains(number)));
        for broken in due {
            self.end(sim, fleet, broken, now);
        }
    }

    fn end(&mut self, sim: &mut Sim<'_>, fleet: &Fleet, broken: ActiveFault, now: Duration) {
        match broken {
            ActiveFault::Cut(pairs) => {
                for (from, to) in &pairs {
                    let still = self
                        .broken
                        .iter()
                        .any(|(_, other)| matches!(other, ActiveFault::Cut(cut) if cut.contains(&(from.clone(), to.clone()))));
                    if !still {
                        sim.repair_oneway(from.as_str(), to.as_str());
                    }
                }
                self.note(now, format_args!("a cut is mended"));
            }
            ActiveFault::Held(host, others) => {
                for other in &others {
                    sim.release(host.as_str(), other.as_str());
                }
                self.note(now, format_args!("{host} goes on"));
            }
            ActiveFault::Delayed => sim.set_max_message_latency(self.usual_latency_max),
            ActiveFault::Slow(number) => fleet.subject(number).machine().set_slow(false),
            ActiveFault::Doomed(number) => {
                if !self.is_down(number) {
                    self.cut_power(sim, fleet.subject(number), now);
                }
            }
            ActiveFault::Down(number) => {
                self.note(now, format_args!("n{number} comes back"));
                sim.bounce(node::name(number));
            }
        }
    }

    /// Cuts the power of a node, and plans its restart.
    fn cut_power(&mut self, sim: &mut Sim<'_>, subject: &Rc<SimServer>, now: Duration) {
        let number = subject.number;
        let lost = subject.machine().cut_power(&mut self.rng);
        subject.clear_run();
        sim.crash(node::name(number));
        self.bad.remove(&number);
        self.crashes.push(now);
        self.count.lossy += u64::from(lost);
        self.note(now, format_args!("n{number} crashes, lossy: {lost}"));
        let until = now + self.for_ms(50, 3_000);
        self.broken.push((until, ActiveFault::Down(number)));
    }

    fn for_ms(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.rng.below(to.max(from + 1) - from))
    }

    fn one_of(&mut self, nodes: &[Rc<SimServer>]) -> Rc<SimServer> {
        Rc::clone(&nodes[self.below(nodes.len())])
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).expect("it is below a usize")
    }

    fn note(&self, now: Duration, what: fmt::Arguments<'_>) {
        self.trace.record_at(now, "fault", what);
    }
}
