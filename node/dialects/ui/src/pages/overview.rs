//! First page: what is failing, since when, and what has changed just before.

use spine_core::{Failure, InstanceKey, Severity, Status};
use spine_registry::{
    overview::{self, Finding, Overview},
    registry::ServersReport,
};

use super::{
    PageResult, changes,
    parts::{Tally, capitalized, counted, excerpt, needs_nodes, node_link, service_link},
    services::{self, ServiceWithSidecars},
    topology::may_read_service,
};
use crate::{
    chart::Chart,
    page::{Block, FeedItem, Figure, Line, Page, Piece, Verdict, lasting, link, output, quiet, text},
    path::PagePath,
    visit::Visit,
};

/// Failures that are listed. The lists of services and nodes have all.
const FAILURES_SHOWN: usize = 6;
const CHANGES_SHOWN: usize = 6;

pub(super) fn page(visit: &Visit, report: Option<&ServersReport>) -> PageResult {
    let mut page = Page::new("Overview");
    let upkeep = visit.site.host.as_ref().and_then(|host| host.upkeep());
    let overview = overview::of(&visit.view, &visit.status, report, upkeep.as_ref())?;
    let summaries = &overview.summaries.services;
    // Without a credential such a page is replaced by the login form.
    if overview.is_restricted && summaries.is_empty() && visit.view.context().credential.is_none() {
        page.paragraph(quiet("There is no service that you may read."));
        return Ok(page);
    }
    let services = ServiceWithSidecars::all(&overview.summaries);
    let by_service = Tally::of(services.iter().filter_map(ServiceWithSidecars::status));
    let by_instance = Tally::sum(summaries.iter().map(Tally::of_service));

    let mut verdict = verdict(&overview, by_service, services.len() - by_service.total());
    verdict.detail.0.extend(needs_nodes(visit));
    page.blocks.push(Block::Verdict(verdict));
    let counts = by_service.with_bar().chain(services::maintenance_count(&services));
    page.blocks.push(Block::Figures(vec![
        Figure::new("Services", link(services.len(), PagePath::Services), counts),
        Figure::new("Instances and sidecars", text(by_instance.total()), by_instance.with_bar()),
        restart(&overview.restart),
    ]));
    if !overview.is_restricted {
        services::add_first_step(&mut page, visit, &services)?;
    }
    add_failures(&mut page, visit, &overview);
    if overview.failures.is_empty() {
        page.heading("Latest changes");
    } else {
        page.half_heading("Latest changes");
    }
    changes::add(&mut page, visit, &overview.history, CHANGES_SHOWN);

    page.half_heading("Instances by state");
    match &overview.chart {
        Some(series) => {
            page.blocks.push(Block::Chart(Chart::new(series)));
            if series.counts.contains(&None) {
                page.paragraph(quiet("Grey: unknown to this server."));
            }
        }
        None => page.paragraph(quiet("The chart needs the right to read all services and nodes.")),
    }
    page.half_heading("Cluster");
    let clients = overview::clients(&visit.view, &*visit.site.registry);
    page.blocks.push(Block::Facts(
        overview
            .upkeep
            .iter()
            .chain([&clients])
            .map(|finding| (capitalized(finding.subject), state_of(finding)))
            .collect(),
    ));
    Ok(page)
}

