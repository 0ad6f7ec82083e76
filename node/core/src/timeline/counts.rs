//! Numbers of instances by status over time.

use crate::{
    id::Index,
    limits,
    time::{Ttl, WallTime},
    tree::{Stamped, Tree},
};

const MINUTE_MS: u64 = 60_000;
/// Number of steps of a series.
const STEPS: u64 = 60;
/// Longest step of a series, in minutes.
const STEP_MINUTES_MAX: u64 = 6;
/// Number of failing checks up to which the instances are counted after each change.
const FAILING_CHEAP: usize = 32;
/// Shortest time between two counts with more failing checks, in milliseconds.
const COSTLY_GAP_MS: u64 = 10_000;

/// Numbers of instances by the worst status of their own checks and those of their node. A hold doesn't
/// change them. Instances in maintenance aren't counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceCounts {
    /// Passing instances.
    pub passing: usize,
    /// Instances with a warning.
    pub warning: usize,
    /// Critical instances.
    pub critical: usize,
}

impl InstanceCounts {
    /// Number of all instances.
    pub fn total(self) -> usize {
        self.passing + self.warning + self.critical
    }

    /// Counts with more failures. Of two with equally many it is the later one.
    fn worse(self, later: Self) -> Self {
        if (self.critical, self.warning) > (later.critical, later.warning) { self } else { later }
    }
}

/// Numbers of instances in equal steps of time, up to the present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CountSeries {
    /// Beginning of the first step.
    pub start: WallTime,
    /// Length of a step.
    pub step: Ttl,
    /// Counts at the worst moment of each step, the oldest first. `None` if they are unknown.
    pub counts: Vec<Option<InstanceCounts>>,
}

/// Counts of a minute in which they may have changed.
#[derive(Clone, Copy, Debug)]
struct MinuteCounts {
    worst: InstanceCounts,
    last: InstanceCounts,
}

impl Stamped for MinuteCounts {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Counts by minute since 1970.
///
/// A count visits the failing checks. So a change is only noted, and counted before a later entry is applied:
/// the next one if few checks fail. A query counts a change that still waits.
#[derive(Clone, Debug, Default)]
pub(crate) struct CountHistory {
    minutes: Tree<u64, MinuteCounts>,
    /// Time of the newest change that isn't counted yet.
    uncounted: Option<WallTime>,
    counted_at: WallTime,
}

impl CountHistory {
    pub(crate) fn note_change(&mut self, wall: WallTime) {
        self.uncounted = Some(wall);
    }

    /// True if a change waits, and counting is cheap or wasn't done for a while.
    pub(crate) fn is_due(&self, now: WallTime, failing_checks: usize) -> bool {
        self.uncounted.is_some()
            && (failing_checks <= FAILING_CHEAP || now.0.abs_diff(self.counted_at.0) >= COSTLY_GAP_MS)
    }

    /// Records the present counts for the change that waits, or else for the present.
    pub(crate) fn record(&mut self, now: WallTime, counts: InstanceCounts) {
        let newest = self.minutes.last().map(|(minute, counts)| (*minute, *counts));
        // A clock that was set back mustn't put the present before the past.
        let minute = self.uncounted.take().unwrap_or(now).0 / MINUTE_MS;
        let minute = newest.map_or(minute, |(newest, _)| minute.max(newest));
        let worst = match newest {
            Some((newest, before)) if newest == minute => before.worst.worse(counts),
            // The counts before the change held at the beginning of this minute.
            Some((_, before)) => before.last.worse(counts),
            None => counts,
        };
        self.counted_at = now;
        self.minutes.insert(minute, MinuteCounts { worst, last: counts });
        if self.minutes.len() > limits::TIMELINE_MINUTES_MAX
            && let Some(oldest) = self.minutes.first().map(|(minute, _)| *minute)
        {
            self.minutes.remove(&oldest);
        }
    }

    /// Series that ends with the present counts. Its steps are as short as the known time allows.
    pub(crate) fn series(&self, now: WallTime, present: InstanceCounts) -> CountSeries {
        let mut history = self.clone();
        history.record(now, present);
        let minutes = &history.minutes;
        let end = minutes.last().map_or(0, |(minute, _)| *minute).max(now.0 / MINUTE_MS).max(STEPS - 1) + 1;
        let known = end - minutes.first().map_or(end, |(minute, _)| *minute);
        let step = known.div_ceil(STEPS).clamp(1, STEP_MINUTES_MAX);
        let start = end.saturating_sub(step * STEPS);
        let of_step = |number: u64| {
            let from = start + number * step;
            let before = minutes.range(..from).next_back().map(|(_, counts)| counts.last);
            let within = minutes.range(from..from + step).map(|(_, counts)| counts.worst);
            before.into_iter().chain(within).reduce(InstanceCounts::worse)
        };
        CountSeries {
            start: WallTime(start * MINUTE_MS),
            step: Ttl(step * MINUTE_MS),
            counts: (0..STEPS).map(of_step).collect(),
        }
    }
}
