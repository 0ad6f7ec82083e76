//! Readers: what the answer to a query may contain.

use std::cell::Cell;

use super::{Access, CredentialId, Mode, NamePattern, Need, PublicDiscovery, Resource, RuleSet, Secrecy};
use crate::{
    catalog::{Instance, Node},
    health::Check,
    id::{Key, NodeName, ServiceName},
    kv::KeyRange,
};

/// Reader of an answer. [`Query::restrict`](crate::Query::restrict) asks it about each row.
#[derive(Debug)]
pub struct Reader<'a> {
    mode: Mode,
    /// Rules of the reader's credential. `None` if the credential isn't valid.
    rules: Option<&'a RuleSet>,
    /// True if the cluster has public discovery, whichever answer this is.
    has_public_discovery: bool,
    /// Rules of the anonymous token, if public discovery applies to this answer.
    anonymous: Option<&'a RuleSet>,
    /// Ids of the reader's credential. Only the answers about teams depend on them.
    credentials: &'a [CredentialId],
    has_hidden: Cell<bool>,
}

impl<'a> Reader<'a> {
    /// Creates a reader with the rules of a credential. Without rules it may read only what the mode leaves
    /// open.
    pub fn new(mode: Mode, rules: Option<&'a RuleSet>) -> Self {
        Self {
            mode,
            rules,
            has_public_discovery: false,
            anonymous: None,
            credentials: &[],
            has_hidden: Cell::new(false),
        }
    }

    /// Names the reader's credential, by which it may be a member of teams.
    #[must_use]
    pub fn with_credential(self, credentials: &'a [CredentialId]) -> Self {
        Self { credentials, ..self }
    }

    pub(crate) fn credentials(&self) -> &'a [CredentialId] {
        self.credentials
    }

    /// True if the reader's rules meet a need, whatever the mode leaves open.
    pub(crate) fn has_right(&self, need: &Need) -> bool {
        self.rules.is_some_and(|rules| rules.evaluate(need).allowed)
    }

    /// True if the reader may write at least one item.
    pub(crate) fn writes_anything(&self) -> bool {
        self.rules.is_some_and(|rules| rules.rules().iter().any(|rule| rule.allows(Access::Write)))
    }

    /// Makes it a reader in a cluster with public discovery, of an answer with this secrecy. `anonymous` are the rules
    /// of the anonymous token.
    #[must_use]
    pub fn with_public_discovery(self, anonymous: &'a RuleSet, secrecy: Secrecy) -> Self {
        let anonymous = (secrecy == Secrecy::Discovery).then_some(anonymous);
        Self { has_public_discovery: true, anonymous, ..self }
    }

    fn public(&self) -> Option<PublicDiscovery<'a>> {
        self.anonymous.map(|anonymous| PublicDiscovery { anonymous, own: self.rules })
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
            || self.public().is_some_and(|public| public.shows(resource, name))
    }

    /// Reads with the rules of another credential. Notes if rows are left out.
    pub(crate) fn with_rules_of<T>(&self, rules: Option<&RuleSet>, read: impl FnOnce(&Reader<'_>) -> T) -> T {
        let reader = Reader { rules, credentials: &[], has_hidden: Cell::new(false), ..*self };
        let value = read(&reader);
        self.sees(!reader.has_hidden());
        value
    }

    /// Checks a need without which there is no answer.
    ///
    /// # Errors
    /// The need, if it isn't met.
    pub fn require(&self, need: Need) -> Result<(), Need> {
        if self.public().is_some_and(|public| public.meets(&need)) {
            Ok(())
        } else {
            self.require_right(need)
        }
    }

    /// Checks a need that public discovery doesn't meet.
    pub(crate) fn require_right(&self, need: Need) -> Result<(), Need> {
        if !self.mode.requires(&need) || self.has_right(&need) { Ok(()) } else { Err(need) }
    }

    /// Checks the right to a config entry that every proxy needs. Any credential with a rule has it. Without public
    /// discovery, everybody has.
    pub(crate) fn require_any_right(&self) -> Result<(), Need> {
        let has_rules =
            self.rules.is_some_and(|rules| rules.rules().iter().any(|rule| rule.access != Access::Deny));
        if has_rules || !self.has_public_discovery {
            return Ok(());
        }
        Err(Need::unnamed(Access::Read, Resource::Mesh))
    }

    /// Under public discovery, refuses a list of keys that is empty because of the reader's rights. A program would
    /// take it for the truth, and run on without its settings.
    ///
    /// A folder without any key stays an empty list: programs try several, and have rights only to those in use. Other
    /// intervals are refused even then, or their refusals would spell out the names of keys, byte by byte.
    pub(crate) fn check_empty_list(&self, range: &KeyRange) -> Result<(), Need> {
        if !self.has_public_discovery {
            return Ok(());
        }
        let need = Need::keys(Access::Read, range);
        let is_folder = matches!(&need.names, NamePattern::Prefix(prefix) if prefix.last().is_none_or(|last| *last == b'/'));
        if !self.has_hidden() && (is_folder || self.may_read_some(&need)) { Ok(()) } else { Err(need) }
    }

    /// Under public discovery, refuses an interval of keys of which the reader may read none.
    pub(crate) fn require_some_keys(&self, range: &KeyRange) -> Result<(), Need> {
        let need = Need::keys(Access::Read, range);
        if !self.has_public_discovery || self.may_read_some(&need) { Ok(()) } else { Err(need) }
    }

    fn may_read_some(&self, keys: &Need) -> bool {
        self.anonymous.is_some() || self.rules.is_some_and(|rules| rules.allows_any(keys))
    }

    /// True if the reader may see the whole output of a check on a node, or of one of its services.
    pub(crate) fn may_read_output(&self, node: &NodeName, service: Option<&ServiceName>) -> bool {
        let may = |access, resource, name: &str| {
            self.rules.is_some_and(|rules| rules.allows(access, resource, name.as_bytes()))
        };
        !self.has_public_discovery
            || may(Access::Read, Resource::Operator, "")
            || match service {
                Some(service) => may(Access::Write, Resource::Service, service.as_str()),
                None => may(Access::Write, Resource::Node, node.as_str()),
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
