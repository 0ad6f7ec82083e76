//! Faults that delay, lose, duplicate and reorder the packets between servers.

use std::{collections::BTreeSet, io, time::Duration};

use super::{FaultEffect, Nemesis, list};
use crate::{
    db::Cluster,
    net::{Counts, Link, Node, Partition},
    schedule::PacketFault,
};

impl Nemesis<'_> {
    /// Disturbs the packets between a server and its peers for a while; without one, all between servers.
    pub(super) fn disturb(
        &mut self,
        fault: PacketFault,
        node: Option<Node>,
        lasts: Duration,
    ) -> io::Result<FaultEffect> {
        let all = self.cluster.nodes();
        let nodes = node.map_or_else(|| all.clone(), |node| vec![node]);
        let directions: BTreeSet<_> =
            nodes.iter().flat_map(|node| Partition::Isolated(*node).directions(&all)).collect();
        let leads = |cluster: &Cluster| cluster.leader().is_none_or(|leader| nodes.contains(&leader));
        let has_led = leads(self.cluster);
        let matrix = self.cluster.network().matrix().clone();
        let affected =
            || -> u64 { directions.iter().map(|(from, to)| fault.affected(matrix.counts(*from, *to))).sum() };
        let before = affected();
        let rules = matrix.save();
        matrix.set_links(directions.clone(), fault.link());
        self.hold(&nodes, lasts)?;
        let has_led = has_led || leads(self.cluster);
        drop(rules);
        let count = affected() - before;
        let cut_off = match fault {
            // TCP hides these, so they excuse nothing.
            PacketFault::Duplication(_) | PacketFault::Reordering(_) => Vec::new(),
            PacketFault::Delay(delay) if delay <= PacketFault::DELAY_SUPPORTED => Vec::new(),
            // Over the links of a leader, every follower falls behind.
            PacketFault::Delay(_) | PacketFault::Loss(_) if has_led => all,
            PacketFault::Delay(_) | PacketFault::Loss(_) => nodes.clone(),
        };
        Ok(FaultEffect {
            detail: format!("{fault} to and from {}", list(&nodes)),
            // No server ends or forgets anything.
            nodes: Vec::new(),
            cut_off,
            evidence: (count > 0).then(|| format!("{count} packets affected")),
        })
    }
}

impl PacketFault {
    /// Returns the link that has this fault.
    pub(crate) fn link(self) -> Link {
        let (sound, share) = (Link::default(), |percent| f64::from(percent) / 100.0);
        match self {
            Self::Delay(delay) => Link { delay, ..sound },
            Self::Loss(percent) => Link { loss: share(percent), ..sound },
            Self::Duplication(percent) => Link { duplication: share(percent), ..sound },
            Self::Reordering(jitter) => Link { jitter, ..sound },
        }
    }

    fn affected(self, counts: Counts) -> u64 {
        match self {
            Self::Delay(_) => counts.delayed,
            Self::Loss(_) => counts.lost,
            Self::Duplication(_) => counts.duplicated,
            Self::Reordering(_) => counts.overtaken,
        }
    }
}
