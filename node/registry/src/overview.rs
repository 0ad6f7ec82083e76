//! Overview: the state of the cluster, what is failing, and the latest changes. The web page and the native
//! API show the same, and the metric `spine_findings` counts it. `spine doctor` shows the findings of [`unfinished()`],
//! and judges backups and certificates by the rules in `upkeep`.

mod clients;
mod links;
mod room;
mod servers;
mod service;
mod unfinished;
mod upkeep;

use std::{collections::BTreeSet, time::Duration};

use spine_core::{
    CaRoots, CountSeries, CountsUntil, InstanceCounts, MassFailure, ServiceName,
    access::{Access, Need, Resource},
    link::AllLinks,
    mesh::SIDECAR_SUFFIX,
};
use tokio::time::timeout;

pub use self::{
    clients::{busiest_clients, clients},
    room::teams,
    service::{ServiceOverview, of_service},
    unfinished::unfinished,
    upkeep::{Backups, Certificate, MESH_ROOT_WARN, Upkeep},
};
use crate::{
    AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry, View,
    history::{self, Described, History, Part},
    registry::ServersReport,
    status::{Condition, Finding, Problem, ProblemKind, Statuses, Tally},
};

/// Longest wait for the leader's report. The overview is needed most when the leader doesn't answer.
const REPORT_TIME: Duration = Duration::from_millis(700);
const NEEDS_RIGHT: &str = "unknown without the right to read operator";

/// Overview, as far as the sender may read it.
#[derive(Clone, Debug)]
pub struct Overview {
    /// Number of servers, and of those that may fail.
    pub cluster: Finding,
    /// Servers that can be restarted now.
    pub restart: Finding,
    /// Mass failure, certificates, backups, links, a full state, teams, and what was left unfinished.
    pub upkeep: Vec<Finding>,
    /// Present numbers of instances and sidecars. `None` unless the sender may read all services and nodes.
    pub instances: Option<InstanceCounts>,
    /// The same over the last hours.
    pub chart: Option<CountSeries>,
    /// Statuses of all services and nodes.
    pub statuses: Statuses,
    /// Problems that it lists, the worst first.
    pub problems: Vec<Problem>,
    /// Conditions of the services that it is about.
    pub services: Tally,
    /// True if it is only about the services of the sender's teams, their calls, and the services that they call.
    pub is_of_team: bool,
    /// True if the sender may not read all services and nodes, so that failures may be hidden.
    pub is_restricted: bool,
    /// Latest changes.
    pub history: History,
}

impl Overview {
    /// Condition of all its services together. A failing node that takes no service down is a warning.
    pub fn condition(&self) -> Condition {
        let of_problems = self.problems.first().map(|worst| worst.condition.min(Condition::Warning));
        self.services.present().next().max(of_problems).unwrap_or(Condition::Passing)
    }
}

/// Asks the leader about the servers. `None` if it doesn't answer in time, or the sender lacks the right.
pub async fn ask_leader(registry: &dyn Registry, view: &View) -> Option<ServersReport> {
    if !is_operator(view) {
        return None;
    }
    let cx = Context { consistency: Consistency::Linearizable, ..view.context().with_default_deadline() };
    match timeout(REPORT_TIME, registry.admin(&cx, AdminCommand::ReportServers)).await {
        Ok(Ok(AdminOutcome::Servers(report))) => Some(report),
        _ => None,
    }
}

