//! Queries of the newest changes, for people who look back from the present.

use super::{Answer, FindProtected, HoldsChecks, ProtectedRows, Query, VisitChecks, events::may_read};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    audit::{AuditReader, AuditRecord, ChangedItem, ItemKind},
    event::{Event, Topic},
    id::{Index, ServiceName},
    limits,
    state::State,
};

/// Events of one request that an answer has.
const EVENTS_PER_REQUEST: usize = 20;

/// Rows of the newest requests, the newest request first.
#[derive(Clone, Debug, PartialEq)]
pub struct NewestRows<T> {
    /// Rows.
    pub rows: Vec<T>,
    /// Index before which there are further rows. `None` if there are none.
    pub older_than: Option<Index>,
}

impl<T> NewestRows<T> {
    /// Takes whole requests, until there are enough rows.
    fn of<R: IntoIterator<Item = T>>(requests: impl Iterator<Item = (Index, R)>) -> Self {
        let mut rows = Vec::new();
        for (index, request) in requests {
            if rows.len() >= limits::AUDIT_SCANNED_MAX {
                return Self { rows, older_than: Some(index.next()) };
            }
            rows.extend(request);
        }
        Self { rows, older_than: None }
    }
}

/// Newest events of the change log. Of a large request it has only the first ones.
#[derive(Clone, Copy, Debug)]
pub struct NewestEvents {
    /// Index before which the log is read. `None` reads from its end.
    pub before: Option<Index>,
}

impl Query for NewestEvents {
    type Value = NewestRows<Event>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let requests = state.changes().before(self.before.unwrap_or(state.index().next()));
        let requests = requests.map(|(index, events)| (index, events.take(EVENTS_PER_REQUEST)));
        Answer::new(state, vec![Topic::All], NewestRows::of(requests))
    }

    fn restrict(&self, mut events: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        events.rows.retain(|event| reader.sees(may_read(&event.change, reader)));
        Ok(events)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn protected(&self) -> Option<FindProtected<Self::Value>> {
        Some(|events| ProtectedRows::Events(&mut events.rows))
    }
}

/// Newest records of the audit trail.
#[derive(Clone, Copy, Debug)]
pub struct NewestAuditRecords {
    /// Index before which the trail is read. `None` reads from its end.
    pub before: Option<Index>,
}

impl NewestAuditRecords {
    /// Right with which a reader sees all records. Without it, it sees the items that it may write.
    pub fn need() -> Need {
        Need::unnamed(Access::Read, Resource::Governance)
    }

    fn read(self, state: &State, reader: &AuditReader<'_>) -> Answer<NewestRows<AuditRecord>> {
        let mut records = state.audit().before(self.before.unwrap_or(state.index().next()));
        let rows = records
            .by_ref()
            .take(limits::AUDIT_SCANNED_MAX)
            .filter_map(|record| reader.visible(record))
            .collect();
        let older_than = records.next().map(|record| record.index.next());
        Answer::new(state, vec![Topic::Audit], NewestRows { rows, older_than })
    }
}

impl Query for NewestAuditRecords {
    type Value = NewestRows<AuditRecord>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.read(state, &AuditReader::ALL)
    }

    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        Ok(self.read(state, &AuditReader::new(state, reader)?))
    }

    fn restrict(&self, records: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Self::need())?;
        Ok(records)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// Records of changes of instances and config entries, the newest first. It looks at no more than
/// [`limits::AUDIT_SCANNED_MAX`] records. A reader that sees no record gets none.
#[derive(Clone, Debug)]
pub struct ServiceAuditRecords {
    /// Service whose records are read, with those of its sidecars. `None` reads those of all services.
    pub service: Option<ServiceName>,
    /// Index before which the trail is read. `None` reads from its end.
    pub before: Option<Index>,
    /// Greatest number of records.
    pub limit: usize,
}

impl Query for ServiceAuditRecords {
    type Value = Vec<AuditRecord>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::Audit], self.read(state, &AuditReader::ALL))
    }

    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        let records = AuditReader::new(state, reader).map_or_default(|reader| self.read(state, &reader));
        Ok(Answer::new(state, vec![Topic::Audit], records))
    }

    fn restrict(&self, records: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(NewestAuditRecords::need()).map(|()| records)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

impl ServiceAuditRecords {
    fn read(&self, state: &State, reader: &AuditReader<'_>) -> Vec<AuditRecord> {
        let is_wanted = |record: &AuditRecord| {
            let has_instance = record.items.iter().any(|item| item.kind == ItemKind::Instance);
            let counts = |item: &&ChangedItem| has_instance || item.kind == ItemKind::ConfigEntry;
            let mut items = record.items.iter().filter(counts);
            items.any(|item| self.service.as_ref().is_none_or(|service| item.is_of_service(service)))
        };
        let records = state.audit().before(self.before.unwrap_or(state.index().next()));
        let visible = records.take(limits::AUDIT_SCANNED_MAX).filter_map(|record| reader.visible(record));
        visible.filter(is_wanted).take(self.limit).collect()
    }
}
