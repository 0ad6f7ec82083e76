//! Decision whether the result of a restore fits into the quota and the memory of a cluster.
//!
//! The result has the saved rows of the tables that a restore replaces, and the present rows of the others. A
//! file of a full cluster must fit into that cluster, so there are two allowances:
//! - A full cluster is beyond its limits by the last writes that it accepted.
//! - Tombstones and audit records grow even in a full cluster, and by the restore itself. Those beyond the
//!   file's own count only above half of the capacity, which a server has to spare.

use super::{PlanError, SavedState};
use crate::{
    codec, limits,
    outcome::Rejection,
    state::{
        State,
        memory::{Counted, RowWeight},
        tables::TableNumber,
    },
};

/// Encoded size of the audit record of a registration or a removal, with names of usual length.
const AUDIT_RECORD_BYTES: u64 = 256;

/// Effect of a restore on the rows of a table.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    /// The saved rows take their place, or rows like them come with the saved catalog.
    Replaced,
    /// They end with the leases, or are dropped in time.
    Gone,
    /// They record changes, also those of the restore.
    Trail,
    Kept,
}

fn fate(table: TableNumber) -> Fate {
    use TableNumber as T;
    match table {
        T::Keys
        | T::Nodes
        | T::Instances
        | T::Checks
        | T::Heartbeats
        | T::HeartbeatMarks
        | T::Deadlines
        | T::Touched
        | T::InstanceOrigins
        | T::NeverPassedChecks
        | T::RegistrationTimes
        | T::PreparedQueries
        | T::ConfigEntries => Fate::Replaced,
        T::History
        | T::Revisions
        | T::Events
        | T::Deletions
        | T::DeletedKeys
        | T::Leases
        | T::LeaseTerms
        | T::LeaseCreators
        | T::LeaseTtlTexts
        | T::Fences
        | T::LockHolders => Fate::Gone,
        T::KeyTombstones | T::TopicTombstones | T::HostTombstones | T::AuditRecords => Fate::Trail,
        _ => Fate::Kept,
    }
}

fn live_memory(table: TableNumber, rows: usize, bytes: u64) -> u64 {
    match table.counted() {
        Counted::Live(weight) => weight.of(rows, bytes),
        Counted::History(_) | Counted::Elsewhere => 0,
    }
}

/// Size of a snapshot's rows.
pub(super) struct SavedSize {
    /// Encoded size of the rows that replace present ones.
    bytes: u64,
    /// Memory of the same rows.
    memory: u64,
    /// Memory of the tombstones and audit records.
    trail: u64,
    /// Number of the nodes and instances.
    registrations: usize,
    /// Memory beyond which no result fits.
    memory_max: u64,
}

impl SavedSize {
    pub(super) fn new(present: &State, capacity: Option<u64>) -> Self {
        let memory_max = capacity.map_or(u64::MAX, |capacity| present.memory_after_restore_max(capacity));
        Self { bytes: 0, memory: 0, trail: 0, registrations: 0, memory_max }
    }

    pub(super) fn add(&mut self, table: TableNumber, bytes: u64) {
        match fate(table) {
            Fate::Replaced => {
                self.bytes += bytes;
                self.memory += live_memory(table, 1, bytes);
            }
            Fate::Trail => self.trail += live_memory(table, 1, bytes),
            Fate::Gone | Fate::Kept => {}
        }
        self.registrations += usize::from(matches!(table, TableNumber::Nodes | TableNumber::Instances));
    }

    /// Adds memory that the encoded size of a row doesn't show.
    pub(super) fn add_memory(&mut self, bytes: u64) {
        self.memory += bytes;
    }

    /// True if the rows so far are too many, whatever the cluster has.
    pub(super) fn is_hopeless(&self) -> bool {
        self.memory > self.memory_max
    }
}

impl State {
    /// Refuses a restore whose result doesn't fit.
    pub(super) fn check_room_for(
        &self,
        saved: &mut SavedState,
        capacity: Option<u64>,
    ) -> Result<(), PlanError> {
        let (mut bytes, mut memory) = (saved.size.bytes, saved.size.memory);
        for (table, rows, size) in self.table_sizes().filter(|(table, ..)| fate(*table) == Fate::Kept) {
            bytes += size;
            memory += live_memory(table, rows, size);
        }
        let limit = self.quota();
        // An eighth of the least quota is the largest transaction.
        if bytes > limit + limit / 8 {
            return Err(Rejection::QuotaExceeded { used: bytes, limit }.into());
        }
        if saved.size.is_hopeless() {
            return Err(Rejection::MemoryFull {
                used: memory,
                limit: capacity.unwrap_or(saved.size.memory_max),
            }
            .into());
        }
        let Some(capacity) = capacity else { return Ok(()) };
        for node in self.catalog.nodes().filter(|node| self.has_owner(&node.name)) {
            if !saved.has(TableNumber::Nodes, &node.name)? {
                // The node stays with its lease, which has about the same size.
                let bytes = codec::encoded_len(node);
                memory +=
                    RowWeight::CATALOG.of(1, bytes) + node.lists_memory() + RowWeight::CHECK.of(1, bytes);
            }
        }
        let trail = self.trail_after_restore(&saved.size);
        memory += trail;
        let spared = trail.saturating_sub(saved.size.trail).min(capacity / 2);
        if memory > self.memory_after_restore_max(capacity) + spared {
            Err(Rejection::MemoryFull { used: memory, limit: capacity }.into())
        } else {
            Ok(())
        }
    }

    /// A state that is too large already may be replaced by one that is no larger.
    fn memory_after_restore_max(&self, capacity: u64) -> u64 {
        (capacity + limits::RESTORE_EXCESS_BYTES_MAX).max(self.memory().live)
    }

    /// Memory of the tombstones and audit records if a restore removes and registers everything.
    fn trail_after_restore(&self, saved: &SavedSize) -> u64 {
        let present = self.catalog.nodes.len() + self.catalog.instances.len() + self.leases.rows.len();
        let records = if self.is_governed() { present + saved.registrations } else { 0 };
        let records_max = usize::try_from(self.audit.retention().records).unwrap_or(usize::MAX);
        let after = |(table, rows, bytes): (TableNumber, usize, u64)| {
            let (made, rows_max) = match table {
                TableNumber::KeyTombstones => (self.kv.rows.len(), limits::TOMBSTONES_MAX),
                TableNumber::TopicTombstones => (self.touched.live.len(), limits::TOMBSTONES_MAX),
                TableNumber::AuditRecords => (records, records_max),
                _ => (0, 0),
            };
            let added = made.min(rows_max.saturating_sub(rows));
            // The size of a tombstone doesn't count.
            live_memory(table, rows + added, bytes + added as u64 * AUDIT_RECORD_BYTES)
        };
        self.table_sizes().filter(|(table, ..)| fate(*table) == Fate::Trail).map(after).sum()
    }
}
