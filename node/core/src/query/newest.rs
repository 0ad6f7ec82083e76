//! Queries of the newest changes, for people who look back from the present.

use super::{Answer, FindProtected, HoldsChecks, ProtectedRows, Query, VisitChecks, events::may_read};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    audit::{AuditRecord, ChangedItem, ItemKind},
    event::{Event, Topic},
    id::{Index, ServiceName},
    kv::KeyRange,
    limits,
    mesh::SIDECAR_SUFFIX,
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
    /// Right that a reader needs.
    pub fn need() -> Need {
        Need::unnamed(Access::Read, Resource::Governance)
    }
}

impl Query for NewestAuditRecords {
    type Value = NewestRows<AuditRecord>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let records = state.audit().before(self.before.unwrap_or(state.index().next()));
        Answer::new(state, vec![Topic::Audit], NewestRows::of(records.map(|record| (record.index, [record]))))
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
/// [`limits::AUDIT_SCANNED_MAX`] records, and needs the same right as [`NewestAuditRecords`].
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
        let names = self.service.as_ref().map(|service| {
            ["", SIDECAR_SUFFIX].map(|suffix| KeyRange::one(format!("{}{suffix}", service.folded()).into()))
        });
        let is_service = |item: &ChangedItem| {
            names
                .as_ref()
                .is_none_or(|names| names.iter().any(|name| item.may_be_in(ItemKind::Service, name)))
        };
        let is_wanted = |record: &AuditRecord| {
            let has_instance = record.items.iter().any(|item| item.kind == ItemKind::Instance);
            record.items.iter().any(|item| has_instance && is_service(item) || self.is_config_entry(item))
        };
        let records = state.audit().before(self.before.unwrap_or(state.index().next()));
        let wanted = records.take(limits::AUDIT_SCANNED_MAX).filter(is_wanted).take(self.limit);
        Answer::new(state, vec![Topic::Audit], wanted.collect())
    }

    fn restrict(&self, records: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(NewestAuditRecords::need()).map(|()| records)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

impl ServiceAuditRecords {
    fn is_config_entry(&self, item: &ChangedItem) -> bool {
        // The item's name is `KIND/NAME`.
        let name = item.name.splitn(2, |byte| *byte == b'/').nth(1).unwrap_or_default();
        let is_named = |service: &ServiceName| name.eq_ignore_ascii_case(service.as_str().as_bytes());
        item.kind == ItemKind::ConfigEntry && self.service.as_ref().is_none_or(is_named)
    }
}
