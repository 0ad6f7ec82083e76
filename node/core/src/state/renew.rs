//! Renewals: a client repeats a request to keep a lease, a registration or a report alive. A renewal writes
//! one row. It raises no row's index and emits no event.

use super::{State, extension::is_extension, report::ReportTarget};
use crate::{
    access::Needs,
    codec,
    command::{
        CheckUpdate, Command, ExistingChecks, Register, Registration, Renewal, RenewalRequest, Repeatable,
        Scope, Status, UpdateSource,
    },
    deadline::DeadlineKey,
    id::{CheckKey, InstanceKey, LeaseId, NodeName},
    outcome::{Outcome, Renewed},
    time::{Time, Ttl, WallTime},
    writer::Writer,
};

impl State {
    /// Converts a command to a renewal with the same effect. This is possible if it repeats a registration or
    /// report that is stored already. The renewal may not match any more when it is applied. Then its outcome
    /// is [`Renewed::NotARenewal`].
    pub fn as_renewal(&self, command: &Command) -> Option<Renewal> {
        match command.row().repeatable? {
            Repeatable::Register(register) => match self.redirected(register, None) {
                Some(moved) => self.repeated_elsewhere(&register.node, &moved),
                None => self.repeated_registration(register, codec::content_hash(register)),
            },
            Repeatable::Registration(registration) => self.repeated_with_details(registration),
            // The hash covers the completed fields, so the renewal fails if they have changed meanwhile.
            Repeatable::Partial(partial) => self.repeated_with_details(&self.completed(partial)),
            Repeatable::Report(update) => self.repeated_report(update),
            Repeatable::Timing(timing) => self.repeated_timing(timing),
        }
    }

    fn repeated_with_details(&self, registration: &Registration) -> Option<Renewal> {
        let register = &registration.register;
        match self.redirected(register, Some(registration)) {
            Some(moved) => self.repeated_elsewhere(&register.node, &moved),
            None => self.repeated_registration(register, registration.content()),
        }
    }

    /// Renewal for a registration that came through `asked`, of an instance on another server's node.
    fn repeated_elsewhere(&self, asked: &NodeName, moved: &Registration) -> Option<Renewal> {
        let register = &moved.register;
        let key = InstanceKey { node: register.node.clone(), id: register.service.as_ref()?.id.clone() };
        self.repeated_registration(register, moved.content()).filter(|_| self.is_settled(&key, asked))
    }

    fn repeated_registration(&self, register: &Register, content: u64) -> Option<Renewal> {
        let service = register.service.as_ref()?;
        // A catalog registration contains statuses and the node's row, which other clients may have changed
        // since.
        if register.existing == ExistingChecks::Overwrite || register.node_update.is_some() {
            return None;
        }
        // The checks of a previous registration have to move, so this isn't a plain renewal.
        if !self.previous_registrations(register).is_empty() {
            return None;
        }
        let instance = InstanceKey { node: register.node.clone(), id: service.id.clone() };
        let row = self.catalog.instance(&instance)?;
        (row.content == content).then_some(Renewal::Instance { instance, content })
    }

    fn repeated_report(&self, update: &CheckUpdate) -> Option<Renewal> {
        if matches!(update.source, UpdateSource::Probe(_)) {
            return None;
        }
        let Ok(ReportTarget::Check(check)) = self.resolve_report(update) else {
            return None;
        };
        if self.health.check(&check).is_some_and(|row| self.is_observed_failure(row, update)) {
            return None;
        }
        let content = report_hash(update.status, &crate::health::cut(&update.output));
        let is_agents = update.scope == Scope::HostAgent;
        self.holds_report(&check, content).then_some(if is_agents {
            Renewal::HostCheck { check, content }
        } else {
            Renewal::Check { check, content }
        })
    }

