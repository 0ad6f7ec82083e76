//! Registration: a node, an instance and checks in one step.

mod alias;
mod host_lease;
mod rename;

use super::State;
use crate::{
    catalog::HostRowId,
    command::{CheckKind, ExistingChecks, Register, Registration, Status},
    deadline::DeadlineKey,
    feature::Feature,
    health::Check,
    id::{CheckId, CheckKey, InstanceId, InstanceKey, NodeName, ServiceName},
    limits,
    outcome::{Outcome, Rejection},
    replay,
    time::{Time, Ttl},
    writer::Writer,
};

/// Treatment of an instance's maintenance by a registration that replaces checks and doesn't name it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Maintenance {
    /// It is removed like any other check.
    LikeChecks,
    /// It stays.
    Kept,
}

impl State {
    pub(super) fn register(
        &mut self,
        w: &mut Writer,
        registration: &Registration,
        maintenance: Maintenance,
    ) -> Result<Outcome, Rejection> {
        let register = &registration.register;
        if self.would_replace_living_lease(registration) {
            return Ok(Outcome::Registered { changed: false });
        }
        self.check_registration(registration)?;
        self.restart_removals(w, register);
        let Register { node, node_update, service, checks, existing, heartbeat } = register;
        let is_new_node = self.catalog.node(node).is_none() || self.former_node(registration).is_some();
        let mut changed = self.rename_host(w, registration);
        if let Some(definition) = node_update {
            changed |= self.catalog.put_node(w, node, definition, &registration.node);
        }
        if let Some(service) = service {
            let key = InstanceKey { node: node.clone(), id: service.id.clone() };
            let content = registration.content();
            // A repeat counts as a heartbeat even if it came as a registration, because its renewal was lost.
            let before = self.catalog.instance(&key).cloned();
            let repeated = before.as_ref().is_some_and(|instance| instance.content == content);
            if before.is_none() {
                self.record_origin(register, &key);
            }
            let previous = self.previous_registrations(register);
            let keeps_lost_address = self.has(Feature::LostAddressesOutlastRegistrations);
            let stays = |check: &Check| {
                maintenance == Maintenance::Kept && check.definition.id.is_maintenance()
                    || keeps_lost_address && check.definition.id.is_lost_address()
                    || checks.iter().any(|named| named.id == check.definition.id)
            };
            if *existing == ExistingChecks::Replace {
                changed |= self.retain_checks(w, &key, stays);
            }
            // Like a renewal, a repeat leaves the row alone: it may have been updated since.
            if !(repeated && self.had(replay::PARTIAL_WRITES)) {
                changed |= self.catalog.put_instance(w, node, service, &registration.service, content);
            }
            // A registration that replaces checks takes over only those that would stay.
            let is_wanted = |check: &Check| *existing == ExistingChecks::Keep || stays(check);
            for old in &previous {
                self.take_over_checks(w, old, &key, is_wanted);
                self.restart_removal(w, key.clone());
                self.merge_origins(old, &key);
                changed = true;
            }
            changed |= self.put_checks(w, registration, Some(&service.id));
            if let Some(before) = &before {
                self.record_replacement(w, before, service);
            }
            self.record_heartbeat(w, key.clone(), *heartbeat, repeated);
            for old in &previous {
                self.move_sidecars(w, old, node);
                self.remove_instance(w, old);
                self.remove_node_if_unused(w, &old.node);
            }
            self.update_sidecars(w, &key);
        } else {
            changed |= self.put_checks(w, registration, None);
        }
        let instance = service.as_ref().filter(|_| !is_new_node);
        self.update_aliases(w, node, instance.map(|service| &service.id));
        Ok(Outcome::Registered { changed })
    }

    /// Makes all checks that can reject the registration, before anything is written.
    fn check_registration(&self, registration: &Registration) -> Result<(), Rejection> {
        let Register { node, node_update, service, checks, .. } = &registration.register;
        self.check_host_lease(registration)?;
        self.check_assigned_port(registration)?;
        let former = self.former_node(registration);
        match (node_update, former) {
            (Some(definition), Some(former)) => self.check_rename(former, node, definition)?,
            (Some(definition), None) => self.catalog.check_node_id(node, definition)?,
            (None, _) if self.catalog.node(node).is_none() => {
                return Err(Rejection::UnknownNode(node.clone()));
            }
            (None, _) => {}
        }
        let new_node = former.is_none() && self.catalog.node(node).is_none();
        if new_node && self.catalog.nodes.len() >= limits::NODES_MAX {
            return Err(Rejection::too_many("nodes", limits::NODES_MAX));
        }
        let new_instance = service.as_ref().is_some_and(|service| {
            let key = InstanceKey { node: node.clone(), id: service.id.clone() };
            self.catalog.instance(&key).is_none()
        });
        if new_instance && self.catalog.instances.len() >= limits::INSTANCES_MAX {
            return Err(Rejection::too_many("service instances", limits::INSTANCES_MAX));
        }
        self.check_room_for_checks(node, checks.iter().map(|check| &check.id))?;
        for check in checks {
            let Some(id) = &check.service else { continue };
            let registered_now = service.as_ref().is_some_and(|service| service.id == *id);
            let key = InstanceKey { node: node.clone(), id: id.clone() };
            if !registered_now && self.catalog.instance(&key).is_none() {
                return Err(Rejection::UnknownInstance(id.clone()));
            }
        }
        Ok(())
    }

