//! Schedules in which two faults of different kinds are active at the same time.
//!
//! The second fault begins and ends within the first. The first affects one server of at least five, and the
//! second another one, or the network. So the second can always be undone with a quorum.

use std::time::Duration;

use super::{
    Action, FaultKind, MembershipChange, PacketFault, PartitionShape, Schedule, ScheduleGenerator,
    ScheduledFault, Target,
};

/// Time from the start of the first fault to that of the second, in milliseconds: before the election that
/// the first causes, or after it.
const SECOND_AFTER: (u64, u64) = (0, 1_500);

impl Schedule {
    /// Fewest servers that keep a quorum without two of them.
    pub const NODES_FOR_PAIRS: u8 = 5;

    /// Like [`draw`](Self::draw), with two faults in each step. Each possible pair of these kinds comes once
    /// before any comes again.
    pub fn draw_pairs(seed: u64, kinds: &[FaultKind], nodes: u8, time: Duration) -> Self {
        let pairs = kinds.iter().flat_map(|one| kinds.iter().map(move |other| [*one, *other]));
        let pairs = pairs.filter(|[one, other]| one < other && one.pairs_with(*other));
        ScheduleGenerator::new(seed, nodes).fill(pairs.collect(), time, ScheduleGenerator::pair)
    }
}

impl FaultKind {
    /// Returns whether faults of the two kinds can be active at the same time.
    pub fn pairs_with(self, other: Self) -> bool {
        self.can_surround(other) || other.can_surround(self)
    }

    fn can_surround(self, second: Self) -> bool {
        // A slow disk and an overload keep the nemesis busy. A leader with a wrong clock keeps its
        // connections, but no server that starts again accepts its certificate.
        let is_first =
            !matches!(self, Self::SlowDisk | Self::Overload | Self::Clock | Self::Throttle | Self::Upgrade);
        // These end when all servers are back. So at most one server is without its data.
        let needs_all = matches!(
            second,
            Self::Membership
                | Self::FlippedBit
                | Self::CutFile
                | Self::OldCopy
                | Self::Snapshot
                | Self::Throttle
                | Self::Upgrade
        );
        // A run with compactions has them during all its steps.
        self != second && is_first && !needs_all && second != Self::Compaction
    }
}

impl Action {
    /// Returns whether it affects one server, needs nothing from the nemesis while it lasts, and lets the
    /// server of the second fault become ready again.
    fn can_be_first(&self) -> bool {
        use PartitionShape::{Bridge, Flapping, Halves, Ring};
        if let Self::Drift(_, percent) = self {
            // The offset grows until the second fault is undone, and a large one makes certificates invalid.
            return percent.abs_diff(100) <= 10;
        }
        if let Self::Packets(PacketFault::Delay(_) | PacketFault::Loss(_), target) = self {
            // A leader behind such links may keep leading, and yet let no server catch up in time.
            return matches!(target, Some(Target::Follower(_)));
        }
        self.can_be_second()
            && !matches!(
                self,
                Self::CrashLoop(..)
                    | Self::Partition(Halves(_) | Bridge(_) | Ring | Flapping(..))
                    | Self::Packets(_, None)
                    | Self::Members(MembershipChange::MoveAll, _)
                    | Self::Members(_, true)
                    | Self::Snapshot(_, _, Some(_))
            )
    }

    /// Returns whether it leaves the process of the first fault's server alone.
    fn can_be_second(&self) -> bool {
        !matches!(
            self,
            Self::KillAll | Self::KillOthers(_) | Self::PauseAll | Self::PauseOthers(_) | Self::PowerCutAll
        )
    }
}

impl ScheduleGenerator {
    fn pair(&mut self, [one, other]: [FaultKind; 2]) -> ScheduledFault {
        let mut orders = vec![[one, other], [other, one]];
        orders.retain(|[first, second]| first.can_surround(*second));
        let [first, second] = self.one_of(&orders);
        let first = self.step_that(first, Action::can_be_first);
        let second = ScheduledFault {
            at: self.between(SECOND_AFTER),
            ..self.step_that(second, Action::can_be_second)
        };
        ScheduledFault {
            lasts: first.lasts.max(second.at + second.lasts),
            second: Some(second.into()),
            ..first
        }
    }

    fn step_that(&mut self, kind: FaultKind, fits: fn(&Action) -> bool) -> ScheduledFault {
        loop {
            let step = self.step(kind);
            if fits(&step.action) {
                return step;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn an_hour_has_every_possible_pair_and_none_loses_the_data_of_two_servers() {
        use FaultKind::{CutFile, FlippedBit, Membership, OldCopy};
        for seed in 0..5 {
            let schedule = Schedule::draw_pairs(seed, &FaultKind::ALL, 5, Duration::from_hours(1));
            let mut pairs = BTreeSet::new();
            for first in &schedule.steps {
                let second = first.second.as_ref().unwrap();
                assert!(second.at + second.lasts <= first.lasts, "{first}");
                assert!(
                    ![Membership, FlippedBit, CutFile, OldCopy].contains(&second.action.kind()),
                    "{first}"
                );
                pairs.insert(BTreeSet::from([first.action.kind(), second.action.kind()]));
            }
            // Of the 276 pairs without an upgrade, three have no first fault and 15 no second one.
            assert_eq!(pairs.len(), 258);
        }
    }
}
