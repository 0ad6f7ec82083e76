//! Checks of the model.

use std::sync::Arc;

use spine_core::{
    Assignment, CheckDefinition, CheckKey, CheckKind, CheckUpdate, ExistingChecks, Index, InstanceId,
    NodeName, Outcome, Register, Renewed, Status, Ttl, UpdateSource, codec, health::ranking,
};

use super::{Model, ModelResult, catalog, catalog::RowKey, is_valid_ttl};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Check {
    pub(crate) definition: CheckDefinition,
    pub(crate) defined: Index,
    pub(crate) status: Status,
    pub(crate) output: Arc<str>,
    pub(crate) critical_since: Option<u64>,
    pub(crate) implicit: bool,
    pub(crate) created: Index,
    pub(crate) modified: Index,
    /// Time at which it becomes critical without a report.
    pub(crate) silent: Option<u64>,
    /// Time at which its instance is deregistered.
    pub(crate) doomed: Option<u64>,
    /// True if it can deregister its instance, and has been critical since its creation.
    never_passed: bool,
    /// Time at which the implicit check is removed.
    pub(crate) forgotten: Option<u64>,
    /// Time at which an output that changed without the status is published.
    pub(crate) untold: Option<u64>,
}

impl Check {
    fn ttl(&self) -> Option<u64> {
        match self.definition.kind {
            CheckKind::Ttl(ttl) => Some(ttl.0),
            _ => None,
        }
    }

    /// Converts the row to that of the core. Name and notes of implicit checks are empty, because the
    /// contract doesn't define them.
    pub(super) fn to_core(&self, node: &NodeName) -> spine_core::Check {
        let mut definition = self.definition.clone();
        if self.implicit {
            (definition.name, definition.notes) = ("".into(), "".into());
        }
        spine_core::Check {
            node: node.clone(),
            definition,
            details: spine_core::CheckDetails::default(),
            definition_index: self.defined,
            status: self.status,
            output: self.output.clone(),
            critical_since: self.critical_since.map(spine_core::Time),
            implicit: self.implicit,
            create_index: self.created,
            modify_index: self.modified,
        }
    }

    pub(super) fn set_status(&mut self, now: u64, status: Status, output: &Arc<str>) {
        self.status = status;
        self.output = output.clone();
        self.critical_since = match status {
            Status::Critical => Some(self.critical_since.unwrap_or(now)),
            _ => None,
        };
    }

    /// Time at which it removes an instance that was last registered again at this time.
    fn removal(&self, registered: u64) -> Option<u64> {
        let least = if self.never_passed { 60_000 } else { 0 };
        Some(self.critical_since?.max(registered) + self.definition.deregister_after?.0.max(least))
    }

    fn set_deadlines(&mut self, now: u64, registered: u64) {
        let alive = self.status != Status::Critical;
        self.silent = self.ttl().filter(|_| alive).map(|ttl| now + ttl);
        self.doomed = self.removal(registered);
        self.forgotten = self.ttl().filter(|_| self.implicit).map(|ttl| now + 10 * ttl);
    }
}

impl Model {
    /// Checks that monitor an instance.
    pub(super) fn checks_of(&self, (node, id): &RowKey) -> Vec<RowKey> {
        let monitors = |row: &Check| row.definition.service.as_ref().is_some_and(|of| of.as_str() == id);
        let checks = self.checks.iter().filter(|(key, row)| key.0 == *node && monitors(row));
        checks.map(|(key, _)| key.clone()).collect()
    }

    /// Time at which the instance of a check was last registered again while it was critical, or 0.
    fn registered_again(&self, node: &str, check: &Check) -> u64 {
        let key = check.definition.service.as_ref().map(|id| (node.to_owned(), id.to_string()));
        key.and_then(|key| self.instances.get(&key)).map_or(0, |row| row.registered_again)
    }

    /// Restarts the time after which a critical instance is removed.
    pub(super) fn restart_removal(&mut self, key: &RowKey) {
        let is_critical = |check: &RowKey| self.checks[check].status == Status::Critical;
        if self.checks_of(key).iter().any(is_critical) {
            self.instances.get_mut(key).expect("it has a check").registered_again = self.now;
        }
    }

