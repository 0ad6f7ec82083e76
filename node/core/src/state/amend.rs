//! Writes that depend on the stored instance: partial registrations, and updates of single fields. Both read
//! and write in one step, so concurrent ones lose nothing of each other.

use std::sync::Arc;

use super::{State, register::Maintenance};
use crate::{
    catalog::Instance,
    command::{CatalogKey, CatalogRow, InstanceUpdate, PartialRegistration, Registration, Service},
    health::Check,
    id::{CheckKey, InstanceKey},
    outcome::{Outcome, Rejection},
    query::CheckView,
    validate::check_registration,
    writer::Writer,
};

/// Stored rows that a registration replaces.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplacedRows {
    /// Its instance.
    pub instance: Option<Arc<Instance>>,
    /// Those of its checks that exist.
    pub checks: Vec<CheckView>,
    /// True if its node is that of a host's agent.
    pub is_on_host: bool,
    /// Address of its node, if that exists.
    pub node_address: Option<Arc<str>>,
}

impl ReplacedRows {
    /// Completes a registration from these rows.
    pub fn complete(&self, partial: &PartialRegistration) -> Registration {
        let mut whole =
            partial.complete(self.instance.as_ref().map(|row| (&row.service, &row.details)), |id| {
                let row = self.checks.iter().map(|view| &view.check).find(|row| row.definition.id == *id)?;
                Some((&row.definition, &row.details))
            });
        if partial.unstated.node_address
            && let Some((node, stored)) = whole.register.node_update.as_mut().zip(self.node_address.clone())
        {
            node.address = stored;
        }
        whole
    }
}

impl State {
    /// Rows that a client's registration replaces. They may be on the node of another server than the one
    /// that it names.
    pub(crate) fn replaced_rows(&self, registration: &Registration) -> ReplacedRows {
        let register = &registration.register;
        let moved = self.redirected(register, Some(registration));
        let node = moved.map_or_else(|| self.resolve_node(&register.node), |moved| moved.register.node);
        let instance = register.service.as_ref().and_then(|service| {
            let own = self.catalog.instance(&InstanceKey { node: node.clone(), id: service.id.clone() });
            own.or_else(|| self.catalog.instance(self.previous_registrations(register).first()?))
        });
        let checks = register.checks.iter().filter_map(|check| {
            let on = |node| self.health.check(&CheckKey { node, id: check.id.clone() });
            // An instance that is taken over brings its own checks along, and no others.
            let brought = |row: &&Arc<Check>| row.instance_key() == instance.map(|row| row.key());
            on(node.clone()).or_else(|| on(instance?.node.clone()).filter(brought))
        });
        ReplacedRows {
            instance: instance.cloned(),
            checks: checks.map(|check| CheckView::of(self, check)).collect(),
            is_on_host: self.host_lease(&node).is_some(),
            node_address: self.catalog.node(&node).map(|row| row.definition.address.clone()),
        }
    }

    /// Registration that a partial one means in this state.
    pub(crate) fn completed(&self, partial: &PartialRegistration) -> Registration {
        self.replaced_rows(&partial.registration).complete(partial)
    }

    pub(super) fn register_partially(
        &mut self,
        w: &mut Writer,
        partial: &PartialRegistration,
    ) -> Result<Outcome, Rejection> {
        let whole = self.completed(partial);
        check_registration(&whole)?;
        let maintenance =
            if partial.unstated.maintenance { Maintenance::Kept } else { Maintenance::LikeChecks };
        self.register_with(w, whole, maintenance)
    }

    /// Instance that an update means.
    pub(crate) fn instance_to_update(&self, update: &InstanceUpdate) -> Result<&Arc<Instance>, Rejection> {
        let key = self.locate_instance(&self.resolve_node(&update.node), &update.id, update.scope)?;
        let row = key.and_then(|key| self.catalog.instance(&key));
        row.ok_or_else(|| Rejection::UnknownInstance(update.id.clone()))
    }

    pub(super) fn update_instance(
        &mut self,
        w: &mut Writer,
        update: &InstanceUpdate,
    ) -> Result<Outcome, Rejection> {
        let row = self.instance_to_update(update)?.clone();
        self.check_update_lasts(&row, update)?;
        let service = update.change.apply(&row.service);
        if service == row.service {
            return Ok(Outcome::Registered { changed: false });
        }
        // Too many tags are the request's fault: repeating it doesn't help.
        check_registration(&row.registration_as(service.clone())).map_err(Rejection::of_sender)?;
        // Heartbeats repeat the old fields within seconds, and must stay renewals. Any other registration
        // states the instance anew.
        let key = row.key();
        let content = if self.lives_by_heartbeats(&key) { row.content } else { 0 };
        self.catalog.put_instance(w, &row.node, &service, &row.details, content);
        self.update_sidecars(w, &key);
        Ok(Outcome::Registered { changed: true })
    }

    /// Rejects an update that the owner of the instance would undo.
    fn check_update_lasts(&self, row: &Instance, update: &InstanceUpdate) -> Result<(), Rejection> {
        let Instance { node, service: Service { id, enable_tag_override, .. }, details, .. } = row;
        if self.is_members_own_row(&CatalogKey::Instance(row.key())) {
            return Err(Rejection::invalid(format!(
                "{id:?} is the server {node} itself, and can't be changed"
            )));
        }
        if let Some(proxy) = details.proxy.as_ref().filter(|proxy| proxy.follows_instance) {
            return Err(Rejection::invalid(format!(
                "{id:?} is a sidecar, and has the weights, tags and metadata of its instance; update {:?} instead",
                proxy.destination_id
            )));
        }
        // The files of a removed server undo nothing.
        if details.is_from_server_file && self.members.contains(node) && !update.ignores_agent {
            return Err(Rejection::invalid(format!(
                "a file of a server defines {id:?} on {node}, and would undo this change at that server's next start; change the file and reload, or force it"
            )));
        }
        let is_adopted = *enable_tag_override && update.change.is_of_tags();
        if self.host_lease(node).is_some() && !is_adopted && !update.ignores_agent {
            return Err(Rejection::invalid(format!(
                "the agent of the host {node} would undo this change of {id:?}; send it to that agent, or force it if the instance wasn't registered through the agent"
            )));
        }
        Ok(())
    }
}

impl Instance {
    /// Registration that stores another service in this row.
    pub(crate) fn registration_as(&self, service: Service) -> Registration {
        CatalogRow::DetailedInstance(self.node.clone(), service.into(), self.details.clone())
            .detailed_registration()
    }
}
