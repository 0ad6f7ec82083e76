//! Overview of the cluster, and the history of a service. Both are read from this server's newest state,
//! because they are needed most while there is no leader.

use spine_core::ServiceName;
use spine_proto::v1;
use spine_registry::{
    Error, Read,
    history::{self, Described, History},
    overview,
    status::{Finding, Problem, ProblemKind, Subject},
    workers::Effort,
};
use tonic::{Request, Response, Status};

use super::{Api, encode, limits::FAILURES_LISTED_MAX};

/// Number of changes for a request without a limit.
const CHANGES_DEFAULT: usize = 50;

/// Number of the latest changes in the overview.
const CHANGES_SHOWN: usize = 15;
/// The same for one service, whose overview fits on one screen.
const SERVICE_CHANGES_SHOWN: usize = 6;

#[tonic::async_trait]
impl v1::overview_server::Overview for Api {
    async fn get_overview(
        &self,
        request: Request<v1::GetOverviewRequest>,
    ) -> Result<Response<v1::GetOverviewResponse>, Status> {
        let (cx, request) = self.open(request);
        let view = self.registry.newest_view(&cx);
        if !view.access_settings().has_public_discovery() {
            view.require_credential()?;
        }
        let status = self.registry.status();
        let (client, wall) = (view.client(), view.wall());
        // It mustn't wait behind clients' costly work, least of all while many checks fail.
        let (mut response, problems) = if request.service.is_empty() {
            let servers = overview::ask_leader(&*self.registry, &view).await;
            let upkeep = self.settings.host.as_ref().and_then(|host| host.upkeep());
            let (registry, clients) = (self.registry.clone(), overview::clients(&view, &*self.registry));
            let read =
                move || overview::of(&view, &*registry, servers.as_ref(), upkeep.as_ref(), CHANGES_SHOWN);
            whole(self.workers().make(&client, Effort::Brief, read).await?, clients)
        } else {
            let (name, datacenter) =
                (ServiceName::parse(&request.service).map_err(Error::from)?, status.datacenter);
            let read = move || overview::of_service(&view, &datacenter, &name, SERVICE_CHANGES_SHOWN);
            let found = self.workers().make(&client, Effort::Brief, read).await?;
            let (findings, history) =
                (found.findings.into_iter().map(finding).collect(), Some(changes(found.history)));
            (
                v1::GetOverviewResponse { service: request.service, findings, history, ..Default::default() },
                found.problems,
            )
        };
        response.failures = problems.iter().take(FAILURES_LISTED_MAX).map(failure).collect();
        response.more_failures = problems.len().saturating_sub(FAILURES_LISTED_MAX) as u64;
        (response.server, response.wall_ms, response.stale) =
            (self.name.to_string(), wall.0, status.leader.is_none());
        Ok(Response::new(response))
    }

    async fn get_service_history(
        &self,
        request: Request<v1::GetServiceHistoryRequest>,
    ) -> Result<Response<v1::GetServiceHistoryResponse>, Status> {
        let (cx, request) = self.open(request);
        let service = ServiceName::parse(&request.service).map_err(Error::from)?;
        let limit = if request.limit == 0 { CHANGES_DEFAULT } else { request.limit as usize };
        let view = self.registry.newest_view(&cx);
        let (wall, stale) = (view.wall(), self.registry.status().leader.is_none());
        let found = self
            .workers()
            .make(&view.client(), Effort::Brief, move || history::of_service(&view, &service, limit))
            .await?;
        Ok(Response::new(v1::GetServiceHistoryResponse {
            server: self.name.to_string(),
            wall_ms: wall.0,
            history: Some(changes(found)),
            stale,
        }))
    }
}

pub(crate) fn finding(Finding { subject, status, text, remedy, .. }: Finding) -> v1::OverviewFinding {
    let status = status.map_or(v1::Status::Unspecified, encode::status).into();
    v1::OverviewFinding { subject: subject.into(), status, text, remedy }
}

/// Parts of the response that only the overview of the whole cluster has, and its problems.
fn whole(found: overview::Overview, clients: Finding) -> (v1::GetOverviewResponse, Vec<Problem>) {
    // A team has no right to these, and no use for being told so.
    let is_told = |finding: &Finding| !found.is_of_team || finding.status.is_some();
    let cluster = [found.cluster, found.restart].into_iter().filter(is_told);
    let response = v1::GetOverviewResponse {
        findings: cluster.chain(found.upkeep).chain(Some(clients).filter(is_told)).map(finding).collect(),
        instances: found.instances.map(|counts| v1::InstanceCounts {
            passing: counts.passing as u64,
            warning: counts.warning as u64,
            critical: counts.critical as u64,
        }),
        history: Some(changes(found.history)),
        of_team: found.is_of_team,
        ..Default::default()
    };
    (response, found.problems)
}

fn failure(problem: &Problem) -> v1::FailingSubject {
    let mut encoded = v1::FailingSubject {
        status: encode::status(problem.condition.status().unwrap_or(spine_core::Status::Critical)).into(),
        state: problem.state().into(),
        output: problem.cause.clone(),
        remedy: problem.remedy.clone(),
        ..Default::default()
    };
    match &problem.subject {
        Subject::Service(name) => encoded.service = name.to_string(),
        Subject::Node(name) => encoded.node = name.to_string(),
    }
    let (ProblemKind::Check(check) | ProblemKind::NodeCheck(check)) = &problem.kind else { return encoded };
    v1::FailingSubject {
        node: check.node.to_string(),
        instance: check.instance.as_ref().map_or_default(ToString::to_string),
        check: check.check.to_string(),
        status: encode::status(check.status).into(),
        since_ms: check.since.map(|since| since.0),
        instances: check.instances as u64,
        unhealthy: check.unhealthy as u64,
        registered: check.registered as u64,
        ..encoded
    }
}

fn changes(history: History) -> v1::ChangeHistory {
    let change = |change: Described| v1::DescribedChange {
        index: change.index.0,
        time_ms: change.time.map(|time| time.0),
        kind: change.kind.as_str().into(),
        author: change.author.unwrap_or_default(),
        text: change.sentence.to_string(),
        output: change.output.to_string(),
    };
    v1::ChangeHistory {
        changes: history.changes.into_iter().map(change).collect(),
        complete_since_ms: history.complete_since.map(|since| since.0),
        restricted: history.is_restricted,
    }
}
