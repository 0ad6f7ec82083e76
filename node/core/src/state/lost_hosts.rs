//! Hosts whose leases end together, as a [mass failure](super::hold). Since level 8.
//!
//! When a lease runs out, or the [contact](super::host_contact) is lost before, each healthy instance of the host
//! counts as failed. A hold then covers the checks that are critical only because the agent is silent: those two, and
//! the TTL checks that ran out after its last renewal.
//!
//! A host that leaves, shuts down, or reports its lease as critical, counts for nothing. Nor does one that wasn't heard
//! since a restore: it may have been lost together with the old servers.
//!
//! The agent can't report that a held instance has died. So a server may report its checks as critical.

use std::sync::Arc;

use super::State;
use crate::{
    command::{Assignment, CheckKind, CheckUpdate, Status, UpdateSource},
    event::{Change, Event},
    feature::Feature,
    health::{Check, TTL_EXPIRED},
    id::{InstanceKey, NodeName},
    replay,
    time::{Time, Ttl},
    writer::Writer,
};

impl State {
    /// Records that a host has left the lookups by its silence. Begins a hold if this makes a mass failure.
    pub(super) fn record_lost_host(&mut self, w: &mut Writer, node: &NodeName) {
        if !self.had(replay::LOST_HOSTS_ARE_HELD) || self.hold_limit() == Ttl(0) {
            return;
        }
        if self.has(Feature::RestoredHostsAreNotHeld) && self.is_unheard_since_restore(node) {
            return;
        }
        self.drop_old_failures(w);
        // These failed while the agent could still say so. Before level 10 they were recorded, and a hold would hide them.
        let known = self.health.on_node(node).filter(|check| self.is_known_to_agent(check));
        let known: Vec<_> = known.map(|check| check.key()).collect();
        let had_suspects = known.iter().any(|check| self.is_suspect(check));
        for check in &known {
            self.check_failures.remove(check);
        }
        // An alias check may just have copied the lease.
        let was_healthy = |check: &Arc<Check>| {
            check.status != Status::Critical
                || check.details.is_alias()
                || self.is_silenced(check)
                || self.check_failures.rows.contains(&check.key())
        };
        if self.health.of(node, None).all(was_healthy) {
            let instances = self.catalog.on_node(node);
            let healthy =
                instances.filter(|row| self.health.of(node, Some(&row.service.id)).all(was_healthy));
            for row in healthy.cloned().collect::<Vec<_>>() {
                self.add_lost_instance(row.key(), w.time);
                self.count_failure_for(row.key(), &row.service.name);
            }
        }
        if had_suspects {
            self.narrow_hold(w);
        }
        self.widen_hold(w);
    }

    /// True if the lease of a host comes from a snapshot, and its agent hasn't registered since.
    pub(super) fn is_unheard_since_restore(&self, node: &NodeName) -> bool {
        self.host_lease(node).is_some_and(Check::is_restored_lease)
    }

    pub(super) fn add_lost_instance(&mut self, instance: InstanceKey, at: Time) {
        let node = instance.node.clone();
        self.check_failures.add_lost(instance, at);
        self.check_failures.set_registered(&node, self.catalog.count_on_node(&node));
    }

    /// Counts the instances of the lost hosts again on which a request has added or removed some.
    pub(super) fn recount_lost_hosts(&mut self, events: &[Event]) {
        if self.check_failures.lost.is_empty() {
            return;
        }
        for event in events {
            if let Change::Instance(InstanceKey { node, .. }, _) = &event.change {
                self.check_failures.set_registered(node, self.catalog.count_on_node(node));
            }
        }
    }

    /// Stops counting the failures that agents have seen, unless they are held already. Only levels 8 and 9 need
    /// it: a hold to which lost hosts contribute would list an instance again that died on another host just before.
    pub(super) fn drop_failures_known_to_agents(&mut self) {
        let failed = self.check_failures.rows.iter().filter_map(|(key, _)| self.health.check(key));
        let known = failed.filter(|check| self.is_known_to_agent(check)).map(|check| check.key());
        for check in known.filter(|check| !self.is_suspect(check)).collect::<Vec<_>>() {
            self.check_failures.remove(&check);
        }
    }

    /// True if the status of a check comes from the agent of its host, and not from that agent's silence.
    pub(super) fn is_known_to_agent(&self, check: &Check) -> bool {
        is_reported_by_agent(check) && self.host_lease(&check.node).is_some() && !self.is_silenced(check)
    }

