//! Calls with a grant that is restricted to one API.
//!
//! The agent sends the host's changes through Consul's API, so no server would see that the call was a native
//! one. Such a grant therefore makes no change of the host. A server gets its call, unless that would miss the
//! host's row or publish the server's address.

use spine_core::{Dialect, InstanceId, NodeName, access::Reason};
use spine_proto::v1;
use spine_registry::grpc_status::of_refusal;
use spine_server::config::HostPort;
use tonic::Status;

use super::{Call, Row, registration::is_same_address};

/// APIs that the credential of a native call allows.
#[derive(Clone, Copy)]
pub(super) enum Grant {
    BothApis,
    NativeOnly {
        /// True if the server that gets the host's calls has the host's address.
        is_beside_server: bool,
    },
}

impl Call {
    /// True if a call with this node may be one for the host. A server refuses a grant that excludes the native
    /// API, and finds the host's rows for a call that names the node.
    pub(super) fn may_mean_host(&self, node: &str) -> bool {
        self.is_own_node(node)
            && !self.excludes(Dialect::Native)
            && (node.is_empty() || !self.excludes(Dialect::Consul))
    }

    pub(super) fn excludes(&self, api: Dialect) -> bool {
        self.token.as_ref().is_some_and(|token| token.excludes(api))
    }

    /// Fails if the agent can't make a change of the host with the client's credential.
    pub(super) fn require_both_apis(&self) -> Result<(), Status> {
        if self.excludes(Dialect::Consul) { Err(refusal(&self.host.name)) } else { Ok(()) }
    }

    /// Fails if a server would take a registration for the host's node that the agent then undoes.
    pub(super) fn refuse_futile_registration(&self, request: &v1::RegisterRequest) -> Result<(), Status> {
        let Some(service) = request.service.as_ref().filter(|_| !request.node.is_empty()) else {
            return Ok(());
        };
        let id = InstanceId::parse(if service.id.is_empty() { &service.name } else { &service.id });
        let is_offered = id.is_ok_and(|id| self.host.store.get().offers.owns(&Row::Service(id)));
        if is_offered && self.is_own_node(&request.node) { self.require_both_apis() } else { Ok(()) }
    }

    pub(super) fn grant(&self) -> Grant {
        if self.excludes(Dialect::Consul) {
            Grant::NativeOnly { is_beside_server: self.shares_address_with_server() }
        } else {
            Grant::BothApis
        }
    }

    fn shares_address_with_server(&self) -> bool {
        let Some(recipient) = self.host.servers.grpc_recipient() else { return false };
        let members = self.host.servers.members.borrow();
        let member = members.iter().find(|member| *member.name == *recipient.as_str());
        let at = member.and_then(|member| member.grpc.parse::<HostPort>().ok());
        at.is_some_and(|at| is_same_address(&at.host, &self.host.node().address))
    }
}

/// Refusal of a change of the host with a grant for the native API alone.
pub(super) fn refusal(host: &NodeName) -> Status {
    let text = format!(
        "permission denied: the grant allows only the gRPC API, and the agent of {:?} sends its host's changes \
         through Consul's; use a grant that allows both APIs",
        host.as_str()
    );
    of_refusal(Reason::WrongDialect, text)
}
