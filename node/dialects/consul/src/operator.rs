//! `/v1/operator/`: Raft configuration and autopilot.
//!
//! The leader knows the logs and the health of all servers, so every server asks it. Servers have the ids of
//! their nodes in the catalog, as in `/v1/agent/members`.

mod autopilot;
mod health;
mod raft;

use spine_registry::registry::{AdminCommand, AdminOutcome, Consistency, ServersReport};

use super::{
    call::Call,
    error::Failure,
    routes::{Route, route_table},
};

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/operator/raft/configuration" GET raft::configuration as READ;
    "/v1/operator/raft/transfer-leader" POST raft::transfer_leader as WRITE;
    "/v1/operator/raft/peer" DELETE raft::remove_peer as WRITE;
    "/v1/operator/autopilot/configuration" GET autopilot::read as READ, PUT autopilot::write as WRITE;
    "/v1/operator/autopilot/health" GET health::health as READ;
    "/v1/operator/autopilot/state" GET health::state as READ;
};

impl Call {
    /// Executes an administrative command.
    pub(crate) async fn admin(
        &self,
        consistency: Consistency,
        command: AdminCommand,
    ) -> Result<AdminOutcome, Failure> {
        Ok(self.registry().admin(&self.context(consistency), command).await?)
    }

    /// Servers of the cluster.
    pub(crate) async fn servers(&self, consistency: Consistency) -> Result<ServersReport, Failure> {
        match self.admin(consistency, AdminCommand::ReportServers).await? {
            AdminOutcome::Servers(report) => Ok(report),
            other => unreachable!("a report has no outcome {other:?}"),
        }
    }
}
