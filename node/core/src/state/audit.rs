//! Audit: records of the requests that changed something.

use super::{State, rows::Rows, tables::TableNumber};
use crate::{
    access::{Governance, Mode, RequestAuthor},
    audit::{
        AuditRecord, AuditRetention, AuditTrail, AuditUpdate, Rights, SecretRead, TrailBounds, changed_items,
        describing_items, shortened,
    },
    codec,
    command::{CheckUpdate, Command, Request, Scope},
    feature::Feature,
    id::Index,
    limits,
    outcome::Outcome,
    replay,
    table::row_digest,
    writer::Writer,
};

impl State {
    /// True if writes need a credential. Then they also get a record.
    pub(super) fn is_governed(&self) -> bool {
        self.governance.settings().content.mode != Mode::Open
    }

    /// Trail of the reads of secrets.
    pub fn secret_reads(&self) -> &AuditTrail {
        &self.secret_reads.trail
    }

    /// Index of the newest record of either trail.
    pub fn newest_record(&self) -> Index {
        self.audit.newest().max(self.secret_reads.trail.newest())
    }

    /// True if a read should get a record, and has none yet.
    pub fn lacks_record_of(&self, read: &SecretRead) -> bool {
        self.has(Feature::AuditUpdates) && self.is_governed() && !self.secret_reads.has(read)
    }

    /// Rights before a command that may change them. `None` for other commands.
    pub(super) fn rights_before(&self, command: &Command) -> Option<Box<Rights>> {
        let changes = matches!(
            command.unmarked(),
            Command::Governance(_) | Command::Identity(_) | Command::ConfigEntry(_)
        );
        (changes && self.has(Feature::AuditKeepsNames)).then(|| self.rights().into())
    }

    fn rights(&self) -> Rights {
        Rights { governance: self.governance.clone(), config: self.stored.config.clone() }
    }

    /// Records a request that was executed, if it changed something.
    pub(super) fn record_author(&mut self, w: &Writer, request: &Request, before: Option<&Rights>) {
        let keeps_names = self.has(Feature::AuditKeepsNames);
        if keeps_names
            && matches!(request.command, Command::CheckUpdate(CheckUpdate { scope: Scope::HostAgent, .. }))
        {
            return;
        }
        let mut items =
            changed_items(request, &w.events, &self.governance, self.had(replay::MAINTENANCE_IS_RECORDED));
        if items.is_empty() {
            return;
        }
        if let Some(before) = before {
            items.extend(describing_items(&w.events, before, &self.rights()));
        }
        let mut author = request.authorization.author.clone();
        if keeps_names {
            // The request may have ended its own credential.
            add_name(&mut author, before.map_or(&self.governance, |before| &before.governance));
        }
        let command = match &request.command {
            Command::Operation(operation) => operation.name(),
            Command::Identity(change) => change.name(),
            other => other.name(),
        };
        let record = AuditRecord { index: w.index, wall: w.wall, author, command: command.into(), items };
        self.audit.append(&record, self.time);
    }

    pub(super) fn update_audit(&mut self, w: &Writer, update: &AuditUpdate) -> Outcome {
        match update {
            AuditUpdate::Read(read) if self.lacks_record_of(read) => {
                let mut record = read.record(w.index);
                add_name(&mut record.author, &self.governance);
                self.secret_reads.append(&record, self.time);
            }
            AuditUpdate::Read(_) => {}
            AuditUpdate::Bound(bytes) => self.audit.set_bound(*bytes),
        }
        Outcome::AuditKept
    }

    pub(super) fn set_audit_retention(&mut self, retention: AuditRetention) -> Outcome {
        self.audit.set_retention(retention);
        Outcome::AuditKept
    }

    /// Drops old records. An entry drops more than it makes, so that the trail shrinks to its limits under
    /// any load.
    pub(super) fn prune_audit(&mut self, requests: usize) {
        let budget = limits::AUDIT_DROPPED_PER_ENTRY + 2 * requests;
        let bytes = self.audit.bytes_max(self.quota());
        let bounds = TrailBounds { now: self.time, retention: self.audit.retention(), bytes };
        std::iter::from_fn(|| self.audit.drop_surplus(bounds)).take(budget).for_each(drop);
        self.secret_reads.prune(TrailBounds { bytes: bytes / 4, ..bounds }, budget);
    }
}

fn add_name(author: &mut RequestAuthor, governance: &Governance) {
    if let Some(name) = governance.author_name(author) {
        author.name = if name.len() > limits::AUDIT_TEXT_BYTES_MAX { shortened(&name).into() } else { name };
    }
}

/// Values of the audit trail that are no records, as one row. It exists once there was a record.
impl Rows for AuditTrail {
    fn count(&self) -> usize {
        usize::from(!self.scalars().is_empty())
    }

    fn digest(&self) -> u128 {
        if self.scalars().is_empty() {
            return 0;
        }
        row_digest(&codec::encode_row(&((), self.scalars())))
    }

    fn encode(&self, table: TableNumber) -> impl Iterator<Item = Vec<u8>> {
        let row = (!self.scalars().is_empty()).then(|| codec::encode_row(&(table as u8, (), self.scalars())));
        row.into_iter()
    }
}
