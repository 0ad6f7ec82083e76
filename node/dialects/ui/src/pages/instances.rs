//! Rows of instances, and the page of one instance.

use std::{cmp::Reverse, slice};

use spine_core::{
    Check, Command, Deregister, Endpoint, Index, InstanceHealth, InstanceKey, IsServersOwn, MeshEndpoints,
    Scope, ServiceName, Target,
    access::{Access, Need, Resource},
};
use spine_registry::{effects, history, status::InstanceWithSidecar};

use super::{
    PageResult, changes,
    parts::{
        self, Search, address, below, excerpt, first_tags, instance_link, missing, node_link, pairs,
        service_link,
    },
    topology::may_read_service,
};
use crate::{
    condition::{Condition, mark},
    limits,
    page::{
        Block, FoldedRow, Form, Line, Page, Piece, button, cells, code, filled, health, lasting, output,
        quiet, strong, tag, text, time,
    },
    path::PagePath,
    repair::{self, Drained, Repair},
    visit::Visit,
};

/// Checks, tags or pairs of metadata that an opened row shows. The instance's page has all.
const DETAILS_SHOWN: usize = 12;

/// Adds a filter, and one row for each instance that it finds, the least healthy first.
pub(super) fn add_rows(page: &mut Page, visit: &Visit, mut instances: Vec<InstanceWithSidecar<'_>>) {
    let search = Search::with_status(page, visit, "Instances");
    let total = instances.len();
    instances.retain(|instance| {
        let endpoint = instance.endpoint;
        let service = &endpoint.instance.service;
        let address = address(endpoint.address(), service.port);
        let names = [service.id.as_str(), service.name.as_str(), endpoint.node.name.as_str(), &address];
        let labels = service.tags.iter().chain(service.meta.values()).map(|label| &**label);
        search.allows(instance.condition(visit.maintenances()))
            && search.finds(names.into_iter().chain(labels))
    });
    instances.sort_by_cached_key(|instance| Reverse(instance.condition(visit.maintenances())));
    page.heading("Instances");
    if instances.len() < total {
        page.paragraph(quiet(format!("The filter finds {} of {total}.", instances.len())));
    }
    page.paged(visit, "instances", &instances, |shown| {
        Block::Rows(shown.iter().map(|instance| row(visit, instance)).collect())
    });
}

fn row(visit: &Visit, instance: &InstanceWithSidecar<'_>) -> FoldedRow {
    let InstanceWithSidecar { endpoint, sidecar } = *instance;
    let service = &endpoint.instance.service;
    let version = service.meta.get("version");
    let mut remarks =
        first_tags(version.into_iter().chain(service.tags.iter().filter(|tag| Some(*tag) != version)));
    remarks.0.extend(endpoint.held.then(|| quiet("held")));
    let failing = sidecar.map(|sidecar| visit.condition(sidecar)).filter(|condition| condition.is_failure());
    remarks.0.extend(failing.map(|condition| mark(condition, "sidecar")));
    let mut facts = filled([
        (
            "Instance",
            [
                instance_link(endpoint),
                quiet("of"),
                service_link(&service.name),
                quiet("on"),
                node_link(&endpoint.node.name),
            ]
            .into(),
        ),
        ("Sidecar", sidecar_line(visit, sidecar)),
        ("Traffic", drain_buttons(visit, endpoint).into()),
        ("Weight", text(endpoint.weight()).into()),
        ("Tags", service.tags.iter().take(DETAILS_SHOWN).map(|name| tag(excerpt(name))).into()),
        ("Metadata", pairs(&service.meta).take(DETAILS_SHOWN).map(|pair| tag(excerpt(&pair))).into()),
    ]);
    let checks = instance.checks();
    facts.extend(checks.iter().take(DETAILS_SHOWN).map(|check| {
        let is_own = check.definition.service.as_ref().is_none_or(|id| *id == service.id);
        (if is_own { "Check" } else { "Sidecar check" }.to_owned(), check_line(visit, check))
    }));
    FoldedRow {
        key: PagePath::Instance(service.name.clone(), endpoint.instance.key()).to_string(),
        summary: cells![
            health(instance.condition(visit.maintenances())),
            strong(&service.id),
            quiet(if matches!(visit.path, PagePath::Node(_)) {
                service.name.as_str()
            } else {
                endpoint.node.name.as_str()
            }),
            code(address(endpoint.address(), service.port)),
            remarks,
        ],
        facts,
    }
}

/// Buttons that end the maintenances of an instance and of its node, or else the one that drains it.
pub(super) fn drain_buttons(visit: &Visit, endpoint: &Endpoint) -> Vec<Piece> {
    let own = Drained::Instance(endpoint.instance.service.name.clone(), endpoint.instance.key());
    if visit.condition(endpoint) != Condition::Maintenance {
        return Vec::from_iter(Repair::Drain(own).offer(visit, "Drain…"));
    }
    let end = |check: &Check| match check.definition.service {
        Some(_) => Repair::EndDrain(own.clone()).offer(visit, "End maintenance…"),
        None => {
            Repair::EndDrain(Drained::Node(check.node.clone())).offer(visit, "End the node's maintenance…")
        }
    };
    endpoint
        .checks
        .iter()
        .filter(|check| check.definition.id.is_maintenance())
        .filter_map(|check| end(check))
        .collect()
}

