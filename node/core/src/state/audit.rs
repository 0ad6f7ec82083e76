//! Audit: records of the requests that changed something.

use super::{State, rows::Rows, tables::TableNumber};
use crate::{
    access::Mode,
    audit::{AuditRecord, AuditRetention, AuditTrail, changed_items},
    codec,
    command::{Command, Request},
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

    /// Records a request that was executed, if it changed something.
    pub(super) fn record_author(&mut self, w: &Writer, request: &Request) {
        let items =
            changed_items(request, &w.events, &self.governance, self.had(replay::MAINTENANCE_IS_RECORDED));
        if items.is_empty() {
            return;
        }
        let command = match &request.command {
            Command::Operation(operation) => operation.name(),
            Command::Identity(change) => change.name(),
            other => other.name(),
        };
        let record = AuditRecord {
            index: w.index,
            wall: w.wall,
            author: request.authorization.author.clone(),
            command: command.into(),
            items,
        };
        self.audit.append(&record, self.time);
    }

    pub(super) fn set_audit_retention(&mut self, retention: AuditRetention) -> Outcome {
        self.audit.set_retention(retention);
        Outcome::AuditKept
    }

    /// Drops old records. An entry drops more than it makes, so that the trail shrinks to its limits under
    /// any load.
    pub(super) fn prune_audit(&mut self, requests: usize) {
        let budget = limits::AUDIT_DROPPED_PER_ENTRY + 2 * requests;
        self.audit.prune(self.time, self.quota(), budget);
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
