//! Page of one service: its state and traffic, what has changed, its instances, and its neighbours.

use std::cmp::Reverse;

use spine_core::{Endpoint, MeshEndpoints, ServiceHealth, ServiceName, ServiceSummary};
use spine_registry::{
    history::{self, Described, History},
    shares::{ShareSource, Shares},
    status::{InstanceWithSidecar, Problem, ProblemKind, Subject},
};

use super::{
    PageResult, changes,
    instances::{self, check_line, drain_buttons},
    parts::{below, counted, excerpt, instance_link, missing, needs_nodes, problem_line},
    services::{known_shares, share_bar},
    targets::{self, TargetHealth},
    topology,
};
use crate::{
    chart::Lanes,
    condition::{Condition, Tally, bar, mark},
    limits,
    page::{Block, Figure, Line, Page, Piece, Verdict, button, link, output, quiet, text},
    path::PagePath,
    repair::{self, Repair},
    visit::Visit,
};

/// Changes that the timeline lists until the reader asks for more. Its drawing has all that were read.
const CHANGES_SHOWN: usize = 6;
/// Shares that are named in large type.
const SHARES_SHOWN: usize = 4;
/// Denied callers that the verdict names. The table of the callers has all.
const DENIALS_SHOWN: usize = 3;

pub(super) fn one(visit: &Visit, name: &ServiceName) -> PageResult {
    let mut page = below("Services", &PagePath::Services, name);
    let answer = visit.view.ask(&ServiceHealth(name.clone()))?;
    let (is_partial, endpoints) = (answer.is_restricted, answer.value);
    let history = history::of_service(&visit.view, name, limits::UI_ROWS_MAX);
    let statuses = visit.statuses()?;
    // The verdict names failing checks with their instances.
    let mut problems: Vec<_> = statuses.problems_of(&Subject::Service(name.clone())).collect();
    problems.retain(|problem| !problem.remedy.is_empty());
    let causes = problems.iter().flat_map(|problem| [text(name)].into_iter().chain(problem_line(problem)));
    let Some(summary) = ServiceSummary::of(&endpoints) else {
        if !problems.is_empty() {
            page.paragraph(causes);
        }
        page.blocks.extend(needs_nodes(visit).map(|note| Block::Paragraph(note.into())));
        // The history tells who removed the last instance.
        if let Some(history) = history.ok().filter(|history| !history.changes.is_empty()) {
            add_timeline(&mut page, visit, name, &history);
        }
        return Ok(missing(page, "service"));
    };
    let proxies = visit.view.ask(&MeshEndpoints(name.clone()))?;
    let instances = InstanceWithSidecar::all(&endpoints, &proxies.value);
    let tally = Tally::of(instances.iter().map(|instance| instance.condition(visit.maintenances())));
    page.actions = vec![button("Topology", PagePath::Topology(name.clone()))];
    let verdict = verdict(visit, tally, &instances);
    let doubt = doubt(visit, name, &proxies.value, is_partial)
        .filter(|doubt| verdict.status == Some(Condition::Passing) || verdict.status < doubt.status);
    let mut verdict = doubt.unwrap_or(verdict);
    let shares = known_shares(visit, &summary, is_partial);
    if shares.as_ref().is_some_and(|shares| shares.source == ShareSource::Split) {
        page.actions.extend(Repair::Split(name.clone()).offer(visit, "Change the split…"));
    }
    let condition = statuses.service(name);
    if let Some(problem) =
        problems.first().filter(|worst| worst.check().is_none() && explains(worst, &verdict))
    {
        if verdict.status == Some(Condition::Passing) {
            verdict.detail = Line::default();
        }
        headline(problem).clone_into(&mut verdict.headline);
    }
    verdict.status = condition.filter(|it| *it != Condition::Passing || !is_partial);
    // These count against the callers, but somebody whose calls fail looks here first.
    let denied = statuses.denied_calls_to(name).take(DENIALS_SHOWN);
    let denied = denied.flat_map(|it| it.subject.service().map(text).into_iter().chain(problem_line(it)));
    verdict.detail.0.splice(..0, causes.chain(denied));
    verdict.detail.0.extend(shares.as_ref().map_or_default(|shares| unserved(visit, name, shares)));
    verdict.detail.0.extend(
        is_partial.then(|| text("Other instances are hidden, because you may not read their nodes.")),
    );
    page.blocks.push(Block::Verdict(verdict));

    let sidecars = Tally::of(
        instances.iter().filter_map(|instance| instance.sidecar).map(|sidecar| visit.condition(sidecar)),
    );
    let mut figures = vec![Figure::new("Instances", text(tally.total()), bar(visit.tally(&summary)))];
    figures.extend(
        (sidecars.total() > 0).then(|| Figure::new("Sidecars", text(sidecars.total()), bar(sidecars))),
    );
    figures.extend(shares.as_ref().map(traffic));
    page.blocks.push(Block::Figures(figures));

    // The answer to a filter, or the next page, belongs on the first screen.
    if ["q", "state", "instances"].into_iter().all(|field| visit.field(field).is_empty()) {
        add_timeline(&mut page, visit, name, &history?);
        instances::add_rows(&mut page, visit, instances);
    } else {
        instances::add_rows(&mut page, visit, instances);
        add_timeline(&mut page, visit, name, &history?);
    }
    topology::neighbours(&mut page, visit, name, &proxies);
    Ok(page)
}

