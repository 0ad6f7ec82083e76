//! Rules for the [tombstones of hosts](crate::catalog::HostRowId): which removals leave one, and when it
//! goes.
//!
//! Invariant: a restore leaves no tombstone, so agents send the rows that it has lost.

use super::State;
use crate::{
    catalog::HostRowId,
    deadline::DeadlineKey,
    event::{Change, Delta, Event},
    health::Check,
    id::{CheckKey, InstanceKey, NodeName},
    replay,
    writer::Writer,
};

impl State {
    /// Removes an instance so that the agent of its host doesn't register it again.
    pub(super) fn remove_instance_on_purpose(&mut self, w: &mut Writer, key: &InstanceKey) -> bool {
        if self.keeps_tombstones(&key.node) && self.catalog.instance(key).is_some() {
            for sidecar in self.dependent_sidecars(key) {
                self.add_tombstone(w, &key.node, HostRowId::Instance(sidecar.service.id.clone()));
            }
            self.add_tombstone(w, &key.node, HostRowId::Instance(key.id.clone()));
        }
        self.remove_instance(w, key)
    }

    /// Removes an instance that was critical for too long. While its host is lost, nobody runs
    /// or reports its checks. So it may be alive, and the agent registers it again when it is back.
    pub(super) fn remove_critical_instance(&mut self, w: &mut Writer, key: &InstanceKey) {
        if self.is_host_lost(&key.node) {
            self.remove_instance(w, key);
        } else {
            self.remove_expired_instance(w, key);
        }
    }

    /// Removes an instance that was critical or silent for too long. The deadlines of a restored host come
    /// from the snapshot, so they say nothing about what its agent offers now.
    pub(super) fn remove_expired_instance(&mut self, w: &mut Writer, key: &InstanceKey) {
        if self.is_unheard_since_restore(&key.node) {
            self.remove_instance(w, key);
        } else {
            self.remove_instance_on_purpose(w, key);
        }
    }

    /// Removes a check so that the agent of its host doesn't register it again. The lease always comes back.
    pub(super) fn remove_check_on_purpose(&mut self, w: &mut Writer, key: &CheckKey) -> bool {
        let is_offered = self.health.check(key).is_some_and(|check| !check.details.host_lease);
        if is_offered && self.keeps_tombstones(&key.node) {
            self.add_tombstone(w, &key.node, HostRowId::Check(key.id.clone()));
        }
        self.remove_check(w, key)
    }

    /// Drops the tombstones of the rows that a request has created.
    pub(super) fn clear_tombstones(&mut self, events: &[Event]) {
        if self.host_tombstones.rows.is_empty() {
            return;
        }
        // A transaction may have removed the new row again.
        for event in events {
            match &event.change {
                Change::Instance(key, Delta { before: None, .. }) if self.catalog.instance(key).is_some() => {
                    self.host_tombstones.remove(&key.node, &HostRowId::Instance(key.id.clone()));
                }
                Change::Check(key, _, Delta { before: None, .. }) if self.health.check(key).is_some() => {
                    self.host_tombstones.remove(&key.node, &HostRowId::Check(key.id.clone()));
                }
                _ => {}
            }
        }
    }

    /// Tombstones of a node.
    pub(crate) fn tombstones_of(&self, node: &NodeName) -> Vec<HostRowId> {
        self.host_tombstones.of(node).map(|(id, _)| id.clone()).collect()
    }

    fn keeps_tombstones(&self, node: &NodeName) -> bool {
        self.had(replay::AGENTS_OWN_THEIR_ROWS) && self.host_lease(node).is_some()
    }

    fn add_tombstone(&mut self, w: &Writer, node: &NodeName, id: HostRowId) {
        let loser = self.host_tombstones.insert(node, id, w.index);
        // The next pulse wakes the watchers of the other host. An event of this request would be recorded as
        // a change by its author.
        if let Some(lease) = loser.and_then(|loser| self.host_lease(&loser).map(Check::key)) {
            self.deadlines.set(DeadlineKey::Output(lease), w.time);
        }
    }
}