    /// Records that the lease of a host was renewed or removed.
    pub(super) fn record_host_return(&mut self, w: &mut Writer, node: &NodeName) {
        let instances: Vec<_> = self.check_failures.lost_on(node).cloned().collect();
        self.forget_lost(w, &instances);
    }

    /// Stops counting instances as lost with their host. Ends or narrows the hold if too few remain.
    pub(super) fn forget_lost(&mut self, w: &mut Writer, instances: &[InstanceKey]) {
        let had_suspects = instances.iter().any(|key| self.is_held_with_host(key));
        for key in instances {
            self.check_failures.remove_lost(key);
        }
        if had_suspects {
            self.narrow_hold(w);
        }
    }

    /// True if an instance is a suspect because the lease of its host has run out.
    pub(super) fn is_held_with_host(&self, instance: &InstanceKey) -> bool {
        self.check_failures.lost.contains(instance) && self.is_in_hold_scope(instance)
    }

    /// True if a check is critical only because the agent of its host is silent.
    pub(super) fn is_silenced(&self, check: &Check) -> bool {
        let (CheckKind::Ttl(_), Some(expired)) = (&check.definition.kind, check.critical_since) else {
            return false;
        };
        self.is_contact_check(check)
            || check.output.starts_with(TTL_EXPIRED) && self.is_after_last_renewal(&check.node, expired)
    }

    /// True if a maintenance of an instance began after its agent fell silent. If the instance were removed, the agent
    /// would register it again without that.
    pub(super) fn has_drain_unknown_to_agent(&self, InstanceKey { node, id }: &InstanceKey) -> bool {
        let mut drains = self.health.of(node, Some(id)).filter(|check| check.definition.id.is_maintenance());
        self.had(replay::UNHEARD_DRAINS_LAST)
            && drains.any(|drain| drain.critical_since.is_some_and(|at| self.is_after_last_renewal(node, at)))
    }

    /// True if a host is lost, and its lease wasn't renewed after this time.
    fn is_after_last_renewal(&self, node: &NodeName, time: Time) -> bool {
        self.host_lease(node).is_some_and(|lease| match (&lease.definition.kind, lease.critical_since) {
            (CheckKind::Ttl(ttl), Some(ended)) => time.after(*ttl) >= ended,
            _ => {
                self.has_lost_contact(node)
                    && self.last_renewal(node).is_some_and(|(renewed, _)| time >= renewed)
            }
        })
    }

    /// Checks of the instances that are held with their hosts, each with the server that may report it as
    /// critical.
    pub fn checks_of_held_hosts(&self) -> impl Iterator<Item = (&Arc<Check>, Assignment)> {
        let instances = self.check_failures.lost.iter().map(|(key, _)| key);
        let held = instances.filter(|key| self.is_held_with_host(key));
        let checks = held.flat_map(|key| self.health.of(&key.node, Some(&key.id)));
        checks.filter_map(|check| Some((check, self.held_assignment(check)?)))
    }

    /// Server that may report a check of a held host as critical. The agent's own assignment stays valid.
    fn held_assignment(&self, check: &Check) -> Option<Assignment> {
        let is_open = match check.status {
            Status::Critical => self.is_silenced(check),
            Status::Passing | Status::Warning => is_reported_by_agent(check),
        };
        if !is_open || !self.is_held_with_host(&check.instance_key()?) {
            return None;
        }
        // A result from an earlier loss of the host is outdated.
        let lost = self.contact_check(&check.node).or(self.host_lease(&check.node))?;
        let since = check.definition_index.max(lost.modify_index);
        self.assign_to_server(&check.key(), since)
    }

    /// Stores a report if it is a server's finding that a held instance is dead. Returns false for any other.
    pub(super) fn report_held_instance(
        &mut self,
        w: &mut Writer,
        check: &Check,
        update: &CheckUpdate,
    ) -> bool {
        let UpdateSource::Probe(assignment) = &update.source else {
            return false;
        };
        if update.status != Status::Critical || self.held_assignment(check).as_ref() != Some(assignment) {
            return false;
        }
        // The instance goes on counting with its host, so that its death doesn't end the hold of the others.
        self.check_failures.remove(&check.key());
        let after = check.clone().with_report(w, Status::Critical, &update.output);
        self.put_check(w, Check { modify_index: w.index, ..after });
        true
    }
}

/// True for the kinds of checks that no server runs on a host with an agent.
fn is_reported_by_agent(check: &Check) -> bool {
    check.details.on_host || matches!(check.definition.kind, CheckKind::Ttl(_))
}
