//! Pages of all nodes, and of one.

use std::{cmp::Reverse, collections::BTreeMap};

use spine_core::{EndpointsOn, NodeChecks, NodeName, NodeServices, Nodes, access::Resource};
use spine_registry::status::{InstanceWithSidecar, Subject};

use super::{
    PageResult, instances,
    parts::{self, Search, below, first_tags, missing, node_link, pairs, problem_line, unless_all_readable},
};
use crate::{
    condition::{Condition, Tally, bar, counts},
    page::{Page, cells, code, health, quiet, shown_rows, tag, text},
    path::PagePath,
    repair::{Drained, Repair},
    visit::Visit,
};

/// Lists the nodes, the least healthy first.
pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Nodes");
    let search = Search::with_status(&mut page, visit, "Name, address or metadata");
    let statuses = visit.statuses()?;
    let status = |node: &NodeName| statuses.node(node);
    let mut nodes = visit.ask(&Nodes)?;
    let total = nodes.len();
    nodes.retain(|node| search.allows(status(&node.name)) && search.finds_node(node));
    nodes.sort_by_cached_key(|node| Reverse(status(&node.name)));
    let by_status = counts(Tally::of(nodes.iter().map(|node| status(&node.name))));
    let hidden = unless_all_readable(visit, Resource::Node, "Nodes that you may not read are hidden.");
    page.paragraph([quiet(format!("{} of {total}", nodes.len()))].into_iter().chain(by_status).chain(hidden));
    let shown = shown_rows(visit, "nodes", &nodes).iter().map(|node| node.name.clone());
    let mut instances = BTreeMap::<_, Tally>::new();
    for endpoint in visit.ask(&EndpointsOn(shown.collect()))? {
        instances.entry(endpoint.node.name.clone()).or_default().add(visit.condition(&endpoint));
    }
    page.table(visit, "nodes", ["State", "Node", "Address", "Instances", "Metadata"], &nodes, |node| {
        cells![
            health(status(&node.name)),
            node_link(&node.name),
            code(&node.definition.address),
            bar(instances.get(&node.name).copied().unwrap_or_default()),
            first_tags(pairs(&node.definition.meta)),
        ]
    });
    Ok(page)
}

pub(super) fn one(visit: &Visit, name: &NodeName) -> PageResult {
    let mut page = below("Nodes", &PagePath::Nodes, name);
    let Some(found) = visit.ask(&NodeServices { node: name.as_str().into() })? else {
        return Ok(missing(page, "node"));
    };
    let definition = &found.node.definition;
    let locality = &found.node.details.locality;
    let statuses = visit.statuses()?;
    let problems = statuses.problems_of(&Subject::Node(found.node.name.clone()));
    let remedies = problems.filter(|problem| !problem.remedy.is_empty()).flat_map(problem_line);
    page.facts([
        ("State", [health(statuses.node(&found.node.name))].into_iter().chain(remedies).collect()),
        ("Address", code(&definition.address).into()),
        ("Other addresses", pairs(&definition.tagged_addresses).map(tag).into()),
        ("ID", code(&definition.id).into()),
        ("Locality", [text(&locality.region), text(&locality.zone)].into()),
        ("Metadata", pairs(&definition.meta).map(tag).into()),
    ]);
    let endpoints = visit.ask(&EndpointsOn([found.node.name.clone()].into()))?;
    instances::add_rows(&mut page, visit, InstanceWithSidecar::all(&endpoints, &endpoints));
    let checks = visit.ask(&NodeChecks(found.node.name.clone()))?;
    let mut own = checks.iter().filter(|view| view.instance.is_none());
    let node = Drained::Node(found.node.name.clone());
    page.actions.extend(if own.any(|view| visit.check_condition(&view.check) == Condition::Maintenance) {
        Repair::EndDrain(node).offer(visit, "End maintenance…")
    } else {
        Repair::Drain(node).offer(visit, "Drain the node…")
    });
    parts::checks(&mut page, visit, checks.iter().map(|view| &view.check).collect());
    Ok(page)
}
