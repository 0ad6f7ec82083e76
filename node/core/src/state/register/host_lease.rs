//! Leases of host agents. An agent on the host of services keeps a TTL check on its node passing. If the
//! agent or its host stops, the check becomes critical, and with it every instance on the node. They stay
//! registered, and pass again once the agent is back. Only after a long time is the node removed.

use crate::{
    Feature, GovernanceChange,
    catalog::Node,
    command::{CheckDefinition, Command, Registration, Status},
    health::Check,
    id::NodeName,
    identity::IdentityRole,
    outcome::Rejection,
    query::HOST_LEASE_NOTES,
    replay,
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
        let Some(present) = self.catalog.node(node).filter(|_| self.has_living_agent(node)) else {
            return Ok(());
        };
        let Some(update) = register.node_update.as_ref().filter(|update| update.id == present.definition.id)
        else {
            return Err(Rejection::invalid(format!(
                "the node {node} belongs to the agent of another host, which is alive; give this agent another name"
            )));
        };
        // An agent of release 0.4.0 exits if it is refused at its start, so it couldn't wait for the lease.
        let can_wait = registration.host_lease().is_some_and(|lease| &*lease.notes == HOST_LEASE_NOTES);
        if self.had(replay::HOSTS_KEEP_THEIR_NODES)
            && can_wait
            && update.address != present.definition.address
        {
            return Err(refuse_clone(present));
        }
        Ok(())
    }

    /// True if a restore brings the lease of a host whose agent has registered since the restore was planned.
    pub(super) fn would_replace_living_lease(&self, registration: &Registration) -> bool {
        self.had(replay::HOSTS_KEEP_THEIR_NODES)
            && registration.host_lease().is_some_and(CheckDefinition::is_restored_lease)
            && self.has_living_agent(&registration.register.node)
    }

    /// True if a command only registers a host whose node exists. At a full quota its agent couldn't start
    /// otherwise, and all services of the host would turn critical. Also true for a change of identities
    /// whose host has a row, and for a token that only an administrator can write.
    pub fn is_exempt_from_quota(&self, command: &Command) -> bool {
        if let Command::Governance(update) = command {
            return self.has(Feature::FullClustersTakeTokens)
                && matches!(&update.change, GovernanceChange::SetToken(token) if token.team.is_none());
        }
        if let Command::Identity(change) = command {
            return change
                .host()
                .is_some_and(|name| self.identities().get(IdentityRole::Host, name).is_some());
        }
        let Command::Registration(registration) = command else {
            return false;
        };
        let register = &registration.register;
        let Some(lease) = registration.host_lease() else {
            return false;
        };
        let node = self.catalog.node_called(&register.node).or_else(|| self.former_node(registration));
        let adds_no_second_lease =
            |node: &NodeName| self.host_lease(node).is_none_or(|present| present.definition.id == lease.id);
        self.had(replay::HOSTS_KEEP_THEIR_NODES)
            && register.service.is_none()
            && register.checks.len() == 1
            && node.is_some_and(|node| adds_no_second_lease(&node.name))
    }

    /// True if the lease of a host runs, and wasn't only restored.
    pub(crate) fn has_living_agent(&self, node: &NodeName) -> bool {
        self.host_lease(node).is_some_and(|lease| {
            lease.status != Status::Critical
                && !(self.had(replay::HOSTS_KEEP_THEIR_NODES) && lease.is_restored_lease())
        })
    }

    /// Lease of the agent on a node. `None` if there was never an agent.
    pub(crate) fn host_lease(&self, node: &NodeName) -> Option<&Check> {
        let mut checks = self.health.of(node, None);
        checks.find(|check| check.details.host_lease).map(|check| &**check)
    }
}

impl Registration {
    /// Lease among the checks, if this is the registration of a host.
    pub(super) fn host_lease(&self) -> Option<&CheckDefinition> {
        let is_lease = |check: &&CheckDefinition| {
            check.service.is_none() && self.checks.get(&check.id).is_some_and(|details| details.host_lease)
        };
        self.register.checks.iter().find(is_lease)
    }
}

/// Refusal of a host that has the id of a living one, and another address.
pub(super) fn refuse_clone(living: &Node) -> Rejection {
    Rejection::invalid(format!(
        "the node {} has this node ID, and its agent at {} is alive; if this is the same host, wait until its lease has ended; if this is a clone, delete the agent's data directory",
        living.name, living.definition.address
    ))
}
