//! Takeover of registrations. When a server is lost or removed, a service may register again through another
//! server. Then the same process is on two nodes. Its checks move to the new node, and its previous
//! registration is removed. So the process isn't listed twice, and a passing instance keeps passing.

use std::sync::Arc;

use super::State;
use crate::{
    command::{ExistingChecks, Register, Service},
    health::Check,
    id::{InstanceKey, NodeName},
    writer::Writer,
};

impl State {
    /// Previous registrations of the process that is being registered: instances on nodes of absent servers
    /// with the same name, id, address and port. Catalog registrations name the node that they mean, so they
    /// take over nothing.
    pub(super) fn previous_registrations(&self, register: &Register) -> Vec<InstanceKey> {
        let Some(service) = &register.service else {
            return Vec::new();
        };
        if register.existing == ExistingChecks::Overwrite || !self.members.contains(&register.node) {
            return Vec::new();
        }
        let is_same_process = |key: &InstanceKey| {
            self.catalog.instance(key).is_some_and(|row| {
                row.service.name == service.name
                    && row.service.port == service.port
                    && self.effective_address(&key.node, &row.service)
                        == self.effective_address(&register.node, service)
            })
        };
        let elsewhere = self.nodes_of_absent_servers().filter(|node| **node != register.node);
        elsewhere
            .map(|node| InstanceKey { node: node.clone(), id: service.id.clone() })
            .filter(is_same_process)
            .collect()
    }

    pub(crate) fn effective_address(&self, node: &NodeName, service: &Service) -> Option<Arc<str>> {
        let address = self.catalog.node(node).map(|node| &node.definition.address);
        let own = Some(&service.address).filter(|own| !own.is_empty());
        own.or(address).cloned()
    }

    /// Copies the checks of a previous registration to the new instance, unless it has checks with these ids.
    /// The registration that follows finds them and keeps their status.
    pub(super) fn take_over_checks(
        &mut self,
        w: &mut Writer,
        from: &InstanceKey,
        to: &InstanceKey,
        wanted: impl Fn(&Check) -> bool,
    ) {
        let checks: Vec<_> = self
            .health
            .of(&from.node, Some(&from.id))
            .filter(|check| wanted(check))
            .map(|check| Check {
                node: to.node.clone(),
                definition_index: w.index,
                create_index: w.index,
                modify_index: w.index,
                ..Check::clone(check)
            })
            .filter(|check| self.health.check(&check.key()).is_none())
            .collect();
        for check in checks {
            self.put_check(w, check);
        }
        if let Some(heartbeat) = self.heartbeats.get(from).copied()
            && !self.heartbeats.contains(to)
        {
            self.heartbeats.put(to.clone(), heartbeat);
        }
    }
}
