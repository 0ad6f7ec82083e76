//! Overview: the state of the cluster, what is failing, and the latest changes. The web page and the native
//! API show the same, and the metric `spine_findings` counts it. `spine doctor` shows the findings of [`unfinished()`],
//! and judges backups and certificates by the rules in `upkeep`.

mod clients;
mod links;
mod room;
mod servers;
mod unfinished;
mod upkeep;

use std::time::Duration;

use spine_core::{
    CaRoots, CountSeries, CountsUntil, Failure, Failures, InstanceCounts, MassFailure, ServiceList, Status,
    access::{Access, Need, Resource},
    link::AllLinks,
};
use tokio::time::timeout;

pub use self::{
    clients::{busiest_clients, clients},
    unfinished::unfinished,
    upkeep::{Backups, Certificate, MESH_ROOT_WARN, Upkeep},
};
use crate::{
    AdminCommand, AdminOutcome, Consistency, Context, Error, NodeStatus, Registry, View,
    history::{self, History},
    limits::OUTAGE_INSTANCES_MAX,
    reach::outages::{self, Outages},
    registry::ServersReport,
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
    /// Summaries of the services.
    pub summaries: ServiceList,
    /// Services that are down because of their config entries, their sidecars or maintenance.
    pub outages: Outages,
    /// Failing services and nodes, the most severe first.
    pub failures: Vec<Failure>,
    /// Number of further ones.
    pub more_failures: usize,
    /// True if the sender may not read all services and nodes, so that failures may be hidden.
    pub is_restricted: bool,
    /// Latest changes.
    pub history: History,
}

/// Statement on one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Subject, such as `backups`.
    pub subject: &'static str,
    /// Assessment. `None` if it is unknown.
    pub status: Option<Status>,
    /// Text in lower case, without a full stop.
    pub text: String,
    /// Advice, in the same form. Empty if the text needs none.
    pub remedy: String,
}

impl Finding {
    fn new(subject: &'static str, status: impl Into<Option<Status>>, text: impl Into<String>) -> Self {
        Self { subject, status: status.into(), text: text.into(), remedy: String::new() }
    }

    fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// Text with its advice.
    pub fn sentence(&self) -> String {
        if self.remedy.is_empty() { self.text.clone() } else { format!("{}; {}", self.text, self.remedy) }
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
    let failures = view.ask(&Failures)?.value;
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
    } else {
        upkeep::SUBJECTS.map(|subject| Finding::new(subject, None, NEEDS_RIGHT)).into()
    };
    upkeep.splice(..0, room::full_state(view, registry));
    upkeep.extend(room::teams(view, registry));
    upkeep.extend(unfinished(view));
    let outages = outages::all(view, &status.datacenter, &failures.summaries, OUTAGE_INSTANCES_MAX);
    if outages.unexamined > 0 {
        let text = format!("unknown whether callers reach {} services", outages.unexamined);
        upkeep.push(Finding::new("callers", None, text));
    }
    Ok(Overview {
        outages,
        cluster,
        restart,
        upkeep,
        instances,
        chart,
        summaries: failures.summaries,
        failures: failures.failures,
        more_failures: failures.more,
        is_restricted: !sees_all,
        history: history::latest(view, changes)?,
    })
}

/// Findings on the cluster, and on the restart of a server.
pub fn cluster(view: &View, status: &NodeStatus, servers: Option<&ServersReport>) -> [Finding; 2] {
    match servers {
        Some(report) if !report.servers.is_empty() => servers::judge(&report.servers),
        _ if status.leader.is_none() => servers::without_leader(),
        _ if is_operator(view) => servers::silent_leader(),
        _ => servers::unknown(NEEDS_RIGHT),
    }
}

fn is_operator(view: &View) -> bool {
    view.would_allow(&Need::unnamed(Access::Read, Resource::Operator))
}
