//! Silent instances in lookups. Their checks are critical, but nobody has observed a failure. So a lookup may show those
//! checks as passing, and mark the instance as [held](Endpoint::held). [`State::presumption`] decides for each check:
//!
//! | silence | the instance is served if its service has |
//! |---|---|
//! | of its [host](super::host_contact), whose lease still runs | no healthy instance |
//! | in a [mass failure](super::hold) | no healthy instance |
//! | of more than two thirds of all instances | less than half of its instances left |
//!
//! An instance is never served if it may have [lost a role](roles), or if its host wasn't heard since a restore.
//!
//! *Invariant: this changes no row, so it needs no feature level.*

mod roles;

use std::sync::Arc;

use super::{State, hold::ServingRule};
use crate::{command::Status, health::Check, id::InstanceKey, query::Endpoint};

/// Reason to presume that an instance lives although a check is critical.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presumption {
    MassFailure,
    RunningLease,
}

impl Presumption {
    fn reason(self) -> &'static str {
        match self {
            Self::MassFailure => "many instances turned critical at once",
            Self::RunningLease => {
                "its host has only just fallen silent, and the service has no other instance"
            }
        }
    }
}

impl State {
    /// True if a lookup may show some critical check as passing. Otherwise the health of an instance doesn't depend on
    /// the others.
    pub fn has_silent_instances(&self) -> bool {
        self.settings.held_since.is_some() || self.health.has_silent_hosts()
    }

    /// Shows the silent instances of one service as passing, if too few would remain without them.
    pub(crate) fn apply_hold(&self, endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
        self.serve_silent(endpoints, false)
    }

    /// The same for the proxies of one service. The sidecar of a silent instance counts as silent.
    pub(crate) fn apply_hold_to_proxies(&self, endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
        self.serve_silent(endpoints, true)
    }

    /// True if [`apply_hold`](Self::apply_hold) may show a check of this instance as passing.
    pub(crate) fn has_held_check(&self, endpoint: &Endpoint) -> bool {
        let instance = endpoint.instance.key();
        endpoint.checks.iter().any(|check| self.presumption_or_alias(check, &instance, false).is_some())
    }

    fn serve_silent(&self, mut endpoints: Vec<Endpoint>, are_proxies: bool) -> Vec<Endpoint> {
        if !self.has_silent_instances() {
            return endpoints;
        }
        let left = endpoints.iter().filter(|endpoint| endpoint.status() != Status::Critical).count();
        let is_served = match self.serving_rule() {
            None | Some(ServingRule::WithoutHealthyInstance) => left == 0,
            Some(ServingRule::WithLessThanHalfLeft) => left * 2 < endpoints.len(),
        };
        if is_served {
            let passed_on = self.tags_passed_on(&endpoints);
            for endpoint in &mut endpoints {
                if self.may_serve(endpoint, &passed_on) {
                    self.show_silent_checks_as_passing(endpoint, are_proxies);
                }
            }
        }
        endpoints
    }

    /// Reason to overlook a critical check of an instance or of its node. `None` if the check counts.
    fn presumption(&self, check: &Check, instance: &InstanceKey) -> Option<Presumption> {
        if check.status != Status::Critical || self.is_unheard_since_restore(&check.node) {
            return None;
        }
        let is_hosts = self.is_silenced(check);
        if self.is_suspect(&check.key()) || is_hosts && self.is_held_with_host(instance) {
            return Some(Presumption::MassFailure);
        }
        (is_hosts && self.health.is_silent_host(&check.node)).then_some(Presumption::RunningLease)
    }

    /// The same, also for an alias check that is critical only because its instance is silent. Aliases count for proxies,
    /// and on a silent host, where they have copied its silence.
    fn presumption_or_alias(
        &self,
        check: &Check,
        instance: &InstanceKey,
        is_proxy: bool,
    ) -> Option<Presumption> {
        self.presumption(check, instance).or_else(|| {
            let aliased =
                InstanceKey { node: check.aliased_node()?.clone(), id: check.details.alias_service.clone()? };
            let counts =
                is_proxy || self.is_held_with_host(instance) || self.health.is_silent_host(&instance.node);
            if check.status != Status::Critical || !counts {
                return None;
            }
            let checks =
                self.health.of(&aliased.node, Some(&aliased.id)).chain(self.health.of(&aliased.node, None));
            let critical = checks.filter(|copied| copied.status == Status::Critical);
            critical.map(|copied| self.presumption(copied, &aliased)).reduce(Option::and).flatten()
        })
    }

    fn show_silent_checks_as_passing(&self, endpoint: &mut Endpoint, is_proxy: bool) {
        let instance = endpoint.instance.key();
        for check in &mut endpoint.checks {
            if let Some(presumption) = self.presumption_or_alias(check, &instance, is_proxy) {
                let output = format!(
                    "held as passing, because {}; the check says: {}",
                    presumption.reason(),
                    check.output
                );
                *check =
                    Arc::new(Check { status: Status::Passing, output: output.into(), ..Check::clone(check) });
                endpoint.held = true;
            }
        }
    }
}
