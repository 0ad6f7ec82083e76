//! A host that comes back with its node id and another name keeps its instances and checks. Sessions of the
//! former node end, because their rights were those of its name.

use std::sync::Arc;

use crate::{
    catalog::{HostRowId, Node},
    command::{NodeDefinition, Registration},
    deadline::DeadlineKey,
    health::Check,
    id::{InstanceKey, NodeName},
    outcome::Rejection,
    replay,
    state::State,
    writer::Writer,
};

impl State {
    /// Node that a host's registration would rename: that of a host with the same id and another name.
    pub(crate) fn former_node(&self, registration: &Registration) -> Option<&Arc<Node>> {
        let lease = registration.host_lease()?;
        if !self.had(replay::HOSTS_KEEP_THEIR_NODES) || lease.is_restored_lease() {
            return None;
        }
        let register = &registration.register;
        let former = self.catalog.node_with_id(&register.node_update.as_ref()?.id)?;
        let is_host = self.host_lease(&former.name).is_some() && !self.members.contains(&former.name);
        (is_host && former.name != self.resolve_node(&register.node)).then_some(former)
    }

    /// Rejects a new name if the registration may come from a clone, or if the name isn't free.
    pub(super) fn check_rename(
        &self,
        former: &Node,
        name: &NodeName,
        definition: &NodeDefinition,
    ) -> Result<(), Rejection> {
        let old = &former.name;
        if former.definition.address != definition.address && self.has_living_agent(old) {
            return Err(super::host_lease::refuse_clone(former));
        }
        // A host whose lease has ended gives up its name, as it does to a new host.
        if self.catalog.node(name).is_some() && self.host_lease(name).is_none() {
            return Err(Rejection::invalid(format!(
                "the node {old} can't be renamed to {name}, because that node exists; deregister it, or give this agent another name"
            )));
        }
        Ok(())
    }

    /// Moves everything on a host's former node to the node of its registration. Returns false if there is no
    /// former node.
    pub(super) fn rename_host(&mut self, w: &mut Writer, registration: &Registration) -> bool {
        let register = &registration.register;
        let (Some(former), Some(definition)) = (self.former_node(registration), &register.node_update) else {
            return false;
        };
        let (old, new) = (&former.name.clone(), &register.node);
        // The clone shares all rows.
        let before = self.clone();
        self.remove_node(w, new);
        self.remove_node(w, old);
        self.catalog.put_node(w, new, definition, &registration.node);
        for instance in before.catalog.on_node(old) {
            self.catalog.put_instance(w, new, &instance.service, &instance.details, 0);
            let key = InstanceKey { node: new.clone(), id: instance.service.id.clone() };
            if let Some(heartbeat) = before.heartbeats.get(&instance.key()) {
                self.heartbeats.put(key.clone(), *heartbeat);
                if before.deadlines.get(&DeadlineKey::Heartbeat(instance.key())).is_some()
                    || before.has_lapsed(&instance.key())
                    || before.is_timed(old, &HostRowId::Instance(key.id.clone()))
                {
                    self.deadlines.set(DeadlineKey::Heartbeat(key), w.time.after(heartbeat.ttl));
                }
            }
        }
        // The registration brings a lease of its own, and updates the alias checks.
        for check in before.health.on_node(old).filter(|check| !check.details.host_lease) {
            let mut check = Check {
                node: new.clone(),
                definition_index: w.index,
                create_index: w.index,
                modify_index: w.index,
                ..Check::clone(check)
            };
            if check.details.alias_node.as_ref() == Some(old) {
                check.details.alias_node = Some(new.clone());
            }
            self.write_check(w, check);
        }
        for (id, index) in before.host_tombstones.of(old) {
            self.host_tombstones.load(new.clone(), id.clone(), index);
        }
        true
    }
}
