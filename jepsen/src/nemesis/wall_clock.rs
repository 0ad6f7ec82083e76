//! Faults that set wall clocks.

use std::{
    io, thread,
    time::{Duration, Instant, SystemTime},
};

use spine_testbed::wait;

use super::{FaultEffect, Nemesis};
use crate::{db::Shape, net::Node};

/// Time limit for a new offset to show. The library reads it once a second.
const SHOWN_WITHIN: Duration = Duration::from_secs(4);

/// Tolerance for the offset of a clock, in seconds. The server reports its time in whole seconds.
const TOLERANCE: i64 = 2;

impl Nemesis<'_> {
    /// Sets the wall clock of a server off for a while, and then right again.
    pub(super) fn set_clock(&mut self, node: Node, seconds: i64, lasts: Duration) -> io::Result<FaultEffect> {
        let clock = self.cluster.server(node).clock();
        let clock = clock.ok_or_else(|| io::Error::other("this cluster has no clocks that can be set"))?;
        let set = Instant::now();
        clock.set(seconds)?;
        let seen = self.awaits_clock(node, seconds);
        thread::sleep(lasts.saturating_sub(set.elapsed()));
        clock.set(0)?;
        let seen_right = self.awaits_clock(node, 0);
        let evidence = seen.zip(seen_right).map(|(wrong, right)| {
            format!("{node} showed a time {wrong:+} s from the machine's, then {right:+} s")
        });
        Ok(FaultEffect {
            detail: format!("set the wall clock of {node} off by {seconds:+} s"),
            nodes: vec![node],
            // By a wrong clock, the certificates of its peers aren't valid, nor its own by theirs.
            cut_off: if self.cluster.shape() == Shape::Production { vec![node] } else { Vec::new() },
            evidence,
        })
    }

    /// Waits until a server's clock is off by this many seconds. Returns its real offset.
    fn awaits_clock(&self, node: Node, seconds: i64) -> Option<i64> {
        wait::until(SHOWN_WITHIN, || {
            let shown = self.cluster.server(node).wall_clock()?;
            let off = seconds_between(SystemTime::now(), shown);
            ((off - seconds).abs() <= TOLERANCE).then_some(off)
        })
    }
}

/// Returns the seconds from `from` to `to`; negative if `to` is earlier.
fn seconds_between(from: SystemTime, to: SystemTime) -> i64 {
    let whole = |duration: Duration| (duration + HALF_A_SECOND).as_secs().cast_signed();
    match to.duration_since(from) {
        Ok(after) => whole(after),
        Err(before) => -whole(before.duration()),
    }
}

const HALF_A_SECOND: Duration = Duration::from_millis(500);
