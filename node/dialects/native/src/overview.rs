//! Overview of the cluster, and the history of a service. Both are read from this server's newest state,
//! because they are needed most while there is no leader.

use spine_core::{Failure, Severity, limits::FAILURES_LISTED_MAX};
use spine_proto::v1;
use spine_registry::{
    Error, Read,
    history::{self, Described, History},
    overview::{self, Finding},
    reach::outages::Outage,
    workers::Effort,
};
use tonic::{Request, Response, Status};

use super::{Api, encode};

/// Number of changes for a request without a limit.
const CHANGES_DEFAULT: usize = 50;

/// Number of the latest changes in the overview.
const CHANGES_SHOWN: usize = 15;

#[tonic::async_trait]
impl v1::overview_server::Overview for Api {
    async fn get_overview(
        &self,
        request: Request<v1::GetOverviewRequest>,
    ) -> Result<Response<v1::GetOverviewResponse>, Status> {
        let (cx, _) = self.open(request);
        let view = self.registry.newest_view(&cx);
        if !view.access_settings().has_public_discovery() {
            view.require_credential()?;
        }
        let servers = overview::ask_leader(&*self.registry, &view).await;
        let (registry, wall) = (self.registry.clone(), view.wall());
        let upkeep = self.settings.host.as_ref().and_then(|host| host.upkeep());
        let stale = registry.status().leader.is_none();
        let (client, clients) = (view.client(), overview::clients(&view, &*self.registry));
        let read = move || overview::of(&view, &*registry, servers.as_ref(), upkeep.as_ref(), CHANGES_SHOWN);
        // It mustn't wait behind clients' costly work, least of all while many checks fail.
        let found = self.workers().make(&client, Effort::Brief, read).await?;
        // A service that is down must not also be called degraded.
        let is_shown = |it: &&Failure| {
            let has_outage =
                it.service.as_ref().is_some_and(|it| found.outages.found.contains_key(&it.folded()));
            !has_outage || it.severity == Severity::Maintenance
        };
        let outages = found.outages.found.values().map(outage);
        let mut failures: Vec<_> =
            outages.chain(found.failures.iter().filter(is_shown).map(failure)).collect();
        let unlisted = failures.len().saturating_sub(FAILURES_LISTED_MAX);
        failures.truncate(FAILURES_LISTED_MAX);
        Ok(Response::new(v1::GetOverviewResponse {
            server: self.name.to_string(),
            wall_ms: wall.0,
            findings: [found.cluster, found.restart]
                .into_iter()
                .chain(found.upkeep)
                .chain([clients])
                .map(finding)
                .collect(),
            instances: found.instances.map(|counts| v1::InstanceCounts {
                passing: counts.passing as u64,
                warning: counts.warning as u64,
                critical: counts.critical as u64,
            }),
            failures,
            more_failures: (found.more_failures + unlisted) as u64,
            history: Some(changes(found.history)),
            stale,
        }))
    }

    async fn get_service_history(
        &self,
        request: Request<v1::GetServiceHistoryRequest>,
    ) -> Result<Response<v1::GetServiceHistoryResponse>, Status> {
        let (cx, request) = self.open(request);
        let service = spine_core::ServiceName::parse(&request.service).map_err(Error::from)?;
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

pub(crate) fn finding(Finding { subject, status, text, remedy }: Finding) -> v1::OverviewFinding {
    let status = status.map_or(v1::Status::Unspecified, encode::status).into();
    v1::OverviewFinding { subject: subject.into(), status, text, remedy }
}

fn failure(failure: &Failure) -> v1::FailingSubject {
    v1::FailingSubject {
        service: failure.service.as_ref().map_or_default(ToString::to_string),
        node: failure.node.to_string(),
        instance: failure.instance.as_ref().map_or_default(ToString::to_string),
        check: failure.check.to_string(),
        status: encode::status(failure.status).into(),
        since_ms: failure.since.map(|since| since.0),
        output: failure.output.to_string(),
        instances: failure.instances as u64,
        state: failure.state().into(),
        unhealthy: failure.unhealthy as u64,
        registered: failure.registered as u64,
        remedy: String::new(),
    }
}

fn outage(outage: &Outage) -> v1::FailingSubject {
    v1::FailingSubject {
        service: outage.service.to_string(),
        status: v1::Status::Critical.into(),
        state: "down".into(),
        output: outage.cause.clone(),
        registered: outage.registered as u64,
        remedy: outage.remedy.clone(),
        ..v1::FailingSubject::default()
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
