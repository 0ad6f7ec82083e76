//! Service catalog: nodes and their instances.
//!
//! An instance is identified by its node and its id there. Names of services and nodes are compared without
//! regard to the case of ASCII letters, ids with regard to it. The indexes `by_…` are derived from the two
//! tables.

mod addresses;
mod groups;
mod tombstones;
mod write;

use std::{ops::Range, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::tombstones::HostRowId;
pub(crate) use self::tombstones::HostTombstones;
use self::{addresses::AddressIndex, groups::Groups};
use crate::{
    command::{NodeDefinition, NodeDetails, Service, ServiceDetails, Status},
    detailed_row,
    id::{Index, InstanceId, InstanceKey, NodeName, ServiceName},
    mesh::ProxiedCall,
    table::Table,
    tree::{Stamped, Tree},
};

/// Row of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Name of the node.
    pub name: NodeName,
    /// Content, as registered.
    pub definition: NodeDefinition,
    /// Registered details.
    pub details: NodeDetails,
    /// Index at which the row was created.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
}

/// Row of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    /// Node of the instance.
    pub node: NodeName,
    /// Content, as registered.
    pub service: Service,
    /// Registered details.
    pub details: ServiceDetails,
    /// Hash of the whole registration, which recognizes a repeated one. 0 if parts of the registration don't
    /// hold any more.
    pub content: u64,
    /// Index at which the row was created.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
}

impl Instance {
    /// Identity of the instance.
    pub fn key(&self) -> InstanceKey {
        InstanceKey { node: self.node.clone(), id: self.service.id.clone() }
    }

    /// Weight for load balancing with a status.
    pub(crate) fn weight(&self, status: Status) -> u16 {
        match status {
            Status::Passing => self.service.weights.passing,
            Status::Warning => self.service.weights.warning,
            Status::Critical => 0,
        }
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let details = (!self.details.is_empty()).then_some(&self.details);
        let rest = (&self.definition, self.create_index, self.modify_index);
        detailed_row::serialize(serializer, &self.name, details, &rest)
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (name, details, rest) = detailed_row::deserialize(deserializer)?;
        let (definition, create_index, modify_index) = rest;
        Ok(Self { name, definition, details, create_index, modify_index })
    }
}

impl Serialize for Instance {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let details = (!self.details.is_empty()).then_some(&self.details);
        let rest = (&self.service, self.content, self.create_index, self.modify_index);
        detailed_row::serialize(serializer, &self.node, details, &rest)
    }
}

impl<'de> Deserialize<'de> for Instance {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (node, details, rest) = detailed_row::deserialize(deserializer)?;
        let (service, content, create_index, modify_index) = rest;
        Ok(Self { node, service, details, content, create_index, modify_index })
    }
}

impl Stamped for Node {
    fn index(&self) -> Index {
        self.modify_index
    }
}

impl Stamped for Instance {
    fn index(&self) -> Index {
        self.modify_index
    }
}

/// Tables of the catalog.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub(crate) nodes: Table<NodeName, Arc<Node>>,
    pub(crate) instances: Table<InstanceKey, Arc<Instance>>,
    /// Instances by the service's name in lower case. It has the rows themselves: those of one service are far
    /// apart in `instances`, and finding each there would miss the processor's cache.
    by_service: Tree<(ServiceName, InstanceKey), Arc<Instance>>,
    /// Proxies by the name of the service that they stand for, in lower case.
    by_proxied: Tree<(ServiceName, InstanceKey), ()>,
    /// Proxies by each of their upstreams.
    by_call: Tree<(ProxiedCall, InstanceKey), ()>,
    /// Nodes by their names in lower case, the oldest first.
    by_name: Tree<(NodeName, Index, NodeName), ()>,
    by_node_id: Tree<Arc<str>, Arc<Node>>,
    pub(crate) by_address: AddressIndex,
    pub(crate) groups: Groups,
    /// Memory of the lists and maps in all rows.
    pub(crate) lists_memory: u64,
}

impl Catalog {
    /// Finds a node by its exact name.
    pub fn node(&self, name: &NodeName) -> Option<&Arc<Node>> {
        self.nodes.get(name)
    }

    /// Finds a node by its name in any case: the exact match, or else the oldest of the other matches.
    pub(crate) fn node_called(&self, name: &NodeName) -> Option<&Arc<Node>> {
        self.nodes.get(name).or_else(|| {
            let folded = name.folded();
            let first = (folded.clone(), Index(0), NodeName::least());
            let ((called, _, spelled), ()) = self.by_name.range(first..).next()?;
            (*called == folded).then(|| self.nodes.get(spelled).expect("by_name names rows of nodes"))
        })
    }

    /// Finds a node by its name in any case, or else by its id.
    pub fn find_node(&self, name_or_id: &str) -> Option<&Arc<Node>> {
        let by_name = NodeName::parse(name_or_id).ok().and_then(|name| self.node_called(&name));
        by_name.or_else(|| self.by_node_id.get(name_or_id))
    }

    /// Finds a node by its id.
    pub(crate) fn node_with_id(&self, id: &str) -> Option<&Arc<Node>> {
        self.by_node_id.get(id)
    }

