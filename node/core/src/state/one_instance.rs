//! One instance, through whichever server. Behind a load balancer the registrations of a process reach any
//! server. Since level 8 they are all applied on the node that has the instance already.
//!
//! The other servers are recorded, so that each still lists the instances that were registered through it.
//! [Takeover](super::takeover) merges instances that are on several nodes already.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{State, register::Maintenance};
use crate::{
    catalog::Instance,
    command::{ExistingChecks, MemberStatus, Register, Registration, Service},
    id::{CheckKey, Index, InstanceId, InstanceKey, NodeName},
    outcome::{Outcome, Rejection},
    replay,
    tree::Stamped,
    writer::Writer,
};

/// Origin of an instance on a server's node. One that was registered only through that server has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Origin {
    /// A catalog registration has named this node. The instance is never merged.
    Catalog,
    /// Further servers through which the instance was registered. They were members at the last change.
    Servers(BTreeSet<NodeName>),
}

impl Stamped for Origin {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl State {
    /// Registration for the node of another server, if the instance belongs there. `detailed` is the whole
    /// registration, if it has details.
    pub(crate) fn redirected(
        &self,
        register: &Register,
        detailed: Option<&Registration>,
    ) -> Option<Registration> {
        let service = register.service.as_ref()?;
        let names_its_node = register.existing == ExistingChecks::Overwrite || register.node_update.is_some();
        if names_its_node || !self.had(replay::SERVERS_SHARE_INSTANCES) {
            return None;
        }
        let asked = &self.members.get(&self.resolve_node(&register.node))?.name;
        let home = self.home(asked, service, detailed).filter(|home| *home != asked)?;
        // A check is never taken from another instance there, and one of the asked node stays with it.
        let has_own_checks = register.checks.iter().all(|check| {
            let present = self.health.check(&CheckKey { node: home.clone(), id: check.id.clone() });
            check.service.as_ref() == Some(&service.id)
                && present.is_none_or(|present| present.definition.service == check.service)
        });
        if !has_own_checks || self.is_of_catalog(&InstanceKey { node: asked.clone(), id: service.id.clone() })
        {
            return None;
        }
        let mut moved = detailed.cloned().unwrap_or_else(|| register.clone().into());
        moved.register.node = home.clone();
        let address = self.effective_address(asked, service)?;
        if self.effective_address(home, service)? != address {
            moved.register.service.as_mut()?.address = address;
        }
        Some(moved)
    }

    /// Node to which an instance belongs that is registered through `asked`. `None` for a new one.
    fn home(
        &self,
        asked: &NodeName,
        service: &Service,
        detailed: Option<&Registration>,
    ) -> Option<&NodeName> {
        let twin = |node: &NodeName| self.twin_on(node, asked, service);
        // Sidecars and alias checks look for their instance on their own node.
        let mut followed = detailed.into_iter().flat_map(followed_instances).filter(|id| *id != service.id);
        if let Some(followed) = followed.find_map(|id| self.known_to(asked, &id)) {
            let key = InstanceKey { node: followed.node.clone(), id: service.id.clone() };
            let is_free = self.catalog.instance(&key).is_none()
                || twin(&key.node).is_some()
                || self.was_registered_through(&key, asked);
            return is_free.then_some(&followed.node);
        }
        let is_living = |row: &&Arc<Instance>| self.liveness_of(&row.node).status == MemberStatus::Alive;
        let elsewhere = || {
            let twins = self.members().filter(|member| member.name != *asked);
            let twins = twins.filter_map(|member| twin(&member.name));
            twins.filter(is_living).min_by_key(|row| row.create_index)
        };
        // The process has restarted on another port. At another address it may be a second living one.
        let restarted = || {
            self.known_to(asked, &service.id).filter(is_living).filter(|row| {
                row.service.name == service.name
                    && self.effective_address(&row.node, &row.service)
                        == self.effective_address(asked, service)
            })
        };
        twin(asked).or_else(elsewhere).or_else(restarted).map(|row| &row.node)
    }

    /// Instance with this id that is on a server's node, or was registered through that server.
    fn known_to(&self, server: &NodeName, id: &InstanceId) -> Option<&Arc<Instance>> {
        let key = |node: &NodeName| InstanceKey { node: node.clone(), id: id.clone() };
        self.catalog.instance(&key(server)).or_else(|| {
            let mut keys = self.members().map(|member| key(&member.name));
            self.catalog.instance(&keys.find(|key| self.was_registered_through(key, server))?)
        })
    }

