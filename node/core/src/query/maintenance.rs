//! Nodes and instances in maintenance. Their checks are expected to fail, so displays count no failure.

use std::{collections::BTreeSet, sync::Arc};

use super::{Answer, Query, has_many_rows};
use crate::{
    access::{Need, Reader, Secrecy},
    catalog::Instance,
    command::Status,
    event::Topic,
    id::{InstanceId, InstanceKey, NodeName},
    state::State,
};

/// Instances and sidecars that a maintenance has taken out of the traffic.
#[derive(Clone, Copy, Debug)]
pub struct InMaintenance;

impl Query for InMaintenance {
    type Value = Vec<Arc<Instance>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let (all, mut drained) = (Maintenances::of(state), Vec::new());
        for (node, id) in all.drained() {
            match id {
                Some(id) => drained.extend(all.instance(node, id.clone()).cloned()),
                None => drained.extend(state.catalog().on_node(node).cloned()),
            }
        }
        Answer::new(state, vec![Topic::Checks, Topic::Instances], drained)
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.catalog().instances())
    }

    // As in `MeshEndpoints`, the right to a service suffices for its proxies.
    fn restrict(&self, mut all: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        all.retain(|instance| {
            let may_read_service = reader.may_read_service(&instance.service.name)
                || instance.proxied_service().is_some_and(|owner| reader.may_read_service(&owner));
            reader.sees(may_read_service && reader.may_read_node(&instance.node))
        });
        Ok(all)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Maintenances of a state.
pub(crate) struct Maintenances<'a> {
    state: &'a State,
    /// Instances with a maintenance check. `None` stands for the node itself.
    places: BTreeSet<(&'a NodeName, Option<&'a InstanceId>)>,
}

impl<'a> Maintenances<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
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

    /// Critical instances that a maintenance covers. Without an id, all those of the node.
    fn drained(&self) -> impl Iterator<Item = (&'a NodeName, Option<&'a InstanceId>)> {
        let mut whole_node = None;
        // The checks of a node come before those of its instances.
        let failing = self.state.health().failing().take_while(|_| !self.places.is_empty());
        failing.filter_map(move |(node, id, status)| {
            let is_drained = status == Status::Critical && whole_node != Some(node) && self.cover(node, id);
            if is_drained && id.is_none() {
                whole_node = Some(node);
            }
            is_drained.then_some((node, id))
        })
    }

    /// Number of those instances. It doesn't visit those of a node.
    pub(crate) fn count(&self) -> usize {
        self.drained()
            .map(|(node, id)| id.map_or_else(|| self.state.catalog().count_on_node(node), |_| 1))
            .sum()
    }

    /// Id of the instance that a sidecar stands beside.
    fn proxied_by(&self, node: &NodeName, id: &InstanceId) -> Option<&'a InstanceId> {
        let sidecar = self.instance(node, id.clone())?;
        let named = InstanceId::parse(&sidecar.details.proxy.as_ref()?.destination_id).ok()?;
        let service = &self.instance(node, named)?.service;
        // A proxy may name any id, and mustn't tell of the maintenance of another service.
        (sidecar.proxied_service()? == service.name.folded()).then_some(&service.id)
    }

    fn instance(&self, node: &NodeName, id: InstanceId) -> Option<&'a Arc<Instance>> {
        self.state.catalog().instance(&InstanceKey { node: node.clone(), id })
    }
}
