//! Overview of one service: all that may explain why its calls fail.

use std::collections::BTreeMap;

use spine_core::{Endpoint, MeshEndpoints, ServiceHealth, ServiceName, Status, ValueChange};

use crate::{
    Error, View,
    history::{self, History},
    shares,
    status::{Condition, Finding, Problem, ProblemKind, Statuses, Subject, Tally},
};

/// Names beyond which a finding only counts.
const NAMED_MAX: usize = 8;

/// Overview of one service, as far as the sender may read it.
#[derive(Clone, Debug)]
pub struct ServiceOverview {
    /// Findings on the service, and on its instances, sidecars, callers, upstreams, traffic and values if it has such.
    /// Empty if nothing is known of the service.
    pub findings: Vec<Finding>,
    /// Its problems, the denied calls to it, and the problems of the services that it calls. The worst first.
    pub problems: Vec<Problem>,
    /// Its latest changes.
    pub history: History,
}

/// Makes the overview of a service, with so many of its latest `changes`.
///
/// # Errors
/// The sender may not read the service.
pub fn of_service(
    view: &View,
    datacenter: &str,
    name: &ServiceName,
    changes: usize,
) -> Result<ServiceOverview, Error> {
    let history = history::of_service(view, name, changes)?;
    let statuses = Statuses::of(view, datacenter, Some(name))?;
    let service = Service { statuses: &statuses, name: name.folded() };
    let (instances, sidecars) =
        (view.ask(&ServiceHealth(name.clone()))?, view.ask(&MeshEndpoints(name.clone()))?);
    let shares = statuses.summary(name).and_then(|summary| shares::of(view, datacenter, summary));
    let traffic = shares.filter(|_| !instances.is_restricted).map(|it| {
        let worst = service.worst(|kind| *kind == ProblemKind::Outage);
        finding("traffic", worst, format!("{} by {}", listed(it.shares.iter()), it.source.as_str()))
    });
    let findings = [
        service.summary(instances.is_restricted),
        service.counts("instances", &instances.value),
        service.counts("sidecars", &sidecars.value),
        service.callers(),
        service.upstreams(),
        traffic,
        values(&instances.value),
    ];
    let problems =
        statuses.problems().iter().filter(|problem| service.is_concerned_by(problem)).cloned().collect();
    Ok(ServiceOverview { findings: findings.into_iter().flatten().collect(), problems, history })
}

struct Service<'a> {
    statuses: &'a Statuses,
    /// In lower case.
    name: ServiceName,
}

impl Service<'_> {
    fn is_concerned_by(&self, problem: &Problem) -> bool {
        let Some(subject) = problem.subject.service().map(ServiceName::folded) else { return false };
        subject == self.name
            || problem.kind == ProblemKind::DeniedCall(self.name.clone())
            || problem.condition.is_failure() && self.calls(&subject) && self.statuses.is_worst(problem)
    }

    fn calls(&self, other: &ServiceName) -> bool {
        self.statuses.calls.callers.get(other).is_some_and(|callers| callers.contains(&self.name))
    }

    /// Condition by its problems of some kinds.
    fn worst(&self, is_meant: impl Fn(&ProblemKind) -> bool) -> Condition {
        let mut own = self.statuses.problems_of(&Subject::Service(self.name.clone()));
        own.find(|problem| is_meant(&problem.kind)).map_or(Condition::Passing, |problem| problem.condition)
    }

    fn summary(&self, is_restricted: bool) -> Option<Finding> {
        let condition = self.statuses.service(&self.name)?;
        let text = match condition {
            Condition::Passing if is_restricted => {
                return Some(Finding::unmeasured("service", "the instances that you may read are passing"));
            }
            Condition::Passing => "no check fails; Spine doesn't see whether calls succeed",
            Condition::Maintenance => "some instances are in maintenance",
            Condition::Warning | Condition::Critical => Subject::Service(self.name.clone()).state(condition),
        };
        Some(finding("service", condition, text))
    }

    fn counts(&self, subject: &'static str, rows: &[Endpoint]) -> Option<Finding> {
        let tally = Tally::of(rows.iter().map(|row| self.statuses.maintenances.condition(row)));
        (!rows.is_empty()).then(|| finding(subject, tally.condition(), tally.to_string()))
    }

    fn callers(&self) -> Option<Finding> {
        let denied = self.statuses.denied_calls_to(&self.name);
        let denied = denied
            .filter_map(|problem| Some((problem.subject.service()?, (Condition::Warning, " (denied)"))));
        let all = self.statuses.calls.callers.get(&self.name).into_iter().flatten();
        neighbours("callers", all.map(|caller| (caller, (Condition::Passing, ""))).chain(denied).collect())
    }

    fn upstreams(&self) -> Option<Finding> {
        let all = self.statuses.calls.callers.keys().filter(|name| self.calls(name)).map(|name| {
            let remark = match self.statuses.service(name) {
                Some(Condition::Critical) => (Condition::Warning, " (down)"),
                Some(Condition::Warning) => (Condition::Warning, " (degraded)"),
                Some(Condition::Passing | Condition::Maintenance) | None => (Condition::Passing, ""),
            };
            (name, remark)
        });
        let denied =
            self.statuses.problems_of(&Subject::Service(self.name.clone())).filter_map(|it| match &it.kind {
                ProblemKind::DeniedCall(name) => Some((name, (Condition::Warning, " (denied)"))),
                _ => None,
            });
        neighbours("upstreams", all.chain(denied).collect())
    }
}

/// Finding on some services, each with its condition and a remark. Those with a problem come first.
fn neighbours(subject: &'static str, all: BTreeMap<&ServiceName, (Condition, &str)>) -> Option<Finding> {
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, (condition, _))| !condition.is_failure());
    let (_, (worst, _)) = all.first()?;
    Some(finding(subject, *worst, listed(all.iter().map(|(name, (_, remark))| format!("{name}{remark}")))))
}

/// Finding on the values that `spine run` has applied or refused.
fn values(instances: &[Endpoint]) -> Option<Finding> {
    let (mut counts, mut status) = (BTreeMap::<_, usize>::new(), Status::Passing);
    for meta in instances.iter().map(|row| &row.instance.service.meta) {
        let change = meta.get(ValueChange::META).and_then(|text| ValueChange::parse(text));
        if change.is_some_and(|change| change.stage.shows_refusal()) {
            status = Status::Warning;
        }
        let applied = meta.get(ValueChange::APPLIED_META).map(|index| format!("applied {index}"));
        for words in applied.into_iter().chain(change.map(|change| change.to_string())) {
            *counts.entry(words).or_default() += 1;
        }
    }
    let text = listed(counts.iter().map(|(words, count)| format!("{words} on {count}")));
    (!counts.is_empty()).then(|| Finding::new("values", status, text))
}

/// A maintenance is no fault.
fn finding(subject: &'static str, condition: Condition, text: impl Into<String>) -> Finding {
    Finding::new(subject, condition.status().unwrap_or(Status::Passing), text)
}

fn listed(all: impl ExactSizeIterator<Item = impl ToString>) -> String {
    let more = all.len().saturating_sub(NAMED_MAX);
    let named: Vec<_> = all.take(NAMED_MAX).map(|it| it.to_string()).collect();
    if more == 0 { named.join(", ") } else { format!("{} and {more} more", named.join(", ")) }
}