/// True if a problem tells more of a service than the checks of its instances do.
fn explains(problem: &Problem, of_checks: &Verdict) -> bool {
    problem.condition == Condition::Critical || !of_checks.status.is_some_and(Condition::is_failure)
}

fn headline(problem: &Problem) -> &'static str {
    match (&problem.kind, problem.condition) {
        (ProblemKind::DeniedCall(_), _) => "Calls that it makes are denied",
        (_, Condition::Critical) => "Callers reach no instance",
        _ => "A share of the traffic has no healthy instance",
    }
}

/// Words on the checks of the instances, with the worst check of the worst one.
fn verdict(visit: &Visit, tally: Tally, instances: &[InstanceWithSidecar<'_>]) -> Verdict {
    let worst = instances.iter().min_by_key(|instance| Reverse(instance.condition(visit.maintenances())));
    let Some(worst) = worst.filter(|worst| worst.condition(visit.maintenances()) != Condition::Passing)
    else {
        let held = instances.iter().filter(|instance| instance.endpoint.held).count();
        let (status, headline, detail) = if held > 0 {
            (
                Condition::Warning,
                "Failures are held",
                format!("Critical, but served as passing: {}.", counted(held, "instance")),
            )
        } else if instances.iter().all(|instance| instance.checks().is_empty()) {
            (
                Condition::Passing,
                "Passing",
                "No instance has a health check, so a failure would go unnoticed.".to_owned(),
            )
        } else {
            (Condition::Passing, "Passing", "All health checks pass.".to_owned())
        };
        return Verdict { status: Some(status), headline: headline.to_owned(), detail: text(detail).into() };
    };
    let condition = worst.condition(visit.maintenances());
    let is_of_sidecars = condition.is_failure()
        && instances.iter().all(|instance| visit.condition(instance.endpoint) != condition);
    let (have, be) = if tally.count(condition) == 1 { ("has", "is") } else { ("have", "are") };
    let predicate = match condition {
        Condition::Warning if is_of_sidecars => format!("{have} a sidecar with a warning"),
        Condition::Critical if is_of_sidecars => format!("{have} a critical sidecar"),
        Condition::Warning => format!("{have} a warning"),
        _ => format!("{be} {}", condition.after_number()),
    };
    let culprit =
        worst.sidecar.filter(|_| visit.condition(worst.endpoint) != condition).unwrap_or(worst.endpoint);
    let check = worst.checks().first().map_or_default(|check| check_line(visit, check));
    let remedy = drain_buttons(visit, if condition.is_failure() { worst.endpoint } else { culprit });
    let all = counted(tally.total(), "instance");
    Verdict {
        status: Some(tally.condition()),
        headline: format!("{} of {all} {predicate}", tally.count(condition)),
        detail: [instance_link(culprit)].into_iter().chain(check.0).chain(remedy).collect(),
    }
}

/// Reason for which a service isn't called passing, although the instances that are shown pass.
fn doubt(visit: &Visit, name: &ServiceName, proxies: &[Endpoint], is_partial: bool) -> Option<Verdict> {
    // A proxy need not name an instance.
    let failing = proxies.iter().filter(|proxy| visit.condition(proxy).is_failure()).count();
    if failing > 0 {
        return Some(Verdict {
            status: Some(Condition::Warning),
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

/// Shares without a healthy instance, each with the reason, and the button that takes their traffic away.
fn unserved(visit: &Visit, name: &ServiceName, shares: &Shares) -> Vec<Piece> {
    let mut pieces = Vec::new();
    for (share, health) in targets::of_shares(visit, shares, &|_| true) {
        if let TargetHealth::Unserved(reason) = health {
            pieces
                .extend([mark(Condition::Critical, format!("{share}: no healthy instance")), output(reason)]);
        }
    }
    if !pieces.is_empty()
        && let Some(shares) = repair::served_shares(visit, name)
    {
        pieces.extend(Repair::Split(name.clone()).offer_with(
            visit,
            "Shift this traffic…",
            &[("shares", &shares)],
        ));
    }
    pieces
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

fn add_timeline(page: &mut Page, visit: &Visit, name: &ServiceName, history: &History) {
    page.heading("Timeline");
    let mark = |change: &Described| {
        let status = changes::new_status(change);
        change.time.map(|wall| (wall, status, format!("{wall}: {}", excerpt(&change.sentence.to_string()))))
    };
    let marks = history.changes.iter().filter_map(mark).collect();
    let lanes = Lanes::new(marks, history.complete_since, visit.view.wall());
    page.blocks.extend(lanes.map(Block::Lanes));
    let limit = if visit.field("timeline") == "all" { limits::UI_ROWS_MAX } else { CHANGES_SHOWN };
    // The beginning of the long list may have nothing but keys. A short one leaves room for the rest.
    let short =
        (history.changes.len() > limit).then(|| history::of_service(&visit.view, name, limit).ok()).flatten();
    changes::add(page, visit, short.as_ref().unwrap_or(history), limit);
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
