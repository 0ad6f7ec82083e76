//! Part of an instance that DNS shows. A host reads it with the servers' credential, and must learn no more by
//! that than by asking questions.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use spine_core::{
    Endpoint, Index, Instance, InstanceId, Node, NodeDefinition, NodeDetails, NodeName, Service,
    ServiceAddress, ServiceDetails, Weights, access::is_loopback, codec::content_hash,
};

use crate::shares::{VersionShares, labels};

/// Tagged addresses from which DNS takes the address of a family.
const FAMILIES: [&str; 2] = ["lan_ipv4", "lan_ipv6"];

/// Instance that gives the same records, and has nothing else. `None` if DNS doesn't serve it.
pub(super) fn shown(
    endpoint: &Endpoint,
    tag: Option<&str>,
    only_passing: bool,
    shares: &VersionShares,
) -> Option<Endpoint> {
    let Endpoint { node, instance, .. } = endpoint;
    let service = &instance.service;
    if !endpoint.status().is_served(only_passing) || tag.is_some_and(|tag| !service.has_dns_tag(tag)) {
        return None;
    }
    let alias = format!("{:016x}", content_hash(&(&node.name, &service.id, instance.create_index)));
    // DNS replaces the service's own name by the address of the node. Only the DNS dialect knows the domains.
    let may_be_own_name =
        service.address.to_ascii_lowercase().contains(&format!("{}.service.", service.name.folded()));
    let has_address = !service.address.is_empty();
    let is_at_node = may_be_own_name || endpoint.address() == &*node.definition.address;
    // Only then does an SRV record name the node.
    let is_named = is_at_node && node.definition.address.parse::<IpAddr>().is_ok();
    // An agent must know whose loopback interface an address means.
    let shows_address = is_at_node || is_loopback(&service.address);
    let weight = if tag.is_none() && shares.is_zero_for(labels(service)) { 0 } else { endpoint.weight() };
    let name = if is_named { node.name.clone() } else { NodeName::parse(&alias).ok()? };
    let node = Node {
        name: name.clone(),
        definition: NodeDefinition {
            id: Arc::default(),
            address: if shows_address { node.definition.address.clone() } else { Arc::default() },
            tagged_addresses: of_families(
                &node.definition.tagged_addresses,
                !has_address || may_be_own_name,
                Arc::clone,
            ),
            meta: BTreeMap::new(),
        },
        details: NodeDetails::default(),
        create_index: Index(0),
        modify_index: Index(0),
    };
    let without_port = |tagged: &ServiceAddress| ServiceAddress { address: tagged.address.clone(), port: 0 };
    let service = Service {
        id: InstanceId::parse(&alias).ok()?,
        name: service.name.folded(),
        kind: Arc::default(),
        tags: Vec::new(),
        address: service.address.clone(),
        tagged_addresses: of_families(&service.tagged_addresses, has_address, without_port),
        port: service.port,
        socket_path: Arc::default(),
        meta: BTreeMap::new(),
        weights: Weights { passing: weight, warning: weight },
        enable_tag_override: false,
    };
    let instance = Instance {
        node: name,
        service,
        details: ServiceDetails::default(),
        content: 0,
        create_index: Index(0),
        modify_index: Index(0),
    };
    Some(Endpoint { node: node.into(), instance: instance.into(), checks: Vec::new(), held: false })
}

fn of_families<T>(
    tagged: &BTreeMap<Arc<str>, T>,
    is_used: bool,
    copy: impl Fn(&T) -> T,
) -> BTreeMap<Arc<str>, T> {
    let used = FAMILIES.into_iter().filter(|_| is_used).filter_map(|family| tagged.get_key_value(family));
    used.map(|(family, address)| (family.clone(), copy(address))).collect()
}
