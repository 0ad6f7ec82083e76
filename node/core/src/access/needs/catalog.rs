//! Needs of commands on the catalog: rows of nodes need the node, rows of instances and their checks need the
//! service.

use std::sync::Arc;

use super::{Access, Need, Needs, Resource};
use crate::{
    command::{
        CatalogKey, CheckDetails, CheckUpdate, Deregister, NodeDetails, Register, Registration, Scope,
        Target, UpdateSource,
    },
    health::Check,
    id::{CheckId, CheckKey, InstanceId, InstanceKey, NodeName},
    state::ReportTarget,
};

impl Needs<'_> {
    /// Adds the needs of a registration. The node's row needs the right only if it changes, because many
    /// clients repeat it with each service. Replaced instances and checks need the right to their present
    /// owners, too.
    pub(super) fn add_registration(&mut self, register: &Register, details: &NodeDetails) {
        let state = self.state;
        let row = state.catalog().node_called(&register.node);
        let node = row.map_or(&register.node, |row| &row.name);
        if let Some(definition) = &register.node_update
            && row.is_none_or(|row| row.definition != *definition || row.details != *details)
        {
            self.add_node(Access::Write, node);
        }
        if let Some(service) = &register.service {
            self.add(Need::named(Access::Write, Resource::Service, service.name.as_str()));
            let key = instance_key(node, &service.id);
            self.add_instance(Access::Write, &key);
            if self.follows_effects && state.catalog().instance(&key).is_none() {
                self.add_instances_called(node, &service.id);
                self.add_namesake(&service.name, service.id.as_str());
            }
        }
        for check in &register.checks {
            match &check.service {
                Some(id) => self.add_instance(Access::Write, &instance_key(node, id)),
                None => self.add_node(Access::Write, node),
            }
            let key = check_key(node, &check.id);
            self.add_check(Access::Write, &key);
            if self.follows_effects && state.health().check(&key).is_none() {
                self.add_rows_hidden_by(&key, check.service.is_none());
                let stored = || state.catalog().instance(&instance_key(node, check.service.as_ref()?));
                if let Some(service) = register.service.as_ref().or_else(|| Some(&stored()?.service)) {
                    self.add_namesake_of_check(&service.name, &key);
                }
            }
        }
    }

    /// Adds the needs of a registration on the node of another server, if it is applied there.
    pub(super) fn add_redirected(&mut self, register: &Register, detailed: Option<&Registration>) {
        if let Some(moved) = self.state.redirected(register, detailed) {
            self.add_detailed_registration(&moved);
        }
    }

    /// Adds the needs for the rows that calls by id reach now, and would miss once a new check has this id. A
    /// report names a check, or an instance whose check `service:ID` it means.
    fn add_rows_hidden_by(&mut self, check: &CheckKey, is_node_check: bool) {
        let id = check.id.as_str();
        for node in self.state.nodes_sharing_ids(&check.node) {
            let other = check_key(node, &check.id);
            // Servers have the same checks of their machines, such as `disk`, and each reports to its own.
            let is_twin = |other: &Arc<Check>| is_node_check && other.instance_key().is_none();
            if !self.state.health().check(&other).is_some_and(is_twin) {
                self.add_check(Access::Write, &other);
            }
        }
        for id in [Some(id), id.strip_prefix("service:")].into_iter().flatten() {
            if let Ok(id) = InstanceId::parse(id) {
                self.add_instances_called(&check.node, &id);
            }
        }
    }

    /// Adds the needs for the instances that a call by id on this node may mean.
    fn add_instances_called(&mut self, node: &NodeName, id: &InstanceId) {
        for node in self.state.nodes_sharing_ids(node) {
            self.add_instance(Access::Write, &instance_key(node, id));
        }
    }

    /// Adds the needs of a registration with details. A proxy gets the traffic of the service that it stands
    /// for.
    pub(super) fn add_detailed_registration(&mut self, registration: &Registration) {
        self.add_registration(&registration.register, &registration.node);
        if let Some(proxy) = &registration.service.proxy {
            self.add(Need::named(Access::Write, Resource::Service, &proxy.destination));
        }
        if !self.follows_effects {
            return;
        }
        if let Some(former) = self.state.former_node(registration) {
            self.add_node(Access::Write, &former.name);
        }
        let node = &self.resolved(&registration.register.node);
        for alias in registration.checks.values().filter(|details| details.is_alias()) {
            self.add_alias(registration, node, alias);
        }
    }

    /// Adds the needs of an alias check on `node`, which shows the health of its target.
    fn add_alias(&mut self, registration: &Registration, node: &NodeName, alias: &CheckDetails) {
        let target = alias.alias_node.as_ref().unwrap_or(node);
        // Each sidecar follows an instance on its own node, and its token may have no right to nodes.
        if target != node || alias.alias_service.is_none() {
            self.add_node(Access::Read, target);
        }
        let Some(id) = &alias.alias_service else { return };
        let key = instance_key(target, id);
        let service = &registration.register.service;
        let proxy = &registration.service.proxy;
        let is_own = service.as_ref().is_some_and(|service| service.id == *id)
            || proxy.as_ref().is_some_and(|proxy| *proxy.destination_id == *id.as_str());
        if self.state.catalog().instance(&key).is_some() {
            self.add_instance(Access::Read, &key);
        } else if !is_own {
            // An instance's id is the name of its service, unless it is given.
            self.add(Need::named(Access::Read, Resource::Service, id.as_str()));
        }
    }

    /// Adds the needs of a deregistration. If the row doesn't exist, or several nodes have it, nothing is
    /// removed.
    pub(super) fn add_deregistration(&mut self, deregister: &Deregister) {
        let Deregister { node, target, scope } = deregister;
        let node = &self.resolved(node);
        match target {
            Target::Node | Target::LapsedInstance(_) => self.add_node(Access::Write, node),
            _ if self.is_agents(node, *scope) => self.add_node(Access::Write, node),
            Target::Instance(id) => {
                if let Ok(Some(key)) = self.state.locate_instance(node, id, *scope) {
                    self.add_instance(Access::Write, &key);
                }
            }
            Target::Check(id) => {
                if let Ok(Some(key)) = self.state.locate_check(node, id, *scope) {
                    self.add_check(Access::Write, &key);
                }
            }
        }
    }

    /// Adds the needs of a check's report. The id may be that of an instance, whose check is then meant. The
    /// agent of a host reports for every service there, so it needs the node.
    pub(super) fn add_report(&mut self, update: &CheckUpdate) {
        let CheckUpdate { node, check, source, scope, .. } = update;
        if self.is_agents(node, *scope)
            && matches!(self.state.resolve_report(update), Ok(ReportTarget::Check(_)))
        {
            return self.add_node(Access::Write, node);
        }
        if let UpdateSource::Probe(_) = source {
            self.add_node(Access::Write, node);
        } else if let Ok(Some(key)) = self.state.locate_check(node, check, *scope) {
            self.add_check(Access::Write, &key);
        } else if let UpdateSource::ServiceOrImplicit(_) = source
            && let Ok(id) = InstanceId::parse(check.as_str())
            && let Ok(Some(key)) = self.state.locate_instance(node, &id, *scope)
        {
            self.add_instance(Access::Write, &key);
        }
        if !self.follows_effects {
            return;
        }
        match (self.state.resolve_report(update), source) {
            (Ok(ReportTarget::Check(key)), UpdateSource::Probe(_)) => self.add_node(Access::Write, &key.node),
            (Ok(ReportTarget::Check(key)), _) => self.add_check(Access::Write, &key),
            (Ok(ReportTarget::Implicit(instance, id, _)), _) => {
                self.add_rows_hidden_by(&check_key(&instance.node, &id), false);
            }
            (Err(_), _) => {}
        }
    }

    /// Adds the need for a repeated report of a host's agent.
    pub(super) fn add_hosts_check(&mut self, check: &CheckKey) {
        if self.is_agents(&check.node, Scope::HostAgent) {
            self.add_node(Access::Write, &check.node);
        } else {
            self.add_check(Access::Write, check);
        }
    }

    /// True if the right to a node suffices for removals and reports on it. Whoever has it could remove the
    /// whole node, or end its lease.
    fn is_agents(&self, node: &NodeName, scope: Scope) -> bool {
        scope == Scope::HostAgent && self.state.host_lease(node).is_some()
    }

    /// Adds the need for a row of the catalog.
    pub(super) fn add_row(&mut self, access: Access, key: &CatalogKey) {
        match key {
            CatalogKey::Node(node) => self.add_node(access, node),
            CatalogKey::Instance(InstanceKey { node, id }) => {
                self.add_instance(access, &instance_key(&self.resolved(node), id));
            }
            CatalogKey::Check(CheckKey { node, id }) => {
                self.add_check(access, &check_key(&self.resolved(node), id));
            }
        }
    }

    /// Adds the need for an instance, if it exists: access to its service.
    pub(super) fn add_instance(&mut self, access: Access, key: &InstanceKey) {
        if let Some(instance) = self.state.catalog().instance(key) {
            let service = instance.service.name.as_str();
            self.add(Need::named(access, Resource::Service, service));
        }
    }

    /// Adds the need for a check, if it exists: access to the service or the node that it monitors.
    pub(super) fn add_check(&mut self, access: Access, key: &CheckKey) {
        match self.state.health().check(key).map(|check| check.instance_key()) {
            Some(Some(instance)) => self.add_instance(access, &instance),
            Some(None) => self.add_node(access, &key.node),
            None => {}
        }
    }

    pub(super) fn add_node(&mut self, access: Access, node: &NodeName) {
        self.add(Need::named(access, Resource::Node, node.as_str()));
    }

    /// Name of the node that a client means.
    fn resolved(&self, node: &NodeName) -> NodeName {
        let known = self.state.catalog().node_called(node);
        known.map_or_else(|| node.clone(), |row| row.name.clone())
    }
}

fn check_key(node: &NodeName, id: &CheckId) -> CheckKey {
    CheckKey { node: node.clone(), id: id.clone() }
}

fn instance_key(node: &NodeName, id: &InstanceId) -> InstanceKey {
    InstanceKey { node: node.clone(), id: id.clone() }
}
