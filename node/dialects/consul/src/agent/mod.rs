//! `/v1/agent/`: this server as the agent of the services that are registered through it.
//!
//! A Consul agent stores its services itself and synchronizes them to the catalog. Here a registration is
//! written to the Raft log immediately, under the node named after this server, so it survives the server.
//! Calls by ID search this server's node first and then the nodes of the other servers; the core selects the
//! instance. Reads use the state of this server, leader or not, like those of a Consul agent.
//!
//! A host agent of Spine sends its clients' calls with the header [`HOST`](sender::HOST). They act on the
//! node of that host alone. `sender` decides whether the header counts, and `host` has the calls of the agent
//! itself.

pub(super) mod check;
pub(super) mod control;
mod elsewhere;
pub(super) mod health;
pub(super) mod host;
mod host_timing;
pub(super) mod listeners;
pub(super) mod maintenance;
mod monitor;
pub(super) mod rights;
pub(super) mod sender;
pub(super) mod server;
mod server_list;
pub(super) mod service;
pub(super) mod starting;
pub(super) mod token;

use spine_core::{CheckId, InstanceId};
use spine_model::catalog::DetailedCheck;

/// Returns true for the service that represents the cluster itself. The cluster registers it on each server's
/// node, so an agent neither lists nor removes it.
fn is_clusters_service(id: &InstanceId) -> bool {
    id.as_str() == "consul"
}

/// Returns true for the check that reports whether a node is alive. It belongs to the cluster, not to the
/// agent.
fn is_clusters_check(id: &CheckId) -> bool {
    id.as_str() == "serfHealth"
}

/// Makes the agent on the check's host run its probe. A check without a probe stays as it is.
pub(crate) fn run_on_host((check, details): &mut DetailedCheck) {
    details.on_host = check.kind.interval().is_some();
}
