//! Query on the change log.

use super::{Answer, FindProtected, HoldsChecks, ProtectedRows, Query, VisitChecks};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    event::{Change, Delta, Event, Interest, Topic},
    id::Index,
    state::State,
};

/// Events from an index on that touch an interest, in order.
#[derive(Clone, Debug)]
pub struct EventsFrom {
    /// Index from which the change log is read.
    pub from: Index,
    /// Topics that the events touch.
    pub interest: Interest,
    /// Number of events after which no further request is read. The events of one request are never split.
    pub limit: usize,
}

/// Events that concern an interest, in order.
#[derive(Clone, Debug, PartialEq)]
pub struct EventBatch {
    /// Events. Those of one request are always in the same batch.
    pub events: Vec<Event>,
    /// Index up to which the change log was read. Without a limit in between it is the index of the state, so
    /// it rises with every request.
    pub through: Index,
}

/// The requested events are no longer in the change log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the change log begins at index {oldest}")]
pub struct Compacted {
    /// Oldest index from which events can be read.
    pub oldest: Index,
}

impl Query for EventsFrom {
    type Value = Result<EventBatch, Compacted>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.head(state).with(self.read(state))
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, self.interest.clone(), ())
    }

    fn restrict(&self, batch: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(batch.map(|mut batch| {
            batch.events.retain(|event| reader.sees(may_read(&event.change, reader)));
            batch
        }))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn protected(&self) -> Option<FindProtected<Self::Value>> {
        Some(|batch| {
            batch.as_mut().map_or(ProtectedRows::None, |batch| ProtectedRows::Events(&mut batch.events))
        })
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::of_topics(&self.interest)
    }
}

impl EventsFrom {
    fn read(&self, state: &State) -> Result<EventBatch, Compacted> {
        let oldest = state.changes().oldest();
        if self.from < oldest {
            return Err(Compacted { oldest });
        }
        let (events, through) = state.changes().since(self.from, &self.interest, self.limit);
        Ok(EventBatch { events, through: through.unwrap_or_else(|| state.index()) })
    }
}

/// Test that a watch of these topics can report values. It fails for a secret that the reader may not read, and under
/// public discovery for an interval of such keys: a program would take the silence for settings that don't change.
#[derive(Clone, Copy, Debug)]
pub struct WatchedKeys<'a>(pub &'a [Topic]);

impl Query for WatchedKeys<'_> {
    type Value = ();

    fn ask(&self, state: &State) -> Answer<()> {
        Answer::new(state, Vec::new(), ())
    }

    fn restrict(&self, (): (), reader: &Reader<'_>) -> Result<(), Need> {
        self.0.iter().try_for_each(|topic| match topic {
            Topic::Keys(range) => reader.require_some_keys(range),
            Topic::Secret(name) => reader.require(Need::named(Access::Read, Resource::Secret, name)),
            _ => Ok(()),
        })
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::of_topics(self.0)
    }
}

/// True if a reader may see a changed row, as it was before and as it is now.
pub(super) fn may_read(change: &Change, reader: &Reader<'_>) -> bool {
    match change {
        Change::Key(key, _) => reader.may_read_key(key),
        Change::Node(node, _) => reader.may_read_node(node),
        Change::Instance(key, Delta { before, after }) => {
            let mut rows = before.iter().chain(after);
            reader.may_read_node(&key.node) && rows.all(|row| reader.may_read_service(&row.service.name))
        }
        Change::Check(key, service, _) => {
            let may_read_service = || service.as_ref().is_none_or(|name| reader.may_read_service(name));
            reader.may_read_node(&key.node) && may_read_service()
        }
        Change::Hold(service, _) | Change::Copy(_, service) => reader.may_read_service(service),
        // The event doesn't tell with which node the lease ended.
        Change::Lease(..) => reader.may_read(Resource::Session, b""),
        Change::Governance(_) => reader.may_read(Resource::Governance, b""),
        Change::Secret(name) => reader.may_read(Resource::Secret, name.as_bytes()),
        Change::Stored(item, _) => item.is_readable(reader),
        Change::Member(..) | Change::MemberStatus(..) | Change::CaRoots(_) | Change::Link(..) => true,
        // The change log gives one event for each key.
        Change::KeysDeleted(_) => false,
    }
}
