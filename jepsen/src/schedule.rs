//! Schedule of the faults in a run: a pure function of the seed.
//!
//! A [`Schedule`] can't name the leader, which is known only when the time comes. So a step says "the
//! leader", and [`crate::nemesis`] finds out which server that is.

mod action;
mod kind;
mod pairs;

use std::{collections::VecDeque, fmt, time::Duration};

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

pub use self::{
    action::{
        Absence, Action, Damage, DiskFault, MembershipChange, PacketFault, PartitionShape, Release, Target,
        TransferEnd,
    },
    kind::FaultKind,
};
use crate::net::Node;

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
    /// Fault that is injected while this one is active. Its `at` counts from the start of this one, which
    /// lasts at least until it is undone.
    pub second: Option<Box<Self>>,
}

impl ScheduledFault {
    /// Returns whether a run takes this step however late it comes. An upgrade counts only as a whole.
    pub fn is_required(&self) -> bool {
        self.action.kind() == FaultKind::Upgrade
    }
}

impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (at, lasts) = (self.at.as_secs_f64(), self.lasts.as_secs_f64());
        write!(f, "{at:7.1} s  {}  for {lasts:.1} s", self.action)?;
        let Some(second) = &self.second else { return Ok(()) };
        write!(f, "; meanwhile {}  for {:.1} s", second.action, second.lasts.as_secs_f64())
    }
}

/// All steps of a run, one after another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    /// The steps, in the order of time.
    pub steps: Vec<ScheduledFault>,
    /// End of all faults. A step that would end later, because those before it took longer than planned, is
    /// left out unless it [is required](ScheduledFault::is_required).
    pub until: Duration,
}

