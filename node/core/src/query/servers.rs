//! Instances that were registered through a server and are on the node of another one.

use std::collections::BTreeMap;

use super::{Answer, Endpoint, HoldsChecks, Query, VisitChecks, has_many_rows};
use crate::{
    access::{Need, Reader},
    event::Topic,
    id::{InstanceKey, NodeName},
    state::State,
};

/// Instances on other nodes that were registered through a server, with their sidecars, by id.
///
/// A registration that changes nothing but its server has no event. So this is not for blocking queries.
#[derive(Clone, Debug)]
pub struct RegisteredThrough(pub NodeName);

impl Query for RegisteredThrough {
    type Value = Vec<Endpoint>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let catalog = state.catalog();
        let instances = state.registered_through(&self.0);
        let by_id: BTreeMap<_, _> = instances
            .flat_map(|row| catalog.sidecars_of(row).chain([row]))
            .map(|row| (InstanceKey { node: self.0.clone(), id: row.service.id.clone() }, row))
            .filter(|(own, _)| catalog.instance(own).is_none())
            .collect();
        let endpoints = by_id.into_values().map(|row| Endpoint::of(state, row)).collect();
        Answer::new(state, vec![Topic::Instances, Topic::Checks, Topic::Nodes], endpoints)
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.instances_with_origin())
    }

    fn restrict(&self, endpoints: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(Endpoint::restrict(endpoints, reader))
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }
}
