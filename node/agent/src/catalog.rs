//! The host's part of the catalog, as a server last described it.

use std::{collections::BTreeMap, mem, sync::Arc};

use serde::de::DeserializeOwned;
use serde_json::Value;
use spine_consul::host::{HostState, Removed, digest};
use spine_core::{Check, CheckId, Index, Instance, InstanceId};

use super::offers::Row;

/// Rows of the host's node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Catalog {
    /// Index at which the node was created.
    pub(super) node_created: Index,
    pub(super) instances: BTreeMap<InstanceId, Arc<Instance>>,
    pub(super) checks: BTreeMap<CheckId, Arc<Check>>,
    /// Rows that were removed on purpose.
    pub(super) removed: Removed,
    /// False if rows may be missing here: none were read yet, or the server is newer than this agent.
    pub(super) is_complete: bool,
}

impl Catalog {
    pub(super) fn of_state(state: HostState<Value, Value>) -> Self {
        let count = state.instances.len() + state.checks.len();
        let instances = decoded::<Instance>(state.instances).map(|row| (row.service.id.clone(), row));
        let checks = decoded::<Check>(state.checks).map(|row| (row.definition.id.clone(), row));
        let (instances, checks): (BTreeMap<_, _>, BTreeMap<_, _>) = (instances.collect(), checks.collect());
        let is_complete = instances.len() + checks.len() == count;
        Self { node_created: state.node_created, instances, checks, removed: state.removed, is_complete }
    }

    /// Rows after the changes that a server has sent. Those name no removals, so the `retired` rows count as removed
    /// if the digest agrees. `None` if the server has other rows: another one was removed, or these are from before a
    /// restore.
    pub(super) fn with_changes<'a>(
        &self,
        changes: HostState<Value, Value>,
        retired: impl Iterator<Item = &'a Row>,
    ) -> Option<Self> {
        let expected = changes.digest;
        let is_right = |rows: &Self| expected == Some(digest(rows.instances.values(), rows.checks.values()));
        let mut after = Self::of_state(changes);
        let instances = mem::replace(&mut after.instances, self.instances.clone());
        let checks = mem::replace(&mut after.checks, self.checks.clone());
        let add_changes = |rows: &mut Self| {
            rows.instances.extend(instances.clone());
            rows.checks.extend(checks.clone());
        };
        add_changes(&mut after);
        if is_right(&after) {
            return Some(after);
        }
        after.remove(retired);
        add_changes(&mut after);
        is_right(&after).then_some(after)
    }

    /// Removes some rows, and the checks that end with an instance.
    fn remove<'a>(&mut self, rows: impl Iterator<Item = &'a Row>) {
        for row in rows {
            match row {
                Row::Service(id) => drop(self.instances.remove(id)),
                Row::Check(id) => drop(self.checks.remove(id)),
            }
        }
        self.checks.retain(|_, row| {
            row.definition.service.as_ref().is_none_or(|id| self.instances.contains_key(id))
        });
    }

    /// True if the servers wait longer for a report to a short TTL check, and leave a miss to the agent.
    pub(super) fn leaves_misses_to_agent(&self) -> bool {
        self.checks.values().any(|row| row.details.agent_reports_misses)
    }

    pub(super) fn has(&self, row: &Row) -> bool {
        match row {
            Row::Service(id) => self.instances.contains_key(id),
            Row::Check(id) => self.checks.contains_key(id),
        }
    }
}

/// A row from a newer release may have details that this one doesn't know.
pub(super) fn decoded<T: DeserializeOwned>(rows: Vec<Value>) -> impl Iterator<Item = Arc<T>> {
    rows.into_iter().filter_map(|row| {
        let too_new =
            |_: &_| tracing::error!("a row of this host is newer than this agent; upgrade the agent");
        serde_json::from_value(row).inspect_err(too_new).ok().map(Arc::new)
    })
}

#[cfg(test)]
pub(super) mod tests {
    use spine_consul::offer::CheckOffer;
    use spine_core::{NodeName, access::Mode};

    use super::*;
    use crate::checks::row_of;

    pub(crate) fn check(name: &str, version: u64) -> Arc<Check> {
        let offer = CheckOffer::decode(format!(r#"{{"Name": "{name}", "TTL": "1m"}}"#).as_bytes()).unwrap();
        Check { modify_index: Index(version), ..row_of(&NodeName::parse("h").unwrap(), &offer) }.into()
    }

    /// Response of a server that has these checks, to an agent that has seen an index.
    pub(crate) fn changes(checks: &[Arc<Check>], seen: u64) -> HostState<Value, Value> {
        let changed = checks.iter().filter(|row| row.modify_index > Index(seen));
        HostState {
            node_id: "id".into(),
            address: "address".into(),
            node_created: Index(1),
            instances: Vec::new(),
            checks: changed.map(|row| serde_json::to_value(row).unwrap()).collect(),
            removed: Removed::default(),
            mode: Mode::Open,
            public_discovery: false,
            datacenter: "dc1".into(),
            digest: Some(digest([], checks)),
        }
    }

    #[test]
    fn changes_are_added_unless_a_row_was_removed_by_others_or_restored() {
        let known = Catalog::of_state(changes(&[check("a", 3), check("b", 5)], 0));
        let now = [check("a", 3), check("b", 6), check("c", 7)];
        let after = |now: &[_], retired: &[_]| known.with_changes(changes(now, 5), retired.iter());
        let whole = |now: &[_]| Some(Catalog::of_state(changes(now, 0)));
        assert_eq!(after(&now, &[]), whole(&now));
        assert_eq!(after(&[check("a", 3), check("b", 4)], &[]), None);

        let (without_b, b) = ([check("a", 3), check("c", 7)], [Row::Check(CheckId::parse("b").unwrap())]);
        assert_eq!(after(&without_b, &[]), None);
        assert_eq!(after(&without_b, &b), whole(&without_b));
        // A retired row that the server still has, or has again, stays.
        assert_eq!(after(&now, &b), whole(&now));
        assert_eq!(after(&[check("b", 6)], &b), None);
    }
}