impl Schedule {
    /// Draws a schedule with faults of these kinds for a run of this length. The seed alone decides it. The
    /// first fault comes after the clients have started, and only an upgrade may outlast `time`.
    pub fn draw(seed: u64, kinds: &[FaultKind], nodes: u8, time: Duration) -> Self {
        let mut draw = ScheduleGenerator::new(seed, nodes);
        if kinds.contains(&FaultKind::Upgrade) {
            draw.plan_upgrade();
        }
        draw.fill(kinds.to_vec(), time, ScheduleGenerator::step)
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
const OFFSETS: [i32; 8] = [-86_400, -3_600, -60, -10, 10, 60, 3_600, 86_400];

/// Rates of clocks, in percent.
const RATES: [u8; 4] = [50, 90, 110, 150];

struct ScheduleGenerator {
    rng: StdRng,
    nodes: Vec<Node>,
    /// Steps of the upgrade that aren't in the schedule yet.
    upgrade: VecDeque<Action>,
    /// Number of kills that were drawn.
    kills: u32,
}

impl ScheduleGenerator {
    fn new(seed: u64, nodes: u8) -> Self {
        let nodes = Node::first(nodes).collect();
        Self { rng: StdRng::seed_from_u64(seed), nodes, upgrade: VecDeque::new(), kills: 0 }
    }

    /// Fills the time with steps. Each of `choices` comes once before any of them comes again.
    fn fill<T: Copy + PartialEq>(
        &mut self,
        mut choices: Vec<T>,
        time: Duration,
        step: impl Fn(&mut Self, T) -> ScheduledFault,
    ) -> Schedule {
        let (mut steps, mut turn, mut at) = (Vec::new(), Vec::new(), WARM_UP);
        loop {
            if turn.is_empty() {
                turn.clone_from(&choices);
                turn.shuffle(&mut self.rng);
            }
            let Some(choice) = turn.pop() else { break };
            let step = ScheduledFault { at, ..step(self, choice) };
            if at + step.lasts + COOL_DOWN > time && !step.is_required() {
                if self.upgrade.is_empty() {
                    break;
                }
                continue;
            }
            if step.action == Action::Finalize {
                choices.retain(|other| *other != choice);
            }
            at += step.lasts + self.between(QUIET);
            steps.push(step);
        }
        Schedule { steps, until: time.saturating_sub(COOL_DOWN) }
    }

    /// Plans three rounds through all servers: up to this release, back, and up again for good.
    fn plan_upgrade(&mut self) {
        for release in [Release::Current, Release::Previous, Release::Current] {
            let mut nodes = self.nodes.clone();
            nodes.shuffle(&mut self.rng);
            self.upgrade.extend(nodes.into_iter().map(|node| Action::Roll(node, release)));
        }
        self.upgrade.push_back(Action::Finalize);
    }

    fn step(&mut self, kind: FaultKind) -> ScheduledFault {
        let (action, lasts) = self.fault(kind);
        ScheduledFault { at: Duration::ZERO, lasts, action, second: None }
    }

    fn fault(&mut self, kind: FaultKind) -> (Action, Duration) {
        match kind {
            FaultKind::Kill => self.kill(),
            FaultKind::Pause => {
                // Up to three election timeouts of 0.96 s, and now and then much longer.
                let lasts = match self.rng.random_range(0..5) {
                    0 => self.between((2_000, 6_000)),
                    _ => self.between((100, 2_900)),
                };
                let action = match self.rng.random_range(0..6) {
                    0 => Action::PauseAll,
                    1 if self.nodes.len() > 1 => Action::PauseOthers(self.target()),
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
                let offset = self.one_of(&OFFSETS);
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
            FaultKind::Delay => self.packets(|draw| {
                let is_short = draw.rng.random_range(0..3) == 0;
                PacketFault::Delay(if is_short {
                    PacketFault::DELAY_SUPPORTED
                } else {
                    draw.between((25, 400))
                })
            }),
            FaultKind::Loss => self.packets(|draw| PacketFault::Loss(draw.rng.random_range(2..=40))),
            FaultKind::Duplication => {
                self.packets(|draw| PacketFault::Duplication(draw.rng.random_range(10..=100)))
            }
            // It excuses nothing, so it must stay within `DELAY_SUPPORTED`.
            FaultKind::Reordering => self.packets(|draw| PacketFault::Reordering(draw.between((5, 25)))),
            FaultKind::FullDisk => self.disk(DiskFault::Full, (1_000, 5_000)),
            // Long enough for a leader to notice it, and to hand over.
            FaultKind::SlowDisk => self.disk(DiskFault::Slow, (3_000, 10_000)),
            FaultKind::StuckDisk => self.disk(DiskFault::Stuck, (1_000, 10_000)),
            FaultKind::ReadOnlyDisk => self.disk(DiskFault::ReadOnly, (100, 3_000)),
            FaultKind::FailedFlush => self.disk(DiskFault::FailedFlush, (100, 3_000)),
            FaultKind::FlippedBit => self.damage(|draw| Damage::FlippedBit(draw.rng.random())),
            FaultKind::CutFile => self.damage(|draw| Damage::CutFile(draw.rng.random())),
            FaultKind::OldCopy => self.damage(|_| Damage::OldCopy),
            FaultKind::Compaction => (Action::Compact, self.between((3_000, 6_000))),
            FaultKind::Overload => (Action::Overload(self.target()), self.between((3_000, 8_000))),
            FaultKind::Throttle => {
                let (waits, runs) = if self.rng.random() { (90, 10) } else { (700, 1_500) };
                let throttle = Action::Throttle {
                    waits: Duration::from_millis(waits),
                    runs: Duration::from_millis(runs),
                };
                (throttle, self.between((5_000, 10_000)))
            }
            // Long enough for the smallest drift to be half a second.
            FaultKind::Drift => {
                (Action::Drift(self.target(), self.one_of(&RATES)), self.between((5_000, 10_000)))
            }
            FaultKind::Snapshot => {
                let absence = self.one_of(&[Absence::Killed, Absence::Paused, Absence::Isolated]);
                let killed =
                    self.one_of(&[None, None, Some(TransferEnd::Sender), Some(TransferEnd::Receiver)]);
                // An estimate: the step takes as long as its writes do.
                (Action::Snapshot(self.target(), absence, killed), Duration::from_secs(8))
            }
            FaultKind::Upgrade => {
                (self.upgrade.pop_front().unwrap_or(Action::Finalize), self.between((100, 1_000)))
            }
        }
    }

    fn kill(&mut self) -> (Action, Duration) {
        self.kills += 1;
        if self.nodes.len() > 1 && self.kills % 6 == 2 {
            // Not left to chance, and longer than most leases of the workloads.
            return (Action::KillOthers(Target::Leader(self.nodes[0])), self.between((3_000, 6_000)));
        }
        let action = match self.rng.random_range(0..10) {
            0..2 => Action::KillAll,
            2..4 => Action::CrashLoop(self.target(), self.rng.random_range(2..=4)),
            4 if self.nodes.len() > 1 => Action::KillOthers(self.target()),
            _ => Action::Kill(self.target()),
        };
        (action, self.between((100, 5_000)))
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).expect("there are choices")
    }

    fn packets(&mut self, fault: fn(&mut Self) -> PacketFault) -> (Action, Duration) {
        let target = (self.rng.random_range(0..3) > 0).then(|| self.target());
        (Action::Packets(fault(self), target), self.between((2_000, 8_000)))
    }

    fn disk(&mut self, fault: DiskFault, lasts: (u64, u64)) -> (Action, Duration) {
        (Action::Disk(fault, self.target()), self.between(lasts))
    }

    fn damage(&mut self, damage: fn(&mut Self) -> Damage) -> (Action, Duration) {
        (Action::Damage(damage(self), self.target()), self.between((500, 3_000)))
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

    use super::{Action, COOL_DOWN, FaultKind, Release, Schedule, Target, WARM_UP};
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
            let schedule = Schedule::draw(seed, &FaultKind::ALL, 5, 6 * MINUTE);
            let kinds: BTreeSet<FaultKind> = schedule.steps.iter().map(|step| step.action.kind()).collect();
            assert_eq!(kinds.len(), FaultKind::ALL.len(), "{schedule}");
            let mut free = WARM_UP;
            for step in &schedule.steps {
                assert!(step.at >= free, "{schedule}");
                free = step.at + step.lasts;
                assert!(step.is_required() || free + COOL_DOWN <= 6 * MINUTE, "{schedule}");
            }
        }
    }

    #[test]
    fn an_upgrade_goes_up_back_and_up_and_is_made_final_once_however_short_the_time() {
        for seed in 0..50 {
            let time = Duration::from_secs(3 * seed);
            let mut steps = Schedule::draw(seed, &[FaultKind::Upgrade, FaultKind::Kill], 3, time).steps;
            steps.retain(|step| step.action.kind() == FaultKind::Upgrade);
            assert_eq!((steps.len(), &steps[9].action), (10, &Action::Finalize));
            for (round, release) in
                steps.chunks(3).zip([Release::Current, Release::Previous, Release::Current])
            {
                assert!(
                    Node::first(3)
                        .all(|node| round.iter().any(|step| step.action == Action::Roll(node, release)))
                );
            }
        }
    }

    #[test]
    fn a_minute_of_kills_leaves_a_leader_without_a_quorum() {
        for seed in 0..50 {
            let steps = Schedule::draw(seed, &[FaultKind::Kill], 3, MINUTE).steps;
            assert!(steps.iter().any(|step| matches!(step.action, Action::KillOthers(Target::Leader(_)))));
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
        assert_eq!(Target::Leader(Node(2)).resolve(&[Node(1), Node(3)], None), Node(3));
    }
}
