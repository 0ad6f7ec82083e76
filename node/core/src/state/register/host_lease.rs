//! Leases of host agents. An agent on the host of services keeps a TTL check on its node passing. If the
//! agent or its host stops, the check becomes critical, and with it every instance on the node. They stay
//! registered, and pass again once the agent is back. Only after a long time is the node removed.

use crate::{
    command::{Registration, Status},
    health::Check,
    id::NodeName,
    outcome::Rejection,
    state::State,
};

impl State {
    /// Rejects the lease of an agent whose node belongs to a server, or to another agent that is alive. Two
    /// hosts of the same name would replace each other's instances.
    pub(super) fn check_host_lease(&self, registration: &Registration) -> Result<(), Rejection> {
        if !registration.checks.values().any(|details| details.host_lease) {
            return Ok(());
        }
        let register = &registration.register;
        let node = &register.node;
        if self.members.contains(node) {
            return Err(Rejection::invalid(format!(
                "the node {node} is a server of the cluster; give the agent another name"
            )));
        }
        let id = register.node_update.as_ref().map(|update| &update.id);
        let present = self.catalog.node(node).map(|row| &row.definition.id);
        if id != present && self.host_lease(node).is_some_and(|lease| lease.status != Status::Critical) {
            return Err(Rejection::invalid(format!(
                "the node {node} belongs to the agent of another host, which is alive; give this agent another name"
            )));
        }
        Ok(())
    }

    /// Lease of the agent on a node. `None` if there was never an agent.
    pub(crate) fn host_lease(&self, node: &NodeName) -> Option<&Check> {
        let mut checks = self.health.of(node, None);
        checks.find(|check| check.details.host_lease).map(|check| &**check)
    }
}
