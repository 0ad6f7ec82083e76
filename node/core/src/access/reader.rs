//! Readers: what the answer to a query may contain.

use std::cell::Cell;

use super::{Access, Mode, Need, Resource, RuleSet};
use crate::{
    catalog::{Instance, Node},
    health::Check,
    id::{Key, NodeName, ServiceName},
};

/// Reader of an answer. [`Query::restrict`](crate::Query::restrict) asks it about each row.
#[derive(Debug)]
pub struct Reader<'a> {
    mode: Mode,
    /// Rules of the reader's credential. `None` if the credential isn't valid.
    rules: Option<&'a RuleSet>,
    has_hidden: Cell<bool>,
}

impl<'a> Reader<'a> {
    /// Creates a reader with the rules of a credential. Without rules it may read only what the mode leaves
    /// open.
    pub fn new(mode: Mode, rules: Option<&'a RuleSet>) -> Self {
        Self { mode, rules, has_hidden: Cell::new(false) }
    }

    /// True if rows were left out of the answer.
    pub fn has_hidden(&self) -> bool {
        self.has_hidden.get()
    }

    /// Returns whether a row may be in the answer, and notes if it is left out.
    pub fn sees(&self, may_read: bool) -> bool {
        if !may_read {
            self.has_hidden.set(true);
        }
        may_read
    }

    /// True if the reader may read an item.
    pub fn may_read(&self, resource: Resource, name: &[u8]) -> bool {
        !self.mode.governs(Access::Read, resource)
            || self.rules.is_some_and(|rules| rules.allows(Access::Read, resource, name))
    }

    /// Reads with the rules of another credential. Notes if rows are left out.
    pub(crate) fn with_rules_of<T>(&self, rules: Option<&RuleSet>, read: impl FnOnce(&Reader<'_>) -> T) -> T {
        let reader = Reader::new(self.mode, rules);
        let value = read(&reader);
        self.sees(!reader.has_hidden());
        value
    }

    /// Checks a need without which there is no answer.
    ///
    /// # Errors
    /// The need, if it isn't met.
    pub fn require(&self, need: Need) -> Result<(), Need> {
        if !self.mode.requires(&need) || self.rules.is_some_and(|rules| rules.evaluate(&need).allowed) {
            Ok(())
        } else {
            Err(need)
        }
    }

    pub(crate) fn may_read_key(&self, key: &Key) -> bool {
        self.may_read(Resource::Key, key)
    }

    pub(crate) fn may_read_node(&self, node: &NodeName) -> bool {
        self.may_read(Resource::Node, node.as_str().as_bytes())
    }

    pub(crate) fn may_read_service(&self, service: &ServiceName) -> bool {
        self.may_read(Resource::Service, service.as_str().as_bytes())
    }

    /// True if the reader may see an instance together with its node.
    pub(crate) fn may_read_instance(&self, node: &Node, instance: &Instance) -> bool {
        self.may_read_node(&node.name) && self.may_read_service(&instance.service.name)
    }

    /// True if the reader may see a check of a node, or of the given service.
    pub(crate) fn may_read_check(&self, check: &Check, service: Option<&ServiceName>) -> bool {
        self.may_read_node(&check.node) && service.is_none_or(|service| self.may_read_service(service))
    }
}