    /// Rejects new checks if the catalog would exceed its limit.
    pub(super) fn check_room_for_checks<'a>(
        &self,
        node: &NodeName,
        ids: impl Iterator<Item = &'a CheckId>,
    ) -> Result<(), Rejection> {
        let is_new = |id: &&CheckId| {
            let node = node.clone();
            let id = (*id).clone();
            self.health.check(&CheckKey { node, id }).is_none()
        };
        if self.health.checks.len() + ids.filter(is_new).count() > limits::CHECKS_MAX {
            return Err(Rejection::too_many("checks", limits::CHECKS_MAX));
        }
        Ok(())
    }

    fn retain_checks(
        &mut self,
        w: &mut Writer,
        instance: &InstanceKey,
        stays: impl Fn(&Check) -> bool,
    ) -> bool {
        let dropped: Vec<_> = self
            .health
            .of(&instance.node, Some(&instance.id))
            .filter(|check| !stays(check))
            .map(|check| check.key())
            .collect();
        for key in &dropped {
            self.remove_check(w, key);
        }
        !dropped.is_empty()
    }

    /// Registers checks. `owner` is the instance in the same registration. If a change affects another
    /// instance, that instance's stored registration doesn't hold any more.
    fn put_checks(
        &mut self,
        w: &mut Writer,
        registration: &Registration,
        owner: Option<&InstanceId>,
    ) -> bool {
        let Register { node, checks, existing, .. } = &registration.register;
        let mut changed = false;
        for definition in checks {
            let details = registration.check_details(&definition.id);
            let Some(check) = self.health.registered(w, node, definition, details, *existing) else {
                continue;
            };
            changed = true;
            let check = check.with_shared_texts(&self.catalog, &self.health);
            let key = check.key();
            let moved = self.health.check(&key).map(|before| before.definition.service.clone());
            for id in [moved.flatten(), definition.service.clone()].into_iter().flatten() {
                if owner != Some(&id) {
                    let instance = InstanceKey { node: node.clone(), id };
                    self.catalog.forget_content(&instance);
                    if self.replaces_heartbeat(&instance, &definition.id) {
                        self.forget_heartbeat(&instance);
                    }
                }
            }
            self.put_check(w, check);
        }
        changed
    }

    /// Writes a check's row and sets its deadlines.
    pub(super) fn put_check(&mut self, w: &mut Writer, check: Check) {
        let node = check.node.clone();
        let affected = self.write_check(w, self.with_aliased_health(w, check));
        self.update_aliases(w, &node, affected.as_ref());
    }

    /// Stores a check, and leaves the alias checks as they are. Returns the instance whose aliases are
    /// affected, or `None` if those of the whole node are.
    fn write_check(&mut self, w: &mut Writer, check: Check) -> Option<InstanceId> {
        let key = check.key();
        self.record_first_pass(&key, &check);
        self.set_check_deadlines(w, &key, &check);
        self.deadlines.clear(&DeadlineKey::Output(key.clone()));
        let service = self.service_of(&check);
        let before = self.health.check(&key).cloned();
        let is_ended_lease = |check: &Check| check.is_host_lease() && check.status == Status::Critical;
        let host_returns = before.as_deref().is_some_and(is_ended_lease)
            && !is_ended_lease(&check)
            && !self.has_lost_contact(&key.node);
        let mut affected = check.definition.service.clone();
        if let Some(before) = before.filter(|row| row.definition.service != check.definition.service) {
            // The check now monitors another instance or the node. Watchers of the previous one must see it
            // removed.
            let left = self.service_of(&before);
            self.health.write(w, &key, left, None);
            affected = None;
        }
        let is_critical = check.status == Status::Critical;
        if is_critical {
            self.doom_leases_of_check(w, &key);
        }
        self.health.write(w, &key, service, Some(check));
        if !is_critical {
            self.forget_check_failure(w, &key);
        }
        if host_returns {
            self.record_host_return(w, &key.node);
        }
        affected
    }

    /// Sets the deadlines of a check. A TTL check that isn't critical needs another report in time. A
    /// critical check may cause its instance to be deregistered.
    pub(super) fn set_check_deadlines(&mut self, w: &Writer, key: &CheckKey, check: &Check) {
        let since = self.record_repeat(w.time, &key.node, HostRowId::Check(key.id.clone()));
        self.set_report_deadlines(key, check, since);
        self.deadlines.set_or_clear(DeadlineKey::Critical(key.clone()), self.removal_time(check));
    }

    /// Sets the deadlines that count from a check's last report. It has none while its host's agent times it.
    pub(super) fn set_report_deadlines(&mut self, key: &CheckKey, check: &Check, since: Option<Time>) {
        let ttl = if let CheckKind::Ttl(ttl) = check.definition.kind { since.zip(Some(ttl)) } else { None };
        let silence = ttl.filter(|_| check.status != Status::Critical).map(|(since, ttl)| since.after(ttl));
        self.deadlines.set_or_clear(DeadlineKey::CheckTtl(key.clone()), silence);
        // An implicit check is removed after ten times its time to live.
        let forgotten =
            ttl.filter(|_| check.implicit).map(|(since, ttl)| since.after(Ttl(ttl.0.saturating_mul(10))));
        self.deadlines.set_or_clear(DeadlineKey::Implicit(key.clone()), forgotten);
    }

    /// Service whose instance a check monitors.
    pub(super) fn service_of(&self, check: &Check) -> Option<ServiceName> {
        let instance = self.catalog.instance(&check.instance_key()?)?;
        Some(instance.service.name.clone())
    }
}
