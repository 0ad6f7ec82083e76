//! First page: what is failing, since when, and what has changed just before.

use spine_core::{Failure, InstanceKey, Status};
use spine_registry::{
    overview::{self, Overview},
    registry::ServersReport,
    status::{Finding, Problem, ProblemKind, Subject},
};

use super::{
    PageResult, changes,
    parts::{capitalized, counted, excerpt, needs_nodes, node_link, problem_line, service_link},
    services,
    topology::may_read_service,
};
use crate::{
    chart::Chart,
    condition::{Condition, Tally, bar, mark},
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
    let summaries = &overview.statuses.list.services;
    // Without a credential such a page is replaced by the login form.
    if overview.is_restricted && summaries.is_empty() && visit.view.context().credential.is_none() {
        page.paragraph(quiet("There is no service that you may read."));
        return Ok(page);
    }
    let services = overview.statuses.services();
    let by_service = Tally::of(services.iter().map(|service| service.condition));
    let by_instance = Tally::sum(summaries.iter().map(|summary| visit.tally(summary)));

    let mut verdict = verdict(&overview);
    let with_remedy: Vec<_> = overview.problems.iter().filter(|problem| !problem.remedy.is_empty()).collect();
    for problem in with_remedy.iter().take(FAILURES_SHOWN) {
        verdict
            .detail
            .0
            .extend([subject_link(&overview, &problem.subject)].into_iter().chain(problem_line(problem)));
    }
    let more = with_remedy.len().saturating_sub(FAILURES_SHOWN);
    verdict.detail.0.extend((more > 0).then(|| link(format!("And {more} more"), PagePath::Services)));
    verdict.detail.0.extend(needs_nodes(visit));
    page.blocks.push(Block::Verdict(verdict));
    let mut figures = vec![
        Figure::new("Services", link(services.len(), PagePath::Services), bar(by_service)),
        Figure::new("Instances and sidecars", text(by_instance.total()), bar(by_instance)),
    ];
    figures.extend((!overview.is_of_team).then(|| restart(&overview.restart)));
    page.blocks.push(Block::Figures(figures));
    if !overview.is_restricted {
        services::add_first_step(&mut page, visit, &services)?;
    }
    let checks = overview.problems.iter().filter_map(|problem| Some((problem, problem.check()?)));
    let (failures, planned): (Vec<_>, Vec<_>) =
        checks.partition(|(problem, _)| problem.condition.is_failure());
    add_failures(&mut page, visit, Block::HalfHeading("Failing now"), &failures);
    if failures.is_empty() {
        page.heading("Latest changes");
    } else {
        page.half_heading("Latest changes");
    }
    changes::add(&mut page, visit, &overview.history, CHANGES_SHOWN);
    add_failures(&mut page, visit, Block::Heading("In maintenance"), &planned);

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
    let clients = (!overview.is_of_team).then(|| overview::clients(&visit.view, &*visit.site.registry));
    page.blocks.push(Block::Facts(
        overview
            .upkeep
            .iter()
            .chain(&clients)
            .map(|finding| (capitalized(finding.subject), state_of(finding)))
            .collect(),
    ));
    Ok(page)
}

fn subject_link(overview: &Overview, subject: &Subject) -> Piece {
    match subject {
        // A gateway isn't registered, so it has no page.
        Subject::Service(name) if overview.statuses.calls.gateways.contains(name) => text(name),
        Subject::Service(name) => service_link(name),
        Subject::Node(name) => node_link(name),
    }
}

fn verdict(overview: &Overview) -> Verdict {
    let [down, degraded, in_maintenance, _] =
        Condition::ALL.map(|condition| overview.services.count(condition));
    let condition = overview.condition();
    let is_blind = overview.is_restricted && overview.services.total() == 0 && !condition.is_failure();
    let status = (!is_blind).then(|| condition.status().unwrap_or(Status::Passing));
    // The caller may be another team's, and then isn't counted.
    let is_denied =
        overview.problems.iter().any(|problem| matches!(problem.kind, ProblemKind::DeniedCall(_)));
    let headline = match (down, degraded) {
        (0, 0) if is_denied => "Calls to your team's services are denied".to_owned(),
        (0, 0) if condition.is_failure() => "Some checks are failing".to_owned(),
        (0, 0) if in_maintenance > 0 => format!("{} in maintenance", counted(in_maintenance, "service")),
        (0, 0) if overview.is_of_team => "Your team's services are passing".to_owned(),
        (0, 0) if !overview.is_restricted => "All services are passing".to_owned(),
        (0, 0) if is_blind => "There is no service that you may read".to_owned(),
        (0, 0) => "All instances that you may read are passing".to_owned(),
        (0, _) => format!("{} degraded", counted(degraded, "service")),
        (_, 0) => format!("{} down", counted(down, "service")),
        _ => format!("{} down, {degraded} degraded", counted(down, "service")),
    };
    // A cluster that can't write, or an expiring certificate, mustn't hide behind healthy services.
    let upkeep = overview.upkeep.iter().filter(|finding| finding.status > Some(Status::Passing));
    let cluster = Some(&overview.cluster).filter(|it| it.status.is_some() || !overview.is_of_team);
    let mut findings = Vec::from_iter(cluster.map(|it| (it.status, capitalized(&it.text))));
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
fn add_failures(page: &mut Page, visit: &Visit, heading: Block, all: &[(&Problem, &Failure)]) {
    if all.is_empty() {
        return;
    }
    let shown = all.iter().take(FAILURES_SHOWN);
    page.blocks.extend([
        heading,
        Block::Feed(shown.map(|(problem, check)| failure_item(visit, problem, check)).collect()),
    ]);
    let more = all.len().saturating_sub(FAILURES_SHOWN);
    if more > 0 {
        page.paragraph([
            quiet(format!("And {more} more:")),
            link("all services", PagePath::Services),
            link("all nodes", PagePath::Nodes),
        ]);
    }
}

fn remedy(visit: &Visit, condition: Condition, failure: &Failure) -> Option<Piece> {
    let node = failure.node.clone();
    let subject = match failure.instance.clone() {
        Some(id) => Drained::Instance(failure.instance_service.clone()?, InstanceKey { node, id }),
        None => Drained::Node(node),
    };
    if condition.is_failure() {
        Repair::Drain(subject).offer(visit, "Drain…")
    } else {
        Repair::EndDrain(subject).offer(visit, "End maintenance…")
    }
}

fn failure_item(visit: &Visit, problem: &Problem, failure: &Failure) -> FeedItem {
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
    let condition = problem.condition;
    sentence.push(mark(condition, problem.state()));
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
    // The node's own row offers what helps there.
    sentence
        .extend(remedy(visit, condition, failure).filter(|_| matches!(problem.kind, ProblemKind::Check(_))));
    FeedItem {
        status: condition.status(),
        sentence: sentence.into(),
        when: failure.since.map_or_else(|| quiet("start unknown"), |wall| lasting(visit, wall)).into(),
        diff: Vec::new(),
    }
}
