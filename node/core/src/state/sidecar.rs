//! Sidecars change, move and end with their instances, in the same entry. No caller sees one without the
//! other.

use std::{collections::BTreeSet, sync::Arc};

use super::State;
use crate::{
    catalog::Instance,
    command::{ExistingChecks, Registration, Service},
    id::{InstanceKey, NodeName},
    outcome::Rejection,
    writer::Writer,
};

impl State {
    /// Ports of the instances at the address of a service. Without an agent, the instances of one machine may
    /// be on the nodes of all servers.
    pub(crate) fn ports_beside(&self, node: &NodeName, service: &Service) -> BTreeSet<u16> {
        let address = self.effective_address(node, service);
        let nodes: BTreeSet<_> = self.members().map(|member| &member.name).chain([node]).collect();
        let instances = nodes.into_iter().flat_map(|node| self.catalog.on_node(node));
        instances
            .filter(|row| self.effective_address(&row.node, &row.service) == address)
            .map(|row| row.service.port)
            .collect()
    }

    /// Rejects a sidecar whose port was given to another one after it was chosen. A restored sidecar keeps
    /// its port.
    pub(super) fn check_assigned_port(&self, registration: &Registration) -> Result<(), Rejection> {
        let register = &registration.register;
        let (Some(service), Some(proxy)) = (&register.service, &registration.service.proxy) else {
            return Ok(());
        };
        let before =
            self.catalog.instance(&InstanceKey { node: register.node.clone(), id: service.id.clone() });
        if proxy.has_assigned_port
            && register.existing != ExistingChecks::Overwrite
            && before.is_none_or(|before| before.service.port != service.port)
            && self.ports_beside(&register.node, service).contains(&service.port)
        {
            let port = service.port;
            return Err(Rejection::invalid(format!(
                "another instance has taken port {port}: register the sidecar again"
            )));
        }
        Ok(())
    }

    /// Updates the sidecars that follow an instance.
    pub(super) fn update_sidecars(&mut self, w: &mut Writer, key: &InstanceKey) {
        for sidecar in self.sidecars(key) {
            let Instance { mut service, mut details, .. } = Instance::clone(&sidecar);
            if let Some(proxy) = details.proxy.as_mut().filter(|proxy| proxy.follows_instance)
                && let Some(instance) = self.catalog.instance(key)
            {
                Arc::make_mut(proxy).inherit(&mut service, instance);
            }
            if service != sidecar.service || details != sidecar.details {
                self.catalog.put_instance(w, &key.node, &service, &details, 0);
            }
        }
    }

    /// Moves the sidecars of an instance, with their checks, to the node that takes it over.
    pub(super) fn move_sidecars(&mut self, w: &mut Writer, from: &InstanceKey, to: &NodeName) {
        for sidecar in self.sidecars(from) {
            let moved = InstanceKey { node: to.clone(), id: sidecar.service.id.clone() };
            if self.catalog.instance(&moved).is_none() {
                self.catalog.put_instance(w, to, &sidecar.service, &sidecar.details, 0);
                self.take_over_checks(w, &sidecar.key(), &moved, |_| true);
            }
            self.remove_instance(w, &sidecar.key());
        }
    }

    /// Sidecars that are removed together with an instance.
    pub(super) fn dependent_sidecars(&self, key: &InstanceKey) -> Vec<Arc<Instance>> {
        let mut sidecars = self.sidecars(key);
        sidecars.retain(|row| row.details.proxy.as_ref().is_some_and(|proxy| proxy.ends_with_instance));
        sidecars
    }

    fn sidecars(&self, key: &InstanceKey) -> Vec<Arc<Instance>> {
        let instance = self.catalog.instance(key).into_iter();
        instance.flat_map(|instance| self.catalog.sidecars_of(instance)).cloned().collect()
    }
}
