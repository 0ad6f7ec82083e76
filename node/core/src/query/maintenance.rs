//! Nodes and instances in maintenance. Their checks are expected to fail, so displays count no failure.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    catalog::Instance,
    id::{InstanceId, InstanceKey, NodeName, ServiceName},
    state::State,
};

/// Maintenances of a state.
pub(super) struct Maintenances<'a> {
    state: &'a State,
    /// Instances with a maintenance check. `None` stands for the node itself.
    places: BTreeSet<(&'a NodeName, Option<&'a InstanceId>)>,
}

impl<'a> Maintenances<'a> {
    pub(super) fn of(state: &'a State) -> Self {
        Self { state, places: state.health().maintenances().collect() }
    }

    /// True if an instance is in maintenance, or its node, or the instance whose sidecar it is. Without an id
    /// only the node counts.
    pub(super) fn cover(&self, node: &NodeName, id: Option<&InstanceId>) -> bool {
        if self.places.is_empty() {
            return false;
        }
        let proxied = id.and_then(|id| self.proxied_by(node, id));
        [None, id, proxied].into_iter().any(|id| self.places.contains(&(node, id)))
    }

    /// Services with failing instances that are all in maintenance, by their names in lower case.
    pub(super) fn services(&self, is_seen: &dyn Fn(&Instance) -> bool) -> BTreeSet<ServiceName> {
        if self.places.is_empty() {
            return BTreeSet::new();
        }
        let mut covered: BTreeMap<ServiceName, bool> = BTreeMap::new();
        let mut note = |instance: &Instance| {
            if is_seen(instance) {
                let all = covered.entry(instance.service.name.folded()).or_insert(true);
                *all = *all && self.cover(&instance.node, Some(&instance.service.id));
            }
        };
        for (node, id, _) in self.state.health().failing() {
            let Some(id) = id else {
                for instance in self.state.catalog().on_node(node) {
                    note(instance);
                }
                continue;
            };
            if let Some(instance) = self.instance(node, id.clone()) {
                note(instance);
            }
        }
        covered.into_iter().filter_map(|(name, all)| all.then_some(name)).collect()
    }

    /// Id of the instance that a sidecar stands beside.
    fn proxied_by(&self, node: &NodeName, id: &InstanceId) -> Option<&'a InstanceId> {
        let sidecar = self.instance(node, id.clone())?;
        let named = InstanceId::parse(&sidecar.details.proxy.as_ref()?.destination_id).ok()?;
        let service = &self.instance(node, named)?.service;
        // A proxy may name any id, and mustn't tell of the maintenance of another service.
        (sidecar.proxied_service()? == service.name.folded()).then_some(&service.id)
    }

    fn instance(&self, node: &NodeName, id: InstanceId) -> Option<&'a Instance> {
        let row = self.state.catalog().instance(&InstanceKey { node: node.clone(), id })?;
        Some(row)
    }
}
