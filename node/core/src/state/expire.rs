//! Expiry: a pulse ends everything that is due.

use super::State;
use crate::{
    command::Status,
    deadline::DeadlineKey,
    health::{Check, expired_output},
    id::{CheckKey, InstanceKey},
    kv::OpenRevision,
    limits,
    outcome::Outcome,
    replay,
    time::Time,
    writer::Writer,
};

impl State {
    /// Part of [`limits::PULSE_ROWS_MAX`] that a pulse spends on each row that it ends.
    pub fn pulse_row_cost(&self) -> usize {
        if self.had(replay::PULSES_END_FEWER_ROWS) { limits::PULSE_ROW_COST } else { 1 }
    }

    pub(super) fn pulse(&mut self, w: &mut Writer) -> Outcome {
        let mut budget = limits::PULSE_ROWS_MAX;
        let mut ended = 0;
        while let Some((at, key)) = self.deadlines.pop(w.time, &mut budget) {
            ended += 1;
            let (written, lost) = (w.events.len(), self.check_failures.lost.len());
            let marks = self.timing_marks.len();
            self.expire(w, at, key);
            // Rows removed together with this one count too: the keys of a lease, or the checks of an
            // instance. So do the instances of a lost host, and the rows that get their deadlines back.
            let unwritten = self.check_failures.lost.len().saturating_sub(lost)
                + marks.saturating_sub(self.timing_marks.len());
            let rows = (w.events.len() - written + unwritten).max(1);
            budget = (budget + 1).saturating_sub(rows * self.pulse_row_cost());
        }
        let more = self.deadlines.next().is_some_and(|next| next <= w.time);
        Outcome::Pulsed { ended, more }
    }

    fn expire(&mut self, w: &mut Writer, at: Time, key: DeadlineKey) {
        match key {
            DeadlineKey::Lease(id) => {
                self.doubt_lock_holder(w, id);
                self.revoke_lease(w, &mut OpenRevision::default(), id)
                    .expect("a lease's deadline is removed with the lease");
            }
            DeadlineKey::CheckTtl(check) => self.expire_ttl_check(w, at, &check),
            DeadlineKey::Critical(check) => self.deregister_critical(w, &check),
            DeadlineKey::Heartbeat(instance) => self.expire_heartbeat(w, instance),
            DeadlineKey::Implicit(check) => {
                self.remove_check(w, &check);
                self.remove_node_if_unused(w, &check.node);
            }
            DeadlineKey::Session(id) => self.sessions.close(id, at),
            DeadlineKey::LockDelay(key) if self.had(replay::QUEUES_HAVE_LOCK_DELAYS) => {
                self.kv.end_delayed_place(w, key);
            }
            // From now on the lock can be acquired. Nothing else changes.
            DeadlineKey::LockDelay(_) => {}
            DeadlineKey::Orphans(node) => self.end_orphans(w, &node),
            DeadlineKey::Output(check) => self.publish_output(w, &check),
            DeadlineKey::Hold => self.end_hold(w),
            DeadlineKey::HostTiming(node) => self.end_timing(w, &node, at),
            DeadlineKey::Link(name) => self.expire_link(w, &name),
            DeadlineKey::CaRoot(id) => self.retire_ca_root(w, &id),
            DeadlineKey::UserToken(secret) => drop(self.user_tokens.remove(&secret)),
        }
    }

    /// Makes a TTL check critical, because no report came in time.
    fn expire_ttl_check(&mut self, w: &mut Writer, at: Time, key: &CheckKey) {
        let check = self.health.check(key).expect("a check's deadlines are removed with the check").clone();
        if self.is_outdated_doubt(&check, at) {
            self.remove_check(w, key);
            return;
        }
        let output = expired_output(&check.output);
        // The deadline of an implicit check counts from the last report, so it stays as it is.
        let forgotten = self.deadlines.get(&DeadlineKey::Implicit(key.clone()));
        let after = Check {
            modify_index: w.index,
            ..Check::clone(&check).with_report(w, Status::Critical, &output.into())
        };
        self.put_check(w, after.clone());
        // A host counts from the moment at which it leaves the lookups, and only once.
        if self.is_contact_check(&after) || after.is_host_lease() && !self.has_lost_contact(&key.node) {
            self.record_lost_host(w, &key.node);
        } else {
            self.record_check_failure(w, &after);
        }
        if let Some(at) = forgotten {
            self.deadlines.set(DeadlineKey::Implicit(key.clone()), at);
        }
    }

    /// Deregisters the instance of a check that was critical for too long. The lease of a host agent stands
    /// for its whole node.
    fn deregister_critical(&mut self, w: &mut Writer, key: &CheckKey) {
        let check = self.health.check(key).expect("a check's deadlines are removed with the check");
        if let Some(at) = self.removal_time(check).filter(|at| *at > w.time) {
            // The instance was registered again since the deadline was set.
            self.deadlines.set(DeadlineKey::Critical(key.clone()), at);
            return;
        }
        let must_stay =
            |key: InstanceKey| self.is_held_with_host(&key) || self.has_drain_unknown_to_agent(&key);
        if let Some(after) = check.definition.deregister_after
            && (self.is_suspect(key) || check.instance_key().is_some_and(must_stay))
        {
            // The time starts again, because it isn't known whether the instance was really down.
            self.deadlines.set(DeadlineKey::Critical(key.clone()), w.time.after(after));
            return;
        }
        // Whoever writes the check of an instance may have no right to its node.
        let removes_node =
            check.definition.service.is_none() || !self.had(replay::ONLY_NODE_CHECKS_REMOVE_NODES);
        if check.details.host_lease && removes_node {
            self.remove_node(w, &key.node);
        } else if let Some(id) = check.definition.service.clone() {
            self.remove_critical_instance(w, &InstanceKey { node: key.node.clone(), id });
            self.remove_node_if_unused(w, &key.node);
        }
    }
}
