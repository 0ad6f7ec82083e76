//! Removal of nodes, instances and checks, with their dependent rows.

use std::sync::Arc;

use super::State;
use crate::{
    catalog::HostRowId,
    command::{CatalogKey, Deregister, Scope, Target},
    deadline::DeadlineKey,
    id::{CheckId, CheckKey, InstanceId, InstanceKey, NodeName},
    outcome::{Outcome, Rejection},
    writer::Writer,
};

impl State {
    pub(super) fn deregister(
        &mut self,
        w: &mut Writer,
        deregister: &Deregister,
    ) -> Result<Outcome, Rejection> {
        let Deregister { node, target, scope } = deregister;
        let node = &self.resolve_node(node);
        let found = match target {
            Target::Node if self.is_members_own_row(&CatalogKey::Node(node.clone())) => true,
            Target::Node => self.remove_node(w, node),
            Target::Instance(id) => match self.locate_instance(node, id, *scope)? {
                Some(key) if self.is_members_own_row(&CatalogKey::Instance(key.clone())) => true,
                Some(key) => {
                    let found = if scope.is_hosts() {
                        self.remove_instance(w, &key)
                    } else {
                        self.remove_instance_on_purpose(w, &key)
                    };
                    self.remove_node_if_unused(w, &key.node);
                    found
                }
                None => false,
            },
            Target::LapsedInstance(id) => {
                self.remove_lapsed_instance(w, &InstanceKey { node: node.clone(), id: id.clone() })
            }
            Target::Check(id) => match self.locate_check(node, id, *scope)? {
                Some(key) if self.is_members_own_row(&CatalogKey::Check(key.clone())) => true,
                Some(key) => {
                    let found = if scope.is_hosts() {
                        self.remove_check(w, &key)
                    } else {
                        self.remove_check_on_purpose(w, &key)
                    };
                    self.remove_node_if_unused(w, &key.node);
                    found
                }
                None => false,
            },
        };
        Ok(Outcome::Deregistered { found })
    }

    /// Finds the instance that a request by id means.
    ///
    /// # Errors
    /// [`Rejection::Ambiguous`] if the nodes of several other servers have the id.
    pub fn locate_instance(
        &self,
        node: &NodeName,
        id: &InstanceId,
        scope: Scope,
    ) -> Result<Option<InstanceKey>, Rejection> {
        let key = |node: &NodeName| InstanceKey { node: node.clone(), id: id.clone() };
        let has = |node: &NodeName| self.catalog.instance(&key(node)).is_some();
        let found = self.locate(node, scope, id.as_str(), has, |node| Some(key(node)))?;
        Ok(found.map(|node| key(&node)))
    }

    /// Finds the check that a request by id means.
    ///
    /// # Errors
    /// [`Rejection::Ambiguous`] if the nodes of several other servers have the id.
    pub fn locate_check(
        &self,
        node: &NodeName,
        id: &CheckId,
        scope: Scope,
    ) -> Result<Option<CheckKey>, Rejection> {
        let key = |node: &NodeName| CheckKey { node: node.clone(), id: id.clone() };
        let has = |node: &NodeName| self.health.check(&key(node)).is_some();
        let instance = |node: &NodeName| self.health.check(&key(node))?.instance_key();
        let found = self.locate(node, scope, id.as_str(), has, instance)?;
        Ok(found.map(|node| key(&node)))
    }

    fn locate(
        &self,
        node: &NodeName,
        scope: Scope,
        id: &str,
        has: impl Fn(&NodeName) -> bool,
        instance: impl Fn(&NodeName) -> Option<InstanceKey>,
    ) -> Result<Option<NodeName>, Rejection> {
        if has(node) {
            return Ok(Some(node.clone()));
        }
        if scope != Scope::Servers {
            return Ok(None);
        }
        let mut nodes: Vec<_> = self.nodes_of_servers().filter(|name| has(name)).cloned().collect();
        if nodes.len() <= 1 {
            return Ok(nodes.pop());
        }
        // A client means the instance that it has registered through this server.
        let is_own =
            |other: &&NodeName| instance(other).is_some_and(|key| self.was_registered_through(&key, node));
        match nodes.iter().filter(is_own).collect::<Vec<_>>()[..] {
            [own] => Ok(Some(own.clone())),
            _ => Err(Rejection::Ambiguous { id: Arc::from(id), nodes }),
        }
    }

