//! Schedule of the faults in a run: a pure function of the seed.
//!
//! A [`Schedule`] can't name the leader, which is known only when the time comes. So a step says "the
//! leader", and [`crate::nemesis`] finds out which server that is.

use std::{collections::BTreeSet, fmt, str::FromStr, time::Duration};

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

use crate::net::Node;

/// Kind of fault, as in `--fault`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// Processes are killed without warning, and started again.
    Kill,
    /// Processes are suspended for a while.
    Pause,
    /// Packets between servers are dropped.
    Partition,
    /// The power of disks is cut, and unflushed data is lost.
    PowerCut,
    /// The wall clock of a server is changed.
    Clock,
    /// A server is shut down and started again. A leader transfers its leadership first.
    Restart,
    /// Servers join, leave, are removed or replaced, and change their addresses.
    Membership,
    /// A server is cut off from clients and services, but not from its peers.
    Route,
}

impl FaultKind {
    /// All kinds of faults.
    pub const ALL: [Self; 8] = [
        Self::Kill,
        Self::Pause,
        Self::Partition,
        Self::PowerCut,
        Self::Clock,
        Self::Restart,
        Self::Membership,
        Self::Route,
    ];

    /// Returns the name of the kind.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::PowerCut => "power_cut",
            Self::Clock => "clock",
            Self::Restart => "restart",
            Self::Membership => "membership",
            Self::Route => "route",
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == name);
        found.ok_or_else(|| {
            let known: Vec<&str> = Self::ALL.iter().map(|kind| kind.name()).collect();
            format!("unknown fault {name:?}: use none, {}", known.join(", "))
        })
    }
}

/// Server that a step affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader at that time, or this server if there is none.
    Leader(Node),
    /// This server, or the next one if this one is the leader.
    Follower(Node),
    /// This server, whether it is the leader or not.
    Node(Node),
}

impl Target {
    /// Returns the affected one of `nodes`, given the current leader.
    pub fn resolve(self, nodes: &[Node], leader: Option<Node>) -> Node {
        match self {
            Self::Leader(node) => leader.unwrap_or(node),
            Self::Follower(node) if Some(node) == leader => {
                let place = nodes.iter().position(|other| *other == node).unwrap_or_default();
                nodes[(place + 1) % nodes.len()]
            }
            Self::Follower(node) | Self::Node(node) => node,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(node) => write!(f, "the leader (or {node})"),
            Self::Follower(node) => write!(f, "a follower (preferably {node})"),
            Self::Node(node) => node.fmt(f),
        }
    }
}

/// Shape of a partition: the connections that it cuts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionShape {
    /// All packets between the server and its peers are dropped.
    Isolated(Target),
    /// Packets from the server to its peers are dropped.
    Mute(Target),
    /// Packets from the peers to the server are dropped.
    Deaf(Target),
    /// Packets between these servers and the other servers are dropped.
    Halves(BTreeSet<Node>),
    /// Packets between two halves are dropped. Both halves still reach this server.
    Bridge(Target),
    /// Each server reaches only its nearest ones. Needs five servers or more.
    Ring,
    /// The server is isolated and reconnected in turn, for this long each.
    Flapping(Target, Duration),
    /// Packets between the server and all hosts that are not its peers are dropped.
    Unreachable(Target),
}

/// Change of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// The server loses its disk, and joins again under its name.
    Replace(Target),
    /// The server leaves, and joins again without data.
    Leave(Target),
    /// The server is removed while it runs, and joins again without data.
    Remove(Target),
    /// The guest, one more server, joins and is removed again.
    Visit,
    /// The server gets another address.
    Move(Target),
    /// All servers get other addresses at once.
    MoveAll,
}

