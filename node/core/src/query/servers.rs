//! Instances that were registered through a server and are on the node of another one.

use std::collections::BTreeMap;

use super::{Answer, Endpoint, HoldsChecks, Query, ServiceHealth, VisitChecks, has_many_rows};
use crate::{
    access::{Need, Reader, Secrecy},
    command::Scope,
    event::Topic,
    id::{CheckKey, InstanceKey, NodeName},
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

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Instances of one service that are on a server's node, or that [`RegisteredThrough`] lists for it. Like
/// that, it is not for blocking queries.
#[derive(Clone, Debug)]
pub struct ServiceThrough {
    /// Query for all instances of the service.
    pub all: ServiceHealth,
    /// The server.
    pub server: NodeName,
}

impl Query for ServiceThrough {
    type Value = Vec<Endpoint>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let mut answer = self.all.ask(state);
        answer.value.retain(|endpoint| state.is_listed_by(&endpoint.instance, &self.server));
        answer
    }

    fn is_large(&self, state: &State) -> bool {
        self.all.is_large(state)
    }

    fn restrict(&self, endpoints: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        self.all.restrict(endpoints, reader)
    }

    fn checks(&self) -> Option<VisitChecks<Self::Value>> {
        Some(HoldsChecks::visit_checks)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Node of a check whose instance was registered through a server. `None` if it is missing or ambiguous, or
/// if it is the check of a node: that never moves to another server.
#[derive(Clone, Debug)]
pub struct NodeOfInstanceCheck(pub CheckKey);

impl Query for NodeOfInstanceCheck {
    type Value = Option<NodeName>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let found = state.locate_check(&self.0.node, &self.0.id, Scope::Servers).ok().flatten();
        let instance = found.and_then(|key| state.health().check(&key)?.instance_key());
        let instance = instance.and_then(|key| state.catalog().instance(&key));
        // Another process on another server may use the same id.
        let node = instance.filter(|row| state.is_listed_by(row, &self.0.node)).map(|row| row.node.clone());
        Answer::new(state, vec![Topic::Checks, Topic::Members], node)
    }

    fn restrict(&self, node: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        // The caller knows the id, and learns only on which server it is registered.
        Ok(node)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}
