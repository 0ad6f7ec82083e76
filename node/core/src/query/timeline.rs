//! Queries on the [timeline](crate::timeline). Servers may answer them differently, because each has its own.

use std::{cmp::Reverse, sync::Arc};

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    audit::AuditReader,
    event::Topic,
    id::{Index, InstanceKey, ServiceName},
    limits,
    state::State,
    time::WallTime,
    timeline::{
        CountSeries, InstanceCounts, Subject, TimelineChange, TimelineRow, TimelineStart, author_name,
    },
};

/// Newest rows of the timeline.
#[derive(Clone, Debug)]
pub struct RecentChanges {
    /// Service whose changes are read, with those of its sidecars, its present nodes, the intentions for its
    /// calls, and the whole mesh. `None` reads all changes.
    pub service: Option<ServiceName>,
    /// Instance of that service. If there is one, only its rows and those of its node are read.
    pub instance: Option<InstanceKey>,
    /// Greatest number of rows. It is reduced to [`limits::TIMELINE_PAGE_ROWS_MAX`].
    pub limit: usize,
}

/// Value of [`RecentChanges`].
#[derive(Clone, Debug)]
pub struct TimelinePage {
    /// Rows, the newest first.
    pub rows: Vec<Arc<TimelineRow>>,
    /// Point before which rows may be missing. `None` if the timeline hasn't begun.
    pub start: Option<TimelineStart>,
}

impl Query for RecentChanges {
    type Value = TimelinePage;

    fn ask(&self, state: &State) -> Answer<TimelinePage> {
        Answer::new(state, interest(), self.read(state, &|_| true))
    }

    fn is_large(&self, _state: &State) -> bool {
        true
    }

    // Hidden rows mustn't take the places of those that the reader may see.
    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<TimelinePage>, Need> {
        if let Some(service) = &self.service {
            reader.require(Need::named(Access::Read, Resource::Service, service.as_str()))?;
        }
        let mut page = self.read(state, &|row| reader.sees(row.is_readable(reader)));
        page.rows.iter_mut().for_each(|row| TimelineRow::restrict_output(row, reader));
        Ok(Answer::new(state, interest(), page))
    }

    fn restrict(&self, _page: TimelinePage, _reader: &Reader<'_>) -> Result<TimelinePage, Need> {
        Err(Need::all(Access::Read, Resource::Service))
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

impl RecentChanges {
    fn is_wanted(&self, row: &TimelineRow) -> bool {
        self.instance.as_ref().is_none_or(|wanted| match &row.change {
            TimelineChange::Status(change) => {
                change.check.node == wanted.node
                    && change.instance.as_ref().is_none_or(|(_, id)| *id == wanted.id)
            }
            TimelineChange::Instance { key, .. } => key == wanted,
            TimelineChange::Config { .. } | TimelineChange::Hold(..) => false,
        })
    }

    fn read(&self, state: &State, is_seen: &dyn Fn(&TimelineRow) -> bool) -> TimelinePage {
        let timeline = state.timeline();
        let limit = self.limit.min(limits::TIMELINE_PAGE_ROWS_MAX);
        let mut start = timeline.start();
        let mut rows: Vec<Arc<TimelineRow>> = if let Some(service) = &self.service {
            let name = service.folded();
            // The rows of a proxy are those of the service that it stands for.
            let owner = state.catalog().of_service(&name).next().and_then(|first| first.proxied_service());
            let names = std::iter::once(name.clone()).chain(owner.filter(|owner| *owner != name));
            let subjects: Vec<_> = names
                .flat_map(|name| {
                    [Subject::Health, Subject::Instances, Subject::Config].map(|of| of(name.clone()))
                })
                .collect();
            // A misspelt name mustn't get the history of the mesh as its own.
            let is_known = state.catalog().of_service(&name).next().is_some()
                || subjects.iter().any(|subject| timeline.of(subject).next().is_some());
            let mesh = is_known.then_some(&Subject::Mesh);
            let own = subjects.iter().chain(mesh).flat_map(|subject| timeline.of(subject));
            let of_nodes = timeline.of_nodes().filter(
                |(_, row)| matches!(&row.subject, Subject::Node(node) if state.catalog().is_on(&name, node)),
            );
            let all = own.chain(of_nodes).chain(timeline.of_caller(&name));
            let mut rows: Vec<_> = all.filter(|(_, row)| self.is_wanted(row) && is_seen(row)).collect();
            rows.sort_unstable_by_key(|(key, _)| Reverse(*key));
            // A service may be its own caller.
            rows.dedup_by_key(|(key, _)| *key);
            rows.into_iter().take(limit + 1).map(|(_, row)| row.clone()).collect()
        } else {
            timeline.newest_first().filter(|row| is_seen(row)).take(limit + 1).cloned().collect()
        };
        if rows.len() > limit {
            let left_out = rows.pop().map(|row| TimelineStart { index: row.index.next(), wall: row.wall });
            start = start.max(left_out);
        }
        // A subject at its bound has lost older rows. If they belong into the page, its newer rows are there.
        let start = rows.iter().map(|row| timeline.start_of(&row.subject)).fold(start, Option::max);
        TimelinePage { rows, start }
    }
}

fn interest() -> Vec<Topic> {
    vec![Topic::Instances, Topic::Checks, Topic::ConfigEntries]
}

/// Wall time of a request that changed something. It is at most a second early.
#[derive(Clone, Copy, Debug)]
pub struct TimeOf(pub Index);

impl Query for TimeOf {
    type Value = Option<WallTime>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::All], time_of(state, self.0))
    }

    // Every client can watch the index grow.
    fn restrict(&self, time: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(time)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

pub(super) fn time_of(state: &State, index: Index) -> Option<WallTime> {
    let marked = || state.timeline().marks.wall_of_index(index).filter(|_| index <= state.index());
    state.audit().at(index).map(|record| record.wall).or_else(marked)
}

/// Name of a request's author, from the timeline or the audit trail. A reader gets it if it sees the request's record.
#[derive(Clone, Copy, Debug)]
pub struct AuthorOf(pub Index);

impl Query for AuthorOf {
    type Value = Option<String>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let recorded = || Some(author_name(&state.audit().at(self.0)?.author, state.governance()));
        let author = state.timeline().author_at(self.0).cloned().or_else(recorded);
        Answer::new(state, vec![Topic::All], author.map(|name| name.to_string()))
    }

    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        let sees = |reader: AuditReader<'_>| {
            reader.sees_all() || state.audit().at(self.0).and_then(|record| reader.visible(record)).is_some()
        };
        let answer = self.ask(state);
        Ok(if AuditReader::new(state, reader).is_ok_and(sees) { answer } else { answer.with(None) })
    }

    fn restrict(&self, name: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Governance)).map(|()| name)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// Numbers of all instances by status: at present, and over the last hours up to this wall time.
#[derive(Clone, Copy, Debug)]
pub struct CountsUntil(pub WallTime);

impl CountsUntil {
    /// Rights that a reader needs.
    pub fn needs() -> [Need; 2] {
        [Resource::Service, Resource::Node].map(|resource| Need::all(Access::Read, resource))
    }
}

impl Query for CountsUntil {
    type Value = (InstanceCounts, CountSeries);

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let present = state.instance_counts();
        Answer::new(state, interest(), (present, state.timeline().counts.series(self.0, present)))
    }

    fn restrict(&self, counts: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Self::needs().into_iter().try_for_each(|need| reader.require(need)).map(|()| counts)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}
