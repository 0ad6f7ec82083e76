//! Estimate of the memory that a state takes.
//!
//! It follows from the numbers and the encoded sizes of the rows, so it costs the same for any state, and all
//! servers agree on it. It isn't part of any rule: no entry's result depends on it, and a release may change it.

use super::{State, tables::TableNumber};

/// Memory of a state, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateMemory {
    /// Everything that exists now, and the audit trail. Only deletions lower it.
    pub live: u64,
    /// Old versions of keys and the change log, which are dropped in time.
    pub past: u64,
    /// Old versions of keys alone. They are a part of `past`.
    pub history: u64,
}

impl StateMemory {
    /// Memory of the whole state.
    pub fn total(self) -> u64 {
        self.live + self.past
    }
}

/// Memory of the rows of a table, with the indexes that are derived from them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowWeight {
    /// Bytes of memory for eight encoded bytes.
    eighths: u64,
    /// Further bytes for each row.
    per_row: u64,
}

impl RowWeight {
    /// Version of a key: one allocation, which the allocator rounds up.
    pub(crate) const PACKED: Self = Self { eighths: 9, per_row: 72 };
    /// Row with texts and lists, each of which is an allocation.
    pub(crate) const STRUCTURED: Self = Self { eighths: 24, per_row: 400 };
    /// Row of numbers, and of names that it shares with others.
    const PLAIN: Self = Self { eighths: 12, per_row: 96 };
    /// Entry of a map that points to a row of another table.
    pub(crate) const POINTER: Self = Self { eighths: 0, per_row: 56 };
    /// Tombstone: a copy of a name, in two maps.
    const TOMBSTONE: Self = Self { eighths: 0, per_row: 192 };

    pub(crate) fn of(self, rows: usize, encoded_bytes: u64) -> u64 {
        rows as u64 * self.per_row + encoded_bytes * self.eighths / 8
    }
}

/// Part of [`StateMemory`] in which the rows of a table count.
#[derive(Clone, Copy, Debug)]
pub(super) enum Counted {
    Live(RowWeight),
    History(RowWeight),
    /// The change log counts its own events, and a deletion's rows are among the keys until they are archived.
    Elsewhere,
}

impl TableNumber {
    pub(super) fn counted(self) -> Counted {
        match self {
            Self::Keys => Counted::Live(RowWeight::PACKED),
            Self::History => Counted::History(RowWeight::PACKED),
            Self::Revisions => Counted::History(RowWeight::POINTER),
            Self::KeyTombstones | Self::TopicTombstones => Counted::Live(RowWeight::TOMBSTONE),
            Self::Events | Self::Deletions | Self::DeletedKeys => Counted::Elsewhere,
            Self::Nodes
            | Self::Instances
            | Self::Checks
            | Self::Leases
            | Self::Members
            | Self::Policies
            | Self::Roles
            | Self::Tokens
            | Self::Users
            | Self::UserRoles
            | Self::AuthMethods
            | Self::BindingRules
            | Self::PreparedQueries
            | Self::ConfigEntries
            | Self::Identities => Counted::Live(RowWeight::STRUCTURED),
            _ => Counted::Live(RowWeight::PLAIN),
        }
    }
}

impl State {
    /// Estimates the memory that this state takes.
    pub fn memory(&self) -> StateMemory {
        let (mut live, mut history) = (self.kv.index_memory(), 0);
        for (table, rows, bytes) in self.table_sizes() {
            match table.counted() {
                Counted::Live(weight) => live += weight.of(rows, bytes),
                Counted::History(weight) => history += weight.of(rows, bytes),
                Counted::Elsewhere => {}
            }
        }
        // The history and the log both have the versions that were replaced last, and share them.
        let log = self.changes.memory();
        StateMemory { live, past: history.max(log.replaced_keys) + log.rest, history }
    }

    /// Memory of everything that has become past since this state was loaded. Less the present `past`, it is
    /// the memory that was freed, unless an earlier state is still held.
    pub fn memory_passed(&self) -> u64 {
        self.changes.memory_passed()
    }
}
