//! Pages of the services that a link imports from another cluster. They are read-only.

use std::{cmp::Reverse, sync::Arc};

use spine_core::{ServiceHealth, ServiceName, ServiceSummariesAfter, ServicesAfter, Ttl, span};
use spine_registry::View;

use spine_registry::status::Maintenances;

use super::{
    PageResult, no_such_page,
    parts::{Search, address, below, first_tags, missing},
};
use crate::{
    condition::bar,
    page::{Block, Page, Piece, cells, code, health, link, quiet, text},
    path::PagePath,
    visit::Visit,
};

/// Lists the services of a link, the least healthy first.
pub(super) fn list(visit: &Visit, name: &Arc<str>) -> PageResult {
    let mut page = below("Services", &PagePath::Services, format!("Services of {name}"));
    let Some(view) = copy_view(&mut page, visit, name) else { return Ok(no_such_page()) };
    let search = Search::with_status(&mut page, visit, "Name or tag");
    let answer = view.ask(&ServiceSummariesAfter(ServicesAfter { after: None, limit: usize::MAX }))?;
    // A copy doesn't tell a maintenance from a failure.
    let maintenances = Maintenances::default();
    let mut services: Vec<_> =
        answer.value.iter().map(|service| (service, maintenances.tally(service))).collect();
    let total = services.len();
    services.retain(|(service, tally)| {
        let texts = service.tags.iter().map(|tag| &**tag).chain([service.name.as_str()]);
        search.allows(tally.condition()) && search.finds(texts)
    });
    services.sort_by_key(|(_, tally)| Reverse(tally.condition()));
    let hidden = answer.is_restricted.then(|| quiet("Others are hidden, because you may not read them."));
    page.paragraph([quiet(format!("{} of {total}", services.len()))].into_iter().chain(hidden));
    page.table(
        visit,
        "services",
        ["State", "Service", "Instances", "Tags"],
        &services,
        |(service, tally)| {
            cells![
                health(tally.condition()),
                link(&service.name, PagePath::LinkedService(name.clone(), service.name.clone())),
                bar(*tally),
                first_tags(&service.tags)
            ]
        },
    );
    Ok(page)
}

pub(super) fn one(visit: &Visit, name: &Arc<str>, service: &ServiceName) -> PageResult {
    let mut page = below(&format!("Services of {name}"), &PagePath::LinkedServices(name.clone()), service);
    let Some(view) = copy_view(&mut page, visit, name) else { return Ok(no_such_page()) };
    let mut instances = view.ask(&ServiceHealth(service.clone()))?.value;
    if instances.is_empty() {
        return Ok(missing(page, "service"));
    }
    instances.sort_by_key(|endpoint| Reverse(endpoint.status()));
    page.table(
        visit,
        "instances",
        ["State", "Instance", "Node", "Address", "Tags"],
        &instances,
        |endpoint| {
            let service = &endpoint.instance.service;
            cells![
                health(endpoint.status()),
                text(&service.id),
                text(&endpoint.node.name),
                code(address(endpoint.address(), service.port)),
                first_tags(&service.tags)
            ]
        },
    );
    Ok(page)
}

/// Line that leads to the services of each link. It is empty if there is none.
pub(super) fn link_line(visit: &Visit) -> Vec<Piece> {
    let mut names = visit.view.link_names();
    names.sort();
    let label = (!names.is_empty()).then(|| quiet("Services of linked clusters:"));
    label
        .into_iter()
        .chain(names.into_iter().map(|name| link(name.clone(), PagePath::LinkedServices(name))))
        .collect()
}

/// View of a link's copy, whose age the page then tells. `None` if there is no such link.
fn copy_view(page: &mut Page, visit: &Visit, name: &Arc<str>) -> Option<View> {
    let view = visit.view.has_link(name).then(|| visit.view.clone().in_link(Some(name.clone())))?;
    if let Some(age) = view.link_age(&visit.status).map(Ttl::duration).filter(|age| !age.is_zero()) {
        let notice = format!("The link is down. This copy was current {} ago.", span(age));
        page.blocks.push(Block::Notice(notice));
    }
    Some(view)
}