/// Fault that a step injects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The server is killed, and started again at the end of the step.
    Kill(Target),
    /// All servers are killed at once.
    KillAll,
    /// The server is killed and started again this many times.
    CrashLoop(Target, u32),
    /// The server is suspended until the end of the step.
    Pause(Target),
    /// All servers are suspended until the end of the step.
    PauseAll,
    /// Packets are dropped until the end of the step.
    Partition(PartitionShape),
    /// The power of the server's disk is cut. The server is started again at the end of the step.
    PowerCut(Target),
    /// The power of all disks is cut at once.
    PowerCutAll,
    /// The server's wall clock is wrong by this many seconds until the end of the step.
    Clock(Target, i64),
    /// The server is shut down, and started again at the end of the step.
    Restart(Target),
    /// The members change. If the flag is true, the leader is killed while a server joins.
    Members(MembershipChange, bool),
}

impl Action {
    /// Returns the kind of the fault.
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Kill(_) | Self::KillAll | Self::CrashLoop(..) => FaultKind::Kill,
            Self::Pause(_) | Self::PauseAll => FaultKind::Pause,
            Self::Partition(PartitionShape::Unreachable(_)) => FaultKind::Route,
            Self::Partition(_) => FaultKind::Partition,
            Self::PowerCut(_) | Self::PowerCutAll => FaultKind::PowerCut,
            Self::Clock(..) => FaultKind::Clock,
            Self::Restart(_) => FaultKind::Restart,
            Self::Members(..) => FaultKind::Membership,
        }
    }
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replace(target) => write!(f, "wipe {target} and let it join again"),
            Self::Leave(target) => write!(f, "let {target} leave, and join again"),
            Self::Remove(target) => write!(f, "remove {target}, and let it join again"),
            Self::Visit => f.write_str("let one more server join, and remove it"),
            Self::Move(target) => write!(f, "give {target} another address"),
            Self::MoveAll => f.write_str("give all servers other addresses"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(target) => write!(f, "kill {target}"),
            Self::KillAll => f.write_str("kill all"),
            Self::CrashLoop(target, times) => write!(f, "kill {target}, {times} times"),
            Self::Pause(target) => write!(f, "pause {target}"),
            Self::PauseAll => f.write_str("pause all"),
            Self::Partition(PartitionShape::Isolated(target)) => write!(f, "isolate {target}"),
            Self::Partition(PartitionShape::Mute(target)) => write!(f, "drop packets from {target}"),
            Self::Partition(PartitionShape::Deaf(target)) => write!(f, "drop packets to {target}"),
            Self::Partition(PartitionShape::Halves(some)) => {
                let some: Vec<String> = some.iter().map(Node::to_string).collect();
                write!(f, "separate {} from the other servers", some.join(", "))
            }
            Self::Partition(PartitionShape::Bridge(target)) => {
                write!(f, "separate two halves that both reach {target}")
            }
            Self::Partition(PartitionShape::Ring) => {
                f.write_str("let each server reach only its nearest ones")
            }
            Self::Partition(PartitionShape::Flapping(target, period)) => {
                write!(f, "isolate {target}, off and on every {period:.1?}")
            }
            Self::Partition(PartitionShape::Unreachable(target)) => {
                write!(f, "cut {target} off from clients and services")
            }
            Self::PowerCut(target) => write!(f, "cut the power of {target}"),
            Self::PowerCutAll => f.write_str("cut the power of all"),
            Self::Restart(target) => write!(f, "restart {target}"),
            Self::Members(change, false) => change.fmt(f),
            Self::Members(change, true) => write!(f, "{change}, and kill the leader meanwhile"),
            Self::Clock(target, seconds) => write!(f, "set the wall clock of {target} off by {seconds:+} s"),
        }
    }
}

/// Scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// Planned start, from the start of the run. The real start is later if the step before took longer than
    /// planned.
    pub at: Duration,
    /// Duration.
    pub lasts: Duration,
    /// The fault.
    pub action: Action,
}

impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (at, lasts) = (self.at.as_secs_f64(), self.lasts.as_secs_f64());
        write!(f, "{at:7.1} s  {}  for {lasts:.1} s", self.action)
    }
}

