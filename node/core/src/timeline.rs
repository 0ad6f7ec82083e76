//! Timeline: the recent history of services, for people who look for the cause of a failure.
//!
//! It is derived from the events while entries are applied. It is no part of the replicated state: digests,
//! checkpoints and snapshots don't have it, and no rule reads it. So it begins with the first entry that a
//! server applies after it has loaded a state.
//!
//! ```text
//!  events ──► rows     changes of status, registrations, config entries, holds
//!         ──► marks    wall time of an index, to the second
//!         ──► counts   instances by status, for each minute with a change
//! ```
//!
//! Invariants:
//! - Each of the three is bounded.
//! - Changes of status have a bound of their own for each service. So a flapping check pushes out neither the
//!   history of other services nor the change that broke it.
//! - A request without events costs nothing, unless it brings the first result of a check. One that changes
//!   only keys adds at most one mark a second.

mod counts;
mod marks;
mod row;

use std::sync::Arc;

pub(crate) use self::{
    counts::CountHistory,
    marks::TimeMarks,
    row::{Subject, author_name, awaits_result, shortened, shown_output},
};
pub use self::{
    counts::{CountSeries, InstanceCounts},
    row::{InstanceChange, IntentionChange, StatusChange, TimelineChange, TimelineRow},
};
use crate::{
    health::Check,
    id::{Index, ServiceName},
    limits,
    time::WallTime,
    tree::Tree,
};

/// Identity of a row: the index of its request, and its position among the rows of that request.
type RowKey = (Index, usize);

/// Recent changes of services. The [module](self) describes them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    /// First request from which no row was dropped for the bound on all rows. `None` before the first entry.
    start: Option<TimelineStart>,
    rows: Tree<RowKey, Arc<TimelineRow>>,
    by_subject: Tree<(Subject, RowKey), Arc<TimelineRow>>,
    pub(crate) marks: TimeMarks,
    pub(crate) counts: CountHistory,
}

/// Point from which a history is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimelineStart {
    /// Index of the first request that is covered.
    pub index: Index,
    /// Wall time of that point.
    pub wall: WallTime,
}

impl Timeline {
    /// Point before which rows of any subject may be missing. `None` if no entry was applied yet.
    pub(crate) fn start(&self) -> Option<TimelineStart> {
        self.start
    }

    pub(crate) fn begin(&mut self, start: TimelineStart) {
        self.start = Some(start);
    }

    /// Appends a row, and drops the oldest one of a bound that is exceeded.
    pub(crate) fn push(&mut self, row: TimelineRow) {
        let previous = self.rows.last().map(|(key, _)| *key).filter(|(index, _)| *index == row.index);
        let key = (row.index, previous.map_or(0, |(_, position)| position + 1));
        let subject = row.subject.clone();
        let row = Arc::new(row);
        self.rows.insert(key, row.clone());
        self.by_subject.insert((subject.clone(), key), row);
        let mut own = self.by_subject.range(all_of(&subject));
        if own.len() > limits::TIMELINE_SUBJECT_ROWS_MAX
            && let Some(oldest) = own.next().map(|((_, key), _)| *key)
        {
            self.remove(oldest);
        } else if self.rows.len() > limits::TIMELINE_ROWS_MAX
            && let Some((oldest, wall)) = self.rows.first().map(|(key, row)| (*key, row.wall))
        {
            self.remove(oldest);
            self.start = Some(TimelineStart { index: oldest.0.next(), wall });
        }
    }

    fn remove(&mut self, key: RowKey) {
        if let Some(row) = self.rows.remove(&key) {
            self.by_subject.remove(&(row.subject.clone(), key));
        }
    }

    /// All rows, the newest first.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &Arc<TimelineRow>> {
        self.rows.iter().rev().map(|(_, row)| row)
    }

    /// Rows of a subject with their keys, the newest first.
    pub(crate) fn of(
        &self,
        subject: &Subject,
    ) -> impl Iterator<Item = (RowKey, &Arc<TimelineRow>)> + use<'_> {
        self.by_subject.range(all_of(subject)).rev().map(|((_, key), row)| (*key, row))
    }

    /// Newest row of a check since its creation, with its time.
    pub(crate) fn last_status(&self, subject: &Subject, check: &Check) -> Option<(WallTime, &StatusChange)> {
        let key = check.key();
        let mut rows = self.of(subject).take_while(|(_, row)| row.index >= check.create_index);
        rows.find_map(|(_, row)| match &row.change {
            TimelineChange::Status(change) if change.check == key => Some((row.wall, change)),
            _ => None,
        })
    }

    /// Rows of the checks of all nodes, with their keys.
    pub(crate) fn of_nodes(&self) -> impl Iterator<Item = (RowKey, &Arc<TimelineRow>)> {
        let first = (Subject::Node(crate::NodeName::least()), (Index(0), 0));
        self.by_subject.range(first..).map(|((_, key), row)| (*key, row))
    }

    /// Rows that have changed an intention with this source, with their keys. They count for the bound of
    /// their destination, so that its owner can't push out the history of a caller.
    pub(crate) fn of_caller(&self, caller: &ServiceName) -> Vec<(RowKey, &Arc<TimelineRow>)> {
        let least = (Index(0), 0);
        let all =
            self.by_subject.range((Subject::Config(ServiceName::least()), least)..(Subject::Mesh, least));
        let is_caller = |change: &IntentionChange| change.source.eq_ignore_ascii_case(caller.as_str());
        let names_caller = |row: &TimelineRow| matches!(&row.change, TimelineChange::Config { intentions, .. } if intentions.iter().any(is_caller));
        all.filter(|(_, row)| names_caller(row)).map(|((_, key), row)| (*key, row)).collect()
    }

    /// Oldest row of a subject that has reached its bound, and so may have lost older ones.
    pub(crate) fn start_of(&self, subject: &Subject) -> Option<TimelineStart> {
        let mut own = self.by_subject.range(all_of(subject));
        let oldest = (own.len() >= limits::TIMELINE_SUBJECT_ROWS_MAX).then(|| own.next()).flatten();
        oldest.map(|(_, row)| TimelineStart { index: row.index, wall: row.wall })
    }

    /// Author of a request that has rows.
    pub(crate) fn author_at(&self, index: Index) -> Option<&Arc<str>> {
        let (_, row) = self.rows.range((index, 0)..(index.next(), 0)).next()?;
        row.author.as_ref()
    }
}

fn all_of(subject: &Subject) -> std::ops::RangeInclusive<(Subject, RowKey)> {
    (subject.clone(), (Index(0), 0))..=(subject.clone(), (Index(u64::MAX), usize::MAX))
}
