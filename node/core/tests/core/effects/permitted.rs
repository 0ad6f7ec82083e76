//! Rights that the change of each row needs, and the rules by which one change follows from another.
//!
//! | these rows | may follow from |
//! |---|---|
//! | keys, locks and prepared queries that are tied to a lease | the end or renewal of the lease |
//! | a lease with a node or checks | a change of the node, or of one of the checks |
//! | instances and checks of a node | the removal of the node |
//! | the removal of a host's instances and checks, and the status of its checks | the right to its node |
//! | tombstones of a host | a change of the row with their id, or the removal of the node |
//! | the row and the own instance and check of a server's node | the removal of the server, by an operator |
//! | the check of a lost server's node, which names the live servers | the removal of a server, by an operator |
//! | a server's identity and token, and the former servers | the removal of the server, by an operator |
//! | the node of a removed server | the removal of the last instance or check on it |
//! | a sidecar and its checks | a change of its instance |
//! | the status of an alias check | a change of its target |
//! | all keys | a restore, by whoever may write the governance tables |

use std::{collections::BTreeSet, fmt::Debug, sync::Arc};

use spine_core::{
    Check, CheckKey, ConfigKind, Index, Instance, InstanceKey, Key, LeaseId, NodeName, PreparedQuery,
    SessionId, State, StoredRow, UserEvent,
    access::{Access, Mode, Need, Principal, Resource},
    catalog::HostRowId,
    deadline::DeadlineKey,
    stored::ConfigKey,
};

use super::rows::{CHECKS, INSTANCES, KEYS, LEASES, NODES, Row};

/// Difference that a command makes.
pub(super) struct Effect<'a> {
    pub(super) author: &'a Principal,
    pub(super) own_leases: BTreeSet<LeaseId>,
    pub(super) own_sessions: BTreeSet<SessionId>,
    /// State in which the command was sent.
    pub(super) before: &'a State,
    /// State without the command.
    pub(super) old: &'a State,
    /// State with the command.
    pub(super) new: &'a State,
}

/// True for the tables that only record the changes of other tables: counters, history, events, the audit
/// trail, failures of checks, and the hosts of locks.
pub(super) fn is_bookkeeping(table: u8) -> bool {
    matches!(table, 0 | 2..=4 | 14..=16 | 23..=25 | 34 | 35 | 47 | 50 | 55 | 56)
}

fn require(is_permitted: bool, row: impl Debug) -> Result<(), String> {
    is_permitted.then_some(()).ok_or_else(|| format!("no right to change {row:?}"))
}

