//! Faults that cut the power of disks.

use std::{io, time::Duration};

use spine_testbed::wait;

use super::{FaultEffect, Nemesis, all, list};
use crate::net::Node;

/// Bytes of log that must have been written since the last power cut for another one to count. A short log
/// loses other data than a long one: the first blocks of its file.
const LOG_BYTES_MIN: u64 = 2_000_000;

/// Time limit for writing that much.
const WRITTEN_WITHIN: Duration = Duration::from_secs(20);

impl Nemesis<'_> {
    /// Cuts the power of these servers at once, while they write, and starts them again after a while.
    pub(super) fn cut_power(&mut self, nodes: &[Node], lasts: Duration) -> io::Result<FaultEffect> {
        let writing = self.ballast.write_to(&self.cluster.endpoints());
        let written = self.write_enough(nodes);
        let in_flight = writing.in_flight();
        for node in nodes {
            self.disk(*node)?.cut_power()?;
        }
        // A server that noticed the power cut has already ended, as it should.
        self.end(nodes)?;
        writing.end();
        self.hold(nodes, lasts)?;
        for node in nodes {
            self.disk(*node)?.remount()?;
        }
        self.bring_back(nodes)?;
        drop(writing);
        Ok(FaultEffect {
            detail: format!("cut the power of {}", list(nodes)),
            nodes: nodes.to_vec(),
            cut_off: nodes.to_vec(),
            evidence: all([written, in_flight.then(|| "writes in flight".to_owned())]),
        })
    }

    /// Waits until each of these servers has written enough to its log since its start, which came after its
    /// last power cut.
    fn write_enough(&self, nodes: &[Node]) -> Option<String> {
        wait::until(WRITTEN_WITHIN, || {
            let written = nodes.iter().map(|node| self.cluster.server(*node).log_bytes());
            // The smallest amount counts. It is 0 if a server doesn't report its own.
            let least = written.min().flatten().unwrap_or_default();
            (least > LOG_BYTES_MIN).then(|| format!("{} kB of log written before", least / 1_000))
        })
    }
}
