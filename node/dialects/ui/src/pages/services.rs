//! List of all services.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use spine_core::{
    NodeServices, Nodes, OneMember, ServiceName, ServiceSummary,
    access::{Access, Need, Resource},
};
use spine_registry::{
    Error,
    shares::{self, ShareSource, Shares},
    status::ServiceStatus,
};

use super::{
    PageResult,
    parts::{Search, first_tags, needs_nodes, service_link},
};
use crate::{
    chart,
    condition::{Tally, bar, counts},
    page::{Block, Line, Page, Piece, cells, health, quiet, text},
    visit::Visit,
};

/// Classes of the colours of shares.
const SHARE_CLASSES: [&str; 4] = ["share-0", "share-1", "share-2", "share-3"];

/// Lists the services, one on each line, the least healthy first.
pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Services");
    let search = Search::with_status(&mut page, visit, "Name, tag or node");
    let statuses = visit.statuses()?;
    let all = statuses.services();
    let services = found(visit, &search, &all)?;

    let by_status = counts(Tally::of(services.iter().map(|service| service.condition)));
    let hidden = statuses.is_restricted.then(|| quiet("Others are hidden, because you may not read them."));
    page.paragraph(
        [quiet(format!("{} of {}", services.len(), all.len()))].into_iter().chain(by_status).chain(hidden),
    );
    if let Some(note) = needs_nodes(visit) {
        page.paragraph(note);
    }
    let links = super::links::link_line(visit);
    if !links.is_empty() {
        page.paragraph(links);
    }
    add_table(&mut page, visit, services, statuses.is_restricted);
    if !statuses.is_restricted {
        add_first_step(&mut page, visit, &all)?;
    }
    Ok(page)
}

/// `is_restricted` is that of the answer from which the services come.
pub(super) fn add_table(
    page: &mut Page,
    visit: &Visit,
    mut services: Vec<ServiceStatus<'_>>,
    is_restricted: bool,
) {
    // A service that is listed lacks instances only if nodes are hidden.
    let is_partial = is_restricted && !visit.view.would_allow(&Need::all(Access::Read, Resource::Node));
    services.sort_by_key(|service| Reverse(service.condition));
    let columns = ["State", "Service", "Instances", "Sidecars", "Traffic", "Tags"];
    page.table(visit, "services", columns, &services, |service| {
        cells![
            health(service.condition),
            service_link(&service.own.name),
            bar(visit.tally(service.own)),
            counts(service.sidecars.map_or_default(|sidecars| visit.tally(sidecars))),
            known_shares(visit, service.own, is_partial).map_or_default(|shares| traffic(&shares)),
            first_tags(&service.own.tags)
        ]
    });
}

/// Shares of a service. The weights of a part of its instances don't tell them.
pub(super) fn known_shares(visit: &Visit, service: &ServiceSummary, is_partial: bool) -> Option<Shares> {
    let shares = shares::of(&visit.view, &visit.status.datacenter, service)?;
    (!is_partial || shares.source != ShareSource::Weights).then_some(shares)
}

/// Shares with their source. A single target gets everything, whatever decides that.
fn traffic(shares: &Shares) -> Line {
    let mut line = if let [only] = &shares.shares[..] {
        first_tags([&only.target])
    } else {
        first_tags(&shares.shares)
            .0
            .into_iter()
            .chain([quiet(format!("by {}", shares.source.as_str()))])
            .collect()
    };
    line.0.extend(shares.has_routes.then(|| quiet("unless routed")));
    line
}

pub(super) fn share_bar(shares: &Shares) -> Piece {
    let amounts =
        shares.shares.iter().take(crate::limits::UI_ROWS_MAX).map(|share| u64::from(share.hundredths));
    Piece::Bar(chart::segments(&SHARE_CLASSES.into_iter().cycle().zip(amounts).collect::<Vec<_>>()))
}

/// Services that a search finds: each word is in the name, a tag, the status of an instance, or the name of a
/// node.
pub(super) fn found<'a>(
    visit: &Visit,
    search: &Search,
    all: &[ServiceStatus<'a>],
) -> Result<Vec<ServiceStatus<'a>>, Error> {
    let mut services: Vec<_> =
        all.iter().filter(|service| search.allows(service.condition)).copied().collect();
    let on_nodes = by_word_in_node(visit, search)?;
    for word in search.words() {
        let has_word = |service: &ServiceSummary| {
            let statuses = visit.tally(service).present();
            let tags = service.tags.iter().map(|tag| &**tag);
            let mut texts =
                tags.chain([service.name.as_str()]).chain(statuses.map(|status| -> &str { status.as_str() }));
            on_nodes.get(word).is_some_and(|names| names.contains(&service.name.folded()))
                || texts.any(|text| text.to_lowercase().contains(word))
        };
        services.retain(|service| [service.own].into_iter().chain(service.sidecars).any(has_word));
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
        let words: Vec<_> = search.words().filter(|word| name.contains(word)).collect();
        if words.is_empty() {
            continue;
        }
        let found = visit.ask(&NodeServices { node: node.name.as_str().into() })?;
        let instances = found.iter().flat_map(|found| &found.instances);
        let names: BTreeSet<_> = instances.map(|row| row.service.name.folded()).collect();
        for word in words {
            services.entry(word).or_default().extend(names.iter().cloned());
        }
    }
    Ok(services)
}

/// Shows how to register the first service, if there is none.
pub(super) fn add_first_step(page: &mut Page, visit: &Visit, all: &[ServiceStatus<'_>]) -> Result<(), Error> {
    let sees_all = visit.view.would_allow(&Need::all(Access::Read, Resource::Service));
    if !sees_all || all.iter().any(|service| service.own.name.as_str() != "consul") {
        return Ok(());
    }
    let server = visit.ask(&OneMember(visit.status.name.clone()))?;
    let address =
        server.map(|server| server.member.grpc_address.clone()).filter(|address| !address.is_empty());
    let option = address.map_or_default(|address| format!(" --addr {address}"));
    page.heading("Register a service");
    page.paragraph(text(
        "Only the servers themselves are registered. Use any client of Consul, or this command:",
    ));
    page.blocks.push(Block::Verbatim(format!(
        "spine service register photo --address 127.0.0.1 --port 8001{option}"
    )));
    Ok(())
}
