//! Services on the port for peers.

use spine_proto::internal::v1::{
    condition_server::ConditionServer, digests_server::DigestsServer, hello_server::HelloServer,
};
use tonic::service::Routes;

use super::{LateService, relay::RelayService};
use crate::{
    condition, digests, forward::service::ForwardService, members::service::MembershipService,
    probe::peers::ProbeService, raft::RaftService, startup::hello::HelloService,
};

/// Services for peers. Each begins when it can answer.
#[derive(Clone, Debug, Default)]
pub struct Services {
    /// Introductions. They begin before all other services.
    pub hello: LateService<HelloServer<HelloService>>,
    /// Raft.
    pub raft: LateService<RaftService>,
    /// Registry, for requests that followers forward.
    pub forward: LateService<ForwardService>,
    /// Requests to join the cluster, or to remove a member.
    pub membership: LateService<MembershipService>,
    /// Digests of the state.
    pub digests: LateService<DigestsServer<digests::peers::DigestService>>,
    /// Condition of this server.
    pub condition: LateService<ConditionServer<condition::peers::ConditionService>>,
    /// Probes that are run for other servers.
    pub probes: LateService<ProbeService>,
    /// Questions of clients that other servers pass on.
    pub relay: LateService<RelayService>,
}

impl Services {
    /// Routes of all services, for the port.
    pub fn routes(&self) -> Routes {
        Routes::new(self.hello.clone())
            .add_service(self.raft.clone())
            .add_service(self.forward.clone())
            .add_service(self.membership.clone())
            .add_service(self.digests.clone())
            .add_service(self.condition.clone())
            .add_service(self.probes.clone())
            .add_service(self.relay.clone())
    }
}
