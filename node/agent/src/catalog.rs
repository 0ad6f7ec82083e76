//! The host's part of the catalog, as a server last described it.

use std::{collections::BTreeMap, sync::Arc};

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

    /// Rows after the changes that a server has sent. `None` if the server has other rows than those: one was
    /// removed, or these are from before a restore.
    pub(super) fn with_changes(&self, changes: HostState<Value, Value>) -> Option<Self> {
        let expected = changes.digest;
        let mut after = Self::of_state(changes);
        for (id, row) in &self.instances {
            after.instances.entry(id.clone()).or_insert_with(|| row.clone());
        }
        for (id, row) in &self.checks {
            after.checks.entry(id.clone()).or_insert_with(|| row.clone());
        }
        (expected == Some(digest(after.instances.values(), after.checks.values()))).then_some(after)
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
    fn changes_are_added_unless_a_row_was_removed_or_restored() {
        let known = Catalog::of_state(changes(&[check("a", 3), check("b", 5)], 0));
        let now = [check("a", 3), check("b", 6), check("c", 7)];
        assert_eq!(known.with_changes(changes(&now, 5)), Some(Catalog::of_state(changes(&now, 0))));
        assert_eq!(known.with_changes(changes(&[check("a", 3), check("c", 7)], 5)), None);
        assert_eq!(known.with_changes(changes(&[check("a", 3), check("b", 4)], 5)), None);
    }
}