    pub(super) fn nodes_of_servers(&self) -> impl Iterator<Item = &NodeName> {
        let members = self.members().map(|member| &member.name);
        members.chain(self.nodes_of_removed_servers())
    }

    /// Nodes on which the ids of instances and checks share one namespace with those on `node`, itself
    /// included. Calls by id look on the nodes of all servers.
    pub(crate) fn nodes_sharing_ids<'a>(&'a self, node: &'a NodeName) -> Vec<&'a NodeName> {
        // Only the nodes of present and removed servers have a liveness.
        if self.members.contains(node) || self.liveness.contains(node) {
            self.nodes_of_servers().collect()
        } else {
            vec![node]
        }
    }

    pub(super) fn remove_node(&mut self, w: &mut Writer, node: &NodeName) -> bool {
        let checks: Vec<_> = self.health.on_node(node).map(|check| check.key()).collect();
        for key in &checks {
            self.drop_check(w, key);
        }
        let instances: Vec<_> = self.catalog.on_node(node).map(|instance| instance.key()).collect();
        for key in &instances {
            self.drop_instance(w, key);
        }
        self.host_tombstones.take(node);
        self.doom_leases_of_node(w, node);
        if !self.members.contains(node) {
            self.liveness.remove(node);
        }
        let found = self.catalog.remove_node(w, node);
        self.update_aliases(w, node, None);
        found
    }

    pub(super) fn remove_instance(&mut self, w: &mut Writer, key: &InstanceKey) -> bool {
        for sidecar in self.dependent_sidecars(key) {
            self.drop_instance(w, &sidecar.key());
            self.update_aliases(w, &key.node, Some(&sidecar.service.id));
        }
        let found = self.drop_instance(w, key);
        self.update_aliases(w, &key.node, Some(&key.id));
        found
    }

    /// Removes an instance with its checks, and leaves the alias checks of its node as they are.
    fn drop_instance(&mut self, w: &mut Writer, key: &InstanceKey) -> bool {
        let checks: Vec<_> = self.health.of(&key.node, Some(&key.id)).map(|check| check.key()).collect();
        for check in &checks {
            self.drop_check(w, check);
        }
        self.forget_heartbeat(key);
        self.origins.remove(key);
        self.removal_delays.registered.remove(key);
        self.forget_lost(w, std::slice::from_ref(key));
        self.catalog.remove_instance(w, key)
    }

    pub(super) fn remove_check(&mut self, w: &mut Writer, key: &CheckKey) -> bool {
        let instance = self.health.check(key).and_then(|check| check.definition.service.clone());
        let found = self.drop_check(w, key);
        self.update_aliases(w, &key.node, instance.as_ref());
        found
    }

    /// Removes a check, and leaves the alias checks of its node as they are.
    fn drop_check(&mut self, w: &mut Writer, key: &CheckKey) -> bool {
        let Some(check) = self.health.check(key).cloned() else {
            return false;
        };
        for deadline in
            [DeadlineKey::CheckTtl, DeadlineKey::Critical, DeadlineKey::Implicit, DeadlineKey::Output]
        {
            self.deadlines.clear(&deadline(key.clone()));
        }
        self.removal_delays.never_passed.remove(key);
        self.forget_mark(&key.node, HostRowId::Check(key.id.clone()));
        if let Some(id) = check.definition.service.clone() {
            self.catalog.forget_content(&InstanceKey { node: key.node.clone(), id });
        }
        let service = self.service_of(&check);
        self.health.write(w, key, service, None);
        self.forget_check_failure(w, key);
        if check.is_host_lease() || self.is_contact_check(&check) && !self.is_host_lost(&key.node) {
            self.record_host_return(w, &key.node);
        }
        self.doom_leases_of_check(w, key);
        true
    }
}
