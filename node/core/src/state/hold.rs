//! Mass failures. If a large part of all instances falls silent at once, the network between the servers and the
//! services may be broken, and not the services. So the failure is held: the silent instances count as *suspects*.
//! No suspect is deregistered for being critical, and lookups may [serve](super::silence) them.
//!
//! Only [silence](State::is_silence) makes a suspect. A failure that somebody has observed takes effect. Sessions, locks
//! and leases end as usual. A hold ends when few suspects remain, when an operator releases it, or after a time limit.
//!
//! Whoever may write one service can make up any number of instances, on any node, and let them fail. So the
//! failures of one service count for a hold of the whole cluster only up to the number of all other failures.
//! A service that is a mass failure by itself is held alone. Likewise one
//! [lost host](super::lost_hosts) counts only up to the number of all other failures, so alone it is never
//! held.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::State;
use crate::{
    command::CheckKind,
    deadline::DeadlineKey,
    event::Change,
    health::{Check, CheckFailure, CheckFailures, NO_RESPONSE},
    id::{CheckKey, InstanceKey, ServiceName},
    limits,
    mesh::SIDECAR_SUFFIX,
    outcome::Outcome,
    replay,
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

/// Service to which a hold is limited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldService {
    name: ServiceName,
    /// Time before which the failures of other services were dropped. These count only while they are recent.
    dropped_before: Time,
}

/// Services whose suspects are held.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HoldScope {
    Cluster,
    Service(ServiceName),
}

/// Rule for the services that get their silent instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServingRule {
    WithoutHealthyInstance,
    WithLessThanHalfLeft,
}

impl State {
    /// Mass failure that is held now, if any.
    pub fn hold(&self) -> Option<Hold> {
        self.settings.held_since.map(|since| Hold {
            since,
            suspects: match &self.settings.held_service {
                Some(service) => self.check_failures.count(&service.name),
                None => self.check_failures.instances(),
            },
        })
    }

    /// Longest hold of a mass failure. 0 disables holding.
    pub(crate) fn hold_limit(&self) -> Ttl {
        self.settings.hold_limit.unwrap_or(limits::HOLD_LIMIT_DEFAULT)
    }

    pub(super) fn set_hold_limit(&mut self, w: &mut Writer, limit: Ttl) -> Outcome {
        self.settings.hold_limit = (limit != limits::HOLD_LIMIT_DEFAULT).then_some(limit);
        if limit == Ttl(0) {
            self.end_hold(w);
        }
        Outcome::HoldLimitSet(limit)
    }

    pub(super) fn release_hold(&mut self, w: &mut Writer) -> Outcome {
        let suspects = self.hold().map_or(0, |hold| hold.suspects);
        self.end_hold(w);
        Outcome::HoldReleased { suspects: suspects as u64 }
    }

    /// Records that a probe or an expired TTL has made a check critical. Begins a hold if this makes a mass failure.
    pub(super) fn record_check_failure(&mut self, w: &mut Writer, check: &Check) {
        let Some(instance) = check.definition.service.clone() else {
            return;
        };
        if !self.had(replay::MASS_FAILURES_ARE_HELD) || self.hold_limit() == Ttl(0) {
            return;
        }
        if self.had(replay::ONLY_SILENCE_IS_HELD) && !self.is_silence(check) {
            return;
        }
        self.drop_old_failures(w);
        self.check_failures.add(check.key(), CheckFailure { at: w.time, instance });
        if self.had(replay::HOLDS_HAVE_A_SCOPE)
            && let (Some(instance), Some(service)) = (check.instance_key(), self.service_of(check))
        {
            self.count_failure_for(instance, &service);
        }
        self.widen_hold(w);
    }

