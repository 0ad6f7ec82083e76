//! Service that answers other servers' requests about members.

use std::{future::Future, sync::Arc};

use spine_proto::internal::v1::{
    self as proto,
    members_server::{Members as MembersApi, MembersServer},
};
use spine_registry::Error;
use tokio::{runtime::Handle, task::JoinSet};
use tonic::{Request, Response, Status};

use super::{changes::Members, decide::RemovalRequest, link, report::report_message};
use crate::{
    limits::MEMBERSHIP_BYTES_MAX,
    raft::{Gate, admit},
    startup::identity::Identity,
};

/// Service for members on a node's port.
pub type MembershipService = MembersServer<MembershipHandler>;

/// Implementation of the service. Clones share everything.
#[derive(Clone, Debug)]
pub struct MembershipHandler {
    members: Arc<Members>,
    identity: Identity,
    gate: Arc<dyn Gate>,
    /// Runtime of the node. The port uses Raft's runtime, which must not wait.
    runtime: Handle,
}

/// Creates the service of the node `identity` for its port. To be called on the runtime where it works.
pub fn service(members: Arc<Members>, identity: Identity, gate: Arc<dyn Gate>) -> MembershipService {
    let service = MembershipHandler { members, identity, gate, runtime: Handle::current() };
    MembersServer::new(service).max_decoding_message_size(MEMBERSHIP_BYTES_MAX)
}

#[tonic::async_trait]
impl MembersApi for MembershipHandler {
    async fn join(
        &self,
        request: Request<proto::JoinRequest>,
    ) -> Result<Response<proto::JoinResponse>, Status> {
        let members = self.members.clone();
        self.run_on_node_runtime(async move {
            let joined = members.join(request.into_inner()).await?;
            Ok(link::joined_message(joined))
        })
        .await
    }

    async fn remove(
        &self,
        request: Request<proto::RemoveRequest>,
    ) -> Result<Response<proto::RemoveResponse>, Status> {
        let request = request.into_inner();
        admit(self.identity, &*self.gate, request.header.as_ref())?;
        let wish = RemovalRequest {
            name: request.name,
            nodes: request.node_ids.into_iter().collect(),
            forced: request.force,
        };
        let members = self.members.clone();
        self.run_on_node_runtime(async move {
            let removed = members.remove_here(&wish).await;
            removed.map(link::removed_message).map_err(Status::unavailable)
        })
        .await
    }

    async fn transfer(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Result<Response<proto::TransferResponse>, Status> {
        let request = request.into_inner();
        admit(self.identity, &*self.gate, request.header.as_ref())?;
        let members = self.members.clone();
        self.run_on_node_runtime(async move {
            let name = Some(&*request.name).filter(|name| !name.is_empty());
            let transferred = members.transfer_here(name).await;
            transferred.map(link::transferred_message).map_err(|error| match error {
                // The caller adds that the outcome is unknown.
                Error::Unknown(why) => Status::unavailable(&*why),
                other => Status::unavailable(other.to_string()),
            })
        })
        .await
    }

    async fn report(
        &self,
        request: Request<proto::ReportRequest>,
    ) -> Result<Response<proto::ReportResponse>, Status> {
        admit(self.identity, &*self.gate, request.into_inner().header.as_ref())?;
        let report = self.members.report_here();
        let report = report.ok_or_else(|| Status::unavailable("this server does not lead"))?;
        Ok(Response::new(report_message(report)))
    }
}

impl MembershipHandler {
    /// Runs `work` on the node's own runtime. Aborts it when the caller is gone.
    async fn run_on_node_runtime<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<Response<T>, Status> {
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.runtime);
        match task.join_next().await {
            Some(Ok(done)) => done.map(Response::new),
            Some(Err(_)) | None => Err(Status::unavailable("the server ended")),
        }
    }
}