fn sidecar_line(visit: &Visit, sidecar: Option<&Endpoint>) -> Line {
    let Some(sidecar) = sidecar else { return Line::default() };
    let own = &sidecar.instance.service;
    // The right to a service shows its sidecars, but not their pages.
    let name = if may_read_service(visit, &own.name) { instance_link(sidecar) } else { text(&own.id) };
    [health(visit.condition(sidecar)), name].into()
}

/// Name of a check, since when it fails, and its output.
pub(super) fn check_line(visit: &Visit, check: &Check) -> Line {
    let definition = &check.definition;
    let name = if definition.name.is_empty() { definition.id.as_str() } else { &definition.name };
    let since = history::failing_since(&visit.view, check);
    let since = since.map(|wall| lasting(visit, wall));
    let status = [text(excerpt(name)), health(visit.check_condition(check))];
    let said = if definition.id.is_maintenance() { &definition.notes } else { &check.output };
    status.into_iter().chain(since).chain([output(excerpt(said.trim()))]).collect()
}

/// Shows everything about an instance, or asks whether it is to be deregistered.
pub(super) fn one(visit: &Visit, name: &ServiceName, key: &InstanceKey) -> PageResult {
    let mut page = below("Services", &PagePath::Services, &key.id);
    page.trail.push(service_link(name));
    let Some(endpoint) = visit.ask(&InstanceHealth(key.clone()))? else {
        return Ok(missing(page, "instance"));
    };
    let service = &endpoint.instance.service;
    let details = &endpoint.instance.details;
    let proxies = visit.ask(&MeshEndpoints(service.name.clone()))?;
    let joined = InstanceWithSidecar::all(slice::from_ref(&endpoint), &proxies)[0];
    let addresses =
        service.tagged_addresses.iter().map(|(name, at)| format!("{name}={}", address(&at.address, at.port)));
    page.facts([
        ("State", health(joined.condition(visit.maintenances())).into()),
        ("Service", service_link(&service.name).into()),
        ("Kind", text(&service.kind).into()),
        ("Node", node_link(&endpoint.node.name).into()),
        ("Sidecar", sidecar_line(visit, joined.sidecar)),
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
        ("Registered", registration(visit, endpoint.instance.create_index)),
        ("Changed at index", text(endpoint.instance.modify_index).into()),
    ]);
    let owners = [(Resource::Service, service.name.as_str()), (Resource::Node, key.node.as_str())];
    let may_remove = owners
        .iter()
        .any(|(kind, name)| visit.view.allows_protected(&Need::named(Access::Write, *kind, name)));
    let is_servers_own = visit.ask(&IsServersOwn(key.clone()))?;
    if matches!(visit.path, PagePath::Deregister(..)) && is_servers_own {
        page.blocks.push(Block::Notice(format!(
            "This instance is the server itself. It ends with: spine members remove {}",
            key.node
        )));
    } else if matches!(visit.path, PagePath::Deregister(..)) {
        let item = format!("{}/{}", key.node.as_str().to_ascii_lowercase(), key.id);
        let managed = may_remove.then(|| repair::managed_warning(visit, "external-service", &item));
        page.blocks.extend(managed.flatten().map(Block::Notice));
        let effects = effects::of(&visit.view, &visit.status.datacenter, vec![deregistration(key)])?;
        page.blocks.extend(effects.iter().map(|effect| Block::Notice(format!("Warning: {effect}."))));
        page.paragraph(text(
            "Clients will no longer find this instance. A program that still runs may register it again.",
        ));
        page.form = Some(Form { fields: Vec::new(), button: "Deregister" });
    } else {
        page.actions = drain_buttons(visit, &endpoint);
        page.actions.extend(
            (may_remove && !is_servers_own)
                .then(|| button("Deregister…", PagePath::Deregister(name.clone(), key.clone()))),
        );
        parts::checks(&mut page, visit, endpoint.checks.iter().collect());
        page.heading("Timeline");
        changes::add(
            &mut page,
            visit,
            &history::of_instance(&visit.view, &endpoint.instance)?,
            limits::UI_ROWS_MAX,
        );
    }
    Ok(page)
}

/// Time and author of a request, as far as they are known.
fn registration(visit: &Visit, index: Index) -> Line {
    let author = history::author_of(&visit.view, index).map(|name| text(format!("by {name}")));
    history::time_of(&visit.view, index).map(|wall| time(visit, wall)).into_iter().chain(author).collect()
}

/// Command that removes an instance.
pub(crate) fn deregistration(key: &InstanceKey) -> Command {
    let (node, target) = (key.node.clone(), Target::Instance(key.id.clone()));
    Command::Deregister(Deregister { node, target, scope: Scope::Node })
}
