//! Faults of the disk under a running server. Large values are written meanwhile, and read afterwards.
//!
//! A server must outlast a slow or stuck disk. It must end once a write or a flush of its log has failed,
//! because it can't know what the disk holds then.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use spine_testbed::{
    ext4::{Ext4, Frozen},
    process::{INJECTED, Readiness, fail_flushes},
    wait,
};

use super::{FaultEffect, Nemesis};
use crate::{net::Node, schedule::DiskFault};

/// Length of each stop of a slow disk.
const SLOW_STOP: Duration = Duration::from_millis(400);
/// Time limit for a server to meet an error of its disk. On a full one, it first uses up its reserved space.
const NOTICED_WITHIN: Duration = Duration::from_secs(30);
/// Text of the error of a full disk.
const NO_SPACE: &str = "No space left on device";
/// Texts of the errors of a disk that has failed.
const DISK_ERRORS: [&str; 2] = ["Input/output error", "Read-only file system"];

impl Nemesis<'_> {
    /// Lets the disk of a server fail for a while, and starts the server again if it has ended.
    pub(super) fn fail_disk(
        &mut self,
        fault: DiskFault,
        node: Node,
        lasts: Duration,
    ) -> io::Result<FaultEffect> {
        let writing = self.ballast.write_to(&self.cluster.endpoints());
        let leader = self.cluster.leader();
        let evidence = match fault {
            DiskFault::Full => self.fill_disk(node, lasts)?,
            DiskFault::Slow => self.stop_disk(node, SLOW_STOP, lasts)?,
            DiskFault::Stuck => self.stop_disk(node, lasts, lasts)?,
            DiskFault::ReadOnly => self.refuse_writes(node, lasts)?,
            DiskFault::FailedFlush => self.fail_flushes(node, lasts)?,
        };
        drop(writing);
        self.bring_back(&[node])?;
        let mut effect = FaultEffect::on(node, format!("{fault} of {node}"), evidence);
        // A slow follower keeps its contact to the leader, and a majority doesn't need it.
        let has_followed = leader.is_some_and(|leader| leader != node) && self.cluster.leader() == leader;
        if fault == DiskFault::Slow && has_followed && self.cluster.nodes().len() >= 3 {
            effect.cut_off.clear();
        }
        Ok(effect)
    }

    pub(super) fn disk(&self, node: Node) -> io::Result<&Ext4> {
        let disk = self.cluster.server(node).disk();
        disk.ok_or_else(|| io::Error::other("the servers of this cluster have no disks of their own"))
    }

    fn fill_disk(&mut self, node: Node, lasts: Duration) -> io::Result<Option<String>> {
        let output = self.cluster.server(node).process().output_from_now();
        let filler = self.disk(node)?.fill()?;
        let has_noticed = wait::until_true(NOTICED_WITHIN, || output.count(NO_SPACE) > 0);
        self.hold(&[node], lasts)?;
        drop(filler);
        // A server whose log has failed never writes to it again, however long it takes to end.
        let outcome = match self.cluster.server_mut(node).await_writes_or_end(NOTICED_WITHIN)? {
            Readiness::Ready => "kept running".to_owned(),
            Readiness::Ended(status) => self.judge_exit(node, status, &[NO_SPACE]),
            Readiness::TimedOut => {
                self.incidents.push(format!("{node} neither writes nor ends after its disk was full"));
                "stopped writing".to_owned()
            }
        };
        Ok(has_noticed.then(|| format!("{node} reported a full disk, and {outcome}")))
    }

    /// Stops the disk for `stop` at a time. The evidence is a log that stood still, and grew afterwards.
    fn stop_disk(&mut self, node: Node, stop: Duration, lasts: Duration) -> io::Result<Option<String>> {
        let start = Instant::now();
        let mut stalls = Vec::new();
        while start.elapsed() < lasts {
            let _frozen = Frozen::freeze(self.disk(node)?.path())?;
            self.hold(&[node], stop / 2)?;
            let server = self.cluster.server(node);
            let before = server.log_bytes();
            thread::sleep(stop / 2);
            stalls.extend(before.filter(|_| before == server.log_bytes()));
        }
        let server = self.cluster.server(node);
        let has_grown = |last: &&u64| wait::until_true(NOTICED_WITHIN, || server.log_bytes() > Some(**last));
        let evidence = format!("the log of {node} stood still {} times in stops of {stop:.1?}", stalls.len());
        Ok(stalls.last().filter(has_grown).map(|_| evidence))
    }

    fn refuse_writes(&mut self, node: Node, lasts: Duration) -> io::Result<Option<String>> {
        self.disk(node)?.abort()?;
        let ended = self.await_failure(node)?;
        self.hold(&[node], lasts)?;
        self.disk(node)?.remount()?;
        Ok(ended)
    }

    fn fail_flushes(&mut self, node: Node, lasts: Duration) -> io::Result<Option<String>> {
        let Some(id) = self.cluster.server(node).process().id() else { return Ok(None) };
        let scratch = tempfile::tempdir()?;
        let strace = fail_flushes(id, scratch.path().join("strace"))?;
        if !wait::until_true(NOTICED_WITHIN, || strace.output().contains(INJECTED)) {
            return Ok(None);
        }
        let ended = self.await_failure(node)?;
        self.hold(&[node], lasts)?;
        Ok(ended)
    }

    /// Waits until a server has ended because of its disk. One that goes on is an incident, and is killed.
    fn await_failure(&mut self, node: Node) -> io::Result<Option<String>> {
        let Some(status) = self.cluster.server_mut(node).process_mut().await_end(NOTICED_WITHIN)? else {
            self.incidents.push(format!("{node} still runs {NOTICED_WITHIN:?} after its disk has failed"));
            self.end(&[node])?;
            return Ok(None);
        };
        Ok(Some(format!("{node} {}", self.judge_exit(node, status, &DISK_ERRORS))))
    }
}
