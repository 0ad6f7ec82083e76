//! Pages of one service, and of one of its instances.

use spine_core::{
    ConfigKind, InstanceHealth, InstanceKey, IntentionsFor, OneConfigEntry, ServiceHealth, ServiceName,
    ServiceSummary, Status,
    mesh::ANY_SERVICE,
    stored::{ChainPart, ConfigKey},
};
use spine_registry::mesh::permissions;

use super::{
    PageResult,
    parts::{self, Tally, address, below, instance_link, missing, node_link, pairs, service_link},
    services::versions,
};
use crate::{
    page::{Form, Page, Piece, cells, code, health, link, quiet, tag, text, wrapped},
    path::PagePath,
    visit::Visit,
};

pub(super) fn one(visit: &Visit, name: &ServiceName) -> PageResult {
    let mut page = below("Services", &PagePath::Services, name);
    let endpoints = visit.ask(&ServiceHealth(name.clone()))?;
    let Some(summary) = ServiceSummary::of(&endpoints) else {
        return Ok(missing(page, "service"));
    };
    page.facts([
        ("Instances", Tally::of_service(&summary).pieces().into()),
        ("Versions by weight", versions(&summary)),
    ]);
    parts::instances(&mut page, visit, endpoints.iter().collect());
    parts::checks(&mut page, visit, endpoints.iter().flat_map(|endpoint| &endpoint.checks).collect());

    let described: Vec<_> =
        endpoints.iter().filter(|endpoint| !endpoint.instance.service.meta.is_empty()).collect();
    page.heading("Metadata");
    page.table(visit, "metadata", ["Instance", "Node", "Metadata"], &described, |endpoint| {
        cells![
            instance_link(endpoint),
            text(&endpoint.node.name),
            pairs(&endpoint.instance.service.meta).map(wrapped)
        ]
    });

    let splitter = visit.ask(&OneConfigEntry(ConfigKey::new(ConfigKind::ServiceSplitter, name.as_str())))?;
    let splits = match splitter.as_ref().map(|row| &row.content.part) {
        Some(ChainPart::Splitter(splits)) => &splits[..],
        _ => &[],
    };
    page.heading("Split of the traffic in the mesh");
    page.table(visit, "splits", ["Share", "Service", "Subset"], splits, |split| {
        let service = if split.to.service.is_empty() { name.as_str() } else { &split.to.service };
        cells![text(format!("{}%", f64::from(split.weight) / 100.0)), text(service), text(&split.to.subset)]
    });
    add_callers(&mut page, visit, name);
    Ok(page)
}

fn add_callers(page: &mut Page, visit: &Visit, name: &ServiceName) {
    page.heading("Who may call it in the mesh");
    let Ok(callers) = visit.ask(&IntentionsFor(name.as_str().into())) else {
        return page.paragraph(quiet("You may not read its intentions."));
    };
    let named = callers.named.iter().map(|(caller, allowed)| (Some(caller), *allowed));
    let rows: Vec<_> = named.chain([(None, callers.others)]).collect();
    let others = if rows.len() > 1 { "all other services" } else { "all services" };
    let entry = visit.ask(&OneConfigEntry(ConfigKey::new(ConfigKind::ServiceIntentions, name.as_str())));
    let permissions =
        entry.ok().flatten().map(|row| permissions::by_source(&row.content)).unwrap_or_default();
    page.table(visit, "callers", ["Decision", "Caller"], &rows, |(caller, allowed)| {
        let (status, word) = if permissions.contains_key(caller.map_or(ANY_SERVICE, |name| &**name)) {
            (Status::Warning, "by permissions")
        } else if *allowed {
            (Status::Passing, "allowed")
        } else {
            (Status::Critical, "denied")
        };
        cells![Piece::Health(status, word.into()), caller.map_or_else(|| quiet(others), text)]
    });
}

/// Shows everything about an instance, or asks whether it is to be deregistered.
pub(super) fn instance(visit: &Visit, name: &ServiceName, key: &InstanceKey) -> PageResult {
    let mut page = below("Services", &PagePath::Services, &key.id);
    page.trail.push(service_link(name));
    let Some(endpoint) = visit.ask(&InstanceHealth(key.clone()))? else {
        return Ok(missing(page, "instance"));
    };
    let service = &endpoint.instance.service;
    let details = &endpoint.instance.details;
    let addresses =
        service.tagged_addresses.iter().map(|(name, at)| format!("{name}={}", address(&at.address, at.port)));
    page.facts([
        ("State", health(endpoint.status()).into()),
        ("Service", service_link(&service.name).into()),
        ("Kind", text(&service.kind).into()),
        ("Node", node_link(&endpoint.node.name).into()),
        ("Address", [code(address(endpoint.address(), service.port)), code(&service.socket_path)].into()),
        ("Other addresses", addresses.map(tag).into()),
        ("Named ports", details.ports.iter().map(|port| tag(format!("{}={}", port.name, port.port))).into()),
        ("Locality", [text(&details.locality.region), text(&details.locality.zone)].into()),
        (
            "Weight",
            text(format!(
                "{} if passing, {} with a warning",
                service.weights.passing, service.weights.warning
            ))
            .into(),
        ),
        ("Tags", service.tags.iter().map(tag).into()),
        ("Metadata", pairs(&service.meta).map(tag).into()),
        ("Changed at index", text(endpoint.instance.modify_index).into()),
    ]);
    if matches!(visit.path, PagePath::Deregister(..)) {
        page.paragraph(text(
            "Clients will no longer find this instance. A program that still runs may register it again.",
        ));
        page.form = Some(Form { fields: Vec::new(), button: "Deregister" });
    } else {
        page.paragraph(link("Deregister…", PagePath::Deregister(name.clone(), key.clone())));
        parts::checks(&mut page, visit, endpoint.checks.iter().collect());
    }
    Ok(page)
}