    /// Executes a registration that came through `asked` and was [redirected](Self::redirected).
    pub(super) fn register_redirected(
        &mut self,
        w: &mut Writer,
        asked: &NodeName,
        registration: &Registration,
        maintenance: Maintenance,
    ) -> Result<Outcome, Rejection> {
        let outcome = self.register(w, registration, maintenance)?;
        let Register { node, service: Some(service), .. } = &registration.register else {
            return Ok(outcome);
        };
        let key = |node: &NodeName| InstanceKey { node: node.clone(), id: service.id.clone() };
        self.add_servers(&key(node), [asked.clone()]);
        // A registration replaces what its server has under that id. Calls by id would reach that otherwise.
        if self.catalog.instance(&key(asked)).is_some() {
            self.remove_instance(w, &key(asked));
            return Ok(Outcome::Registered { changed: true });
        }
        Ok(outcome)
    }

    /// True if a redirected registration has nothing to record or replace on the server that was asked.
    pub(super) fn is_settled(&self, key: &InstanceKey, asked: &NodeName) -> bool {
        self.was_registered_through(key, asked)
            && self.catalog.instance(&InstanceKey { node: asked.clone(), id: key.id.clone() }).is_none()
    }

    /// Records the origin of a new instance, if a catalog registration puts it on a server's node. A restore
    /// leaves that node's row alone, and its instances may have any origin.
    pub(super) fn record_origin(&mut self, register: &Register, key: &InstanceKey) {
        if register.existing == ExistingChecks::Overwrite
            && register.node_update.is_some()
            && self.had(replay::SERVERS_SHARE_INSTANCES)
            && self.members.contains(&key.node)
        {
            self.origins.put(key.clone(), Origin::Catalog);
        }
    }

    /// Records that the servers of a merged instance are those of the remaining one.
    pub(super) fn merge_origins(&mut self, from: &InstanceKey, to: &InstanceKey) {
        if self.had(replay::SERVERS_SHARE_INSTANCES) {
            let servers: Vec<_> = self.servers_of(from).chain([&from.node]).cloned().collect();
            self.add_servers(to, servers);
        }
    }

    fn add_servers(&mut self, key: &InstanceKey, added: impl IntoIterator<Item = NodeName>) {
        let servers = self.servers_of(key).cloned().chain(added);
        let servers = servers.filter(|server| *server != key.node && self.members.contains(server)).collect();
        self.origins.put(key.clone(), Origin::Servers(servers));
    }

    fn servers_of(&self, key: &InstanceKey) -> impl Iterator<Item = &NodeName> {
        let servers = match self.origins.get(key) {
            Some(Origin::Servers(servers)) => Some(servers),
            Some(Origin::Catalog) | None => None,
        };
        servers.into_iter().flatten()
    }

    pub(super) fn is_of_catalog(&self, key: &InstanceKey) -> bool {
        self.origins.get(key) == Some(&Origin::Catalog)
    }

    /// True if an instance on another node was registered through this server.
    pub(super) fn was_registered_through(&self, key: &InstanceKey, server: &NodeName) -> bool {
        self.servers_of(key).any(|recorded| recorded == server)
    }

    /// True if a server lists an instance: it is on its node, or it was registered through that server, or it
    /// is the sidecar of one that was.
    pub(crate) fn is_listed_by(&self, row: &Instance, server: &NodeName) -> bool {
        if self.catalog.instance(&InstanceKey { node: server.clone(), id: row.service.id.clone() }).is_some()
        {
            return row.node == *server;
        }
        let proxied = row.details.proxy.as_ref().and_then(|proxy| {
            let id = InstanceId::parse(&proxy.destination_id).ok()?;
            self.catalog.instance(&InstanceKey { node: row.node.clone(), id })
        });
        self.was_registered_through(&row.key(), server)
            || proxied.is_some_and(|proxied| {
                self.is_settled(&proxied.key(), server)
                    && self.catalog.sidecars_of(proxied).any(|sidecar| sidecar.service.id == row.service.id)
            })
    }

    /// Instances that [`registered_through`](Self::registered_through) has to look at.
    pub(crate) fn instances_with_origin(&self) -> impl Iterator<Item = &InstanceKey> {
        self.origins.iter().map(|(key, _)| key)
    }

    /// Instances on other nodes that were registered through a server, unless its own node has their id.
    pub(crate) fn registered_through(&self, server: &NodeName) -> impl Iterator<Item = &Arc<Instance>> {
        let keys = self.instances_with_origin().filter(|key| self.is_settled(key, server));
        keys.filter_map(|key| self.catalog.instance(key))
    }
}

/// Instances that a registration names without a node: that of a sidecar, and those of alias checks.
fn followed_instances(registration: &Registration) -> impl Iterator<Item = InstanceId> {
    let proxy = registration.service.proxy.as_ref();
    let proxied = proxy.and_then(|proxy| InstanceId::parse(&proxy.destination_id).ok());
    let aliases = registration.checks.values().filter(|details| details.alias_node.is_none());
    proxied.into_iter().chain(aliases.filter_map(|details| details.alias_service.clone()))
}
