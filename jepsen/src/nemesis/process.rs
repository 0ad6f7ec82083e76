//! Faults that kill, restart or suspend processes.

use std::{
    io,
    os::unix::process::ExitStatusExt,
    process::ExitStatus,
    thread,
    time::{Duration, Instant},
};

use spine_testbed::process::{Process, Signal};

use super::{FaultEffect, Nemesis, all, list};
use crate::{db::STOPPED_WITHIN, net::Node};

/// Times for which an overloaded server runs and waits in turn. The wait is below a heartbeat's timeout, so
/// the server is slow and not absent.
const OVERLOADED_RUNS: Duration = Duration::from_millis(20);
const OVERLOADED_WAITS: Duration = Duration::from_millis(80);

impl Nemesis<'_> {
    /// Kills these servers at once, and starts them again after a while.
    pub(super) fn kill(&mut self, nodes: &[Node], lasts: Duration) -> io::Result<FaultEffect> {
        let evidence = self.end(nodes)?;
        let cut_off = self.hold_stopped(nodes, lasts)?;
        self.bring_back(nodes)?;
        Ok(FaultEffect { detail: format!("kill {}", list(nodes)), nodes: nodes.to_vec(), cut_off, evidence })
    }

    /// Waits while these servers don't run. Returns the servers that have no majority meanwhile.
    fn hold_stopped(&mut self, nodes: &[Node], lasts: Duration) -> io::Result<Vec<Node>> {
        let (from, servers) = (self.clock.now(), self.cluster.nodes());
        self.hold(nodes, lasts)?;
        if 2 * nodes.len() < servers.len() {
            return Ok(nodes.to_vec());
        }
        self.no_quorum = Some(from..self.clock.now());
        Ok(servers)
    }

    /// Kills and starts a server several times within a while. Mostly it doesn't become ready in between.
    pub(super) fn crash_loop(&mut self, node: Node, times: u32, lasts: Duration) -> io::Result<FaultEffect> {
        let mut evidence = Vec::new();
        for _ in 0..times {
            evidence.push(self.end(&[node])?);
            self.cluster.start_node(node)?;
            thread::sleep(lasts / times);
        }
        self.bring_back(&[node])?;
        Ok(FaultEffect {
            detail: format!("kill {node}, {times} times"),
            nodes: vec![node],
            cut_off: vec![node],
            evidence: all(evidence),
        })
    }

    /// Shuts a server down, as for a change of its binary, and starts it again. A leader transfers its
    /// leadership first.
    pub(super) fn restart(&mut self, node: Node, lasts: Duration) -> io::Result<FaultEffect> {
        let led = self.cluster.leader() == Some(node);
        let ended = self.cluster.server_mut(node).process_mut().stop(STOPPED_WITHIN)?;
        let in_order = ended.is_some_and(|status| self.cluster.server(node).is_orderly_end(status));
        if !in_order {
            self.incidents.push(format!("{node} was asked to end, and ended with {ended:?}"));
        }
        self.hold(&[node], lasts)?;
        self.bring_back(&[node])?;
        let what = if led { ", which led, " } else { " " };
        Ok(FaultEffect {
            detail: format!("restart {node}"),
            nodes: vec![node],
            cut_off: vec![node],
            evidence: in_order.then(|| format!("{node}{what}ended in order")),
        })
    }

    /// Kills these servers with SIGKILL. The evidence is the exit status of each.
    pub(super) fn end(&mut self, nodes: &[Node]) -> io::Result<Option<String>> {
        let mut evidence = Vec::new();
        for node in nodes {
            let ended = self.cluster.server_mut(*node).process_mut().kill()?;
            let by_us = ended.filter(|status| status.signal() == Some(Signal::KILL.as_raw()));
            evidence.push(by_us.map(|status| format!("{node} ended with {status}")));
        }
        Ok(all(evidence))
    }

    /// Gives a server a fifth of the time for a while, and more writes than it can handle.
    pub(super) fn overload(&mut self, node: Node, lasts: Duration) -> io::Result<FaultEffect> {
        let writing = self.ballast.write_to(&self.cluster.endpoints());
        let evidence = self.suspend_repeatedly(&[node], OVERLOADED_WAITS, OVERLOADED_RUNS, lasts)?;
        drop(writing);
        Ok(FaultEffect::on(node, format!("overload {node}"), evidence))
    }

    /// Lets all servers wait and run in turn for a while.
    pub(super) fn throttle(
        &self,
        waits: Duration,
        runs: Duration,
        lasts: Duration,
    ) -> io::Result<FaultEffect> {
        let nodes = self.cluster.nodes();
        let evidence = self.suspend_repeatedly(&nodes, waits, runs, lasts)?;
        Ok(FaultEffect { detail: format!("throttle {}", list(&nodes)), nodes, cut_off: Vec::new(), evidence })
    }

    /// Returns the evidence, if the servers were seen to stand still.
    fn suspend_repeatedly(
        &self,
        nodes: &[Node],
        waits: Duration,
        runs: Duration,
        lasts: Duration,
    ) -> io::Result<Option<String>> {
        let processes = || nodes.iter().map(|node| self.cluster.server(*node).process());
        let start = Instant::now();
        let mut times = 0;
        while start.elapsed() < lasts {
            processes().try_for_each(|process| process.signal(Signal::STOP))?;
            thread::sleep(waits);
            times += u32::from(processes().all(Process::is_suspended));
            processes().try_for_each(|process| process.signal(Signal::CONT))?;
            thread::sleep(runs);
        }
        Ok((times > 0).then(|| format!("{} waited {times} times for {waits:?}", list(nodes))))
    }

    /// Returns the error with which a server has ended, which must name one of these reasons. Any other end is
    /// an incident.
    pub(super) fn judge_exit(&mut self, node: Node, status: ExitStatus, reasons: &[&str]) -> String {
        let output = self.cluster.server(node).process().last_output();
        let mut last_run = output.lines().rev().take_while(|line| !line.ends_with(" is started"));
        let error = last_run.find(|line| line.starts_with("error: ")).unwrap_or_default();
        let has_failed = status.code().is_some_and(|code| code != 0);
        if !has_failed || !reasons.iter().any(|reason| error.contains(reason)) {
            self.incidents
                .push(format!("{node} must name one of {reasons:?}, but ended with {status}: {error}"));
        }
        // The rest is advice.
        format!("ended with {status} ({})", error.split(';').next().unwrap_or_default())
    }

    /// Suspends these servers for a while.
    pub(super) fn pause(&mut self, nodes: &[Node], lasts: Duration) -> io::Result<FaultEffect> {
        let start = Instant::now();
        for node in nodes {
            self.cluster.server(*node).process().signal(Signal::STOP)?;
        }
        let cut_off = self.hold_stopped(nodes, lasts)?;
        let mut evidence = Vec::new();
        for node in nodes {
            let process = self.cluster.server(*node).process();
            let stood_still = process.is_suspended();
            process.signal(Signal::CONT)?;
            let seconds = start.elapsed().as_secs_f64();
            evidence.push(stood_still.then(|| format!("{node} was suspended for {seconds:.3} s")));
        }
        Ok(FaultEffect {
            detail: format!("pause {}", list(nodes)),
            nodes: nodes.to_vec(),
            cut_off,
            evidence: all(evidence),
        })
    }
}
