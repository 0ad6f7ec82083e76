//! Lists of the proxies of the mesh: by service, and those of one service.

use std::{cell::Cell, cmp::Reverse, collections::BTreeSet};

use spine_core::{Answer, Endpoint, MeshEndpoints, ServicesWithProxies};

use super::{
    PageResult,
    parts::{Search, address, first_tags, instance_link, node_link},
    topology::{may_read_service, topology_link},
};
use crate::{
    condition::{Tally, bar},
    limits,
    page::{Page, cells, code, health, quiet, text},
    visit::Visit,
};

/// Lists the services that have proxies, by name. Health is read only for the rows that are shown.
pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Proxies");
    let search = Search::on(&mut page, visit, "Service");
    let answer = visit.view.ask(&ServicesWithProxies)?;
    let services: Vec<_> = answer.value.iter().filter(|name| search.finds([name.as_str()])).collect();
    if answer.is_restricted {
        page.paragraph(quiet("Some proxies are hidden, because you may not read them."));
        if services.is_empty() {
            return Ok(page);
        }
    }
    let counted = Cell::new(0);
    page.table(visit, "proxies", ["State", "Service", "Proxies", "Upstreams"], &services, |name| {
        if counted.get() >= limits::UI_PROXIES_COUNTED_MAX {
            return cells![
                quiet("not counted"),
                topology_link(visit, name),
                quiet("see its topology"),
                quiet("")
            ];
        }
        let answer = visit.view.ask(&MeshEndpoints((*name).clone())).ok();
        let is_complete = answer.as_ref().is_some_and(|answer| !answer.is_restricted);
        let endpoints = answer.map_or_default(|answer| answer.value);
        counted.set(counted.get() + endpoints.len());
        let proxies = || endpoints.iter().filter_map(|it| Some((it, it.instance.details.proxy.as_ref()?)));
        let tally = Tally::of(proxies().map(|(endpoint, _)| visit.condition(endpoint)));
        let upstreams = proxies().flat_map(|(_, proxy)| &proxy.upstreams).map(|upstream| &upstream.service);
        cells![
            if is_complete { health(tally.condition()) } else { quiet("unknown") },
            topology_link(visit, name),
            bar(tally).chain((!is_complete).then(|| quiet("some are hidden"))),
            first_tags(upstreams.collect::<BTreeSet<_>>()),
        ]
    });
    if answer.value.is_empty() {
        page.paragraph([
            text("This command starts a sidecar for the instance web-1, which calls the service api:"),
            code("spine connect envoy --sidecar-for web-1 --upstream api=9001"),
        ]);
    }
    Ok(page)
}

/// Adds a table of the proxies among a service's [`MeshEndpoints`], the least healthy first.
pub(super) fn add_of_service(page: &mut Page, visit: &Visit, endpoints: &Answer<Vec<Endpoint>>) {
    let mut rows: Vec<_> =
        endpoints.value.iter().filter_map(|it| Some((it, it.instance.details.proxy.as_ref()?))).collect();
    rows.sort_by_key(|(endpoint, _)| Reverse(visit.condition(endpoint)));
    page.heading("Proxies");
    if endpoints.is_restricted {
        page.paragraph(quiet("Some are hidden, because you may not read their nodes."));
        if rows.is_empty() {
            return;
        }
    }
    let columns = ["State", "Proxy", "Sidecar of", "Node", "Address", "Upstreams and their local ports"];
    page.table(visit, "proxies", columns, &rows, |(endpoint, proxy)| {
        let own = &endpoint.instance.service;
        cells![
            health(visit.condition(endpoint)),
            // The right to a service shows its proxies here, but not their own pages.
            if may_read_service(visit, &own.name) { instance_link(endpoint) } else { text(&own.id) },
            text(&proxy.destination_id),
            node_link(&endpoint.node.name),
            code(address(endpoint.address(), own.port)),
            first_tags(proxy.upstreams.iter().map(|it| format!("{} · {}", it.service, it.bind_port))),
        ]
    });
}
