//! First page: what is failing, since when, and what has changed just before.

use std::collections::BTreeSet;

use spine_core::{Failure, InstanceKey, Severity, Status};
use spine_registry::{
    overview::{self, Finding, Overview},
    registry::ServersReport,
};

use super::{
    PageResult, changes,
    parts::{capitalized, counted, excerpt, needs_nodes, node_link, outage_line, service_link},
    services::{self, ServiceWithSidecars},
    topology::may_read_service,
};
use crate::{
    chart::Chart,
    condition::{Condition, Tally},
    page::{Block, FeedItem, Figure, Line, Page, Piece, Verdict, lasting, link, output, quiet, text},
    path::PagePath,
    repair::{Drained, Repair},
    visit::Visit,
};

/// Failures that are listed. The lists of services and nodes have all.
const FAILURES_SHOWN: usize = 6;
const CHANGES_SHOWN: usize = 6;

pub(super) fn page(visit: &Visit, report: Option<&ServersReport>) -> PageResult {
    let mut page = Page::new("Overview");
    let upkeep = visit.site.host.as_ref().and_then(|host| host.upkeep());
    let overview = overview::of(&visit.view, &*visit.site.registry, report, upkeep.as_ref(), CHANGES_SHOWN)?;
    let summaries = &overview.summaries.services;
    // Without a credential such a page is replaced by the login form.
    if overview.is_restricted && summaries.is_empty() && visit.view.context().credential.is_none() {
        page.paragraph(quiet("There is no service that you may read."));
        return Ok(page);
    }
    let services = ServiceWithSidecars::all(&overview.summaries, &overview.outages);
    let by_service = Tally::of(services.iter().map(ServiceWithSidecars::condition));
    let by_instance = Tally::sum(summaries.iter().map(|summary| visit.tally(summary)));

    // A service without instances has no row.
    let listed: BTreeSet<_> = summaries.iter().map(|summary| summary.name.folded()).collect();
    let unlisted = overview.outages.found.keys().filter(|name| !listed.contains(*name));
    let with_unlisted = Tally::sum([by_service, Tally::of(unlisted.map(|_| Condition::Critical))]);
    let mut verdict = verdict(&overview, with_unlisted);
    for outage in overview.outages.found.values().take(FAILURES_SHOWN) {
        verdict.detail.0.extend([service_link(&outage.service)].into_iter().chain(outage_line(outage)));
    }
    verdict.detail.0.extend(needs_nodes(visit));
    page.blocks.push(Block::Verdict(verdict));
    let counts = by_service.with_bar();
    page.blocks.push(Block::Figures(vec![
        Figure::new("Services", link(services.len(), PagePath::Services), counts),
        Figure::new("Instances and sidecars", text(by_instance.total()), by_instance.with_bar()),
        restart(&overview.restart),
    ]));
    if !overview.is_restricted {
        services::add_first_step(&mut page, visit, &services)?;
    }
    let (planned, failures): (Vec<_>, Vec<_>) =
        overview.failures.iter().partition(|it| it.severity == Severity::Maintenance);
    // Maintenances come last, so the unlisted ones are such if a listed one is.
    let unlisted_failures = if planned.is_empty() { overview.more_failures } else { 0 };
    add_failures(&mut page, visit, Block::HalfHeading("Failing now"), &failures, unlisted_failures);
    if failures.is_empty() {
        page.heading("Latest changes");
    } else {
        page.half_heading("Latest changes");
    }
    changes::add(&mut page, visit, &overview.history, CHANGES_SHOWN);
    add_failures(&mut page, visit, Block::Heading("In maintenance"), &planned, overview.more_failures);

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

fn verdict(overview: &Overview, services: Tally) -> Verdict {
    let [down, degraded, in_maintenance, _] = Condition::ALL.map(|condition| services.count(condition));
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
        return Verdict {
            status: own.map(Condition::from),
            headline: sentence.clone(),
            detail: text(headline).into(),
        };
    }
    let mut verdict = Verdict { status: status.map(Condition::from), headline, detail: Line::default() };
    for (own, sentence) in findings {
        let problem = own.filter(|own| *own != Status::Passing);
        verdict.status = verdict.status.max(problem.map(Condition::from));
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
        Some(status) => Piece::Health(status, finding.sentence()).into(),
        None => quiet(finding.sentence()).into(),
    }
}

/// Adds a card with the first of some failures or maintenances, and the number of the others.
fn add_failures(page: &mut Page, visit: &Visit, heading: Block, all: &[&Failure], unlisted: usize) {
    if all.is_empty() {
        return;
    }
    let shown = all.iter().take(FAILURES_SHOWN);
    page.blocks.extend([heading, Block::Feed(shown.map(|failure| failure_item(visit, failure)).collect())]);
    let more = unlisted + all.len().saturating_sub(FAILURES_SHOWN);
    if more > 0 {
        page.paragraph([
            quiet(format!("And {more} more:")),
            link("all services", PagePath::Services),
            link("all nodes", PagePath::Nodes),
        ]);
    }
}

fn remedy(visit: &Visit, failure: &Failure) -> Option<Piece> {
    let node = failure.node.clone();
    let subject = match failure.instance.clone() {
        Some(id) => Drained::Instance(failure.instance_service.clone()?, InstanceKey { node, id }),
        None => Drained::Node(node),
    };
    match failure.severity {
        Severity::Maintenance => Repair::EndDrain(subject).offer(visit, "End maintenance…"),
        Severity::Degraded | Severity::Down => Repair::Drain(subject).offer(visit, "Drain…"),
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
    let condition = Condition::from(failure.severity);
    sentence.push(condition.mark(failure.state()));
    let others = failure.instances.saturating_sub(1);
    let drained = failure
        .service
        .as_ref()
        .filter(|_| condition.is_failure())
        .map_or(0, |name| visit.maintenances().count(name));
    let unhealthy = failure.unhealthy.saturating_sub(drained);
    if unhealthy > 0 {
        sentence.push(quiet(format!("{unhealthy} of {}", counted(failure.registered, "instance"))));
    } else if others > 0 {
        sentence.push(quiet(format!("and {others} more")));
    }
    let said = failure.output.trim();
    sentence.push(output(excerpt(&if said.is_empty() {
        failure.check.to_string()
    } else {
        format!("{}: {said}", failure.check)
    })));
    sentence.extend(remedy(visit, failure));
    FeedItem {
        status: condition.status(),
        sentence: sentence.into(),
        when: failure.since.map_or_else(|| quiet("start unknown"), |wall| lasting(visit, wall)).into(),
        diff: Vec::new(),
    }
}
