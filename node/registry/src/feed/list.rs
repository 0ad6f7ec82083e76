//! List of a followed service, without regard to rights, and its recent changes.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::{Arc, OnceLock},
};

use spine_core::{
    Check, Endpoint, Index, InstanceKey, ServiceName, Status,
    codec::{content_hash, encoded_len},
};
use tokio::time::Instant;

use super::{Encodings, Selector};
use crate::shares::VersionShares;

/// Memory of a list without rows, and of each row beside what it shares with the state.
const LIST_BYTES: u64 = 1 << 10;
const ROW_BYTES: u64 = 256;
/// Memory of a list's recent changes: this much, and a part for each row. With more changes, the list itself is
/// hardly longer.
const CHANGES_BYTES: u64 = 64 << 10;
const CHANGES_BYTES_PER_ROW: u64 = 512;

/// Lists by the names of their services in lower case.
pub(super) type Lists = BTreeMap<ServiceName, List>;

/// Instances of one service.
#[derive(Debug)]
pub(super) struct List {
    rows: BTreeMap<InstanceKey, Arc<Row>>,
    /// Index of the service's answer.
    pub(super) index: Index,
    pub(super) shares: Arc<VersionShares>,
    /// Changes after `floor`, the oldest first. Their numbers rise across all lists, so no position in a list
    /// that was dropped fits into its successor.
    changes: VecDeque<RowChange>,
    floor: u64,
    changes_bytes: u64,
    /// Number of rows that are critical, or would be without a hold.
    failing: usize,
    /// Number of rows that a hold shows as passing.
    held: usize,
    /// Last time at which somebody was seen to follow it.
    pub(super) followed_at: Instant,
}

/// Instance in a list.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) endpoint: Endpoint,
    /// The first follower that needs them computes them, so that long lists and large rows delay no other list.
    hash: OnceLock<u64>,
    bytes: OnceLock<u64>,
}

/// Change of one row.
#[derive(Debug)]
pub(super) struct RowChange {
    pub(super) number: u64,
    at: Instant,
    pub(super) key: InstanceKey,
    pub(super) before: Option<Arc<Row>>,
    pub(super) after: Option<Arc<Row>>,
    pub(super) encodings: Arc<Encodings>,
}

/// New content of a row. `None` removes it.
pub(super) type RowUpdate = (InstanceKey, Option<Arc<Row>>);

/// Names of the lists that a selector covers.
pub(super) fn selected<'a>(
    lists: &'a Lists,
    selector: &'a Selector,
) -> impl Iterator<Item = &'a ServiceName> {
    let (Selector::Service(first) | Selector::Prefix(first)) = selector;
    let from_first = lists.range::<ServiceName, _>(first..).map(|(name, _)| name);
    from_first.take_while(|name| selector.selects(name))
}

