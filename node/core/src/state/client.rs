//! Interpretation of clients' commands on the catalog, since level 3.
//!
//! - A node is found by its name in any case.
//! - A member's own rows are its node's address, the node's check and the service `consul`. A client that
//!   changes or removes them gets the usual response, and they stay: without them, clients of this server
//!   couldn't register anything.
//! - A catalog registration with the weights 0 and 0 counts as one without weights, because Consul's Go
//!   client always sends them.

use super::{State, member, register::Maintenance};
use crate::{
    command::{CatalogKey, ExistingChecks, Register, Registration, Weights},
    id::{CheckKey, InstanceKey, NodeName},
    outcome::{Outcome, Rejection},
    replay,
    writer::Writer,
};

/// Weights that clients send if they mean none.
const NO_WEIGHTS: Weights = Weights { passing: 0, warning: 0 };

impl State {
    /// Executes a client's registration.
    pub(super) fn register_for_client(
        &mut self,
        w: &mut Writer,
        registration: Registration,
    ) -> Result<Outcome, Rejection> {
        self.register_with(w, registration, Maintenance::LikeChecks)
    }

    /// Executes a client's registration that may keep the maintenance of its instance.
    pub(super) fn register_with(
        &mut self,
        w: &mut Writer,
        mut registration: Registration,
        maintenance: Maintenance,
    ) -> Result<Outcome, Rejection> {
        if self.had(replay::CLIENT_COMMANDS_INTERPRETED) {
            self.interpret_registration(&mut registration);
        }
        match self.redirected(&registration.register, Some(&registration)) {
            Some(moved) => self.register_redirected(w, &registration.register.node, &moved, maintenance),
            None => self.register(w, &registration, maintenance),
        }
    }

    /// Interprets a client's registration in this state.
    fn interpret_registration(&self, registration: &mut Registration) {
        let register = &mut registration.register;
        register.node = self.resolve_node(&register.node);
        if self.members.contains(&register.node) {
            self.keep_members_own_rows(register);
        }
        if register.existing == ExistingChecks::Overwrite
            && let Some(service) = &mut register.service
            && service.weights == NO_WEIGHTS
        {
            service.weights =
                self.weights_of(&InstanceKey { node: register.node.clone(), id: service.id.clone() });
        }
    }

    /// Node that a client's name means: the exact match, or else the oldest match in another case, or else a
    /// new node.
    pub(super) fn resolve_node(&self, name: &NodeName) -> NodeName {
        let known = self.catalog.node_called(name);
        let known = known.filter(|_| self.had(replay::NAMES_IGNORE_CASE));
        known.map_or_else(|| name.clone(), |node| node.name.clone())
    }

    /// Row that a client's key means.
    pub(super) fn resolve_row(&self, key: &CatalogKey) -> CatalogKey {
        match key {
            CatalogKey::Node(node) => CatalogKey::Node(self.resolve_node(node)),
            CatalogKey::Instance(InstanceKey { node, id }) => {
                CatalogKey::Instance(InstanceKey { node: self.resolve_node(node), id: id.clone() })
            }
            CatalogKey::Check(CheckKey { node, id }) => {
                CatalogKey::Check(CheckKey { node: self.resolve_node(node), id: id.clone() })
            }
        }
    }

    /// True if a row is a member's own, so that clients can't remove it.
    pub(crate) fn is_members_own_row(&self, key: &CatalogKey) -> bool {
        let of_member = |node| self.had(replay::CLIENT_COMMANDS_INTERPRETED) && self.members.contains(node);
        match key {
            CatalogKey::Node(node) => of_member(node),
            CatalogKey::Instance(key) => key.id.as_str() == member::SERVER_INSTANCE && of_member(&key.node),
            CatalogKey::Check(key) => key.id.as_str() == member::NODE_CHECK && of_member(&key.node),
        }
    }

    /// Removes from a registration all changes of a member's own existing rows.
    fn keep_members_own_rows(&self, register: &mut Register) {
        let node = &register.node;
        if let (Some(update), Some(row)) = (&mut register.node_update, self.catalog.node(node)) {
            update.id = row.definition.id.clone();
            update.address = row.definition.address.clone();
            update.tagged_addresses = row.definition.tagged_addresses.clone();
        }
        let is_kept = |key: CatalogKey| self.is_members_own_row(&key) && self.catalog_row(&key).is_some();
        register.service.take_if(|service| {
            is_kept(CatalogKey::Instance(InstanceKey { node: node.clone(), id: service.id.clone() }))
        });
        register.checks.retain(|check| {
            !is_kept(CatalogKey::Check(CheckKey { node: node.clone(), id: check.id.clone() }))
        });
    }

    /// Weights of an instance whose registration has none. Before feature level 3 such a registration stored
    /// 0 and 0, so the instance got no traffic.
    fn weights_of(&self, key: &InstanceKey) -> Weights {
        let Some(instance) = self.catalog.instance(key) else {
            return Weights::default();
        };
        let is_old = instance.modify_index <= self.settings.level_3_since;
        let weights = instance.service.weights;
        if is_old && weights == NO_WEIGHTS { Weights::default() } else { weights }
    }
}
