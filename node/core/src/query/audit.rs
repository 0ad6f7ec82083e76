//! Query on the audit trail.

use std::sync::Arc;

use super::{Answer, Query};
use crate::{
    access::{Access, CredentialId, Need, Reader, Resource, Secrecy},
    audit::{AuditReader, AuditRecord, AuditRetention, ChainHash, ChangedItem, ItemKind, LinkedRecord},
    codec,
    event::Topic,
    id::{Index, ServiceName},
    identity::{Identity, IdentityRole},
    kv::KeyRange,
    limits,
    mesh::SIDECAR_SUFFIX,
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
    /// True for the records of reads of secrets, instead of those of changes.
    pub of_reads: bool,
    /// Keys of which the request changed one. An interval of several includes the secrets with these names.
    pub keys: Option<KeyRange>,
    /// Secret that the request changed or read.
    pub secret: Option<Arc<str>>,
    /// Service that the request changed, in any case: its instances, its sidecars, or its config entries.
    pub service: Option<ServiceName>,
    /// Principal of the request, its name for people, or the operator behind it, as `NAME` or `operator NAME`.
    pub principal: Option<Arc<str>>,
    /// Earliest wall time.
    pub since: Option<WallTime>,
    /// Wall time before which the records were made.
    pub until: Option<WallTime>,
}

/// Page of audit records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditPage {
    /// Records that the filter accepts. For a reader that doesn't see all, their hashes are zeros.
    pub records: Vec<LinkedRecord>,
    /// Index from which the next page is read.
    pub next: Index,
    /// True if there are records after this page. They needn't be accepted by the filter.
    pub more: bool,
    /// Part of the records that is kept.
    pub retention: AuditRetention,
}

impl ChangedItem {
    /// True if the item is a service, its sidecar, or one of its config entries.
    pub(super) fn is_of_service(&self, service: &ServiceName) -> bool {
        let name = service.folded();
        let is_named =
            |suffix| self.may_be_in(ItemKind::Service, &KeyRange::one(format!("{name}{suffix}").into()));
        match self.kind {
            ItemKind::Service => is_named("") || is_named(SIDECAR_SUFFIX),
            _ => self.config_key().is_some_and(|key| *key.name == *name.as_str()),
        }
    }
}

impl AuditFilter {
    fn has_items(&self, record: &AuditRecord) -> bool {
        let has = |kind, names: &KeyRange| record.items.iter().any(|item| item.may_be_in(kind, names));
        let has_keys = |keys: &KeyRange| {
            has(ItemKind::Key, keys) || keys.single_key().is_none() && has(ItemKind::Secret, keys)
        };
        self.keys.as_ref().is_none_or(has_keys)
            && self
                .secret
                .as_ref()
                .is_none_or(|name| has(ItemKind::Secret, &KeyRange::one(name.to_string().into())))
            && self
                .service
                .as_ref()
                .is_none_or(|name| record.items.iter().any(|item| item.is_of_service(name)))
    }

    fn accepts(&self, record: &AuditRecord, operator: Option<&Identity>) -> bool {
        // The token of a person's login is recorded under the person's name.
        let is_author = |name: &Arc<str>| {
            *name == record.author.principal
                || *name == record.author.name
                || record.author.credentials.contains(&CredentialId::Token(name.clone()))
        };
        self.since.is_none_or(|since| since <= record.wall)
            && self.until.is_none_or(|until| record.wall < until)
            && (self.principal.as_ref().is_none_or(is_author)
                || operator.is_some_and(|operator| operator.is_behind(&record.author)))
            && self.has_items(record)
    }
}

impl AuditRecords {
    fn read(&self, state: &State, reader: &AuditReader<'_>) -> Answer<AuditPage> {
        let trail = if self.filter.of_reads { state.secret_reads() } else { state.audit() };
        let mut page = AuditPage {
            records: Vec::new(),
            next: state.newest(&Topic::Audit).next().max(self.from),
            more: false,
            retention: state.audit().retention(),
        };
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
            // The filter gets only what the reader sees, and so tells nothing about the rest. A hash would.
            if let Some(record) =
                reader.visible(linked.record).filter(|record| self.filter.accepts(record, operator))
            {
                let shown = |hash| if reader.sees_all() { hash } else { ChainHash::default() };
                bytes += codec::encoded_len(&record);
                page.records.push(LinkedRecord {
                    record,
                    previous: shown(linked.previous),
                    hash: shown(linked.hash),
                });
            }
        }
        self.head(state).with(page)
    }
}

impl Query for AuditRecords {
    type Value = AuditPage;

    fn ask(&self, state: &State) -> Answer<AuditPage> {
        self.read(state, &AuditReader::ALL)
    }

    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<AuditPage>, Need> {
        let of_trail = AuditReader::new(state, reader)?;
        // That doesn't depend on the records, so it tells nothing about them.
        reader.sees(of_trail.sees_all());
        Ok(self.read(state, &of_trail))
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
