//! Nodes and instances of the model.

use spine_core::{
    CheckDefinition, CheckId, CheckKind, Deregister, ExistingChecks, Index, InstanceId, InstanceKey,
    NodeDefinition, NodeName, Outcome, Register, Renewed, Scope, Service, ServiceName, Target, Thresholds,
    Weights, codec,
};

use super::{Model, ModelResult, is_valid_ttl};

/// Key of a node, an instance or a check: the node's name and the id.
pub(crate) type RowKey = (String, String);

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) definition: NodeDefinition,
    pub(crate) created: Index,
    pub(crate) modified: Index,
}

#[derive(Clone, Debug)]
pub(crate) struct Instance {
    pub(crate) service: Service,
    /// Last registration, as long as all of it still holds.
    sent: Option<Register>,
    pub(crate) heartbeat: Option<Heartbeat>,
    /// Time at which it was last registered again while it was critical, or 0.
    pub(super) registered_again: u64,
    /// Other servers through which it was registered.
    through: Vec<NodeName>,
    /// True if a catalog registration has created it on a server's node.
    is_of_catalog: bool,
    pub(crate) created: Index,
    pub(crate) modified: Index,
}

/// Heartbeat of a registration without checks.
#[derive(Clone, Debug)]
pub(crate) struct Heartbeat {
    last: u64,
    /// Gaps between the last repeats, while they are even.
    gaps: Vec<u64>,
    ttl: u64,
    /// True if the repeats have stopped.
    pub(crate) has_lapsed: bool,
    /// Time at which the instance ends, once the heartbeat is established.
    pub(crate) ends: Option<u64>,
}

