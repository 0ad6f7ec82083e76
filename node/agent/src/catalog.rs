//! The host's part of the catalog, as a server last described it.

use std::{collections::BTreeMap, sync::Arc};

use serde::de::DeserializeOwned;
use serde_json::Value;
use spine_consul::host::{HostState, Removed};
use spine_core::{Check, CheckId, Index, Instance, InstanceId};

use super::offers::Row;

/// Rows of the host's node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Catalog {
    /// Index at which the node was created.
    pub(super) node_created: Index,
    pub(super) instances: BTreeMap<InstanceId, Arc<Instance>>,
    pub(super) checks: BTreeMap<CheckId, Arc<Check>>,
    /// Rows that were removed on purpose. `None` below feature level 8.
    pub(super) removed: Option<Removed>,
    /// False if rows may be missing here: the server is of release 0.4.0, or newer than this agent.
    pub(super) is_complete: bool,
}

impl Catalog {
    pub(super) fn of_state(state: HostState<Value, Value>) -> Self {
        let count = state.instances.len() + state.checks.len();
        let instances = decoded::<Instance>(state.instances).map(|row| (row.service.id.clone(), row));
        let mut catalog = Self {
            node_created: state.node_created,
            instances: instances.collect(),
            removed: state.removed,
            ..Self::of_checks(state.checks)
        };
        catalog.is_complete = catalog.instances.len() + catalog.checks.len() == count;
        catalog
    }

    /// A server of release 0.4.0 lists only the checks that the agent has to run.
    pub(super) fn of_checks(rows: Vec<Value>) -> Self {
        let checks = decoded::<Check>(rows).map(|row| (row.definition.id.clone(), row));
        Self { checks: checks.collect(), ..Self::default() }
    }

    pub(super) fn has(&self, row: &Row) -> bool {
        match row {
            Row::Service(id) => self.instances.contains_key(id),
            Row::Check(id) => self.checks.contains_key(id),
        }
    }
}

/// A row from a newer release may have details that this one doesn't know.
fn decoded<T: DeserializeOwned>(rows: Vec<Value>) -> impl Iterator<Item = Arc<T>> {
    rows.into_iter().filter_map(|row| {
        let too_new =
            |_: &_| tracing::error!("a row of this host is newer than this agent; upgrade the agent");
        serde_json::from_value(row).inspect_err(too_new).ok().map(Arc::new)
    })
}
