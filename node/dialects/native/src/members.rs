//! The servers of the cluster.

use spine_core::Members as AllMembers;
use spine_proto::v1::{self, members_server::Members};
use spine_registry::registry::{AdminCommand, AdminOutcome};
use tonic::{Request, Response, Status};

use super::{Api, consistency, encode};

#[tonic::async_trait]
impl Members for Api {
    async fn list_members(
        &self,
        request: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let (members, header) = self.ask(&cx, &AllMembers).await?;
        let leader = self.registry.status().leader;
        let votes = self.registry.votes();
        let voters = votes.values().filter(|votes| **votes).count();
        let members = members
            .iter()
            .map(|view| v1::Member {
                votes: votes.get(&view.member.id).copied(),
                addresses: view
                    .addresses
                    .iter()
                    .map(|(name, address)| (name.to_string(), address.to_string()))
                    .collect(),
                ..encode::member(&view.member, view.liveness.status, leader.as_ref())
            })
            .collect();
        Ok(Response::new(v1::ListMembersResponse {
            header: Some(header),
            members,
            rules: self.registry.status().rules,
            voters: (!votes.is_empty()).then(|| u32::try_from(voters).unwrap_or(u32::MAX)),
        }))
    }

    async fn server_status(
        &self,
        _request: Request<v1::ServerStatusRequest>,
    ) -> Result<Response<v1::ServerStatusResponse>, Status> {
        Ok(Response::new(encode::server_status(&self.registry.status(), &self.settings.version)))
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberResponse>, Status> {
        let (cx, request) = self.open(request);
        let command = AdminCommand::RemoveMember { name: request.name.into(), forced: request.force };
        match self.registry.admin(&cx, command).await? {
            AdminOutcome::Removed { id } => Ok(Response::new(v1::RemoveMemberResponse { id })),
            other => unreachable!("a removal has no outcome {other:?}"),
        }
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        let (cx, request) = self.open(request);
        let name = Some(request.name).filter(|name| !name.is_empty());
        let command = AdminCommand::Transfer { name: name.map(Into::into) };
        match self.registry.admin(&cx, command).await? {
            AdminOutcome::Transferred { name } => {
                Ok(Response::new(v1::TransferLeadershipResponse { name: name.to_string() }))
            }
            other => unreachable!("a transfer has no outcome {other:?}"),
        }
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveResponse>, Status> {
        let (cx, _) = self.open(request);
        let name = self.registry.status().name.to_string();
        self.registry.admin(&cx, AdminCommand::Leave).await?;
        Ok(Response::new(v1::LeaveResponse { name }))
    }
}
