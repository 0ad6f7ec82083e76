//! Estimate of the memory that a state takes.
//!
//! It follows from the numbers and the encoded sizes of the rows, so it costs the same for any state, and all
//! servers agree on it. It isn't part of any rule: no entry's result depends on it, and a release may change it.

use std::sync::Arc;

use super::{State, tables::TableNumber};
use crate::{
    catalog::{Instance, Node},
    codec,
    event::{Change, Delta, Event},
    id::Index,
    link::LinkCopy,
    query::Endpoint,
};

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
    /// Node or instance, with its entries in the indexes. Its lists count besides. A quarter of this and
    /// of a check's weight is for the gaps that replacing such small rows leaves in the heap.
    pub(crate) const CATALOG: Self = Self { eighths: 12, per_row: 700 };
    /// Check, with its entries in the indexes.
    pub(crate) const CHECK: Self = Self { eighths: 12, per_row: 1_150 };
    /// Other row with texts and lists, each of which is an allocation.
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
    /// The change log and the copies of links count their own rows. A deletion's rows are among the keys until they are
    /// archived.
    Elsewhere,
}

impl TableNumber {
    pub(super) fn counted(self) -> Counted {
        match self {
            Self::Keys => Counted::Live(RowWeight::PACKED),
            Self::History => Counted::History(RowWeight::PACKED),
            Self::Revisions => Counted::History(RowWeight::POINTER),
            Self::KeyTombstones | Self::TopicTombstones => Counted::Live(RowWeight::TOMBSTONE),
            Self::Events | Self::Deletions | Self::DeletedKeys | Self::LinkCopies => Counted::Elsewhere,
            Self::Nodes | Self::Instances => Counted::Live(RowWeight::CATALOG),
            Self::Checks => Counted::Live(RowWeight::CHECK),
            Self::Leases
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

impl Node {
    /// Memory of its maps besides their encoded size. Short texts take many times their bytes.
    pub(crate) fn lists_memory(&self) -> u64 {
        map_memory(self.definition.meta.len()) + map_memory(self.definition.tagged_addresses.len())
    }
}

impl Instance {
    /// The same for its tags, maps, ports and upstreams.
    pub(crate) fn lists_memory(&self) -> u64 {
        let Self { service, details, .. } = self;
        let proxy =
            details.proxy.as_ref().map_or(0, |proxy| UPSTREAM_BYTES * (1 + proxy.upstreams.len() as u64));
        let texts = TEXT_BYTES * (service.tags.len() + 2 * details.ports.len()) as u64;
        proxy + texts + map_memory(service.meta.len()) + map_memory(service.tagged_addresses.len())
    }
}

impl Endpoint {
    /// Memory of a row in the copy of a link, which shares nothing with others.
    pub fn copy_memory(&self) -> u64 {
        let lists = self.node.lists_memory() + self.instance.lists_memory();
        lists + RowWeight::CATALOG.of(2 + self.checks.len(), codec::encoded_len(self))
    }
}

/// Memory of a short text: its pointer, and an allocation with two counters.
const TEXT_BYTES: u64 = 48;
/// Memory of an upstream, with its entry in the index of calls.
const UPSTREAM_BYTES: u64 = 400;

/// Memory of a map from texts to texts. Its first node has room for eleven entries.
fn map_memory(entries: usize) -> u64 {
    if entries == 0 { 0 } else { 300 + (2 * TEXT_BYTES + 16) * entries as u64 }
}

impl State {
    /// Estimates the memory that this state takes.
    pub fn memory(&self) -> StateMemory {
        let (mut live, mut history) = (self.kv.index_memory() + self.catalog.lists_memory, 0);
        live += self.links.copies.values().map(LinkCopy::memory).sum::<u64>();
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

    /// Estimates the live memory of the tables that have a name, the largest first.
    pub fn largest_tables(&self) -> Vec<(&'static str, u64)> {
        let tables = self.table_counts().zip(self.table_sizes());
        let of_table = |((name, _), (table, rows, bytes)): ((Option<_>, _), (TableNumber, _, _))| match table
            .counted()
        {
            Counted::Live(weight) => Some((name?, weight.of(rows, bytes))),
            Counted::History(_) | Counted::Elsewhere => None,
        };
        let mut sizes: Vec<_> = tables.filter_map(of_table).filter(|(_, bytes)| *bytes > 0).collect();
        sizes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        sizes
    }

    /// Estimates the part of that memory which nodes, instances and checks take.
    pub fn catalog_memory(&self) -> u64 {
        let of_table = |(table, rows, bytes)| match table {
            TableNumber::Nodes | TableNumber::Instances => RowWeight::CATALOG.of(rows, bytes),
            TableNumber::Checks => RowWeight::CHECK.of(rows, bytes),
            _ => 0,
        };
        self.catalog.lists_memory + self.table_sizes().map(of_table).sum::<u64>()
    }

    /// Loads an event of the change log. Like a new one, it shares the row after it with the catalog.
    pub(super) fn load_event(&mut self, position: (Index, u32), mut event: Event) {
        fn share<T: PartialEq>(delta: &mut Delta<Arc<T>>, present: Option<&Arc<T>>) {
            if delta.after.as_ref() == present {
                delta.after = present.cloned();
            }
        }
        match &mut event.change {
            Change::Node(name, delta) => share(delta, self.catalog.node(name)),
            Change::Instance(key, delta) => share(delta, self.catalog.instance(key)),
            Change::Check(key, _, delta) => share(delta, self.health.check(key)),
            _ => {}
        }
        self.changes.load(position, &event, &self.kv);
    }

    /// Memory of everything that has become past since this state was loaded. Less the present `past`, it is
    /// the memory that was freed, unless an earlier state is still held.
    pub fn memory_passed(&self) -> u64 {
        self.changes.memory_passed()
    }
}
