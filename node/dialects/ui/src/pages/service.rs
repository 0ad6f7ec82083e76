//! Page of one service: its state and traffic, what has changed, its instances, and its neighbours.

use std::cmp::Reverse;

use spine_core::{
    Endpoint, MeshEndpoints, ServiceHealth, ServiceName, ServiceSummary, Status, stored::ChainTarget,
};
use spine_registry::{
    history::{self, Described, History},
    shares::{ShareSource, Shares},
};

use super::{
    PageResult, changes,
    instances::{self, InstanceWithSidecar, check_line},
    parts::{Tally, below, counted, excerpt, instance_link, missing, needs_nodes},
    services::{known_shares, share_bar},
    topology,
};
use crate::{
    chart::Lanes,
    limits,
    page::{Block, Figure, Line, Page, Piece, Verdict, button, link, quiet, text},
    path::PagePath,
    visit::Visit,
};

/// Changes that the timeline lists until the reader asks for more. Its drawing has all that were read.
const CHANGES_SHOWN: usize = 6;
/// Shares that are named in large type.
const SHARES_SHOWN: usize = 4;
/// Shares whose targets are searched for a healthy instance. Each costs the reading of a service.
const SHARES_CHECKED: usize = 8;
/// Healthy instances on which the filter of a subset is tried.
const INSTANCES_FILTERED: usize = 500;

pub(super) fn one(visit: &Visit, name: &ServiceName) -> PageResult {
    let mut page = below("Services", &PagePath::Services, name);
    let answer = visit.view.ask(&ServiceHealth(name.clone()))?;
    let (is_partial, endpoints) = (answer.is_restricted, answer.value);
    let history = history::of_service(&visit.view, name, limits::UI_ROWS_MAX);
    let Some(summary) = ServiceSummary::of(&endpoints) else {
        page.blocks.extend(needs_nodes(visit).map(|note| Block::Paragraph(note.into())));
        // The history tells who removed the last instance.
        if let Some(history) = history.ok().filter(|history| !history.changes.is_empty()) {
            add_timeline(&mut page, visit, &history);
        }
        return Ok(missing(page, "service"));
    };
    let proxies = visit.view.ask(&MeshEndpoints(name.clone()))?;
    let instances = InstanceWithSidecar::all(&endpoints, &proxies.value);
    let tally = Tally::of(instances.iter().map(InstanceWithSidecar::status));
    page.actions = vec![button("Topology", PagePath::Topology(name.clone()))];
    let verdict = verdict(visit, tally, &instances);
    let doubt = doubt(name, &proxies.value, is_partial).filter(|_| verdict.status == Some(Status::Passing));
    let mut verdict = doubt.unwrap_or(verdict);
    let shares = known_shares(visit, &summary, is_partial);
    let unserved = shares.as_ref().map(|shares| unserved(visit, shares)).unwrap_or_default();
    if !unserved.is_empty() && verdict.status <= Some(Status::Passing) {
        let headline = "Traffic goes to a target without a healthy instance".to_owned();
        verdict = Verdict { status: Some(Status::Warning), headline, detail: Line::default() };
    }
    verdict.detail.0.extend(unserved);
    verdict.detail.0.extend(
        is_partial.then(|| text("Other instances are hidden, because you may not read their nodes.")),
    );
    page.blocks.push(Block::Verdict(verdict));

    let sidecars = Tally::of(instances.iter().filter_map(|instance| instance.sidecar).map(Endpoint::status));
    let mut figures =
        vec![Figure::new("Instances", text(tally.total()), Tally::of_service(&summary).with_bar())];
    figures.extend(
        (sidecars.total() > 0).then(|| Figure::new("Sidecars", text(sidecars.total()), sidecars.with_bar())),
    );
    figures.extend(shares.as_ref().map(traffic));
    page.blocks.push(Block::Figures(figures));

    add_timeline(&mut page, visit, &history?);
    instances::add_rows(&mut page, visit, instances);
    topology::neighbours(&mut page, visit, name, &proxies);
    Ok(page)
}

