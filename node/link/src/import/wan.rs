//! Addresses for callers in another network.

use std::sync::Arc;

use spine_core::Endpoint;

/// Gives an instance and its node their tagged address `wan`, if they have one.
pub(super) fn use_wan_addresses(row: &mut Endpoint) {
    // DNS prefers these to the address itself.
    const LAN: [&str; 2] = ["lan_ipv4", "lan_ipv6"];

    let node = &mut Arc::make_mut(&mut row.node).definition;
    let service = &mut Arc::make_mut(&mut row.instance).service;
    if let Some(wan) = node.tagged_addresses.get("wan").filter(|wan| !wan.is_empty()).cloned() {
        // An instance that repeats its node's address moves with it.
        if service.address == node.address {
            service.address = Arc::default();
        }
        node.address = wan;
        for lan in LAN {
            node.tagged_addresses.remove(lan);
        }
    }
    if let Some(wan) = service.tagged_addresses.get("wan").filter(|wan| !wan.address.is_empty()).cloned() {
        (service.address, service.port) = (wan.address, if wan.port == 0 { service.port } else { wan.port });
        for lan in LAN {
            service.tagged_addresses.remove(lan);
        }
    }
}
