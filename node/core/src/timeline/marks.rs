//! Wall times of indexes and of cluster times. The state stores neither with its rows.

use crate::{
    id::Index,
    limits,
    time::{Time, WallTime},
    tree::{Stamped, Tree},
};

/// Shortest distance between two marks, in milliseconds.
const PRECISION_MS: u64 = 1_000;

/// Moment by both clocks.
#[derive(Clone, Copy, Debug)]
struct Mark {
    time: Time,
    wall: WallTime,
}

impl Stamped for Mark {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Times of some requests. A request with events is less than a second away from the last mark up to its
/// index.
#[derive(Clone, Debug, Default)]
pub(crate) struct TimeMarks {
    marks: Tree<Index, Mark>,
    /// Wall time of the newest mark. It saves a search for each request.
    newest: Option<WallTime>,
}

impl TimeMarks {
    /// Notes the time of a request.
    pub(crate) fn note(&mut self, index: Index, time: Time, wall: WallTime) {
        if self.newest.is_some_and(|newest| newest.0.abs_diff(wall.0) < PRECISION_MS) {
            return;
        }
        self.newest = Some(wall);
        self.marks.insert(index, Mark { time, wall });
        if self.marks.len() > limits::TIMELINE_MARKS_MAX
            && let Some(oldest) = self.marks.first().map(|(index, _)| *index)
        {
            self.marks.remove(&oldest);
        }
    }

    /// Wall time of a request with events. `None` if it is older than all marks.
    pub(crate) fn wall_of_index(&self, index: Index) -> Option<WallTime> {
        self.marks.range(..=index).next_back().map(|(_, mark)| mark.wall)
    }

    /// Wall time of a cluster time. Cluster time stands still while all servers are stopped. So a time before
    /// the oldest mark comes out too late by the length of such stops in between.
    pub(crate) fn wall_of_time(&self, time: Time) -> Option<WallTime> {
        // Binary search for the last mark up to this time, or else the oldest one.
        let (mut low, mut high) = (0, self.marks.len());
        while high - low > 1 {
            let middle = low.midpoint(high);
            if self.marks.nth(middle)?.1.time <= time {
                low = middle;
            } else {
                high = middle;
            }
        }
        let (_, mark) = self.marks.nth(low)?;
        Some(WallTime(mark.wall.0.saturating_add(time.0).saturating_sub(mark.time.0)))
    }
}
