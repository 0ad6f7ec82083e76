//! Reports of a check's status, by the service itself or by the server that probes it.

use std::sync::Arc;

use super::State;
use crate::{
    command::{
        Assignment, CheckDefinition, CheckDetails, CheckKind, CheckUpdate, MemberStatus, Status, Thresholds,
        UpdateSource,
    },
    deadline::DeadlineKey,
    health::{Check, NO_RESPONSE, TTL_EXPIRED, ranking},
    id::{CheckId, CheckKey, Index, InstanceId, InstanceKey},
    limits,
    outcome::{Outcome, Rejection},
    replay,
    time::Ttl,
    writer::Writer,
};

/// Check that a report means.
pub(crate) enum ReportTarget {
    /// Existing check.
    Check(CheckKey),
    /// Implicit check of an instance, which has to be created.
    Implicit(InstanceKey, CheckId, Ttl),
}

impl State {
    pub(super) fn report(&mut self, w: &mut Writer, update: &CheckUpdate) -> Result<Outcome, Rejection> {
        let (check, created) = match self.resolve_report(update)? {
            ReportTarget::Check(key) => (self.health.check(&key).expect("resolved to a row").clone(), false),
            ReportTarget::Implicit(instance, id, ttl) => {
                self.check_registration_quota()?;
                self.check_room_for_checks(&instance.node, std::iter::once(&id))?;
                (Arc::new(self.implicit_check(w, &instance, id, ttl)), true)
            }
        };
        if self.report_held_instance(w, &check, update) {
            return Ok(Outcome::CheckUpdated { created });
        }
        self.check_source(&check, update)?;
        let after = Check::clone(&check).with_report(w, update.status, &update.output);
        let is_observed_failure = self.is_observed_failure(&check, update);
        if is_observed_failure && self.hold().is_some() {
            // The status stays, but the hold may have shown another one. So watchers need the event at once.
            self.put_check(w, Check { modify_index: w.index, ..after });
        } else if after == *check && !created {
            self.set_check_deadlines(w, &check.key(), &check);
        } else if after.status == check.status && !created && self.had(replay::OUTPUT_EVENTS_DELAYED) {
            self.note_output(w, &check, &after);
            self.store_output(w, after);
        } else {
            let after = Check { modify_index: w.index, ..after };
            self.put_check(w, after.clone());
            let by_server = matches!(update.source, UpdateSource::Probe(_));
            if by_server && after.status == Status::Critical && !created {
                self.record_check_failure(w, &after);
            }
        }
        if is_observed_failure {
            self.forget_check_failure(w, &check.key());
        }
        if let Some(stored) = self.health.check(&check.key()).cloned() {
            self.allow_for_change_of_server(w.time, &stored);
        }
        Ok(Outcome::CheckUpdated { created })
    }

    /// True if a report shows a failure of an instance whose silence counts for a hold.
    pub(super) fn is_observed_failure(&self, check: &Check, update: &CheckUpdate) -> bool {
        let is_observation = match update.source {
            UpdateSource::Probe(_) => {
                self.had(replay::ONLY_SILENCE_IS_HELD) && !update.output.starts_with(NO_RESPONSE)
            }
            // With this output, a host's agent reports that the instance is silent.
            UpdateSource::Service | UpdateSource::ServiceOrImplicit(_) => {
                self.had(replay::OWN_FAILURES_ARE_NOT_HELD) && !update.output.starts_with(TTL_EXPIRED)
            }
        };
        update.status == Status::Critical
            && is_observation
            && (self.check_failures.rows.contains(&check.key()) || self.is_silenced(check))
    }

    /// Stores an output that changed without the status. Queries return it at once. Watchers get it with the
    /// next status change or after a delay, because most services report the time or a load with each
    /// heartbeat.
    fn store_output(&mut self, w: &Writer, check: Check) {
        let key = check.key();
        self.set_check_deadlines(w, &key, &check);
        self.health.store(&Arc::new(check));
        self.outputs_changed += 1;
        let deadline = DeadlineKey::Output(key);
        if self.deadlines.get(&deadline).is_none() {
            self.deadlines.set(deadline, w.time.after(limits::OUTPUT_TOLD_AFTER));
        }
    }