    /// True if a check has failed although nobody has observed its instance. On a host with an agent only the lease
    /// tells silence: while that runs, a timeout or a missed report is the agent's observation.
    pub(super) fn is_silence(&self, check: &Check) -> bool {
        match check.definition.kind {
            CheckKind::Ttl(_) => self.host_lease(&check.node).is_none(),
            CheckKind::External | CheckKind::Http(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => {
                !check.details.on_host && check.output.starts_with(NO_RESPONSE)
            }
        }
    }

    /// Stops counting the failures that somebody has observed. Levels before 10 have recorded them.
    pub(crate) fn forget_observed_failures(&mut self, w: &mut Writer) {
        let before = self.held_services();
        let failed = self.check_failures.rows.iter().filter_map(|(key, _)| self.health.check(key));
        let observed = failed.filter(|check| !self.is_silence(check));
        for check in observed.map(|check| check.key()).collect::<Vec<_>>() {
            self.check_failures.remove(&check);
        }
        // A service that keeps some suspects may have lost others.
        let after = self.held_services();
        for service in before {
            let is_held = after.contains(&service);
            w.emit(Change::Hold(service, is_held));
        }
        self.narrow_hold(w);
    }

    /// Counts a failed instance for its service.
    pub(super) fn count_failure_for(&mut self, instance: InstanceKey, service: &ServiceName) {
        self.check_failures.set_service(instance, with_sidecars(service));
    }

    /// Begins or widens a hold if the failures justify it. A further failure never ends or narrows a hold,
    /// even if the number of all instances has grown.
    pub(super) fn widen_hold(&mut self, w: &mut Writer) {
        if !self.had(replay::ONLY_SILENCE_IS_HELD)
            && self.check_failures.most_lost_on_one_host() > 0
            && self.wider_scope().is_some()
        {
            self.drop_failures_known_to_agents();
        }
        if let Some(scope) = self.wider_scope() {
            self.set_hold_scope(w, scope);
        }
    }

    /// Scope that the failures justify, if it covers more than the present hold.
    fn wider_scope(&self) -> Option<HoldScope> {
        match (self.hold_scope(), self.mass_failure()) {
            (None, Some(scope)) | (Some(HoldScope::Service(_)), Some(scope @ HoldScope::Cluster)) => {
                Some(scope)
            }
            _ => None,
        }
    }

    /// Drops the failures that aren't recent, except for those that are held.
    pub(super) fn drop_old_failures(&mut self, w: &Writer) {
        let before = Time(w.time.0.saturating_sub(limits::MASS_FAILURE_WITHIN.0));
        match &mut self.settings.held_service {
            Some(service) => {
                let since = std::mem::replace(&mut service.dropped_before, before);
                self.check_failures.remove_others(&service.name, since..before);
            }
            None if self.settings.held_since.is_none() => self.check_failures.remove_before(before),
            None => {}
        }
    }

    /// Stops counting a check for holds: it was removed, has recovered, or somebody has observed the failure.
    pub(super) fn forget_check_failure(&mut self, w: &mut Writer, check: &CheckKey) {
        let was_suspect = self.is_suspect(check);
        self.check_failures.remove(check);
        if was_suspect {
            self.narrow_hold(w);
        }
    }

    /// Ends or narrows the hold if the failures that remain don't justify it.
    pub(super) fn narrow_hold(&mut self, w: &mut Writer) {
        match (self.hold_scope(), self.mass_failure()) {
            // One recovery may fall between the failures of an outage. Those before it count for the next hold.
            (Some(_), None) if self.had(replay::RECENT_FAILURES_OUTLAST_HOLDS) => {
                self.stop_holding(w);
                self.drop_old_failures(w);
            }
            (_, None) => self.end_hold(w),
            (Some(HoldScope::Cluster), Some(scope @ HoldScope::Service(_))) => self.set_hold_scope(w, scope),
            _ => {}
        }
    }

    /// Begins a hold, or changes the services that it protects.
    fn set_hold_scope(&mut self, w: &mut Writer, scope: HoldScope) {
        let before = self.held_services();
        let since = *self.settings.held_since.get_or_insert(w.time);
        // The hold of the cluster gets its full time, however long one service was held before. It gets it
        // only once, so that this service can't prolong it for ever.
        let first_end = since.after(self.hold_limit());
        let end = self.deadlines.get(&DeadlineKey::Hold);
        if end.is_none() || (scope == HoldScope::Cluster && end == Some(first_end)) {
            self.deadlines.set(DeadlineKey::Hold, w.time.after(self.hold_limit()));
        }
        self.settings.held_service = match scope {
            HoldScope::Cluster => None,
            HoldScope::Service(name) => Some(HeldService { name, dropped_before: Time(0) }),
        };
        let after = self.held_services();
        for service in before.symmetric_difference(&after) {
            w.emit(Change::Hold(service.clone(), after.contains(service)));
        }
    }

    /// Ends the hold, if there is one. Suspects that are still critical don't count any more: only a new mass
    /// failure begins another hold.
    pub(super) fn end_hold(&mut self, w: &mut Writer) {
        let Some(scope) = self.hold_scope() else { return };
        self.stop_holding(w);
        self.check_failures = match scope {
            HoldScope::Service(name) => self.check_failures.without(&name),
            HoldScope::Cluster => CheckFailures::default(),
        };
    }

    /// Ends the hold, and keeps the recorded failures.
    fn stop_holding(&mut self, w: &mut Writer) {
        for service in self.held_services() {
            w.emit(Change::Hold(service, false));
        }
        self.settings.held_since = None;
        self.settings.held_service = None;
        self.deadlines.clear(&DeadlineKey::Hold);
    }

    fn hold_scope(&self) -> Option<HoldScope> {
        self.settings.held_since?;
        let service = self.settings.held_service.as_ref();
        Some(service.map_or(HoldScope::Cluster, |service| HoldScope::Service(service.name.clone())))
    }

    /// Scope of the hold that the recorded failures justify. `None` if they are no mass failure.
    fn mass_failure(&self) -> Option<HoldScope> {
        if self.failed_part().is_mass() {
            return Some(HoldScope::Cluster);
        }
        let (service, of_service) = self.check_failures.worst_service()?;
        let of_one_host = self.excess(self.check_failures.most_lost_on_one_host());
        let alone =
            FailedPart { failed: of_service.saturating_sub(of_one_host), all: self.catalog.instances.len() };
        alone.is_mass().then(|| HoldScope::Service(service.clone()))
    }

    /// Failed part of the cluster, without the failures by which one service or one host exceeds all others.
    fn failed_part(&self) -> FailedPart {
        let uncounted = self.check_failures.worst_service().map_or(0, |(_, of_service)| {
            self.excess(of_service).max(self.excess(self.check_failures.most_lost_on_one_host()))
        });
        FailedPart {
            failed: self.check_failures.instances() - uncounted,
            all: self.catalog.instances.len().saturating_sub(uncounted),
        }
    }

    /// Number by which some of the failed instances exceed the other failed ones.
    fn excess(&self, some: usize) -> usize {
        some.saturating_sub(self.check_failures.instances() - some)
    }

    /// Rule of the present hold. `None` without a hold.
    pub(super) fn serving_rule(&self) -> Option<ServingRule> {
        self.settings.held_since?;
        // Instances that died before their host fell silent, as after a deployment, say nothing about this fault.
        let FailedPart { failed, all } = self.failed_part();
        let part = FailedPart { failed, all: all.saturating_sub(self.check_failures.others_on_lost_hosts()) };
        let is_general = self.settings.held_service.is_none() && part.is_nearly_all();
        Some(if is_general || !self.had(replay::ONLY_SILENCE_IS_HELD) {
            ServingRule::WithLessThanHalfLeft
        } else {
            ServingRule::WithoutHealthyInstance
        })
    }

    /// Wakes the watchers of the held services, if a request has changed which of them the hold serves. Any
    /// registration can do that, because it changes the number of all instances.
    pub(super) fn follow_serving_rule(&self, w: &mut Writer, before: Option<ServingRule>) {
        if before.zip(self.serving_rule()).is_some_and(|(before, after)| before != after) {
            for service in self.held_services() {
                w.emit(Change::Hold(service, true));
            }
        }
    }

    /// Services with suspects. Their answers depend on the hold.
    fn held_services(&self) -> BTreeSet<ServiceName> {
        let service = |key: &InstanceKey| self.catalog.instance(key).map(|row| row.service.name.clone());
        if self.settings.held_since.is_none() {
            return BTreeSet::new();
        }
        let failed = self.check_failures.failed_instances();
        failed.filter(|key| self.is_in_hold_scope(key)).filter_map(service).collect()
    }

    /// True if there is a hold, and it covers a failed instance.
    pub(super) fn is_in_hold_scope(&self, instance: &InstanceKey) -> bool {
        let service = self.settings.held_service.as_ref();
        self.settings.held_since.is_some()
            && service.is_none_or(|service| self.check_failures.services.get(instance) == Some(&service.name))
    }

    /// True if a check's instance is a suspect, so that it isn't deregistered for being critical.
    pub(super) fn is_suspect(&self, check: &CheckKey) -> bool {
        self.settings.held_since.is_some()
            && match &self.settings.held_service {
                Some(service) => self.check_failures.service_of(check) == Some(&service.name),
                None => self.check_failures.rows.contains(check),
            }
    }
}

/// Number of failed instances, and of those with which they are compared.
#[derive(Clone, Copy)]
pub(super) struct FailedPart {
    pub(super) failed: usize,
    pub(super) all: usize,
}

impl FailedPart {
    pub(super) fn is_mass(self) -> bool {
        self.failed >= limits::MASS_FAILURE_MIN && self.failed * 100 > self.all * limits::MASS_FAILURE_PERCENT
    }

    /// The loss of one zone of two or three stays below this.
    fn is_nearly_all(self) -> bool {
        self.failed * 3 > self.all * 2
    }
}

/// Name under which the failures of a service are counted. The identity of a service may write its sidecars,
/// too.
fn with_sidecars(service: &ServiceName) -> ServiceName {
    let service = service.folded();
    let proxied = service.as_str().strip_suffix(SIDECAR_SUFFIX);
    proxied.and_then(|name| ServiceName::parse(name).ok()).unwrap_or(service)
}
