//! List of all services.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use spine_core::{AllEndpoints, Endpoint, OneMember};
use spine_registry::Error;

use super::{
    PageResult,
    parts::{self, Search, Tally, first_tags, service_link},
};
use crate::{
    page::{Block, Line, Page, cells, health, quiet, text},
    visit::Visit,
};

/// Lists the services, one on each line, the least healthy first.
pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Services");
    let search = Search::with_status(&mut page, visit, "Name, tag or node");
    let answer = visit.view.ask(&AllEndpoints)?;
    let is_same = |a: &Endpoint, b: &Endpoint| name(a).eq_ignore_ascii_case(name(b));
    let tallied =
        answer.value.chunk_by(is_same).map(|all| (Tally::of(all.iter().map(Endpoint::status)), all));
    let mut services: Vec<_> = tallied.collect();
    let total = services.len();
    services
        .retain(|(tally, all)| search.allows(tally.status()) && search.finds(all.iter().flat_map(searched)));
    services.sort_by_key(|(tally, _)| Reverse(tally.status()));

    let by_status = Tally::of(services.iter().map(|(tally, _)| tally.status())).pieces();
    let hidden = answer.is_restricted.then(|| quiet("Others are hidden, because you may not read them."));
    page.paragraph(
        [quiet(format!("{} of {total}", services.len()))].into_iter().chain(by_status).chain(hidden),
    );
    let columns = ["State", "Service", "Instances", "Versions by weight", "Tags"];
    page.table(visit, "services", columns, &services, |(tally, all)| {
        let tags: BTreeSet<_> = all.iter().flat_map(|endpoint| &endpoint.instance.service.tags).collect();
        cells![
            health(tally.status()),
            service_link(&all[0].instance.service.name),
            tally.pieces(),
            versions(all),
            first_tags(tags)
        ]
    });
    if !answer.is_restricted && answer.value.iter().all(|endpoint| name(endpoint) == "consul") {
        add_first_step(&mut page, visit)?;
    }
    Ok(page)
}

fn name(endpoint: &Endpoint) -> &str {
    endpoint.instance.service.name.as_str()
}

/// Texts by which a search finds an instance's service.
fn searched(endpoint: &Endpoint) -> impl Iterator<Item = &str> {
    let tags = endpoint.instance.service.tags.iter().map(|tag| &**tag);
    tags.chain([name(endpoint), endpoint.node.name.as_str(), endpoint.status().as_str()])
}

/// Versions of a service. If there are several, each has its share of the present weights.
pub(super) fn versions(endpoints: &[Endpoint]) -> Line {
    let mut weights = BTreeMap::new();
    for endpoint in endpoints {
        *weights.entry(parts::version(endpoint)).or_insert(0) += u64::from(endpoint.weight());
    }
    let is_mixed = weights.len() > 1;
    let total = weights.values().sum::<u64>().max(1);
    first_tags(weights.into_iter().filter_map(|(version, weight)| {
        let share = (100 * weight + total / 2) / total;
        version.map(|version| if is_mixed { format!("{version} · {share}%") } else { version.to_string() })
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