impl List {
    /// Creates a list whose changes will have numbers above `floor`.
    pub(super) fn new(endpoints: Vec<Endpoint>, index: Index, floor: u64, now: Instant) -> Self {
        Self {
            failing: endpoints.iter().filter(|endpoint| is_failing(endpoint)).count(),
            held: endpoints.iter().filter(|endpoint| endpoint.held).count(),
            rows: endpoints
                .into_iter()
                .map(|endpoint| (endpoint.instance.key(), Row::new(endpoint)))
                .collect(),
            index,
            shares: Arc::default(),
            changes: VecDeque::new(),
            floor,
            changes_bytes: 0,
            followed_at: now,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// True if it has neither rows nor changes.
    pub(super) fn is_blank(&self) -> bool {
        self.rows.is_empty() && self.changes.is_empty()
    }

    pub(super) fn memory(&self) -> u64 {
        LIST_BYTES + ROW_BYTES * self.rows.len() as u64 + self.changes_bytes
    }

    /// True if a hold may decide on a status once so many rows have changed. It does only if most rows fail.
    pub(super) fn may_be_held(&self, is_hold: bool, changed: usize) -> bool {
        self.held > 0 || is_hold && (self.failing + changed) * 2 > self.rows.len().saturating_sub(changed)
    }

    /// Rows after a key, or all.
    pub(super) fn rows_after(
        &self,
        key: Option<&InstanceKey>,
    ) -> impl Iterator<Item = (&InstanceKey, &Arc<Row>)> + use<'_> {
        self.rows.range::<InstanceKey, _>((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// Number after which all changes are kept.
    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    /// Number of the last change.
    pub(super) fn newest(&self) -> u64 {
        self.changes.back().map_or(self.floor, |change| change.number)
    }

    pub(super) fn changes_after(&self, number: u64) -> impl DoubleEndedIterator<Item = &RowChange> {
        self.changes.range(self.changes.partition_point(|change| change.number <= number)..)
    }

    /// Update that gives a row this content. `None` if at most the outputs of its checks differ: the state
    /// announces those later, with an event.
    pub(super) fn update_to(&self, key: InstanceKey, endpoint: Option<Endpoint>) -> Option<RowUpdate> {
        match (self.rows.get(&key), endpoint) {
            (None, None) => None,
            (Some(old), Some(new)) if is_alike(&old.endpoint, &new) => None,
            (_, new) => Some((key, new.map(Row::new))),
        }
    }

    /// Updates that give the list exactly these rows.
    pub(super) fn updates_to(&self, endpoints: Vec<Endpoint>) -> Vec<RowUpdate> {
        let new: BTreeMap<_, _> = endpoints.into_iter().map(|row| (row.instance.key(), row)).collect();
        let gone = self.rows.keys().filter(|key| !new.contains_key(key));
        let mut updates: Vec<_> = gone.filter_map(|key| self.update_to(key.clone(), None)).collect();
        updates.extend(new.into_iter().filter_map(|(key, row)| self.update_to(key, Some(row))));
        updates
    }

    /// Changes a row. `number` is greater than all before it.
    pub(super) fn apply(&mut self, (key, after): RowUpdate, number: u64, now: Instant) {
        let before = match &after {
            Some(row) => self.rows.insert(key.clone(), row.clone()),
            None => self.rows.remove(&key),
        };
        let count = |row: &Option<Arc<Row>>, counts: fn(&Endpoint) -> bool| {
            usize::from(row.as_ref().is_some_and(|row| counts(&row.endpoint)))
        };
        self.failing = self.failing + count(&after, is_failing) - count(&before, is_failing);
        self.held = self.held + count(&after, |row| row.held) - count(&before, |row| row.held);
        let change = RowChange { number, at: now, key, before, after, encodings: Arc::default() };
        self.changes_bytes += change.memory();
        self.changes.push_back(change);
        let bytes_max = CHANGES_BYTES + CHANGES_BYTES_PER_ROW * self.rows.len() as u64;
        while self.changes_bytes > bytes_max && self.changes.len() > 1 {
            self.forget_oldest();
        }
    }

    /// Forgets the changes whose times `is_old` accepts.
    pub(super) fn forget(&mut self, is_old: impl Fn(Instant) -> bool) {
        while self.changes.front().is_some_and(|change| is_old(change.at)) {
            self.forget_oldest();
        }
        self.changes.shrink_to(2 * self.changes.len());
    }

    fn forget_oldest(&mut self) {
        if let Some(change) = self.changes.pop_front() {
            self.floor = change.number;
            self.changes_bytes -= change.memory();
        }
    }
}

impl Row {
    fn new(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self { endpoint, hash: OnceLock::new(), bytes: OnceLock::new() })
    }

    pub(super) fn hash(&self) -> u64 {
        *self.hash.get_or_init(|| hash(&self.endpoint))
    }

    /// Encoded size.
    pub(super) fn bytes(&self) -> u64 {
        let Endpoint { node, instance, checks, .. } = &self.endpoint;
        *self.bytes.get_or_init(|| {
            encoded_len(node) + encoded_len(instance) + checks.iter().map(encoded_len).sum::<u64>()
        })
    }
}

/// Hash of everything in an instance that changes only together with an index. So all servers have the same.
pub(super) fn hash(Endpoint { node, instance, checks, held }: &Endpoint) -> u64 {
    let indexes = (instance.create_index, instance.modify_index);
    let own = content_hash(&(node, &instance.service, &instance.details, indexes, held));
    checks.iter().fold(own, |hash, check| {
        let indexes = (check.create_index, check.modify_index);
        content_hash(&(hash, &check.definition, &check.details, check.status, indexes))
    })
}

/// True if at most the outputs of the checks differ.
fn is_alike(old: &Endpoint, new: &Endpoint) -> bool {
    let is_same = |(old, new): (&Arc<Check>, &Arc<Check>)| {
        Arc::ptr_eq(old, new) || Check { output: new.output.clone(), ..Check::clone(old) } == **new
    };
    (&old.node, &old.instance, old.held, old.checks.len())
        == (&new.node, &new.instance, new.held, new.checks.len())
        && old.checks.iter().zip(&new.checks).all(is_same)
}

impl RowChange {
    /// Memory of the old row, which the state has dropped, and of the new one with its encodings.
    fn memory(&self) -> u64 {
        let bytes = |row: &Option<Arc<Row>>| row.as_ref().map_or(0, |row| row.bytes());
        ROW_BYTES + bytes(&self.before) + 3 * bytes(&self.after)
    }
}

fn is_failing(endpoint: &Endpoint) -> bool {
    endpoint.held || endpoint.status() == Status::Critical
}
