//! Page of a service's place in the mesh: its callers, its upstreams and its proxies.

pub(crate) mod calls;

use spine_core::{
    Answer, Endpoint, MeshEndpoints, ServiceHealth, ServiceName,
    access::{Access, Need, Resource},
    mesh::ANY_SERVICE,
};
use spine_registry::status::{InstanceWithSidecar, Subject};

use self::calls::{Call, Neighbours};
use super::{
    PageResult,
    parts::{below, first_tags, service_link},
    proxies,
};
use crate::{
    condition::{Condition, Tally},
    graph::{Edge, Graph, Side, Vertex},
    page::{Block, Line, Page, Piece, cells, link, quiet, text},
    path::{self, PagePath},
    repair::Repair,
    visit::Visit,
};

/// Draws a service between its neighbours, above tables with the same content. The service needn't have an
/// instance: proxies and intentions may name it before it has one.
pub(super) fn page(visit: &Visit, name: &ServiceName) -> PageResult {
    let mut page = below("Services", &PagePath::Services, format!("Topology of {name}"));
    if !may_read_service(visit, name) {
        visit.view.require(service_need(name))?;
    }
    if !visit.ask(&ServiceHealth(name.clone()))?.is_empty() {
        page.trail.push(service_link(name));
    }
    let proxies = visit.view.ask(&MeshEndpoints(name.clone()))?;
    let callers = calls::callers(visit, name);
    let upstreams = calls::upstreams(visit, name, &proxies);

    let shares = calls::targets(visit, name).into_iter().filter_map(|(service, words)| {
        if service == name.folded() { words } else { Some(format!("{service}: {}", words?)) }
    });
    let shares: Vec<_> = shares.collect();
    let centre = Vertex { address: None, shares: shares.join(" · "), ..vertex(visit, name) };
    let (calling, called) = (side(visit, &callers), side(visit, &upstreams));
    let graph = Graph::new(visit.base(), &centre, &calling, &called);

    page.heading("Calls in the mesh");
    page.facts([("State", state(&centre).into()), ("Shares", first_tags(&shares))]);
    page.blocks.push(Block::Graph(graph));
    add_callers(&mut page, visit, name, &callers, &calling.named);
    add_upstreams(&mut page, visit, name, &upstreams, &called.named);
    proxies::add_of_service(&mut page, visit, &proxies);
    Ok(page)
}

/// Adds the callers and the upstreams to the page of a service. It reads no instances of the neighbours.
pub(super) fn neighbours(
    page: &mut Page,
    visit: &Visit,
    name: &ServiceName,
    proxies: &Answer<Vec<Endpoint>>,
) {
    add_callers(page, visit, name, &calls::callers(visit, name), &[]);
    let upstreams = calls::upstreams(visit, name, proxies);
    if !upstreams.calls.is_empty() || upstreams.is_restricted {
        add_upstreams(page, visit, name, &upstreams, &[]);
    }
}

/// `edges` has the states of the named callers. It is empty on a page without a drawing.
fn add_callers(page: &mut Page, visit: &Visit, name: &ServiceName, callers: &Neighbours, edges: &[Edge]) {
    page.heading("Callers");
    let rows: Vec<_> = callers.calls.iter().enumerate().collect();
    page.table(visit, "callers", ["Caller", "Calls", "Decided by", "Known from"], &rows, |(at, call)| {
        let origin = if call.is_configured { text("its proxies") } else { quiet("an intention only") };
        cells![
            neighbour(visit, call, callers, edges.get(*at)),
            call.decision.with_button(
                visit,
                call.service.as_ref().map_or(ANY_SERVICE, ServiceName::as_str),
                name
            ),
            quiet(&call.reason),
            call.service.is_some().then_some(origin),
        ]
    });
    add_gaps(page, name, callers);
    if let Some(button) = Repair::Intention(name.clone()).offer(visit, "Another caller…") {
        page.paragraph(button);
    }
}

fn add_upstreams(page: &mut Page, visit: &Visit, name: &ServiceName, all: &Neighbours, edges: &[Edge]) {
    page.heading("Upstreams");
    let rows: Vec<_> = all.calls.iter().enumerate().collect();
    if !(rows.is_empty() && all.is_restricted) {
        page.table(
            visit,
            "upstreams",
            ["Upstream", "Calls", "Decided by", "Traffic"],
            &rows,
            |(at, call)| {
                let traffic = match (call.is_configured, call.shares.is_empty()) {
                    (false, _) => quiet("no proxy has this upstream").into(),
                    (true, true) => text("not split").into(),
                    (true, false) => first_tags(&call.shares),
                };
                cells![
                    neighbour(visit, call, all, edges.get(*at)),
                    call.service.as_ref().map_or_else(
                        || call.decision.piece().into(),
                        |upstream| call.decision.with_button(visit, name.as_str(), upstream)
                    ),
                    quiet(&call.reason),
                    traffic
                ]
            },
        );
    }
    add_gaps(page, name, all);
}

