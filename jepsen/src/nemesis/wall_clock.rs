//! Faults that set wall clocks, or change their rate.

use std::{
    io, thread,
    time::{Duration, Instant, SystemTime},
};

use spine_testbed::wait;

use super::{FaultEffect, Nemesis};
use crate::{
    db::{Shape, fake_clock::FakeClock},
    net::Node,
};

/// Time limit for a new offset to show. The library reads it once a second.
const SHOWN_WITHIN: Duration = Duration::from_secs(4);

/// Tolerance for the offset of a clock, in seconds. The server reports its time in whole seconds.
const TOLERANCE: f64 = 2.5;

/// Offset in seconds from which a server and its peers may take each other's certificates for expired.
/// A certificate is renewed when it has 15 s left.
const OFFSET_SAFE: f64 = 10.0;

impl Nemesis<'_> {
    /// Sets the wall clock of a server off for a while, and then right again.
    pub(super) fn set_clock(&mut self, node: Node, seconds: i32, lasts: Duration) -> io::Result<FaultEffect> {
        let clock = self.clock_of(node)?;
        let set = Instant::now();
        clock.set(seconds)?;
        let seen = self.awaits_clock(node, seconds);
        thread::sleep(lasts.saturating_sub(set.elapsed()));
        clock.set(0)?;
        let seen_right = self.awaits_clock(node, 0);
        let evidence = seen.zip(seen_right).map(|(wrong, right)| {
            format!("{node} showed a time {wrong:+.0} s from the machine's, then {right:+.0} s")
        });
        Ok(FaultEffect {
            detail: format!("set the wall clock of {node} off by {seconds:+} s"),
            nodes: vec![node],
            cut_off: self.cut_off_by(node, f64::from(seconds)),
            evidence,
        })
    }

    /// Lets the wall clock of a server run at another rate for a while, and then sets it right.
    pub(super) fn drift(&mut self, node: Node, percent: u8, lasts: Duration) -> io::Result<FaultEffect> {
        let (rate, start) = (f64::from(percent) / 100.0, Instant::now());
        self.clock_of(node)?.drift(rate, self.cluster.server(node).uptime())?;
        self.hold(&[node], lasts)?;
        let gained = self.exact_offset(node);
        let seconds = start.elapsed().as_secs_f64();
        self.clock_of(node)?.set(0)?;
        let expected = seconds * (rate - 1.0);
        let gained = gained.filter(|gained| (gained - expected).abs() < expected.abs() / 2.0);
        Ok(FaultEffect {
            detail: format!("let the wall clock of {node} run at {percent} %"),
            nodes: Vec::new(),
            cut_off: self.cut_off_by(node, expected),
            evidence: self
                .awaits_clock(node, 0)
                .and(gained)
                .map(|gained| format!("the clock of {node} gained {gained:+.2} s in {seconds:.1} s")),
        })
    }

    /// Returns the server if this offset of its clock, in seconds, may make certificates invalid.
    fn cut_off_by(&self, node: Node, offset: f64) -> Vec<Node> {
        let is_cut_off = self.cluster.shape() == Shape::Production && offset.abs() > OFFSET_SAFE;
        if is_cut_off { vec![node] } else { Vec::new() }
    }

    fn clock_of(&self, node: Node) -> io::Result<&FakeClock> {
        let clock = self.cluster.server(node).clock();
        clock.ok_or_else(|| io::Error::other("this cluster has no clocks that can be set"))
    }

    /// Returns the offset of a server's clock in seconds, at the moment at which it shows the next second.
    fn exact_offset(&self, node: Node) -> Option<f64> {
        let server = self.cluster.server(node);
        let first = wait::until(SHOWN_WITHIN, || server.wall_clock())?;
        let next = wait::until(SHOWN_WITHIN, || server.wall_clock().filter(|shown| *shown > first))?;
        Some(seconds_between(SystemTime::now(), next))
    }

    /// Waits until a server's clock is off by this many seconds. Returns its real offset.
    fn awaits_clock(&self, node: Node, seconds: i32) -> Option<f64> {
        wait::until(SHOWN_WITHIN, || {
            let shown = self.cluster.server(node).wall_clock()?;
            let off = seconds_between(SystemTime::now(), shown);
            ((off - f64::from(seconds)).abs() <= TOLERANCE).then_some(off)
        })
    }
}

/// Returns the seconds from `from` to `to`; negative if `to` is earlier.
fn seconds_between(from: SystemTime, to: SystemTime) -> f64 {
    to.duration_since(from)
        .map_or_else(|before| -before.duration().as_secs_f64(), |after| after.as_secs_f64())
}
