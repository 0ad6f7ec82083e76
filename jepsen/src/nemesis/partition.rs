//! Faults that drop packets between servers.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use super::{FaultEffect, Nemesis};
use crate::{
    net::partition::{Partition, cut_off},
    schedule::PartitionShape,
};

impl Nemesis<'_> {
    /// Cuts the directions of a partition for a while.
    pub(super) fn partition(&mut self, shape: &PartitionShape, lasts: Duration) -> io::Result<FaultEffect> {
        let partition = self.named(shape);
        let nodes = self.cluster.nodes();
        let directions = partition.directions(&nodes);
        let matrix = self.cluster.network().matrix().clone();
        let dropped_before = matrix.dropped(&directions);
        let (detail, period) = match shape {
            PartitionShape::Flapping(_, period) => {
                (format!("{partition}, off and on every {period:.1?}"), *period)
            }
            _ => (partition.to_string(), lasts),
        };
        let start = Instant::now();
        let left = || lasts.saturating_sub(start.elapsed());
        while !left().is_zero() {
            let before = matrix.save();
            matrix.cut(directions.clone());
            self.hold(partition.node().as_slice(), period.min(left()))?;
            drop(before);
            thread::sleep(period.min(left()));
        }
        let dropped = matrix.dropped(&directions) - dropped_before;
        let cut_off = cut_off(&directions, &nodes);
        Ok(FaultEffect {
            detail,
            nodes: cut_off.clone(),
            cut_off,
            evidence: (dropped > 0).then(|| format!("{dropped} packets dropped")),
        })
    }

    fn named(&self, shape: &PartitionShape) -> Partition {
        match shape {
            PartitionShape::Isolated(target) | PartitionShape::Flapping(target, _) => {
                Partition::Isolated(self.resolve(*target))
            }
            PartitionShape::Mute(target) => Partition::Mute(self.resolve(*target)),
            PartitionShape::Deaf(target) => Partition::Deaf(self.resolve(*target)),
            PartitionShape::Halves(some) => Partition::Halves(some.clone()),
            PartitionShape::Bridge(target) => Partition::Bridge(self.resolve(*target)),
            PartitionShape::Ring => Partition::Ring,
            PartitionShape::Unreachable(target) => Partition::Unreachable(self.resolve(*target)),
        }
    }
}