/// Makes the overview from a view, the answer of [`ask_leader`], and what this server knows of itself. It has
/// so many of the latest `changes`.
///
/// # Errors
/// Reads need a credential, and the sender has no valid one.
pub fn of(
    view: &View,
    registry: &dyn Registry,
    servers: Option<&ServersReport>,
    upkeep: Option<&Upkeep>,
    changes: usize,
) -> Result<Overview, Error> {
    let status = &registry.status();
    let statuses = Statuses::of(view, &status.datacenter, None)?;
    let team = is_team_view(view).then(|| concerns_of_team(view, &statuses));
    let is_concerned = |name: &ServiceName| team.as_ref().is_none_or(|names| names.contains(&name.folded()));
    let sees_all = CountsUntil::needs().iter().all(|need| view.would_allow(need));
    let counts = sees_all.then(|| view.ask(&CountsUntil(view.wall()))).transpose()?;
    let (instances, chart) = counts.map(|answer| answer.value).unzip();
    let [cluster, restart] = cluster(view, status, servers);
    let mut upkeep = if is_operator(view) {
        let roots = view.ask(&CaRoots)?.value;
        let root_expiry = roots.iter().find(|root| root.active).map(|root| root.root.not_after);
        let mut findings = vec![
            upkeep::mass_failure(&view.ask(&MassFailure)?.value),
            upkeep::certificates(upkeep, root_expiry, view.wall()),
            upkeep::backups(upkeep, status),
        ];
        findings
            .extend(view.ask(&AllLinks)?.value.iter().map(|link| links::finding(link, status, view.wall())));
        findings
    } else if team.is_some() {
        Vec::new()
    } else {
        upkeep::SUBJECTS.map(|subject| Finding::new(subject, None, NEEDS_RIGHT)).into()
    };
    upkeep.splice(..0, room::full_state(view, registry));
    upkeep.extend(teams(view, registry));
    upkeep.extend(unfinished(view));
    if statuses.unexamined > 0 {
        let text = format!("unknown whether callers reach {} services", statuses.unexamined);
        upkeep.push(Finding::new("callers", None, text));
    }
    let is_listed = |problem: &&Problem| match (&problem.kind, problem.subject.service()) {
        (_, None) => team.is_none(),
        // A dead host would fill the list with all its services.
        (ProblemKind::NodeCheck(_), _) if team.is_none() => problem.condition == Condition::Critical,
        (ProblemKind::DeniedCall(called), Some(caller)) if team.is_some() => {
            is_own(view, called) || is_own(view, caller)
        }
        (_, Some(name)) => {
            is_concerned(name) && (statuses.is_worst(problem) || problem.condition == Condition::Maintenance)
        }
    };
    let is_listed_change = |change: &Described| is_teams_change(change, is_concerned);
    let history = history::latest(view, changes, team.is_some().then_some(&is_listed_change))?;
    Ok(Overview {
        problems: statuses.problems().iter().filter(is_listed).cloned().collect(),
        services: statuses.tally(is_concerned),
        is_of_team: team.is_some(),
        statuses,
        cluster,
        restart,
        upkeep,
        instances,
        chart,
        is_restricted: !sees_all,
        history,
    })
}

/// Findings on the cluster, and on the restart of a server.
pub fn cluster(view: &View, status: &NodeStatus, servers: Option<&ServersReport>) -> [Finding; 2] {
    match servers {
        // A leader's report may be from just before it lost its majority.
        _ if status.leader.is_none() => servers::without_leader(),
        Some(report) if !report.servers.is_empty() => servers::judge(&report.servers),
        _ if is_operator(view) => servers::silent_leader(),
        _ => servers::unknown(NEEDS_RIGHT),
    }
}

fn is_operator(view: &View) -> bool {
    view.would_allow(&Need::unnamed(Access::Read, Resource::Operator))
}

/// True for a member of a team who has no right to the cluster itself.
fn is_team_view(view: &View) -> bool {
    view.is_member() && !is_operator(view)
}

/// Services of the sender's teams, and those that they call, in lower case.
fn concerns_of_team(view: &View, statuses: &Statuses) -> BTreeSet<ServiceName> {
    let with_problem = statuses.problems().iter().filter_map(|problem| problem.subject.service());
    let all = statuses.list.services.iter().map(|summary| &summary.name).chain(with_problem);
    let own: BTreeSet<_> = all.filter(|name| is_own(view, name)).map(ServiceName::folded).collect();
    let called = statuses.calls.callers.iter().filter(|(_, callers)| !callers.is_disjoint(&own));
    called.map(|(name, _)| name).chain(&own).cloned().collect()
}

/// False for a change that names only services that don't concern a team. Members read no keys of other teams.
fn is_teams_change(change: &Described, is_concerned: impl Fn(&ServiceName) -> bool) -> bool {
    let services = change.sentence.0.iter().filter_map(|part| match part {
        Part::Service(name) | Part::Instance(name, _) => Some(name),
        _ => None,
    });
    let owner = |name: &ServiceName| ServiceName::parse(name.as_str().strip_suffix(SIDECAR_SUFFIX)?).ok();
    services.map(|name| is_concerned(owner(name).as_ref().unwrap_or(name))).max().unwrap_or(true)
}

fn is_own(view: &View, service: &ServiceName) -> bool {
    view.has_right(&Need::named(Access::Write, Resource::Service, service.as_str()))
}
