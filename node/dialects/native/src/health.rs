//! Health checks: status reports and lists.

use spine_core::{AllChecks, CheckView, Command, MassFailure, NodeChecks, Outcome, ServiceChecks, Ttl};
use spine_proto::v1::{self, health_server::Health, list_checks_request::Of};
use spine_registry::Error;
use tonic::{Request, Response, Status};

use super::{
    Api, consistency, decode, encode,
    filter::{CHECKS, RowFilter},
    page,
};

#[tonic::async_trait]
impl Health for Api {
    async fn update_check(
        &self,
        request: Request<v1::UpdateCheckRequest>,
    ) -> Result<Response<v1::UpdateCheckResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let update = decode::check_update(request, self.name.clone())?;
        match self.propose(&cx, Command::CheckUpdate(update)).await? {
            (index, Outcome::CheckUpdated { .. } | Outcome::Renewed(_)) => {
                Ok(Response::new(v1::UpdateCheckResponse { index: index.0 }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }

    async fn list_checks(
        &self,
        request: Request<v1::ListChecksRequest>,
    ) -> Result<Response<v1::ListChecksResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let status = decode::status(request.status)?;
        let after = request.after.map(|after| (after.node, after.id));
        let limit = page::limit(request.limit);
        let respond = move |mut views: Vec<CheckView>, filter: &RowFilter<CheckView>, header| {
            views.sort_by_key(|view| view.check.key());
            let wanted = |view: &&CheckView| {
                let check = &view.check;
                status.is_none_or(|status| check.status == status)
                    && after.as_ref().is_none_or(|(node, id)| {
                        (check.node.as_str(), check.definition.id.as_str()) > (node.as_str(), id.as_str())
                    })
                    && filter.keeps(view)
            };
            let rows = views.iter().filter(wanted).map(|view| encode::check(&view.check));
            let (checks, more) = page::cut(rows, limit);
            Response::new(v1::ListChecksResponse {
                header: Some(header),
                checks,
                more,
                filtered: filter.is_set(),
            })
        };
        let filter = &request.filter;
        Ok(match &request.of {
            None => self.answer_filtered(&cx, "", AllChecks { status }, filter, CHECKS, respond).await?,
            Some(Of::Node(node)) => {
                self.answer_filtered(&cx, "", NodeChecks(decode::node_name(node)?), filter, CHECKS, respond)
                    .await?
            }
            Some(Of::Service(service)) => {
                let query = ServiceChecks(decode::service_name(service)?);
                self.answer_filtered(&cx, "", query, filter, CHECKS, respond).await?
            }
        })
    }

    async fn get_hold(
        &self,
        request: Request<v1::GetHoldRequest>,
    ) -> Result<Response<v1::GetHoldResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let (found, header) = self.ask(&cx, &MassFailure).await?;
        Ok(Response::new(v1::GetHoldResponse {
            header: Some(header),
            suspects: found.hold.map(|hold| hold.suspects as u64),
            held_ms: found.hold.map_or(0, |hold| found.now.since(hold.since).0),
            limit_ms: found.limit.0,
        }))
    }

    async fn release_hold(
        &self,
        request: Request<v1::ReleaseHoldRequest>,
    ) -> Result<Response<v1::ReleaseHoldResponse>, Status> {
        let (cx, _) = self.open_numbered(request);
        match self.propose(&cx, Command::HoldRelease).await? {
            (index, Outcome::HoldReleased { suspects }) => {
                Ok(Response::new(v1::ReleaseHoldResponse { index: index.0, suspects }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }

    async fn set_hold_limit(
        &self,
        request: Request<v1::SetHoldLimitRequest>,
    ) -> Result<Response<v1::SetHoldLimitResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let command = Command::HoldLimitSet(Ttl(request.limit_ms));
        match self.propose(&cx, command).await? {
            (index, Outcome::HoldLimitSet(_)) => {
                Ok(Response::new(v1::SetHoldLimitResponse { index: index.0 }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }
}
