//! List of all services.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use spine_core::{NodeServices, Nodes, OneMember, ServiceName, ServiceSummaries, ServiceSummary};
use spine_registry::Error;

use super::{
    PageResult,
    parts::{STATUSES, Search, Tally, first_tags, service_link},
};
use crate::{
    page::{Block, Line, Page, cells, health, quiet, text},
    visit::Visit,
};

/// Lists the services, one on each line, the least healthy first.
pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Services");
    let search = Search::with_status(&mut page, visit, "Name, tag or node");
    let answer = visit.view.ask(&ServiceSummaries)?;
    let all = answer.value.services;
    let mut services = found(visit, &search, &all)?;
    services.sort_by_key(|service| Reverse(Tally::of_service(service).status()));

    let by_status = Tally::of(services.iter().map(|service| Tally::of_service(service).status())).pieces();
    let hidden = answer.is_restricted.then(|| quiet("Others are hidden, because you may not read them."));
    page.paragraph(
        [quiet(format!("{} of {}", services.len(), all.len()))].into_iter().chain(by_status).chain(hidden),
    );
    let columns = ["State", "Service", "Instances", "Versions by weight", "Tags"];
    page.table(visit, "services", columns, &services, |service| {
        let tally = Tally::of_service(service);
        cells![
            health(tally.status()),
            service_link(&service.name),
            tally.pieces(),
            versions(service),
            first_tags(&service.tags)
        ]
    });
    if !answer.is_restricted && all.iter().all(|service| service.name.as_str() == "consul") {
        add_first_step(&mut page, visit)?;
    }
    Ok(page)
}

/// Services that a search finds: each word is in the name, a tag, the status of an instance, or the name of a
/// node.
fn found<'a>(
    visit: &Visit,
    search: &Search,
    all: &'a [ServiceSummary],
) -> Result<Vec<&'a ServiceSummary>, Error> {
    let mut services: Vec<_> =
        all.iter().filter(|service| search.allows(Tally::of_service(service).status())).collect();
    let on_nodes = by_word_in_node(visit, search)?;
    for word in search.words() {
        services.retain(|service| {
            let statuses = STATUSES.into_iter().filter(|status| service.count(*status) > 0);
            let tags = service.tags.iter().map(|tag| &**tag);
            let mut texts =
                tags.chain([service.name.as_str()]).chain(statuses.map(|status| -> &str { status.as_str() }));
            on_nodes.get(word).is_some_and(|names| names.contains(&service.name.folded()))
                || texts.any(|text| text.to_lowercase().contains(word))
        });
    }
    Ok(services)
}

/// For each word of a search, the services on the nodes whose names contain it, in lower case.
fn by_word_in_node<'a>(
    visit: &Visit,
    search: &'a Search,
) -> Result<BTreeMap<&'a str, BTreeSet<ServiceName>>, Error> {
    let mut services = BTreeMap::<_, BTreeSet<_>>::new();
    if search.words().next().is_none() {
        return Ok(services);
    }
    for node in visit.ask(&Nodes)? {
        let name = node.name.as_str().to_lowercase();
        for word in search.words().filter(|word| name.contains(word)) {
            let found = visit.ask(&NodeServices { node: node.name.as_str().into() })?;
            let instances = found.iter().flat_map(|found| &found.instances);
            services.entry(word).or_default().extend(instances.map(|row| row.service.name.folded()));
        }
    }
    Ok(services)
}

/// Versions of a service. If there are several, each has its share of the present weights.
pub(super) fn versions(service: &ServiceSummary) -> Line {
    let is_mixed = service.weights.len() > 1;
    let total = service.weights.values().sum::<u64>().max(1);
    first_tags(service.weights.iter().filter_map(|(version, weight)| {
        let share = (100 * weight + total / 2) / total;
        let version = version.as_ref()?;
        Some(if is_mixed { format!("{version} · {share}%") } else { version.to_string() })
    }))
}

/// Shows how to register the first service.
fn add_first_step(page: &mut Page, visit: &Visit) -> Result<(), Error> {
    let server = visit.ask(&OneMember(visit.status.name.clone()))?;
    let address =
        server.map(|server| server.member.grpc_address.clone()).filter(|address| !address.is_empty());
    let option = address.map(|address| format!(" --addr {address}")).unwrap_or_default();
    page.heading("Register a service");
    page.paragraph(text(
        "Only the servers themselves are registered. Use any client of Consul, or this command:",
    ));
    page.blocks.push(Block::Verbatim(format!(
        "spine service register photo --address 127.0.0.1 --port 8001{option}"
    )));
    Ok(())
}