    /// Does that for a registration, unless it only reports the results of an external monitor.
    pub(super) fn restart_removals(&mut self, register: &Register) {
        let is_external = |check: &CheckDefinition| check.kind == CheckKind::External;
        if register.existing == ExistingChecks::Overwrite && register.checks.iter().all(is_external) {
            return;
        }
        let timed = register.checks.iter().filter(|check| check.deregister_after.is_some());
        let ids = match &register.service {
            Some(service) => vec![&service.id],
            None => timed.filter_map(|check| check.service.as_ref()).collect(),
        };
        for id in ids {
            self.restart_removal(&(register.node.to_string(), id.to_string()));
        }
    }

    pub(super) fn remove_check(&mut self, key: &RowKey) -> bool {
        let Some(row) = self.checks.remove(key) else {
            return false;
        };
        if let Some(id) = row.definition.service {
            self.forget_registration(&(key.0.clone(), id.to_string()));
        }
        self.doom_of_check(key);
        true
    }

    /// Registers checks and returns true if any changed. `own` is the instance in the same registration.
    pub(super) fn register_checks(&mut self, register: &Register, own: Option<&InstanceId>) -> bool {
        let mut changed = false;
        for definition in &register.checks {
            let key = (register.node.to_string(), definition.id.to_string());
            let before = self.checks.get(&key).cloned();
            let after = self.registered(definition, register.existing, before.clone());
            if before.as_ref() == Some(&after) {
                continue;
            }
            changed = true;
            let monitored = before.and_then(|row| row.definition.service);
            for id in monitored.iter().chain(&definition.service) {
                if own != Some(id) {
                    let instance = (register.node.to_string(), id.to_string());
                    self.forget_registration(&instance);
                    self.end_heartbeat(&instance);
                }
            }
            self.store(key, after);
        }
        changed
    }

    fn registered(&self, definition: &CheckDefinition, how: ExistingChecks, before: Option<Check>) -> Check {
        let (index, now) = (Index(self.index), self.now);
        let plain = CheckDefinition { status: None, output: "".into(), ..definition.clone() };
        let status = definition.status.unwrap_or(Status::Critical);
        let Some(mut row) = before else {
            let mut row = new(plain, index);
            row.set_status(now, status, &definition.output);
            return row;
        };
        row.implicit = false;
        if row.definition != plain {
            row.definition = plain;
            row.defined = index;
        }
        if how == ExistingChecks::Overwrite {
            row.set_status(now, status, &definition.output);
        }
        row
    }

    /// Adds a check that is taken over from another node.
    pub(super) fn take_over_check(&mut self, key: RowKey, row: Check) {
        let index = Index(self.index);
        let Some(present) = self.checks.get(&key).cloned() else {
            return self.store(key, Check { defined: index, created: index, ..row });
        };
        let is_ttl = |check: &Check| matches!(check.definition.kind, CheckKind::Ttl(_));
        let are_twins =
            is_ttl(&present) && is_ttl(&row) && present.definition.service == row.definition.service;
        if are_twins && present.status == Status::Critical && row.status != Status::Critical {
            self.store(
                key,
                Check { status: row.status, output: row.output, critical_since: None, ..present },
            );
        }
    }

    pub(super) fn store(&mut self, key: RowKey, mut row: Check) {
        row.modified = Index(self.index);
        row.untold = None;
        let can_remove = row.definition.service.is_some() && row.definition.deregister_after.is_some();
        row.never_passed = row.status == Status::Critical
            && self.checks.get(&key).map_or(can_remove, |before| before.never_passed);
        row.set_deadlines(self.now, self.registered_again(&key.0, &row));
        if row.status == Status::Critical {
            self.doom_of_check(&key);
        }
        self.checks.insert(key, row);
    }