/// `services` doesn't count those in maintenance.
fn verdict(overview: &Overview, services: Tally, in_maintenance: usize) -> Verdict {
    let down = services.count(Status::Critical);
    let degraded = services.count(Status::Warning);
    let (status, headline) = match (down, degraded) {
        (0, 0) if overview.failures.iter().any(|failure| failure.severity != Severity::Maintenance) => {
            (Some(Status::Warning), "Some checks are failing".to_owned())
        }
        (0, 0) if in_maintenance > 0 => {
            (Some(Status::Passing), format!("{} in maintenance", counted(in_maintenance, "service")))
        }
        (0, 0) if !overview.is_restricted => (Some(Status::Passing), "All services are passing".to_owned()),
        (0, 0) if services.total() == 0 => (None, "There is no service that you may read".to_owned()),
        (0, 0) => (Some(Status::Passing), "All instances that you may read are passing".to_owned()),
        (0, _) => (Some(Status::Warning), format!("{} degraded", counted(degraded, "service"))),
        (_, 0) => (Some(Status::Critical), format!("{} down", counted(down, "service"))),
        _ => (Some(Status::Critical), format!("{} down, {degraded} degraded", counted(down, "service"))),
    };
    // A cluster that can't write, or an expiring certificate, mustn't hide behind healthy services.
    let upkeep = overview.upkeep.iter().filter(|finding| finding.status > Some(Status::Passing));
    let mut findings = vec![(overview.cluster.status, capitalized(&overview.cluster.text))];
    findings.extend(upkeep.map(|it| (it.status, format!("{}: {}", capitalized(it.subject), it.text))));
    let urgent = findings.iter().find(|(own, _)| *own == Some(Status::Critical));
    if let Some((own, sentence)) = urgent.filter(|_| status != Some(Status::Critical)) {
        return Verdict { status: *own, headline: sentence.clone(), detail: text(headline).into() };
    }
    let mut verdict = Verdict { status, headline, detail: Line::default() };
    for (own, sentence) in findings {
        let problem = own.filter(|own| *own != Status::Passing);
        verdict.status = verdict.status.max(problem);
        verdict
            .detail
            .0
            .push(problem.map_or_else(|| text(&sentence), |own| Piece::Health(own, sentence.clone())));
    }
    verdict
}

fn restart(finding: &Finding) -> Figure {
    let answer = match finding.status {
        Some(Status::Passing) => "Safe",
        Some(Status::Warning | Status::Critical) => "Not safe",
        None => "Unknown",
    };
    Figure::new("Restart of a server", link(answer, PagePath::Cluster), text(capitalized(&finding.text)))
}

fn state_of(finding: &Finding) -> Line {
    match finding.status {
        Some(status) => Piece::Health(status, finding.text.clone()).into(),
        None => quiet(&finding.text).into(),
    }
}

fn add_failures(page: &mut Page, visit: &Visit, overview: &Overview) {
    if overview.failures.is_empty() {
        return;
    }
    page.half_heading("Failing now");
    let shown = overview.failures.iter().take(FAILURES_SHOWN);
    page.blocks.push(Block::Feed(shown.map(|failure| failure_item(visit, failure)).collect()));
    let more = overview.more_failures + overview.failures.len().saturating_sub(FAILURES_SHOWN);
    if more > 0 {
        page.paragraph([
            quiet(format!("And {more} more:")),
            link("all services", PagePath::Services),
            link("all nodes", PagePath::Nodes),
        ]);
    }
}

fn failure_item(visit: &Visit, failure: &Failure) -> FeedItem {
    let mut sentence = match (&failure.service, &failure.instance) {
        (Some(service), Some(id)) => {
            let key = InstanceKey { node: failure.node.clone(), id: id.clone() };
            // The right to a service shows the failures of its sidecars, but not their pages.
            let is_readable =
                failure.instance_service.as_ref().is_some_and(|own| may_read_service(visit, own));
            let instance =
                if is_readable { link(id, PagePath::Instance(service.clone(), key)) } else { text(id) };
            vec![service_link(service), quiet("›"), instance, quiet(format!("on {}", failure.node))]
        }
        _ => vec![text("Node"), node_link(&failure.node)],
    };
    let status = services::status_of(failure.severity);
    let state = failure.state();
    sentence.push(status.map_or_else(|| quiet(state), |status| Piece::Health(status, state.to_owned())));
    let others = failure.instances.saturating_sub(1);
    if failure.unhealthy > 0 {
        sentence.push(quiet(format!("{} of {}", failure.unhealthy, counted(failure.registered, "instance"))));
    } else if others > 0 {
        sentence.push(quiet(format!("and {others} more")));
    }
    let said = failure.output.trim();
    sentence.push(output(excerpt(&if said.is_empty() {
        failure.check.to_string()
    } else {
        format!("{}: {said}", failure.check)
    })));
    FeedItem {
        status,
        sentence: sentence.into(),
        when: failure.since.map_or_else(|| quiet("start unknown"), |wall| lasting(visit, wall)).into(),
        diff: Vec::new(),
    }
}
