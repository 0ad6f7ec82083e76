//! One search for services, instances, nodes, keys, leases and tokens.

use std::{cell::RefCell, collections::BTreeMap, slice, sync::Arc};

use spine_core::{Instance, InstanceHealth, Key, KeyNames, MeshEndpoints, Node, NodeServices, Nodes};
use spine_registry::{Error, status::InstanceWithSidecar};

use super::{
    PageResult, access, leases,
    parts::{Search, address, first_tags, key_link, node_link, pairs, service_link},
    services,
};
use crate::{
    page::{Page, cells, code, health, link, quiet},
    path::PagePath,
    visit::Visit,
};

pub(super) fn page(visit: &Visit) -> PageResult {
    let mut page = Page::new("Search");
    let search = Search::of(visit);
    if search.words().next().is_none() {
        page.paragraph(quiet("Type a part of a name, an ID, a tag or an address into the search field."));
        return Ok(page);
    }
    let statuses = visit.statuses()?;
    let services = services::found(visit, &search, &statuses.services())?;
    if !services.is_empty() {
        page.heading("Services");
        services::add_table(&mut page, visit, services, statuses.is_restricted);
    }
    let mut nodes = visit.ask(&Nodes)?;
    add_instances(&mut page, visit, &search, &nodes)?;
    nodes.retain(|node| search.finds_node(node));
    if !nodes.is_empty() {
        page.heading("Nodes");
        page.table(visit, "nodes", ["Node", "Address", "Metadata"], &nodes, |node| {
            cells![
                node_link(&node.name),
                code(&node.definition.address),
                first_tags(pairs(&node.definition.meta))
            ]
        });
    }
    // A visitor without any right to keys still gets the services and nodes.
    let mut keys = visit.ask(&KeyNames { prefix: Key::new(), separator: None }).unwrap_or_default();
    keys.retain(|key| search.finds([&*String::from_utf8_lossy(key)]));
    if !keys.is_empty() {
        page.heading("Keys");
        page.table(visit, "keys", ["Key"], &keys, |key| cells![key_link(key)]);
    }
    leases::add_found(&mut page, visit, &search);
    access::add_found(&mut page, visit, &search);
    if page.blocks.is_empty() {
        page.paragraph(quiet("No service, instance, node, key, lease or token that you may read matches."));
    }
    Ok(page)
}

/// Adds the instances that have each word in their ID, or in their address with its port.
fn add_instances(page: &mut Page, visit: &Visit, search: &Search, nodes: &[Arc<Node>]) -> Result<(), Error> {
    let mut found = Vec::new();
    for node in nodes {
        let on_node = visit.ask(&NodeServices { node: node.name.as_str().into() })?;
        for instance in on_node.into_iter().flat_map(|it| it.instances) {
            let service = &instance.service;
            let host = if service.address.is_empty() { &node.definition.address } else { &service.address };
            let address = address(host, service.port);
            if search.finds([service.id.as_str(), &address]) {
                found.push((instance, address));
            }
        }
    }
    if found.is_empty() {
        return Ok(());
    }
    let proxies = RefCell::new(BTreeMap::new());
    let state = |instance: &Instance| {
        let (endpoint, name) =
            (visit.ask(&InstanceHealth(instance.key())).ok()??, instance.service.name.folded());
        let mut proxies = proxies.borrow_mut();
        let proxies = proxies
            .entry(name.clone())
            .or_insert_with(|| visit.ask(&MeshEndpoints(name)).unwrap_or_default());
        Some(health(
            InstanceWithSidecar::all(slice::from_ref(&endpoint), proxies)[0].condition(visit.maintenances()),
        ))
    };
    page.heading("Instances");
    page.table(
        visit,
        "instances",
        ["State", "Instance", "Service", "Node", "Address"],
        &found,
        |(instance, address)| {
            let service = &instance.service;
            cells![
                state(instance),
                link(&service.id, PagePath::Instance(service.name.clone(), instance.key())),
                service_link(&service.name),
                node_link(&instance.node),
                code(address),
            ]
        },
    );
    Ok(())
}