impl Effect<'_> {
    /// Checks that the author may change a row.
    pub(super) fn check(&self, row: &Row) -> Result<(), String> {
        let unnamed = |resource| require(self.may(Access::Write, resource, ""), (resource, row.table));
        match row.table {
            table if is_bookkeeping(table) => Ok(()),
            KEYS | 20 => self.key(&row.read()),
            // The checks of a removed server are assigned to the others.
            18 if self.old.members().count() > self.new.members().count() => unnamed(Resource::Operator),
            NODES | 18 => self.node(&row.read()),
            INSTANCES | 9 | 49 | 58 => self.instance(&row.read()),
            CHECKS | 57 => self.health_check(&row.read()),
            LEASES | 19 | 46 | 54 => self.lease(row.read()),
            10 | 59 => self.deadline(&row.read()),
            11 | 17 | 44 | 45 => self.session(row.read()),
            // The services that a hold affects are checked by their answers.
            22 if self.old.hold() != self.new.hold() => Ok(()),
            12 | 13 | 21 | 22 | 37 | 61 | 62 => unnamed(Resource::Operator),
            26 | 29 | 51 | 53 if self.old.members().count() > self.new.members().count() => {
                unnamed(Resource::Operator)
            }
            26..=33 | 38 | 39 | 43 | 51 | 52 => unnamed(Resource::Governance),
            53 => unnamed(Resource::Governance).and(unnamed(Resource::Operator)),
            36 => self.named(Resource::Secret, &row.read::<String>()),
            40 => self.prepared_query(&row.read::<(String, StoredRow<PreparedQuery>)>().1.content),
            41 => self.config_entry(&row.read()),
            42 => self.named(Resource::Event, &row.read::<(Index, StoredRow<UserEvent>)>().1.content.name),
            48 => self.tombstone(row.read()),
            60 => match row.read() {
                (node, HostRowId::Instance(id)) => self.instance(&InstanceKey { node, id }),
                (node, HostRowId::Check(id)) => self.health_check(&CheckKey { node, id }),
            },
            table => Err(format!("table {table} needs a rule")),
        }
    }

    /// Checks the settings that share their rows with counters.
    pub(super) fn check_values(&self) -> Result<(), String> {
        let of_operator = |state: &State| (state.rules(), state.kv().compacted());
        let is_same = of_operator(self.old) == of_operator(self.new);
        require(is_same || self.may(Access::Write, Resource::Operator, ""), "rules or compaction")?;
        let is_same = self.old.audit().retention() == self.new.audit().retention();
        require(is_same || self.may(Access::Write, Resource::Governance, ""), "audit retention")
    }

    pub(super) fn may(&self, access: Access, resource: Resource, name: &str) -> bool {
        self.author.rules.evaluate(&Need::named(access, resource, name)).allowed
    }

    fn may_write_key(&self, key: &Key) -> bool {
        self.may(Access::Write, Resource::Key, str::from_utf8(key).expect("text"))
    }

    fn named(&self, resource: Resource, name: &str) -> Result<(), String> {
        require(self.may(Access::Write, resource, name), (resource, name))
    }

    /// Rows that the two states have under one key.
    fn both<'s, T>(&'s self, row: impl Fn(&'s State) -> Option<T>) -> impl Iterator<Item = T> {
        [self.old, self.new].into_iter().filter_map(row)
    }

    /// True if only one of the two states has this lease.
    fn lease_differs(&self, id: LeaseId) -> bool {
        self.both(|state| state.leases().get(id)).count() == 1
    }

    fn key(&self, key: &Key) -> Result<(), String> {
        let ties = |state: &State| {
            let row = state.kv().get(key);
            row.into_iter().flat_map(|row| [row.lease, row.lock]).flatten().collect::<BTreeSet<_>>()
        };
        let (old, new) = (ties(self.old), ties(self.new));
        if old.union(&new).any(|lease| self.lease_differs(*lease)) {
            return Ok(());
        }
        for lease in new.difference(&ties(self.before)) {
            require(self.may_use_lease(*lease), ("the keys of", lease))?;
        }
        require(self.may_write_key(key) || self.may(Access::Write, Resource::Governance, ""), key)
    }

    /// True if the author has the right to a lease: see `access/needs/lease.rs`.
    fn may_use_lease(&self, id: LeaseId) -> bool {
        let terms = [self.before, self.new].into_iter().find_map(|state| state.leases().terms(id));
        let node = terms.and_then(|terms| terms.node.as_ref());
        let kv = self.before.kv();
        let keys: Vec<_> = kv.of_lease(id).chain(kv.locked_by(id)).collect();
        self.own_leases.contains(&id)
            || match node {
                Some(node) => self.may(Access::Write, Resource::Session, node.as_str()),
                None => self.author.rules.evaluate(&Need::all(Access::Write, Resource::Key)).allowed,
            }
            || (!keys.is_empty() && keys.into_iter().all(|key| self.may_write_key(key)))
    }

    fn lease(&self, id: LeaseId) -> Result<(), String> {
        let follows = self.before.leases().terms(id).is_some_and(|terms| {
            let is_changed = |key: &CheckKey| {
                let states =
                    [self.old, self.new].map(|state| state.health().check(key).map(|check| check.status));
                states[0] != states[1] && self.health_check(key).is_ok()
            };
            let is_removed = |node| self.is_node_removed(node) && self.node(node).is_ok();
            terms.checks().any(|key| is_changed(&key)) || terms.node.as_ref().is_some_and(is_removed)
        });
        let server_left = self.old.members().count() != self.new.members().count();
        require(follows || server_left || self.may_use_lease(id), id)
    }

    fn session(&self, id: SessionId) -> Result<(), String> {
        require(self.own_sessions.contains(&id), id)
    }

    fn is_node_removed(&self, node: &NodeName) -> bool {
        self.both(|state| state.catalog().node(node)).count() == 1
    }

    fn is_server(state: &State, node: &NodeName) -> bool {
        state.members().any(|member| member.name == *node)
    }

    /// True if the command has removed the server of a node, as only an operator may.
    fn has_server_left(&self, node: &NodeName) -> bool {
        Self::is_server(self.old, node) && !Self::is_server(self.new, node)
    }

    fn node(&self, node: &NodeName) -> Result<(), String> {
        let was_a_servers = node.as_str().starts_with('s') && !Self::is_server(self.new, node);
        if self.has_server_left(node) || (was_a_servers && self.is_node_removed(node)) {
            return Ok(());
        }
        self.named(Resource::Node, node.as_str())
    }

    fn follows_its_node(&self, node: &NodeName) -> bool {
        self.is_node_removed(node) && self.may(Access::Write, Resource::Node, node.as_str())
    }

    /// True if the author has the right of a host's agent.
    fn is_agent_of(&self, node: &NodeName) -> bool {
        let has_lease = self.before.health().of(node, None).any(|check| check.details.host_lease);
        has_lease && self.may(Access::Write, Resource::Node, node.as_str())
    }

    /// True if a host has got this name, from an author that may write both.
    fn is_renamed_to(&self, node: &NodeName) -> bool {
        let id = self.new.catalog().node(node).map(|row| &row.definition.id).filter(|id| !id.is_empty());
        let former = id.and_then(|id| self.before.catalog().find_node(id)).filter(|row| row.name != *node);
        former.is_some_and(|row| self.is_agent_of(&row.name))
            && self.may(Access::Write, Resource::Node, node.as_str())
    }

    fn tombstone(&self, (node, id): (NodeName, HostRowId)) -> Result<(), String> {
        if self.follows_its_node(&node) || self.is_renamed_to(&node) {
            return Ok(());
        }
        match id {
            HostRowId::Instance(id) => self.instance(&InstanceKey { node, id }),
            HostRowId::Check(id) => self.health_check(&CheckKey { node, id }),
        }
    }

    fn may_write_instance(&self, row: &Instance) -> bool {
        let may_write = |service: &str| self.may(Access::Write, Resource::Service, service);
        let sidecar = row.details.proxy.as_ref().filter(|proxy| !proxy.destination_id.is_empty());
        may_write(row.service.name.as_str())
            || sidecar.is_some_and(|proxy| may_write(&proxy.destination))
            || self.follows_its_node(&row.node)
            || (row.service.name.as_str() == "consul" && self.has_server_left(&row.node))
    }

    fn instance(&self, key: &InstanceKey) -> Result<(), String> {
        // The removal of a check changes only the hash of its instance's registration.
        let modified = |state: &State| state.catalog().instance(key).map(|row| row.modify_index);
        let is_not_redefined = modified(self.new).is_none() || modified(self.new) == modified(self.before);
        if self.is_renamed_to(&key.node) || (self.is_agent_of(&key.node) && is_not_redefined) {
            return Ok(());
        }
        let mut rows = self.both(|state| state.catalog().instance(key));
        require(rows.all(|row| self.may_write_instance(row)), key)?;
        let proxy = |state: &State| state.catalog().instance(key).and_then(|row| row.details.proxy.clone());
        match proxy(self.new) {
            // A proxy gets the traffic of the service that it stands for.
            Some(new) if proxy(self.before).as_ref() != Some(&new) => {
                self.named(Resource::Service, &new.destination)
            }
            _ => Ok(()),
        }
    }

    fn health_check(&self, key: &CheckKey) -> Result<(), String> {
        let definition = |state: &State| {
            let check = state.health().check(key)?;
            Some((check.definition.clone(), check.details.clone()))
        };
        let is_not_redefined = definition(self.new).is_none_or(|new| definition(self.before) == Some(new));
        if self.is_renamed_to(&key.node) || (self.is_agent_of(&key.node) && is_not_redefined) {
            return Ok(());
        }
        if let Some((_, details)) = definition(self.new).filter(|(_, details)| details.is_alias()) {
            if definition(self.old) == definition(self.new) {
                return Ok(());
            }
            if definition(self.before).is_none_or(|(_, before)| before != details) {
                self.alias_target(self.new.health().check(key).expect("it has a definition"))?;
            }
        }
        let may_write = |state: &State| {
            let check = state.health().check(key)?;
            Some(match check.instance_key().and_then(|key| state.catalog().instance(&key)) {
                Some(instance) => self.may_write_instance(instance),
                None => {
                    self.may(Access::Write, Resource::Node, key.node.as_str())
                        || self.has_server_left(&key.node)
                        || key.id.as_str() == "serfHealth"
                            && Self::is_server(self.new, &key.node)
                            && self.old.members().any(|member| self.has_server_left(&member.name))
                }
            })
        };
        require(self.both(may_write).all(|may_write| may_write), key)
    }

    /// Checks that the author may read the health that a new alias check copies.
    fn alias_target(&self, alias: &Arc<Check>) -> Result<(), String> {
        let node = alias.details.alias_node.as_ref().unwrap_or(&alias.node);
        let may_read = match alias.details.alias_service.clone() {
            None => self.may(Access::Read, Resource::Node, node.as_str()),
            Some(id) => {
                let instance = self.new.catalog().instance(&InstanceKey { node: node.clone(), id });
                instance
                    .is_none_or(|row| self.may(Access::Read, Resource::Service, row.service.name.as_str()))
            }
        };
        let mode = self.new.governance().settings().content.mode;
        require(may_read || mode != Mode::All, ("the alias", alias.key()))
    }

    fn deadline(&self, key: &DeadlineKey) -> Result<(), String> {
        match key {
            DeadlineKey::Lease(id) => self.lease(*id),
            DeadlineKey::CheckTtl(check)
            | DeadlineKey::Critical(check)
            | DeadlineKey::Implicit(check)
            | DeadlineKey::Output(check) => self.health_check(check),
            DeadlineKey::Heartbeat(instance) => self.instance(instance),
            DeadlineKey::Session(id) => self.session(*id),
            DeadlineKey::LockDelay(key) => self.key(key),
            // Their effects are checked when they are due.
            DeadlineKey::Orphans(_) | DeadlineKey::Hold => Ok(()),
            DeadlineKey::HostTiming(node) => self.named(Resource::Node, node.as_str()),
            DeadlineKey::CaRoot(_) | DeadlineKey::Link(_) => self.named(Resource::Operator, ""),
            DeadlineKey::UserToken(_) => self.named(Resource::Governance, ""),
        }
    }

    /// Whoever knows the id of a query without a name may change it, as in Consul.
    fn prepared_query(&self, query: &PreparedQuery) -> Result<(), String> {
        if query.name.is_empty() || query.session.is_some_and(|lease| self.lease_differs(lease)) {
            return Ok(());
        }
        self.named(Resource::Query, &query.name)
    }

    fn config_entry(&self, key: &ConfigKey) -> Result<(), String> {
        match key.kind {
            ConfigKind::ServiceDefaults | ConfigKind::ServiceResolver => {
                self.named(Resource::Service, &key.name)
            }
            ConfigKind::ServiceIntentions => self.named(Resource::Intention, &key.name),
            _ => self.named(Resource::Mesh, ""),
        }
    }
}