impl Model {
    /// Registers for a client. A member's own rows stay as they are.
    pub(super) fn register_for_client(&mut self, register: &Register) -> Result<bool, &'static str> {
        if !has_valid_durations(register) {
            return Err("invalid");
        }
        let mut register = register.clone();
        let node = &register.node;
        if self.members.contains_key(node) {
            if let Some(update) = &mut register.node_update {
                let own = &self.nodes[node].definition;
                *update = NodeDefinition { meta: update.meta.clone(), ..own.clone() };
            }
            if self.instances.contains_key(&(node.to_string(), "consul".to_owned())) {
                register.service.take_if(|service| service.id.as_str() == "consul");
            }
            if self.checks.contains_key(&(node.to_string(), "serfHealth".to_owned())) {
                register.checks.retain(|check| check.id.as_str() != "serfHealth");
            }
        }
        let Some((home, id)) = self.home(&register) else {
            return self.register(&register);
        };
        let asked = std::mem::replace(&mut register.node, NodeName::parse(&home).expect("a name"));
        let changed = self.register(&register)?;
        self.add_servers(&(home, id.clone()), vec![asked.clone()]);
        Ok(self.remove_instance(&(asked.to_string(), id)) || changed)
    }

    /// Finds the instance on the node of another living server to which a registration applies.
    fn home(&self, register: &Register) -> Option<RowKey> {
        let service = register.service.as_ref().filter(|_| register.node_update.is_none())?;
        if self.is_same_process(&register.node, register, service) {
            return None;
        }
        let is_alive =
            |key: &RowKey| self.members.iter().any(|(name, row)| name.as_str() == key.0 && !row.failed);
        let twins = self.previous_registrations(register, service).into_iter().filter(is_alive);
        let restarted = || self.on_former_port(register, service).filter(is_alive);
        let home = twins.min_by_key(|key| self.instances[key].created).or_else(restarted)?;
        let is_own = |check: &CheckDefinition| {
            let present = self.checks.get(&(home.0.clone(), check.id.to_string()));
            check.service.as_ref() == Some(&service.id)
                && present.is_none_or(|row| row.definition.service == check.service)
        };
        register.checks.iter().all(is_own).then_some(home)
    }

    /// Finds the instance that the asked server knows on another node, if only the port may differ.
    fn on_former_port(&self, register: &Register, service: &Service) -> Option<RowKey> {
        let place = |node: &NodeName| (node.to_string(), service.id.to_string());
        if register.existing == ExistingChecks::Overwrite
            || !self.members.contains_key(&register.node)
            || self.instances.contains_key(&place(&register.node))
        {
            return None;
        }
        let (node, row) = self.members.keys().find_map(|node| {
            let row = self.instances.get(&place(node))?;
            row.through.contains(&register.node).then_some((node, row))
        })?;
        let former = Service { port: row.service.port, ..service.clone() };
        self.is_same_process(node, register, &former).then(|| place(node))
    }

    fn add_servers(&mut self, key: &RowKey, servers: Vec<NodeName>) {
        let row = self.instances.get_mut(key).expect("it was put");
        row.through.extend(servers);
        row.through.retain(|server| self.members.contains_key(server));
    }

    /// True if the row is a member's own.
    pub(super) fn is_members_own(&self, (node, id): &RowKey) -> bool {
        let is_member = self.members.keys().any(|name| name.as_str() == node);
        is_member && ["", "consul", "serfHealth"].contains(&id.as_str())
    }

    /// Returns true if anything changed.
    pub(super) fn register(&mut self, register: &Register) -> Result<bool, &'static str> {
        self.refuse(register)?;
        self.restart_removals(register);
        let mut changed = false;
        if let Some(definition) = &register.node_update {
            changed |= self.put_node(&register.node, definition);
        }
        changed |= match &register.service {
            Some(service) => self.put_instance(register, service),
            None => self.register_checks(register, None),
        };
        Ok(changed)
    }

    fn refuse(&self, register: &Register) -> Result<(), &'static str> {
        if !has_valid_durations(register) {
            return Err("invalid");
        }
        let node = &register.node;
        match &register.node_update {
            Some(definition) if self.id_is_taken(node, &definition.id) => return Err("node_id_taken"),
            None if !self.nodes.contains_key(node) => return Err("unknown_node"),
            _ => {}
        }
        for id in register.checks.iter().filter_map(|check| check.service.as_ref()) {
            let comes = register.service.as_ref().is_some_and(|service| service.id == *id);
            if !comes && !self.instances.contains_key(&(node.to_string(), id.to_string())) {
                return Err("unknown_instance");
            }
        }
        Ok(())
    }

    fn id_is_taken(&self, node: &NodeName, id: &str) -> bool {
        let has = |(name, row): (&NodeName, &Node)| name != node && *row.definition.id == *id;
        !id.is_empty() && self.nodes.iter().any(has)
    }

    fn put_node(&mut self, name: &NodeName, definition: &NodeDefinition) -> bool {
        let before = self.nodes.get(name);
        if before.is_some_and(|row| row.definition == *definition) {
            return false;
        }
        let modified = Index(self.index);
        let created = before.map_or(modified, |row| row.created);
        let row = Node { definition: definition.clone(), created, modified };
        self.nodes.insert(name.clone(), row);
        true
    }

    fn put_instance(&mut self, register: &Register, service: &Service) -> bool {
        let key = (register.node.to_string(), service.id.to_string());
        let before = self.instances.get(&key).cloned();
        let repeated = before.as_ref().is_some_and(|row| row.sent.as_ref() == Some(register));
        let mut changed = false;
        let previous = self.previous_registrations(register, service);
        if register.existing == ExistingChecks::Replace {
            let named = |id: &str| register.checks.iter().any(|check| check.id.as_str() == id);
            let mut gone = self.checks_of(&key);
            gone.retain(|(_, id)| !named(id));
            changed |= !gone.is_empty();
            for check in &gone {
                self.remove_check(check);
            }
        }
        let index = Index(self.index);
        let same = before.as_ref().is_some_and(|row| row.service == *service);
        changed |= !same;
        let row = Instance {
            service: service.clone(),
            sent: Some(register.clone()),
            heartbeat: before.as_ref().and_then(|row| row.heartbeat.clone()),
            registered_again: before.as_ref().map_or(0, |row| row.registered_again),
            through: before.as_ref().map_or_default(|row| row.through.clone()),
            is_of_catalog: before.as_ref().map_or(
                register.existing == ExistingChecks::Overwrite
                    && register.node_update.is_some()
                    && self.members.contains_key(&register.node),
                |row| row.is_of_catalog,
            ),
            created: before.as_ref().map_or(index, |row| row.created),
            modified: before.filter(|_| same).map_or(index, |row| row.modified),
        };
        self.instances.insert(key.clone(), row);
        changed |= !previous.is_empty();
        for old in &previous {
            self.take_over_checks(old, &key, register);
            self.restart_removal(&key);
            let mut servers = self.instances[old].through.clone();
            servers.push(NodeName::parse(&old.0).expect("a name"));
            self.add_servers(&key, servers);
        }
        changed |= self.register_checks(register, Some(&service.id));
        self.record_heartbeat(&key, register.heartbeat.map(|ttl| ttl.0), repeated);
        for old in &previous {
            self.remove_instance(old);
            self.remove_node_if_unused(&old.0);
        }
        changed
    }

    /// Finds previous registrations of the same process on nodes of other servers.
    fn previous_registrations(&self, register: &Register, service: &Service) -> Vec<RowKey> {
        if register.existing == ExistingChecks::Overwrite || !self.members.contains_key(&register.node) {
            return Vec::new();
        }
        let place = |node: &NodeName| (node.to_string(), service.id.to_string());
        if self.instances.get(&place(&register.node)).is_some_and(|row| row.is_of_catalog) {
            return Vec::new();
        }
        let servers = self.members.iter().chain(&self.gone);
        let others = servers.filter(|(node, _)| **node != register.node);
        others
            .filter(|(node, _)| self.is_same_process(node, register, service))
            .map(|(node, _)| place(node))
            .collect()
    }

    /// True if a node has the process that is being registered.
    fn is_same_process(&self, node: &NodeName, register: &Register, service: &Service) -> bool {
        let reached = |node: &NodeName, service: &Service| match &*service.address {
            "" => self.nodes[node].definition.address.clone(),
            _ => service.address.clone(),
        };
        self.instances.get(&(node.to_string(), service.id.to_string())).is_some_and(|row| {
            !row.is_of_catalog
                && service.id.as_str() != "consul"
                && row.service.name == service.name
                && row.service.port == service.port
                && reached(node, &row.service) == reached(&register.node, service)
        })
    }

    /// Copies the checks of a previous registration, with their status.
    fn take_over_checks(&mut self, old: &RowKey, to: &RowKey, register: &Register) {
        for from in self.checks_of(old) {
            let named = register.checks.iter().any(|check| check.id.as_str() == from.1);
            let place = (to.0.clone(), from.1.clone());
            if named || register.existing == ExistingChecks::Keep {
                let row = self.checks[&from].clone();
                self.take_over_check(place, row);
            }
        }
        let heartbeat = self.instances[old].heartbeat.clone();
        let row = self.instances.get_mut(to).expect("it was put");
        row.heartbeat = row.heartbeat.take().or(heartbeat);
    }

    /// Forgets the registration, because another client changed parts of it.
    pub(super) fn forget_registration(&mut self, key: &RowKey) {
        if let Some(row) = self.instances.get_mut(key) {
            row.sent = None;
        }
    }

    /// From now on the instance depends on its check, not on heartbeats.
    pub(super) fn end_heartbeat(&mut self, key: &RowKey) {
        if let Some(row) = self.instances.get_mut(key) {
            row.heartbeat = None;
        }
    }

    /// Records a registration with a heartbeat of this length.
    fn record_heartbeat(&mut self, key: &RowKey, ttl: Option<u64>, repeated: bool) {
        let own = |check: &RowKey| !self.checks[check].implicit;
        let checked = self.checks_of(key).iter().any(own);
        let now = self.now;
        let Some(row) = self.instances.get_mut(key) else {
            return;
        };
        let before = row.heartbeat.take();
        let Some(ttl) = ttl.filter(|_| !checked) else {
            return;
        };
        let mut heartbeat = before
            .filter(|before| before.ttl == ttl && (repeated || before.gaps.len() == 3))
            .unwrap_or(Heartbeat { last: now, gaps: Vec::new(), ttl, has_lapsed: false, ends: None });
        let gap = now - heartbeat.last;
        if heartbeat.gaps.len() < 3 && gap >= ttl / 20 {
            let is_timely = gap <= ttl / 2 + ttl / 30;
            if !is_timely || heartbeat.gaps.last().is_some_and(|last| last.abs_diff(gap) * 4 > gap.max(*last))
            {
                heartbeat.gaps.clear();
            }
            heartbeat.gaps.extend(is_timely.then_some(gap));
            heartbeat.last = now;
        }
        heartbeat.has_lapsed = false;
        heartbeat.ends = (heartbeat.gaps.len() == 3).then_some(now + ttl);
        row.heartbeat = Some(heartbeat);
    }

    pub(super) fn renew_instance(
        &mut self,
        instance: &InstanceKey,
        content: u64,
    ) -> Result<Option<u64>, Renewed> {
        let key = (instance.node.to_string(), instance.id.to_string());
        let sent = self.instances.get(&key).and_then(|row| row.sent.as_ref());
        if sent.map(codec::content_hash) != Some(content) {
            return Err(Renewed::NotARenewal);
        }
        self.restart_removal(&key);
        if let Some(ttl) = self.instances[&key].heartbeat.as_ref().map(|row| row.ttl) {
            self.record_heartbeat(&key, Some(ttl), true);
        }
        let heartbeat = self.instances[&key].heartbeat.as_ref();
        Ok(heartbeat.and_then(|row| row.ends))
    }

    pub(super) fn deregister(&mut self, deregister: &Deregister) -> ModelResult {
        let Deregister { node, target, scope } = deregister;
        let found = match target {
            Target::Node if self.is_members_own(&(node.to_string(), String::new())) => true,
            Target::Node => self.remove_node(node),
            Target::Instance(id) => match self.find_instance(node, id, *scope)? {
                Some(key) if key.1 == "consul" && self.is_members_own(&key) => true,
                Some(key) => {
                    let found = self.remove_instance(&key);
                    self.remove_node_if_unused(&key.0);
                    found
                }
                None => false,
            },
            Target::LapsedInstance(id) => {
                let key = (node.to_string(), id.to_string());
                let heartbeat = self.instances.get(&key).and_then(|row| row.heartbeat.as_ref());
                let found =
                    heartbeat.is_some_and(|heartbeat| heartbeat.has_lapsed) && self.remove_instance(&key);
                if found {
                    self.remove_node_if_unused(&key.0);
                }
                found
            }
            Target::Check(id) => match self.find_check(node, id, *scope)? {
                Some(key) if key.1 == "serfHealth" && self.is_members_own(&key) => true,
                Some(key) => {
                    let found = self.remove_check(&key);
                    self.remove_node_if_unused(&key.0);
                    found
                }
                None => false,
            },
        };
        Ok(Outcome::Deregistered { found })
    }

    pub(super) fn remove_node(&mut self, node: &NodeName) -> bool {
        let on_node = |key: &&RowKey| key.0 == node.as_str();
        let checks: Vec<_> = self.checks.keys().filter(on_node).cloned().collect();
        let instances: Vec<_> = self.instances.keys().filter(on_node).cloned().collect();
        for key in &checks {
            self.remove_check(key);
        }
        for key in &instances {
            self.remove_instance(key);
        }
        self.doom_of_node(node);
        self.gone.remove(node);
        self.nodes.remove(node).is_some()
    }

    pub(super) fn remove_instance(&mut self, key: &RowKey) -> bool {
        for check in self.checks_of(key) {
            self.remove_check(&check);
        }
        self.instances.remove(key).is_some()
    }

    pub(super) fn find_instance(
        &self,
        node: &NodeName,
        id: &InstanceId,
        scope: Scope,
    ) -> Result<Option<RowKey>, &'static str> {
        self.find(node, id.as_str(), scope, |key| self.instances.contains_key(key), |key| Some(key.clone()))
    }

    pub(super) fn find_check(
        &self,
        node: &NodeName,
        id: &CheckId,
        scope: Scope,
    ) -> Result<Option<RowKey>, &'static str> {
        let instance =
            |key: &RowKey| Some((key.0.clone(), self.checks[key].definition.service.as_ref()?.to_string()));
        self.find(node, id.as_str(), scope, |key| self.checks.contains_key(key), instance)
    }

    /// Looks on the named node. If `scope` allows, it then looks on the nodes of the other servers, where
    /// only one may have the id, or only one of them was registered through the named one.
    fn find(
        &self,
        node: &NodeName,
        id: &str,
        scope: Scope,
        has: impl Fn(&RowKey) -> bool,
        instance: impl Fn(&RowKey) -> Option<RowKey>,
    ) -> Result<Option<RowKey>, &'static str> {
        let here = (node.to_string(), id.to_owned());
        if has(&here) {
            return Ok(Some(here));
        }
        if scope != Scope::Servers {
            return Ok(None);
        }
        let elsewhere =
            self.members.keys().chain(self.gone.keys()).map(|member| (member.to_string(), id.to_owned()));
        let mut found: Vec<_> = elsewhere.filter(|key| has(key)).collect();
        if found.len() > 1 {
            found.retain(|key| instance(key).is_some_and(|key| self.instances[&key].through.contains(node)));
            if found.len() != 1 {
                return Err("ambiguous");
            }
        }
        Ok(found.into_iter().next())
    }
}

