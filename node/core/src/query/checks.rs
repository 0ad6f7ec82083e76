//! Queries on checks.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    Answer, CopyQuery, HoldsChecks, Query, VisitChecks, has_many_rows, newest_index_in_log, newest_index_on,
};
use crate::{
    access::{Need, Reader, Secrecy},
    catalog::{Instance, Node},
    command::Status,
    event::Topic,
    health::Check,
    id::{CheckKey, Index, NodeName, ServiceName},
    state::State,
};

/// Check with its node and the instance that it monitors.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckView {
    /// Check.
    pub check: Arc<Check>,
    /// Instance that the check monitors. `None` if it monitors the node. In answers of [`AllChecks`] the
    /// index covers only the name and the tags of the instance.
    pub instance: Option<Arc<Instance>>,
    /// Node of the check.
    pub node: Arc<Node>,
}

impl CheckView {
    /// Removes the checks that a reader may not see.
    fn restrict(mut checks: Vec<Self>, reader: &Reader<'_>) -> Vec<Self> {
        checks.retain(|row| row.is_seen_by(reader));
        checks
    }

    fn is_seen_by(&self, reader: &Reader<'_>) -> bool {
        let service = self.instance.as_ref().map(|instance| &instance.service.name);
        reader.sees(reader.may_read_check(&self.check, service))
    }

    pub(crate) fn of(state: &State, check: &Arc<Check>) -> Self {
        let instance = check.instance_key().and_then(|key| state.catalog().instance(&key).cloned());
        let node = state.catalog().node(&check.node).expect("a check's node has a row").clone();
        Self { check: check.clone(), instance, node }
    }
}

/// All checks on a node: its own and those of its instances.
#[derive(Clone, Debug)]
pub struct NodeChecks(pub NodeName);

impl Query for NodeChecks {
    type Value = Vec<CheckView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let checks =
            state.health().on_node(&self.node(state)).map(|check| CheckView::of(state, check)).collect();
        self.head(state).with(checks)
    }

    fn head(&self, state: &State) -> Answer<()> {
        let node = self.node(state);
        let interest = vec![Topic::Node(node.clone()), Topic::NodeServices(node)];
        Answer::new(state, interest, ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.health().on_node(&self.node(state)))
    }

    fn restrict(&self, checks: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(CheckView::restrict(checks, reader))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

impl NodeChecks {
    /// Name of the node that matches in any case.
    fn node(&self, state: &State) -> NodeName {
        let known = state.catalog().node_called(&self.0);
        known.map_or_else(|| self.0.clone(), |node| node.name.clone())
    }
}

/// Checks of all instances of a service.
#[derive(Clone, Debug)]
pub struct ServiceChecks(pub ServiceName);

impl Query for ServiceChecks {
    type Value = Vec<CheckView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let checks = self.rows(state).map(|check| CheckView::of(state, check));
        self.head(state).with(checks.collect())
    }

    /// The index covers only nodes with a check of the service: other instances are not in the answer.
    fn head(&self, state: &State) -> Answer<()> {
        let has_check = |node: &NodeName| {
            let instances =
                state.catalog().on_node(node).filter(|row| state.is_same_service(&row.service.name, &self.0));
            let mut checks = instances.flat_map(|row| state.health().of(node, Some(&row.service.id)));
            checks.next().is_some()
        };
        let index = newest_index_in_log(state, &self.0, has_check).unwrap_or_else(|| {
            let nodes: BTreeSet<_> = self.rows(state).map(|check| &check.node).collect();
            newest_index_on(state, &self.0, nodes)
        });
        Answer {
            value: (),
            index: index.max(Index(1)),
            interest: vec![Topic::Endpoints(self.0.clone())],
            is_restricted: false,
        }
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.instances_of(&self.0))
    }

    fn restrict(&self, checks: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(CheckView::restrict(checks, reader))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

impl ServiceChecks {
    fn rows<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a Arc<Check>> {
        let instances = state.instances_of(&self.0);
        instances.flat_map(|instance| state.health().of(&instance.node, Some(&instance.service.id)))
    }
}

/// All checks, or all with one status.
#[derive(Clone, Copy, Debug)]
pub struct AllChecks {
    /// Status to filter by. `None` gives all checks.
    pub status: Option<Status>,
}

impl Query for AllChecks {
    type Value = Vec<CheckView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let view = |check| CheckView::of(state, check);
        let checks = match self.status {
            Some(status) => state.health().with_status(status).into_iter().map(view).collect(),
            None => state.health().checks().map(view).collect(),
        };
        self.head(state).with(checks)
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Checks], ())
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.health().checks())
    }

    fn restrict(&self, checks: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(CheckView::restrict(checks, reader))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn of_copies(&self) -> Option<&dyn CopyQuery<Value = Self::Value>> {
        Some(self)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// One check.
#[derive(Clone, Debug)]
pub struct OneCheck(pub CheckKey);

impl Query for OneCheck {
    type Value = Option<CheckView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let check = state.health().check(&self.0).map(|check| CheckView::of(state, check));
        let interest = vec![Topic::Node(self.0.node.clone()), Topic::NodeServices(self.0.node.clone())];
        Answer::new(state, interest, check)
    }

    fn restrict(&self, check: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(check.filter(|check| check.is_seen_by(reader)))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}
