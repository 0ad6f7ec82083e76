//! Index of the addresses of nodes and instances, for DNS. It is derived from the rows, and never stored.

use core::net::IpAddr;

use super::{Instance, Node};
use crate::{
    id::{InstanceId, InstanceKey, NodeName, ServiceName},
    tree::Tree,
};

/// Tagged address under which a host with IPv4 gives its other address.
const SECOND_ADDRESS: &str = "lan_ipv6";

/// Nodes and instances by their addresses. An instance without an address of its own is in no tree.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressIndex {
    nodes: Tree<(IpAddr, NodeName), ()>,
    instances: Tree<(IpAddr, ServiceName, InstanceKey), ()>,
    /// Nodes that have an IPv6 address or a host name.
    nodes_beyond_ipv4: Tree<NodeName, ()>,
    /// The same of instances, by the service's name in lower case.
    instances_beyond_ipv4: Tree<(ServiceName, InstanceKey), ()>,
}

impl AddressIndex {
    /// Nodes with an address, by name.
    pub(crate) fn nodes_at(&self, address: IpAddr) -> impl Iterator<Item = &NodeName> {
        let rows = self.nodes.range((address, NodeName::least())..);
        rows.take_while(move |((own, _), ())| *own == address).map(|((_, node), ())| node)
    }

    /// Services and nodes of the instances with an address, by service.
    pub(crate) fn instances_at(&self, address: IpAddr) -> impl Iterator<Item = (&ServiceName, &NodeName)> {
        self.entries_at(address).map(|(_, service, key)| (service, &key.node))
    }

    /// Instances with an address, by service.
    pub(crate) fn keys_at(&self, address: IpAddr) -> impl Iterator<Item = &InstanceKey> {
        self.entries_at(address).map(|(_, _, key)| key)
    }

    /// Instances of one service with an address.
    pub(crate) fn keys_of(
        &self,
        address: IpAddr,
        service: ServiceName,
    ) -> impl Iterator<Item = &InstanceKey> {
        let rows = self.instances.range((address, service.clone(), least_key())..).map(|(entry, ())| entry);
        rows.take_while(move |(at, of, _)| *at == address && *of == service).map(|(.., key)| key)
    }

    fn entries_at(&self, address: IpAddr) -> impl Iterator<Item = &(IpAddr, ServiceName, InstanceKey)> {
        let rows = self.instances.range((address, ServiceName::least(), least_key())..);
        rows.map(|(entry, ())| entry).take_while(move |(own, ..)| *own == address)
    }

    /// Nodes that have an IPv6 address or a host name.
    pub(crate) fn nodes_beyond_ipv4(&self) -> &Tree<NodeName, ()> {
        &self.nodes_beyond_ipv4
    }

    /// True if an instance of a service has an IPv6 address or a host name of its own.
    pub(crate) fn has_instance_beyond_ipv4(&self, service: &ServiceName) -> bool {
        let service = service.folded();
        let first = self.instances_beyond_ipv4.range((service.clone(), least_key())..).next();
        first.is_some_and(|((own, _), ())| *own == service)
    }

    pub(super) fn add_node(&mut self, node: &Node) {
        let address = ip(&node.definition.address);
        if let Some(address) = address {
            self.nodes.insert((address, node.name.clone()), ());
        }
        if !is_ipv4(address) || node.definition.tagged_addresses.contains_key(SECOND_ADDRESS) {
            self.nodes_beyond_ipv4.insert(node.name.clone(), ());
        }
    }

    pub(super) fn remove_node(&mut self, node: &Node) {
        if let Some(address) = ip(&node.definition.address) {
            self.nodes.remove(&(address, node.name.clone()));
        }
        self.nodes_beyond_ipv4.remove(&node.name);
    }

    pub(super) fn add_instance(&mut self, instance: &Instance) {
        let service = &instance.service;
        if service.address.is_empty() {
            return;
        }
        let address = ip(&service.address);
        if let Some(address) = address {
            self.instances.insert((address, service.name.clone(), instance.key()), ());
        }
        if !is_ipv4(address) || service.tagged_addresses.contains_key(SECOND_ADDRESS) {
            self.instances_beyond_ipv4.insert((service.name.folded(), instance.key()), ());
        }
    }

    pub(super) fn remove_instance(&mut self, instance: &Instance) {
        let service = &instance.service;
        if service.address.is_empty() {
            return;
        }
        if let Some(address) = ip(&service.address) {
            self.instances.remove(&(address, service.name.clone(), instance.key()));
        }
        self.instances_beyond_ipv4.remove(&(service.name.folded(), instance.key()));
    }
}

/// Reads an address. `::ffff:10.0.0.1` is `10.0.0.1`.
fn ip(address: &str) -> Option<IpAddr> {
    address.parse().ok().map(|address: IpAddr| address.to_canonical())
}

fn is_ipv4(address: Option<IpAddr>) -> bool {
    address.is_some_and(|address| address.is_ipv4())
}

fn least_key() -> InstanceKey {
    InstanceKey { node: NodeName::least(), id: InstanceId::least() }
}