/// Says what a table lacks.
fn add_gaps(page: &mut Page, name: &ServiceName, neighbours: &Neighbours) {
    if neighbours.is_cut {
        let search = format!("{}?q={}", PagePath::Intentions, path::encode(name.as_str()));
        page.paragraph([quiet("There are more than this table shows."), link("All its intentions", search)]);
    }
    if neighbours.is_restricted {
        page.paragraph(quiet("Some may be hidden, because you may not read them."));
    }
}

fn neighbour(visit: &Visit, call: &Call, all: &Neighbours, edge: Option<&Edge>) -> Line {
    match &call.service {
        Some(service) => {
            [topology_link(visit, service)].into_iter().chain(edge.map(|edge| state(&edge.vertex))).collect()
        }
        None => quiet(others(all)).into(),
    }
}

fn others(all: &Neighbours) -> &'static str {
    if all.calls.len() > 1 { "all other services" } else { "all services" }
}

fn side(visit: &Visit, all: &Neighbours) -> Side {
    // Counting all neighbours of a large service could read the whole catalog.
    let is_costly = |name: &ServiceName| {
        visit.view.is_large(&MeshEndpoints(name.clone())) || visit.view.is_large(&ServiceHealth(name.clone()))
    };
    let edge = |(at, call): (usize, &Call)| Edge {
        vertex: match &call.service {
            Some(service)
                if at >= crate::graph::DRAWN_MAX
                    && may_read_service(visit, service)
                    && is_costly(service) =>
            {
                Vertex { name: service.to_string(), state: "not counted".into(), ..Vertex::default() }
            }
            Some(service) => Vertex { shares: call.shares.join(" · "), ..vertex(visit, service) },
            None => Vertex { name: others(all).into(), ..Vertex::default() },
        },
        status: call.decision.status(),
        label: call.decision.as_str(),
        is_configured: call.is_configured,
    };
    Side {
        named: all.calls.iter().filter(|call| call.service.is_some()).enumerate().map(edge).collect(),
        others: all.calls.iter().find(|call| call.service.is_none()).map(|call| edge((0, call))),
    }
}

/// Box of a service, with the state that its own page has. Without instances it has that of its proxies.
fn vertex(visit: &Visit, name: &ServiceName) -> Vertex {
    let unknown = Vertex { name: name.to_string(), state: "state unknown".into(), ..Vertex::default() };
    if !may_read_service(visit, name) {
        return unknown;
    }
    let unknown = Vertex { address: Some(PagePath::Topology(name.clone()).to_string()), ..unknown };
    let complete =
        |answer: Result<Answer<Vec<Endpoint>>, _>| answer.ok().filter(|answer| !answer.is_restricted);
    let instances = complete(visit.view.ask(&ServiceHealth(name.clone())));
    let Some((instances, proxies)) = instances.zip(complete(visit.view.ask(&MeshEndpoints(name.clone()))))
    else {
        return unknown;
    };
    let joined = InstanceWithSidecar::all(&instances.value, &proxies.value);
    let own = Tally::of(joined.iter().map(|instance| instance.condition(visit.maintenances())));
    let of_proxies = Tally::of(proxies.value.iter().map(|proxy| visit.condition(proxy)));
    let (counted, state) = match (own.total(), of_proxies.total()) {
        (0, 0) => (Condition::Passing, "no instance".to_owned()),
        (0, _) => (of_proxies.condition(), counts(of_proxies)),
        (_, 0) => (own.condition(), format!("{}, no proxy", counts(own))),
        // A proxy need not name an instance.
        _ if !own.condition().is_failure() && of_proxies.condition().is_failure() => {
            (Condition::Warning, format!("proxies: {}", counts(of_proxies)))
        }
        _ => (own.condition(), counts(own)),
    };
    let Ok(statuses) = visit.statuses() else { return unknown };
    let condition = statuses.service(name).or((of_proxies.total() > 0).then_some(Condition::Passing));
    // Its checks don't tell of an outage, or of a denied call.
    let state = match condition {
        Some(worse) if worse > counted => format!("{}, {state}", Subject::Service(name.clone()).state(worse)),
        Some(_) | None => state,
    };
    Vertex { status: condition.and_then(Condition::status), state, ..unknown }
}

/// Number of the instances with the worst status, as in `1 of 3 critical`.
fn counts(tally: Tally) -> String {
    let worst = tally.present().next().unwrap_or(Condition::Passing);
    match (tally.count(worst), tally.total()) {
        (some, all) if some < all => format!("{some} of {all} {}", worst.after_number()),
        (_, all) => format!("{all} {}", worst.after_number()),
    }
}

fn state(Vertex { status, state, .. }: &Vertex) -> Piece {
    status.map_or_else(|| quiet(state), |status| Piece::Health(status, state.clone()))
}

/// Name of a service, as a link to its topology if the visitor may read that.
pub(super) fn topology_link(visit: &Visit, name: &ServiceName) -> Piece {
    if may_read_service(visit, name) { link(name, PagePath::Topology(name.clone())) } else { text(name) }
}

/// Pages ask this before they read a neighbour, because each refused query is counted and logged.
pub(crate) fn may_read_service(visit: &Visit, name: &ServiceName) -> bool {
    visit.view.has_right(&service_need(name))
}

fn service_need(name: &ServiceName) -> Need {
    Need::named(Access::Read, Resource::Service, name.as_str())
}
