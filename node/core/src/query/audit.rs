//! Query on the audit trail.

use std::sync::Arc;

use super::{Answer, Query};
use crate::{
    access::{Access, CredentialId, Need, Reader, Resource, Secrecy},
    audit::{AuditRecord, AuditRetention, ItemKind, LinkedRecord},
    codec,
    event::Topic,
    id::{Index, ServiceName},
    identity::{Identity, IdentityRole},
    kv::KeyRange,
    limits,
    state::State,
    time::WallTime,
};

/// Page of audit records, the oldest first.
#[derive(Clone, Debug, Default)]
pub struct AuditRecords {
    /// Records that are wanted.
    pub filter: AuditFilter,
    /// Index from which records are read.
    pub from: Index,
    /// Greatest number of records in the page.
    pub limit: usize,
}

/// Condition on audit records. By default it holds for all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// Keys of which the request changed one.
    pub keys: Option<KeyRange>,
    /// Service that the request changed, in any case.
    pub service: Option<ServiceName>,
    /// Principal of the request, or the operator behind it, as `NAME` or `operator NAME`.
    pub principal: Option<Arc<str>>,
    /// Earliest wall time.
    pub since: Option<WallTime>,
    /// Wall time before which the records were made.
    pub until: Option<WallTime>,
}

/// Page of audit records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditPage {
    /// Records that the filter accepts.
    pub records: Vec<LinkedRecord>,
    /// Index from which the next page is read.
    pub next: Index,
    /// True if there are records after this page. They needn't be accepted by the filter.
    pub more: bool,
    /// Part of the records that is kept.
    pub retention: AuditRetention,
}

impl AuditFilter {
    /// Items that the request must have changed, by kind.
    fn items(&self) -> Vec<(ItemKind, KeyRange)> {
        let service = self.service.as_ref().map(|name| {
            let name = name.folded().as_str().to_owned();
            (ItemKind::Service, KeyRange::one(name.into()))
        });
        let keys = self.keys.clone().map(|keys| (ItemKind::Key, keys));
        keys.into_iter().chain(service).collect()
    }

    fn accepts(
        &self,
        record: &AuditRecord,
        items: &[(ItemKind, KeyRange)],
        operator: Option<&Identity>,
    ) -> bool {
        let has_changed = |(kind, names): &(ItemKind, KeyRange)| {
            record.items.iter().any(|item| item.may_be_in(*kind, names))
        };
        // The token of a person's login is recorded under the person's name.
        let is_author = |name: &Arc<str>| {
            *name == record.author.principal
                || record.author.credentials.contains(&CredentialId::Token(name.clone()))
        };
        self.since.is_none_or(|since| since <= record.wall)
            && self.until.is_none_or(|until| record.wall < until)
            && (self.principal.as_ref().is_none_or(is_author)
                || operator.is_some_and(|operator| operator.is_behind(&record.author)))
            && items.iter().all(has_changed)
    }
}

impl Query for AuditRecords {
    type Value = AuditPage;

    fn ask(&self, state: &State) -> Answer<AuditPage> {
        let trail = state.audit();
        let mut page = AuditPage {
            records: Vec::new(),
            next: state.newest(&Topic::Audit).next().max(self.from),
            more: false,
            retention: trail.retention(),
        };
        let items = self.filter.items();
        let name =
            self.filter.principal.as_deref().map(|name| name.strip_prefix("operator ").unwrap_or(name));
        let operator = name.and_then(|name| state.identities().get(IdentityRole::Operator, name));
        let mut bytes = 0;
        for (linked, scanned) in trail.records(self.from).zip(0..) {
            let is_full = page.records.len() >= self.limit || bytes > limits::AUDIT_PAGE_BYTES_MAX as u64;
            if is_full || scanned >= limits::AUDIT_SCANNED_MAX {
                page.next = linked.record.index;
                page.more = true;
                break;
            }
            if self.filter.accepts(&linked.record, &items, operator) {
                bytes += codec::encoded_len(&linked.record);
                page.records.push(linked);
            }
        }
        self.head(state).with(page)
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Audit], ())
    }

    fn is_large(&self, _state: &State) -> bool {
        true
    }

    fn restrict(&self, page: AuditPage, reader: &Reader<'_>) -> Result<AuditPage, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Governance))?;
        Ok(page)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}
