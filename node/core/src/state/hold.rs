//! Mass failures. If a large part of all instances becomes critical at once, the network between the servers and the
//! services is more likely to be broken than the services. So the failure is held: the critical instances count as
//! *suspects*.
//!
//! - If less than half of a service's instances would remain, its suspects are shown as passing.
//! - No suspect is deregistered for being critical.
//!
//! Sessions, locks and leases end as usual. A hold ends when few suspects remain, when an operator releases it, or
//! after a time limit.

use std::{collections::BTreeSet, sync::Arc};

use super::State;
use crate::{
    command::Status,
    deadline::DeadlineKey,
    event::Change,
    health::{Check, CheckFailure, CheckFailures},
    id::{CheckKey, InstanceKey, ServiceName},
    limits,
    outcome::Outcome,
    query::Endpoint,
    rules::MASS_FAILURES_ARE_HELD,
    time::{Time, Ttl},
    writer::Writer,
};

/// Mass failure that is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// Time at which the hold began.
    pub since: Time,
    /// Number of suspect instances.
    pub suspects: usize,
}

impl State {
    /// Mass failure that is held now, if any.
    pub fn hold(&self) -> Option<Hold> {
        self.late.held_since.map(|since| Hold {
            since,
            suspects: self.check_failures.instances(),
        })
    }

    /// Longest hold of a mass failure. 0 disables holding.
    pub fn hold_limit(&self) -> Ttl {
        self.late.hold_limit.unwrap_or(limits::HOLD_LIMIT_DEFAULT)
    }

    pub(super) fn set_hold_limit(&mut self, w: &mut Writer, limit: Ttl) -> Outcome {
        self.late.hold_limit = (limit != limits::HOLD_LIMIT_DEFAULT).then_some(limit);
        if limit == Ttl(0) {
            self.end_hold(w);
        }
        Outcome::HoldLimitSet(limit)
    }

    pub(super) fn release_hold(&mut self, w: &mut Writer) -> Outcome {
        let suspects = self.hold().map_or(0, |hold| hold.suspects);
        self.end_hold(w);
        Outcome::HoldReleased {
            suspects: suspects as u64,
        }
    }

    /// Records that a server found a check to be critical that wasn't critical before. Begins a hold if this makes a
    /// mass failure.
    pub(super) fn record_check_failure(&mut self, w: &mut Writer, check: &Check) {
        let Some(instance) = check.definition.service.clone() else {
            return;
        };
        if self.rules < MASS_FAILURES_ARE_HELD || self.hold_limit() == Ttl(0) {
            return;
        }
        let is_held = self.late.held_since.is_some();
        if !is_held {
            let window = w.time.0.saturating_sub(limits::MASS_FAILURE_WITHIN.0);
            self.check_failures.remove_before(Time(window));
        }
        self.check_failures
            .add(check.key(), CheckFailure { at: w.time, instance });
        if !is_held && self.is_mass_failure() {
            self.late.held_since = Some(w.time);
            self.deadlines
                .set(DeadlineKey::Hold, w.time.after(self.hold_limit()));
            self.emit_hold_changes(w, true);
        }
    }

    /// Records that a check was removed or is not critical any more. Ends the hold if this ends the mass failure.
    pub(super) fn record_check_recovery(&mut self, w: &mut Writer, check: &CheckKey) {
        let had_failed = self.check_failures.remove(check);
        if had_failed && self.late.held_since.is_some() && !self.is_mass_failure() {
            self.end_hold(w);
        }
    }

    /// Ends the hold, if there is one. Checks that are still critical don't count any more: only a new mass failure
    /// begins another hold.
    pub(super) fn end_hold(&mut self, w: &mut Writer) {
        if self.late.held_since.take().is_some() {
            self.deadlines.clear(&DeadlineKey::Hold);
            self.emit_hold_changes(w, false);
            self.check_failures = CheckFailures::default();
        }
    }

    fn is_mass_failure(&self) -> bool {
        let (suspects, all) = (self.check_failures.instances(), self.catalog.instances.len());
        suspects >= limits::MASS_FAILURE_MIN && suspects * 100 > all * limits::MASS_FAILURE_PERCENT
    }

    /// Emits an event for each service with suspects, because its answers may change.
    fn emit_hold_changes(&self, w: &mut Writer, begins: bool) {
        let service = |key: &InstanceKey| self.catalog.instance(key).map(|row| row.service.name.clone());
        let services: BTreeSet<ServiceName> = self
            .check_failures
            .failed_instances()
            .filter_map(service)
            .collect();
        for service in services {
            w.emit(Change::Hold(service, begins));
        }
    }

    /// True if a check's instance is a suspect, so that it isn't deregistered for being critical.
    pub(super) fn is_suspect(&self, check: &CheckKey) -> bool {
        self.late.held_since.is_some() && self.check_failures.rows.contains(check)
    }

    /// Applies the hold to the instances of one service: shows suspects as passing if too few instances would remain
    /// without them.
    pub(crate) fn apply_hold(&self, endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
        self.hold_suspects(endpoints, false)
    }

    /// Applies the hold to the proxies of one service. The sidecar of a suspect counts as one.
    pub(crate) fn apply_hold_to_proxies(&self, endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
        self.hold_suspects(endpoints, true)
    }

    fn hold_suspects(&self, mut endpoints: Vec<Endpoint>, through_aliases: bool) -> Vec<Endpoint> {
        if self.late.held_since.is_none() {
            return endpoints;
        }
        let left = endpoints
            .iter()
            .filter(|endpoint| endpoint.status() != Status::Critical);
        if left.count() * 2 < endpoints.len() {
            for endpoint in &mut endpoints {
                self.show_failed_checks_as_passing(endpoint, through_aliases);
            }
        }
        endpoints
    }

    /// True for an alias check that is critical only because its instance is a suspect, such as that of a sidecar.
    fn copies_suspect(&self, alias: &Check) -> bool {
        let (Some(node), Some(id)) = (alias.aliased_node(), &alias.details.alias_service) else {
            return false;
        };
        let checks = self.health.of(node, Some(id)).chain(self.health.of(node, None));
        let mut critical = checks.filter(|check| check.status == Status::Critical).peekable();
        critical.peek().is_some() && critical.all(|check| self.is_suspect(&check.key()))
    }

    /// Shows the failed checks of an instance as passing.
    fn show_failed_checks_as_passing(&self, endpoint: &mut Endpoint, through_aliases: bool) {
        for check in &mut endpoint.checks {
            if self.check_failures.rows.contains(&check.key())
                || through_aliases && self.copies_suspect(check)
            {
                let output = format!(
                    "held as passing, because many instances turned critical at once; the check says: {}",
                    check.output
                );
                *check = Arc::new(Check {
                    status: Status::Passing,
                    output: output.into(),
                    ..Check::clone(check)
                });
                endpoint.held = true;
            }
        }
    }
}