/// All faults of a run, one after another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    /// The steps, in the order of time.
    pub steps: Vec<ScheduledFault>,
    /// End of all faults. A step that would end later, because those before it took longer than planned, is
    /// left out.
    pub until: Duration,
}

impl Schedule {
    /// Draws a schedule with faults of these kinds for a run of this length. The seed alone decides it. The
    /// first fault comes after the clients have started, and the last one ends before the run does.
    pub fn draw(seed: u64, kinds: &[FaultKind], nodes: u8, time: Duration) -> Self {
        let mut draw =
            ScheduleGenerator { rng: StdRng::seed_from_u64(seed), nodes: Node::first(nodes).collect() };
        let mut steps = Vec::new();
        let mut at = WARM_UP;
        // Each kind comes once before any of them comes again.
        let mut turn: Vec<FaultKind> = Vec::new();
        while !kinds.is_empty() {
            if turn.is_empty() {
                turn = kinds.to_vec();
                turn.shuffle(&mut draw.rng);
            }
            let Some(kind) = turn.pop() else { break };
            let (action, lasts) = draw.fault(kind);
            if at + lasts + COOL_DOWN > time {
                break;
            }
            steps.push(ScheduledFault { at, lasts, action });
            at += lasts + draw.between(QUIET);
        }
        let until = time.saturating_sub(COOL_DOWN);
        Self { steps, until }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

/// Time without faults at the start of a run.
const WARM_UP: Duration = Duration::from_secs(3);

/// Time without faults at the end of a run.
const COOL_DOWN: Duration = Duration::from_secs(3);

/// Pause between two faults, in milliseconds. Mostly it is long enough for an election.
const QUIET: (u64, u64) = (500, 4_000);

/// Shortest pause between two faults, even if the first one took longer than planned.
pub const QUIET_MIN: Duration = Duration::from_millis(QUIET.0);

/// Offsets of clocks, in seconds.
const OFFSETS: [i64; 8] = [-86_400, -3_600, -60, -10, 10, 60, 3_600, 86_400];

struct ScheduleGenerator {
    rng: StdRng,
    nodes: Vec<Node>,
}

impl ScheduleGenerator {
    fn fault(&mut self, kind: FaultKind) -> (Action, Duration) {
        match kind {
            FaultKind::Kill => {
                let action = match self.rng.random_range(0..10) {
                    0..2 => Action::KillAll,
                    2..4 => Action::CrashLoop(self.target(), self.rng.random_range(2..=4)),
                    _ => Action::Kill(self.target()),
                };
                (action, self.between((100, 5_000)))
            }
            FaultKind::Pause => {
                // Up to three election timeouts of effectively 600 ms, and now and then much longer.
                let lasts = match self.rng.random_range(0..5) {
                    0 => self.between((2_000, 6_000)),
                    _ => self.between((100, 1_800)),
                };
                let action = match self.rng.random_range(0..6) {
                    0 => Action::PauseAll,
                    _ => Action::Pause(self.target()),
                };
                (action, lasts)
            }
            FaultKind::Partition => (Action::Partition(self.shape()), self.between((1_000, 8_000))),
            FaultKind::PowerCut => {
                let action = match self.rng.random_range(0..3) {
                    0 => Action::PowerCutAll,
                    _ => Action::PowerCut(self.target()),
                };
                (action, self.between((100, 3_000)))
            }
            FaultKind::Clock => {
                let offset = *OFFSETS.choose(&mut self.rng).expect("there are offsets");
                (Action::Clock(self.target(), offset), self.between((2_000, 6_000)))
            }
            FaultKind::Restart => (Action::Restart(self.target()), self.between((100, 2_000))),
            FaultKind::Route => {
                let shape = PartitionShape::Unreachable(self.target());
                // Long enough for several probes of each instance.
                (Action::Partition(shape), self.between((4_000, 10_000)))
            }
            FaultKind::Membership => {
                let change = self.change();
                let joins = !matches!(change, MembershipChange::Move(_) | MembershipChange::MoveAll);
                let kill = joins && self.rng.random_range(0..3) == 0;
                (Action::Members(change, kill), self.between((500, 3_000)))
            }
        }
    }

    fn change(&mut self) -> MembershipChange {
        // A cluster of one or two servers can't do without any of them.
        let chance = if self.nodes.len() < 3 { 7 } else { 0 };
        match self.rng.random_range(chance..12) {
            0..3 => MembershipChange::Replace(self.target()),
            3..5 => MembershipChange::Leave(self.target()),
            5..7 => MembershipChange::Remove(self.target()),
            7..9 => MembershipChange::Visit,
            9..11 => MembershipChange::Move(self.target()),
            _ => MembershipChange::MoveAll,
        }
    }

    fn shape(&mut self) -> PartitionShape {
        let target = self.target();
        match self.rng.random_range(0..10) {
            0..3 => PartitionShape::Isolated(target),
            3 => PartitionShape::Mute(target),
            4 => PartitionShape::Deaf(target),
            5..7 => {
                let mut nodes = self.nodes.clone();
                nodes.shuffle(&mut self.rng);
                let some = nodes.len() / 2;
                PartitionShape::Halves(nodes.into_iter().take(some.max(1)).collect())
            }
            7 => PartitionShape::Bridge(target),
            8 if self.nodes.len() >= 5 => PartitionShape::Ring,
            _ => PartitionShape::Flapping(target, self.between((200, 1_500))),
        }
    }

    /// Chooses a target. Half of the time it is the leader, whose faults matter most.
    fn target(&mut self) -> Target {
        let node = *self.nodes.choose(&mut self.rng).expect("a cluster has nodes");
        match self.rng.random_range(0..10) {
            0..5 => Target::Leader(node),
            5..8 => Target::Follower(node),
            _ => Target::Node(node),
        }
    }

    fn between(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_millis(self.rng.random_range(least..=most))
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, time::Duration};

    use super::{COOL_DOWN, FaultKind, Schedule, Target, WARM_UP};
    use crate::net::Node;

    const MINUTE: Duration = Duration::from_mins(1);

    #[test]
    fn a_seed_decides_everything() {
        for seed in 0..50 {
            let schedule = Schedule::draw(seed, &FaultKind::ALL, 3, MINUTE);
            assert_eq!(schedule, Schedule::draw(seed, &FaultKind::ALL, 3, MINUTE));
            assert_ne!(schedule, Schedule::draw(seed + 1, &FaultKind::ALL, 3, MINUTE));
        }
    }

    #[test]
    fn faults_of_all_kinds_follow_each_other_within_the_time() {
        for seed in 0..50 {
            let schedule = Schedule::draw(seed, &FaultKind::ALL, 5, 2 * MINUTE);
            let kinds: BTreeSet<FaultKind> = schedule.steps.iter().map(|step| step.action.kind()).collect();
            assert_eq!(kinds.len(), FaultKind::ALL.len(), "{schedule}");
            let mut free = WARM_UP;
            for step in &schedule.steps {
                assert!(step.at >= free, "{schedule}");
                free = step.at + step.lasts;
            }
            assert!(free + COOL_DOWN <= 2 * MINUTE, "{schedule}");
        }
    }

    #[test]
    fn without_kinds_nothing_happens() {
        assert_eq!(Schedule::draw(1, &[], 3, MINUTE).to_string(), "");
    }

    #[test]
    fn a_target_is_found_when_the_time_comes() {
        let nodes = [Node(1), Node(2), Node(3)];
        let resolved = |target: Target, leader| target.resolve(&nodes, leader);
        assert_eq!(resolved(Target::Leader(Node(1)), Some(Node(2))), Node(2));
        assert_eq!(resolved(Target::Leader(Node(1)), None), Node(1));
        assert_eq!(resolved(Target::Follower(Node(3)), Some(Node(3))), Node(1));
        assert_eq!(resolved(Target::Follower(Node(3)), Some(Node(1))), Node(3));
        assert_eq!(resolved(Target::Node(Node(2)), Some(Node(2))), Node(2));
    }
}