    /// Emits the event of an output that was stored some time ago.
    pub(super) fn publish_output(&mut self, w: &mut Writer, key: &CheckKey) {
        let check = self.health.check(key).expect("a check's deadlines are removed with the check");
        let service = self.service_of(check);
        let check = Check::clone(check);
        let check = Check { modify_index: w.index, ..check };
        // This is no report: the deadlines of the check stay.
        self.health.write(w, key, service, Some(check));
    }

    /// Finds the check that a report means. The id is first looked up as that of a check. If the source
    /// allows, it is then looked up as that of an instance, whose check `service:ID` is meant.
    pub(crate) fn resolve_report(&self, update: &CheckUpdate) -> Result<ReportTarget, Rejection> {
        if let Some(key) = self.locate_check(&update.node, &update.check, update.scope)? {
            return Ok(ReportTarget::Check(key));
        }
        let unknown = || Rejection::UnknownCheck(update.check.clone());
        let UpdateSource::ServiceOrImplicit(ttl) = update.source else {
            return Err(unknown());
        };
        let id = InstanceId::parse(update.check.as_str())?;
        let instance = self.locate_instance(&update.node, &id, update.scope)?.ok_or_else(unknown)?;
        let id = CheckId::parse(&format!("service:{id}"))?;
        let key = CheckKey { node: instance.node.clone(), id: id.clone() };
        Ok(match self.health.check(&key) {
            // The second check of the instance `web` is `service:web:2`, as is the only check of an instance
            // `web:2`.
            Some(check)
                if self.had(replay::REPORTS_REACH_OWN_CHECKS)
                    && check.instance_key().as_ref() != Some(&instance) =>
            {
                return Err(unknown());
            }
            Some(_) => ReportTarget::Check(key),
            None => ReportTarget::Implicit(instance, id, ttl),
        })
    }

    fn check_source(&self, check: &Check, update: &CheckUpdate) -> Result<(), Rejection> {
        match &update.source {
            UpdateSource::Service | UpdateSource::ServiceOrImplicit(_) => match check.definition.kind {
                CheckKind::Ttl(_) => Ok(()),
                CheckKind::External | CheckKind::Http(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => {
                    Err(Rejection::NotTtl(check.definition.id.clone()))
                }
            },
            UpdateSource::Probe(assignment) if self.assignment(check).as_ref() != Some(assignment) => {
                Err(Rejection::StaleAssignment(check.definition.id.clone()))
            }
            UpdateSource::Probe(_) => Ok(()),
        }
    }

    /// Server or host agent that probes a check, with the index since which it does. `None` if nobody probes
    /// it.
    ///
    /// The agent on the check's own node has the name of that node. No member has it, so no server probes the
    /// check. A check is assigned to another member when the present one, or one before it in the ranking, is
    /// lost or comes back. So the newest of these changes distinguishes two assignments to the same member.
    pub fn assignment(&self, check: &Check) -> Option<Assignment> {
        check.definition.kind.interval()?;
        if check.details.on_host {
            return Some(Assignment { member: check.node.clone(), since: check.definition_index });
        }
        self.assign_to_server(&check.key(), check.definition_index)
    }

    /// First live server in the ranking of a check, with the index since which it is, from `since` on.
    pub(super) fn assign_to_server(&self, check: &CheckKey, mut since: Index) -> Option<Assignment> {
        let ranked = ranking(check, self.members().map(|member| &member.name));
        for member in ranked {
            let liveness = self.liveness_of(member);
            since = since.max(liveness.index);
            if liveness.status == MemberStatus::Alive {
                let member = member.clone();
                return Some(Assignment { member, since });
            }
        }
        None
    }

    fn implicit_check(&self, w: &Writer, instance: &InstanceKey, id: CheckId, ttl: Ttl) -> Check {
        let name = self.catalog.instance(instance).map_or_default(|row| row.service.name.to_string());
        Check {
            node: instance.node.clone(),
            definition: CheckDefinition {
                id,
                name: format!("Service '{name}' check").into(),
                notes: "made by a report to the service".into(),
                service: Some(instance.id.clone()),
                status: None,
                output: "".into(),
                kind: CheckKind::Ttl(ttl),
                deregister_after: None,
                thresholds: Thresholds::default(),
            },
            details: CheckDetails::default(),
            definition_index: w.index,
            status: Status::Critical,
            output: "".into(),
            critical_since: Some(w.time),
            implicit: true,
            create_index: w.index,
            modify_index: w.index,
        }
    }
}
