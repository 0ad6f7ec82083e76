//! Needs of commands on leases.
//!
//! The right to a lease is needed to renew it, to end it, and to tie a key to it:
//!
//! | lease | its creator needs | anybody else needs |
//! |---|---|---|
//! | with a node (a session of Consul) | `session` write on the node | the same |
//! | with keys that end with it | these keys, unless somebody else has tied one | these keys |
//! | with neither | a valid credential | all keys, if the creator is known |
//!
//! The creator ties keys to its lease without any of this.

use super::{Access, Need, Needs, Resource};
use crate::{
    command::{LeaseEnd, LeaseOpen},
    id::{Key, LeaseId},
};

impl Needs<'_> {
    pub(super) fn add_new_lease(&mut self, open: &LeaseOpen) {
        if let Some(node) = &open.terms.node {
            self.add(Need::named(Access::Write, Resource::Session, node.as_str()));
        }
    }

    /// Adds the needs of a put.
    pub(super) fn add_put(&mut self, key: &Key, lease: Option<LeaseId>) {
        self.add_key(Access::Write, key);
        let Some(lease) = lease else { return };
        if self.follows_effects {
            self.add_tie(lease);
        } else if self.tied.insert(lease) {
            self.add_attached_keys(lease);
        }
    }

    /// Adds the needs for acquiring a key's lock.
    pub(super) fn add_lock(&mut self, key: &Key, lease: LeaseId) {
        self.add_key(Access::Write, key);
        if self.follows_effects {
            self.add_tie(lease);
        }
    }

    fn add_tie(&mut self, id: LeaseId) {
        if self.tied.insert(id) && !self.is_creator(id) {
            self.add_lease(id);
        }
    }

    /// Adds the needs for ending or renewing a lease. Consul's sessions release their locks without a right
    /// to the keys.
    pub(super) fn add_lease(&mut self, id: LeaseId) {
        let kv = self.state.kv();
        let leases = self.state.leases();
        let terms = leases.terms(id);
        let node = terms.and_then(|terms| terms.node.as_ref());
        if let Some(node) = node {
            self.add(Need::named(Access::Write, Resource::Session, node.as_str()));
        }
        let is_creator = self.is_creator(id);
        let creator = leases.creators.get(&id);
        if is_creator && creator.is_some_and(|creator| creator.has_guests) {
            return;
        }
        self.add_attached_keys(id);
        if node.is_none() || terms.is_some_and(|terms| terms.end == LeaseEnd::Delete) {
            for key in kv.locked_by(id) {
                self.add_key(Access::Write, key);
            }
        }
        // Its creator is about to use it, for keys that can't be known yet.
        let is_unused = || node.is_none() && kv.count_of_lease(id) + kv.count_locked_by(id) == 0;
        if !is_creator && creator.is_some() && is_unused() {
            self.add(Need::all(Access::Write, Resource::Key));
        }
    }

    fn add_attached_keys(&mut self, id: LeaseId) {
        for key in self.state.kv().of_lease(id) {
            self.add_key(Access::Write, key);
        }
    }

    fn is_creator(&self, id: LeaseId) -> bool {
        self.author.is_some_and(|author| self.state.is_lease_creator(id, author))
    }
}