    /// All nodes, by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.iter().map(|(_, node)| node)
    }

    /// Number of nodes.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Finds an instance.
    pub fn instance(&self, key: &InstanceKey) -> Option<&Arc<Instance>> {
        self.instances.get(key)
    }

    /// Instances on a node, by id.
    pub fn on_node(&self, node: &NodeName) -> impl Iterator<Item = &Arc<Instance>> {
        let node = node.clone();
        let start = InstanceKey { node: node.clone(), id: InstanceId::least() };
        self.instances.range(start..).take_while(move |(key, _)| key.node == node).map(|(_, row)| row)
    }

    /// Number of the instances on a node. O(log n).
    pub(crate) fn count_on_node(&self, node: &NodeName) -> usize {
        let first = |node| InstanceKey { node, id: InstanceId::least() };
        self.instances.count(first(node.clone())..first(node.next()))
    }

    /// Instances of a service, by node and id. The service's name is matched in any case.
    pub fn of_service(&self, name: &ServiceName) -> impl Iterator<Item = &Arc<Instance>> {
        self.entries_of(name).map(|(_, instance)| instance)
    }

    /// Ranks of the instances of a service among [all instances](Self::instances). O(log n).
    pub(crate) fn ranks_of(&self, name: &ServiceName) -> Range<usize> {
        let least = || InstanceKey { node: NodeName::least(), id: InstanceId::least() };
        let before = |name| self.by_service.count(..(name, least()));
        before(name.folded())..before(name.folded().next())
    }

    /// Instance with a rank among [all instances](Self::instances). O(log n).
    pub(crate) fn at_rank(&self, rank: usize) -> Option<&Arc<Instance>> {
        self.by_service.nth(rank).map(|(_, instance)| instance)
    }

    /// Proxies that stand for a service, by node and id.
    pub(crate) fn proxies_of(&self, service: &ServiceName) -> impl Iterator<Item = &Arc<Instance>> {
        self.proxies_from(service.folded(), NodeName::least())
    }

    /// Services that have a proxy, by their names in lower case. O(log n) for each.
    pub(crate) fn proxied_services(&self) -> impl Iterator<Item = &ServiceName> {
        let first_from = move |service| {
            let least = InstanceKey { node: NodeName::least(), id: InstanceId::least() };
            self.by_proxied.range((service, least)..).next().map(|((service, _), ())| service)
        };
        std::iter::successors(first_from(ServiceName::least()), move |last| first_from(last.next()))
    }

    /// Upstreams of all proxies, by their names in lower case. O(log n) for each.
    pub(crate) fn upstreams(&self) -> impl Iterator<Item = &ServiceName> {
        let first_from = move |upstream| {
            let least = InstanceKey { node: NodeName::least(), id: InstanceId::least() };
            let start = (ProxiedCall { upstream, caller: ServiceName::least() }, least);
            self.by_call.range(start..).next().map(|((call, _), ())| &call.upstream)
        };
        std::iter::successors(first_from(ServiceName::least()), move |last| first_from(last.next()))
    }

    /// Services with a proxy that has this upstream, by their names in lower case. O(log n) for each.
    pub(crate) fn callers_of(&self, upstream: &ServiceName) -> impl Iterator<Item = &ServiceName> + use<'_> {
        let upstream = upstream.folded();
        let first_from = move |caller| {
            let least = InstanceKey { node: NodeName::least(), id: InstanceId::least() };
            let start = (ProxiedCall { upstream: upstream.clone(), caller }, least);
            let ((call, _), ()) = self.by_call.range(start..).next()?;
            (call.upstream == upstream).then_some(&call.caller)
        };
        std::iter::successors(first_from(ServiceName::least()), move |last| first_from(last.next()))
    }

    /// Sidecars of an instance, by id.
    pub fn sidecars_of(&self, instance: &Instance) -> impl Iterator<Item = &Arc<Instance>> {
        let id = instance.service.id.as_str();
        self.proxies_from(instance.service.name.folded(), instance.node.clone())
            .take_while(|row| row.node == instance.node)
            .filter(move |row| row.details.proxy.as_ref().is_some_and(|proxy| *proxy.destination_id == *id))
    }

    fn proxies_from(&self, service: ServiceName, node: NodeName) -> impl Iterator<Item = &Arc<Instance>> {
        let id = InstanceId::least();
        self.by_proxied
            .range((service.clone(), InstanceKey { node, id })..)
            .take_while(move |((proxied, _), ())| *proxied == service)
            .map(|((_, key), ())| self.instances.get(key).expect("by_proxied names rows of instances"))
    }

    /// Nodes with instances of a service, by name.
    pub fn nodes_of(&self, name: &ServiceName) -> impl Iterator<Item = &NodeName> {
        let mut last = None;
        let nodes = self.entries_of(name).map(|(key, _)| &key.node);
        nodes.filter(move |node| last.replace(*node) != Some(*node))
    }

    /// True if a service has an instance on a node.
    pub fn is_on(&self, name: &ServiceName, node: &NodeName) -> bool {
        let least = InstanceKey { node: node.clone(), id: InstanceId::least() };
        let name = name.folded();
        let first = self.by_service.range((name.clone(), least)..).next();
        first.is_some_and(|((service, key), _)| *service == name && key.node == *node)
    }

    fn entries_of(&self, name: &ServiceName) -> impl Iterator<Item = (&InstanceKey, &Arc<Instance>)> {
        let name = name.folded();
        let least = InstanceKey { node: NodeName::least(), id: InstanceId::least() };
        self.by_service
            .range((name.clone(), least)..)
            .take_while(move |((service, _), _)| *service == name)
            .map(|((_, key), instance)| (key, instance))
    }

    /// Instances of the services after the given one, by service, node and id.
    pub fn instances_after(&self, service: &ServiceName) -> impl Iterator<Item = &Arc<Instance>> {
        let least = InstanceKey { node: NodeName::least(), id: InstanceId::least() };
        let first = (service.folded().next(), least);
        self.by_service.range(first..).map(|(_, instance)| instance)
    }

    /// All instances, by service, node and id.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.by_service.iter().map(|(_, instance)| instance)
    }
}
