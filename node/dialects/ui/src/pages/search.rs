//! One search for services, nodes and keys.

use spine_core::{Key, KeyNames, Nodes, ServiceSummaries};

use super::{
    PageResult,
    parts::{Search, first_tags, key_link, node_link, pairs},
    services::{self, ServiceWithSidecars},
};
use crate::{
    page::{Page, cells, code, quiet},
    visit::Visit,
};

pub(super) fn page(visit: &Visit) -> PageResult {
    let mut page = Page::new("Search");
    let search = Search::of(visit);
    if search.words().next().is_none() {
        page.paragraph(quiet("Type a part of a name, a tag or an address into the search field."));
        return Ok(page);
    }
    let summaries = visit.view.ask(&ServiceSummaries)?;
    let services = services::found(visit, &search, &ServiceWithSidecars::all(&summaries.value))?;
    if !services.is_empty() {
        page.heading("Services");
        services::add_table(&mut page, visit, services, summaries.is_restricted);
    }
    let mut nodes = visit.ask(&Nodes)?;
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
    if page.blocks.is_empty() {
        page.paragraph(quiet("No service, node or key that you may read matches."));
    }
    Ok(page)
}