    pub(super) fn holds_report(&self, check: &CheckKey, content: u64) -> bool {
        self.health.check(check).is_some_and(|row| {
            let ttl = matches!(row.definition.kind, crate::command::CheckKind::Ttl(_));
            ttl && report_hash(row.status, &row.output) == content
        })
    }

    pub(super) fn apply_renewals(&mut self, renewals: &[RenewalRequest]) -> Outcome {
        let mut renewed = Vec::with_capacity(renewals.len());
        for RenewalRequest { authorization, renewal } in renewals {
            let needs = || Needs::at_apply(authorization, self).renewal(renewal);
            let checked = self.governance.check_authorization(authorization, needs);
            renewed.push(match checked {
                Ok(()) if is_extension(&authorization.author) => self.apply_extension(renewal),
                Ok(()) => self.apply_renewal(renewal),
                Err(stale) => Renewed::StaleAuthorization(stale),
            });
        }
        Outcome::Renewed(renewed)
    }

    pub(super) fn apply_renewal(&mut self, renewal: &Renewal) -> Renewed {
        let w = Writer::new(self.index, self.time, WallTime::default());
        match renewal {
            Renewal::Lease(id) => self.renew_lease(&w, *id, 1),
            Renewal::DoubledLease(id) => self.renew_lease(&w, *id, 2),
            Renewal::Instance { instance, content } => self.renew_instance(&w, instance, *content),
            Renewal::Check { check, content } | Renewal::HostCheck { check, content } => {
                self.renew_check(&w, check, *content)
            }
            Renewal::HostTiming { lease, stamp, .. } if self.timing_stamp(&lease.node) != Some(*stamp) => {
                Renewed::NotARenewal
            }
            Renewal::HostTiming { lease, content, window, .. } => {
                let renewed = content.map_or(Renewed::Until(None), |it| self.renew_check(&w, lease, it));
                if renewed != Renewed::NotARenewal {
                    self.open_window(w.time, &lease.node, *window);
                }
                renewed
            }
        }
    }

    fn renew_lease(&mut self, w: &Writer, id: LeaseId, factor: u64) -> Renewed {
        let Some(lease) = self.leases.get(id).filter(|_| !self.leases.is_doomed(id)) else {
            return Renewed::NotARenewal;
        };
        let ttl = lease.lives().map(|ttl| Ttl(ttl.0.saturating_mul(factor)));
        if let Some(ttl) = ttl {
            self.deadlines.set(DeadlineKey::Lease(id), w.time.after(ttl));
        }
        Renewed::Until(ttl)
    }

    fn renew_instance(&mut self, w: &Writer, instance: &InstanceKey, content: u64) -> Renewed {
        if self.catalog.instance(instance).is_none_or(|row| row.content != content) {
            return Renewed::NotARenewal;
        }
        self.restart_removal(w, instance.clone());
        // An instance without heartbeats has no row here. It stays whether or not it is repeated.
        if let Some(heartbeat) = self.heartbeats.get(instance).copied() {
            self.record_heartbeat(w, instance.clone(), Some(heartbeat.ttl), true);
        }
        self.remaining(w.time, &DeadlineKey::Heartbeat(instance.clone()))
    }

    fn renew_check(&mut self, w: &Writer, check: &CheckKey, content: u64) -> Renewed {
        if !self.holds_report(check, content) {
            return Renewed::NotARenewal;
        }
        let row = self.health.check(check).expect("it holds the report").clone();
        self.set_check_deadlines(w, check, &row);
        self.allow_for_change_of_server(w.time, &row);
        self.remaining(w.time, &DeadlineKey::CheckTtl(check.clone()))
    }

    fn remaining(&self, now: Time, key: &DeadlineKey) -> Renewed {
        Renewed::Until(self.deadlines.get(key).map(|at| at.since(now)))
    }
}

/// Hash of a TTL check's report.
pub(super) fn report_hash(status: Status, output: &str) -> u64 {
    codec::content_hash(&(status, output))
}
