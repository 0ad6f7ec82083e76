//! Finds what a newer state changes in the lists. The work follows the events, not the lengths of the lists.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::{
    Change, Endpoint, Event, Index, InstanceHealth, InstanceKey, NodeName, Query, ServiceHealth, ServiceName,
    State, Topic,
};

use super::{
    Selector,
    list::{Lists, RowUpdate},
};
use crate::shares::{SharesOfVersions, VersionShares};

/// Rows above which reading them would delay other tasks noticeably.
const LARGE_ROWS: usize = 500;

/// Parts of the lists that must be read, by the names of the services in lower case.
#[derive(Debug, Default)]
pub(super) struct Outdated(BTreeMap<ServiceName, OutdatedRows>);

#[derive(Debug, Default)]
struct OutdatedRows {
    /// Index of the newest event that counts for the service's answer.
    index: Index,
    keys: BTreeSet<InstanceKey>,
    is_whole: bool,
}

/// Change of one list.
#[derive(Debug)]
pub(super) struct ListChange {
    pub(super) service: ServiceName,
    pub(super) index: Index,
    pub(super) rows: ChangedRows,
    pub(super) shares: VersionShares,
}

/// Rows of a changed list.
#[derive(Debug)]
pub(super) enum ChangedRows {
    /// All rows of a service that had no list.
    New(Vec<Endpoint>),
    Updates(Vec<RowUpdate>),
}

impl Outdated {
    /// Finds the rows that the events which led to `state` may have changed.
    pub(super) fn by_events(
        state: &State,
        events: &[Event],
        is_followed: impl Fn(&ServiceName) -> bool,
    ) -> Self {
        let mut outdated = Self::default();
        let mut note = |service: &ServiceName, index: Index, key: Option<&InstanceKey>| {
            let service = service.folded();
            if is_followed(&service) {
                let rows = outdated.0.entry(service).or_default();
                rows.index = rows.index.max(index);
                rows.keys.extend(key.cloned());
            }
        };
        let mut nodes = BTreeMap::<NodeName, Index>::new();
        for Event { index, change } in events {
            for topic in change.topics() {
                if let Topic::Service(service) = topic {
                    note(&service, *index, None);
                } else if let Topic::Node(node) = topic {
                    nodes.insert(node, *index);
                } else if let Topic::ConfigEntry(key) = topic
                    && let Ok(service) = ServiceName::parse(&key.name)
                {
                    note(&service, Index(0), None);
                }
            }
            if let Change::Instance(key, delta) = change {
                for row in delta.before.iter().chain(&delta.after) {
                    note(&row.service.name, *index, Some(key));
                }
            } else if let Change::Check(key, _, delta) = change {
                // A check may have moved, and its event names only the new service.
                for check in delta.before.iter().chain(&delta.after) {
                    let Some(instance) = check.instance_key() else {
                        nodes.entry(key.node.clone()).or_default();
                        continue;
                    };
                    if let Some(row) = state.catalog().instance(&instance) {
                        note(&row.service.name, Index(0), Some(&instance));
                    }
                }
            }
        }
        for (node, index) in nodes {
            for row in state.catalog().on_node(&node) {
                note(&row.service.name, index, Some(&row.key()));
            }
        }
        for event in events {
            if let Change::Hold(service, _) = &event.change
                && let Some(rows) = outdated.0.get_mut(&service.folded())
            {
                rows.is_whole = true;
            }
        }
        outdated
    }

    pub(super) fn add_whole(&mut self, service: ServiceName) {
        self.0.entry(service).or_default().is_whole = true;
    }

    /// Adds the selected services that have no list yet.
    pub(super) fn add_missing(&mut self, state: &State, lists: &Lists, selector: &Selector) {
        let catalog = state.catalog();
        let after =
            |name: &ServiceName| catalog.instances_after(name).next().map(|row| row.service.name.folded());
        let first = match selector {
            Selector::Prefix(prefix) if catalog.of_service(prefix).next().is_none() => after(prefix),
            Selector::Service(name) | Selector::Prefix(name) => Some(name.clone()),
        };
        let services = std::iter::successors(first, after).take_while(|name| selector.selects(name));
        for service in services.filter(|service| !lists.contains_key(service)) {
            self.add_whole(service);
        }
    }

    /// Adds the lists that change without an event: those that a hold decides on, and with `has_forgotten`
    /// those of missing services.
    pub(super) fn add_unannounced(&mut self, state: &State, lists: &Lists, has_forgotten: bool) {
        let is_hold = state.has_silent_instances();
        for (service, list) in lists {
            if has_forgotten && list.len() == 0 || list.may_be_held(is_hold, 0) {
                self.add_whole(service.clone());
            }
        }
    }

    /// Decides which further lists are read as a whole. Returns the number of rows that a hold adds by that.
    pub(super) fn widen(&mut self, state: &State, lists: &Lists) -> usize {
        let is_hold = state.has_silent_instances();
        let mut held_rows = 0;
        for (service, rows) in &mut self.0 {
            match lists.get(service) {
                Some(list) if list.may_be_held(is_hold, rows.keys.len()) => {
                    rows.is_whole = true;
                    held_rows += list.len();
                }
                Some(_) => {}
                None => rows.is_whole = true,
            }
        }
        held_rows
    }

    /// True if [`read`](Self::read) needs a thread of its own.
    pub(super) fn is_large(&self, state: &State, lists: &Lists) -> bool {
        let mut sum = 0;
        self.0.iter().any(|(service, rows)| {
            // Each instance has all checks of its node.
            let of_node = |key: &InstanceKey| state.health().of(&key.node, None).take(LARGE_ROWS).count();
            sum += 1 + rows.keys.iter().take(LARGE_ROWS).map(|key| of_node(key).max(1)).sum::<usize>();
            if rows.is_whole {
                sum += state.catalog().of_service(service).take(LARGE_ROWS).count();
                sum += lists.get(service).map_or(0, |list| list.len() / 2);
            }
            sum > LARGE_ROWS
        })
    }

    /// Reads the rows, and returns the lists that differ.
    pub(super) fn read(self, state: &State, lists: &Lists) -> Vec<ListChange> {
        let changes = self.0.into_iter().filter_map(|(service, OutdatedRows { index, keys, is_whole })| {
            let shares = SharesOfVersions(&service).ask(state).value;
            let Some(list) = lists.get(&service) else {
                let (endpoints, index) = whole(state, &service);
                return Some(ListChange { service, index, rows: ChangedRows::New(endpoints), shares });
            };
            let (updates, index) = if is_whole {
                let (endpoints, index) = whole(state, &service);
                (list.updates_to(endpoints), index)
            } else {
                let update = |key: InstanceKey| {
                    let found = InstanceHealth(key.clone()).ask(state).value;
                    list.update_to(key, found.filter(|row| row.instance.service.name.folded() == service))
                };
                (keys.into_iter().filter_map(update).collect(), index.max(list.index))
            };
            let is_changed = !updates.is_empty() || index != list.index || shares != *list.shares;
            is_changed.then_some(ListChange { service, index, rows: ChangedRows::Updates(updates), shares })
        });
        changes.collect()
    }
}

/// All instances of a service, and the index of that answer.
fn whole(state: &State, service: &ServiceName) -> (Vec<Endpoint>, Index) {
    let answer = ServiceHealth(service.clone()).ask(state);
    (answer.value, answer.index)
}