/// State of the service, with the worst check of its worst instance.
fn verdict(visit: &Visit, tally: Tally, instances: &[InstanceWithSidecar<'_>]) -> Verdict {
    let worst = instances.iter().min_by_key(|instance| Reverse(instance.status()));
    let Some(worst) = worst.filter(|worst| worst.status() != Status::Passing) else {
        let held = instances.iter().filter(|instance| instance.endpoint.held).count();
        let (status, headline, detail) = if held > 0 {
            (
                Status::Warning,
                "Failures are held",
                format!("Critical, but served as passing: {}.", counted(held, "instance")),
            )
        } else if instances.iter().all(|instance| instance.checks().is_empty()) {
            (
                Status::Passing,
                "Passing",
                "No instance has a health check, so a failure would go unnoticed.".to_owned(),
            )
        } else {
            (Status::Passing, "Passing", "All health checks pass.".to_owned())
        };
        return Verdict { status: Some(status), headline: headline.to_owned(), detail: text(detail).into() };
    };
    let status = worst.status();
    let verb = match (status, tally.count(status)) {
        (Status::Critical, 1) => "is critical",
        (Status::Critical, _) => "are critical",
        (Status::Warning | Status::Passing, 1) => "has a warning",
        (Status::Warning | Status::Passing, _) => "have a warning",
    };
    let culprit = worst.sidecar.filter(|_| worst.endpoint.status() != status).unwrap_or(worst.endpoint);
    let check = worst.checks().first().map(|check| check_line(visit, check)).unwrap_or_default();
    Verdict {
        status: Some(tally.status()),
        headline: format!("{} of {} {verb}", tally.count(status), counted(tally.total(), "instance")),
        detail: [instance_link(culprit)].into_iter().chain(check.0).collect(),
    }
}

/// Reason for which a service isn't called passing, although the instances that are shown pass.
fn doubt(name: &ServiceName, proxies: &[Endpoint], is_partial: bool) -> Option<Verdict> {
    // A proxy need not name an instance.
    let failing = proxies.iter().filter(|proxy| proxy.status() != Status::Passing).count();
    if failing > 0 {
        return Some(Verdict {
            status: Some(Status::Warning),
            headline: format!("Failing proxies: {failing} of {}", proxies.len()),
            detail: link("See the proxies", PagePath::Topology(name.clone())).into(),
        });
    }
    is_partial.then(|| Verdict {
        status: None,
        headline: "The instances that you may read are passing".to_owned(),
        detail: Line::default(),
    })
}

/// Shares that are known to go to a target without a healthy instance.
fn unserved(visit: &Visit, shares: &Shares) -> Vec<Piece> {
    let used = shares.shares.iter().filter(|share| share.hundredths > 0).take(SHARES_CHECKED);
    used.filter(|share| share.instances.as_ref().and_then(|target| is_served(visit, target)) == Some(false))
        .map(|share| Piece::Health(Status::Critical, format!("{share}: no healthy instance")))
        .collect()
}

/// True if a target has a healthy instance. `None` if that is hidden from the visitor, or costly to find out.
fn is_served(visit: &Visit, ChainTarget { target, subset, .. }: &ChainTarget) -> Option<bool> {
    let name = ServiceName::parse(&target.to.service).ok()?;
    if !topology::may_read_service(visit, &name) {
        return None;
    }
    let own = visit.view.ask(&ServiceHealth(name.clone())).ok()?;
    let proxies = visit.view.ask(&MeshEndpoints(name)).ok()?;
    if own.is_restricted || proxies.is_restricted {
        return None;
    }
    let worst = if subset.only_passing { Status::Passing } else { Status::Warning };
    // A proxy need not name an instance.
    let endpoints = if own.value.is_empty() { &proxies.value } else { &own.value };
    let healthy: Vec<&Endpoint> = InstanceWithSidecar::all(endpoints, &proxies.value)
        .iter()
        .filter(|instance| instance.status() <= worst)
        // The mesh applies the filter to the sidecar.
        .map(|instance| instance.sidecar.unwrap_or(instance.endpoint))
        .collect();
    if healthy.is_empty() || subset.filter.is_empty() {
        return Some(!healthy.is_empty());
    }
    let tried = &healthy[..healthy.len().min(INSTANCES_FILTERED)];
    let is_found = visit.site.host.as_ref()?.matches_any(&subset.filter, &visit.status.datacenter, tried)?;
    (is_found || tried.len() == healthy.len()).then_some(is_found)
}

fn traffic(shares: &Shares) -> Figure {
    let source = match shares.source {
        ShareSource::Split => "By the split of the traffic in the mesh",
        ShareSource::Resolver => "By the resolver of the service in the mesh",
        ShareSource::Weights => "By the weights of the instances that aren't critical",
    };
    let mut named: Vec<_> =
        shares.shares.iter().take(SHARES_SHOWN).map(|share| excerpt(&share.to_string())).collect();
    named.extend(
        shares.shares.len().checked_sub(SHARES_SHOWN).filter(|more| *more > 0).map(|more| format!("+{more}")),
    );
    let scope = if shares.has_routes { ", for the requests that no route takes" } else { "" };
    let detail = [share_bar(shares), quiet(format!("{source}{scope}"))];
    Figure::new("Traffic", text(named.join(" · ")), detail)
}

fn add_timeline(page: &mut Page, visit: &Visit, history: &History) {
    page.heading("Timeline");
    let mark = |change: &Described| {
        let status = changes::new_status(change);
        change.time.map(|wall| (wall, status, format!("{wall}: {}", excerpt(&change.sentence.to_string()))))
    };
    let marks = history.changes.iter().filter_map(mark).collect();
    let lanes = Lanes::new(marks, history.complete_since, visit.view.wall());
    page.blocks.extend(lanes.map(Block::Lanes));
    let limit = if visit.field("timeline") == "all" { limits::UI_ROWS_MAX } else { CHANGES_SHOWN };
    changes::add(page, visit, history, limit);
    if let Some(more) = history.changes.len().checked_sub(limit).filter(|more| *more > 0) {
        page.paragraph(link(
            format!("Show {}", counted(more, "earlier change")),
            visit.with_field("timeline", "all"),
        ));
    } else if history.changes.len() >= limits::UI_ROWS_MAX {
        page.paragraph(quiet(format!(
            "These are the newest {limit} changes. \"spine service history --limit\" lists more."
        )));
    }
}