impl Node {
    pub(super) fn to_core(&self, name: &NodeName) -> spine_core::Node {
        spine_core::Node {
            name: name.clone(),
            definition: self.definition.clone(),
            details: spine_core::NodeDetails::default(),
            create_index: self.created,
            modify_index: self.modified,
        }
    }
}

impl Instance {
    pub(super) fn to_core(&self, node: &str) -> spine_core::Instance {
        spine_core::Instance {
            node: NodeName::parse(node).expect("a name"),
            service: self.service.clone(),
            details: spine_core::ServiceDetails::default(),
            content: self.sent.as_ref().map_or(0, codec::content_hash),
            create_index: self.created,
            modify_index: self.modified,
        }
    }
}

/// True if all durations are valid.
pub(super) fn has_valid_durations(register: &Register) -> bool {
    let lengths = register.checks.iter().filter_map(|check| match &check.kind {
        CheckKind::Ttl(ttl) => Some(*ttl),
        kind => kind.interval(),
    });
    register.heartbeat.into_iter().chain(lengths).all(is_valid_ttl)
}

/// Creates a service with only a name and an id.
pub(crate) fn service(name: &str, id: &str) -> Service {
    Service {
        id: InstanceId::parse(id).expect("an id"),
        name: ServiceName::parse(name).expect("a name"),
        kind: "".into(),
        tags: Vec::new(),
        address: "".into(),
        tagged_addresses: [].into(),
        port: 0,
        socket_path: "".into(),
        meta: [].into(),
        weights: Weights::default(),
        enable_tag_override: false,
    }
}

/// Creates a check of a node with only an id, a name and a kind.
pub(crate) fn check(id: &str, name: &str, kind: CheckKind) -> CheckDefinition {
    CheckDefinition {
        id: CheckId::parse(id).expect("an id"),
        name: name.into(),
        notes: "".into(),
        service: None,
        status: None,
        output: "".into(),
        kind,
        deregister_after: None,
        thresholds: Thresholds::default(),
    }
}