    pub(super) fn report(&mut self, update: &CheckUpdate) -> ModelResult {
        if matches!(update.source, UpdateSource::ServiceOrImplicit(ttl) if !is_valid_ttl(ttl)) {
            return Err("invalid");
        }
        let mut key = self.find_check(&update.node, &update.check, update.scope)?;
        let mut created = false;
        if key.is_none()
            && let UpdateSource::ServiceOrImplicit(ttl) = update.source
        {
            let id = InstanceId::parse(update.check.as_str()).expect("names are short here");
            let instance = self.find_instance(&update.node, &id, update.scope)?;
            key = instance.map(|(node, id)| (node, format!("service:{id}")));
            if let Some(key) = key.as_ref().filter(|key| !self.checks.contains_key(key)) {
                created = true;
                let row = self.implicit(&id, &key.1, ttl);
                self.checks.insert(key.clone(), row);
            }
            key = key.filter(|key| self.checks[key].definition.service.as_ref() == Some(&id));
        }
        let key = key.ok_or("unknown_check")?;
        let mut row = self.checks[&key].clone();
        match &update.source {
            UpdateSource::Probe(assignment) if self.assignment(&key, &row).as_ref() != Some(assignment) => {
                return Err("stale_assignment");
            }
            UpdateSource::Probe(_) => {}
            _ if row.ttl().is_none() => return Err("not_ttl"),
            _ => {}
        }
        row.set_status(self.now, update.status, &update.output);
        let (before, registered) = (&self.checks[&key], self.registered_again(&key.0, &row));
        if row == *before && !created {
            row.set_deadlines(self.now, registered);
            self.checks.insert(key, row);
        } else if row.status == before.status && !created {
            row.set_deadlines(self.now, registered);
            row.untold.get_or_insert(self.now + 300_000);
            self.checks.insert(key, row);
        } else {
            self.store(key, row);
        }
        Ok(Outcome::CheckUpdated { created })
    }

    fn implicit(&self, instance: &InstanceId, id: &str, ttl: Ttl) -> Check {
        let definition = CheckDefinition {
            service: Some(instance.clone()),
            ..catalog::check(id, "", CheckKind::Ttl(ttl))
        };
        let mut row = new(definition, Index(self.index));
        row.implicit = true;
        row.critical_since = Some(self.now);
        row
    }

    /// Assignment of a check to the member that probes it.
    pub(crate) fn assignment(&self, key: &RowKey, row: &Check) -> Option<Assignment> {
        row.definition.kind.interval()?;
        let check =
            CheckKey { node: NodeName::parse(&key.0).expect("a name"), id: row.definition.id.clone() };
        let ranked = ranking(&check, self.members.keys());
        let first = ranked.iter().position(|name| !self.members[*name].failed)?;
        let changes = ranked[..=first].iter().map(|name| self.members[*name].changed);
        Some(Assignment { member: ranked[first].clone(), since: changes.fold(row.defined, Index::max) })
    }

    pub(super) fn renew_check(&mut self, check: &CheckKey, content: u64) -> Result<Option<u64>, Renewed> {
        let now = self.now;
        let key = (check.node.to_string(), check.id.to_string());
        let registered = self.registered_again(&key.0, self.checks.get(&key).ok_or(Renewed::NotARenewal)?);
        let row = self.checks.get_mut(&key).expect("it was just read");
        if row.ttl().is_none() || codec::content_hash(&(row.status, &*row.output)) != content {
            return Err(Renewed::NotARenewal);
        }
        row.set_deadlines(now, registered);
        Ok(row.silent)
    }

    /// Makes a TTL check critical, because no report came in time.
    pub(super) fn silence(&mut self, key: &RowKey) {
        let mut row = self.checks[key].clone();
        let forgotten = row.forgotten;
        let output = match &*row.output {
            "" => "TTL expired".to_owned(),
            last => format!("TTL expired (last output before timeout follows): {last}"),
        };
        row.set_status(self.now, Status::Critical, &output.into());
        self.store(key.clone(), row);
        // The deadline of an implicit check counts from the last report.
        self.checks.get_mut(key).expect("it was stored").forgotten = forgotten;
    }

    /// Publishes an output that changed some time ago.
    pub(super) fn publish_output(&mut self, key: &RowKey) {
        let row = self.checks.get_mut(key).expect("it is due");
        row.untold = None;
        row.modified = Index(self.index);
    }

    pub(super) fn end_critical(&mut self, key: &RowKey) {
        let (now, registered) = (self.now, self.registered_again(&key.0, &self.checks[key]));
        let row = self.checks.get_mut(key).expect("it is due");
        row.doomed = row.removal(registered).filter(|at| *at > now);
        if let (None, Some(id)) = (row.doomed, row.definition.service.clone()) {
            self.remove_instance(&(key.0.clone(), id.to_string()));
            self.remove_node_if_unused(&key.0);
        }
    }
}

fn new(definition: CheckDefinition, index: Index) -> Check {
    Check {
        definition,
        defined: index,
        status: Status::Critical,
        output: "".into(),
        critical_since: None,
        implicit: false,
        created: index,
        modified: index,
        silent: None,
        doomed: None,
        never_passed: false,
        forgotten: None,
        untold: None,
    }
}
