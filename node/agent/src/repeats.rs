//! Answers the reports and registrations of programs that change nothing, while [`Timing`] allows it and the known
//! rows of the host agree.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use spine_consul::{
    host::{ANSWERED_BY, ProgramCredential, TimingResponse},
    offer::{CheckOffer, HostWrite, ServiceOffer},
};
use spine_core::{Check, Index, Status, catalog::HostRowId, codec::content_hash};
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};

use super::{
    host::{ANSWER_TIME, Host},
    programs::{ProgramWrite, WriteError, Written},
    reports::CheckResult,
    servers::Answer,
    timing::{Acceptance, Moment, PendingRenewal, Repeat, Timing},
    tokens::{Token, TokenHash},
};

/// Repeated requests of a host's programs.
#[derive(Default)]
pub(super) struct Repeats {
    pub(super) timing: Mutex<Timing>,
    /// Notified when the rows may need a renewal earlier.
    changed: Notify,
    renewed: Notify,
}

impl Repeats {
    /// Waits until the rows need another renewal of the lease than the one that was sent at `last`.
    pub(super) async fn need_renewal(&self, last: Instant) {
        loop {
            let next = self.timing.lock().next_renewal(last);
            match next {
                Some(at) if at <= Instant::now() => return,
                // A repeat may move it meanwhile.
                Some(at) => _ = timeout_at(at, self.changed.notified()).await,
                None => self.changed.notified().await,
            }
        }
    }

    /// Stops answering for a credential that a server has called ended.
    pub(super) fn doubt(&self, token: Option<&Token>) {
        let credential = credential_of(token);
        self.timing.lock().doubt(|request| request.credential == credential);
    }

    /// Forgets everything, because the cluster doesn't know this host or refuses it. It may be another cluster.
    pub(super) fn reset(&self) {
        *self.timing.lock() = Timing::default();
    }
}

impl Host {
    /// Makes a change, or answers for the servers that there is none.
    pub(super) async fn write(&self, write: ProgramWrite) -> Result<Written, WriteError> {
        if let Some(refusal) = self.own_refusal(&write.write) {
            return Err(refusal.into());
        }
        let _open = match &write.write {
            HostWrite::Report { check, .. } => Some(self.results.begin_report(self.reported_check(check))),
            _ => None,
        };
        let mut is_answered = self.answer_repeat(&write);
        let renewed = self.repeats.renewed.notified();
        if !is_answered && self.postpone_report(&write) {
            // It is stored in the same cases as a report that is sent: no server has a leader, or answers in time.
            if !self.servers.may_have_leader() || timeout(ANSWER_TIME, renewed).await.is_err() {
                return Ok(Written::Deferred);
            }
            is_answered = self.answer_repeat(&write);
            // The renewal took longer than its window.
            if !is_answered && self.postpone_report(&write) {
                return Ok(Written::Deferred);
            }
        }
        if is_answered {
            let headers = HeaderMap::from_iter([(ANSWERED_BY, HeaderValue::from_static("agent"))]);
            return Ok(Written::Accepted(Answer { status: StatusCode::OK, headers, body: "".into() }));
        }
        let (repeat, after) = (self.repeat_of(&write), self.repeats.timing.lock().index());
        let changes_offers = self.store.get().offers.is_changed_by(&write.write);
        let outcome = self.write_through(write).await;
        let accepted = match &outcome {
            Err(WriteError::Own(_)) => return outcome,
            Err(WriteError::Refused(answer)) if !answer.verdict().is_transient() => {
                self.repeats.timing.lock().doubt(|request| Some(request) == repeat.as_ref());
                return outcome;
            }
            Ok(Written::Accepted(answer)) => answer.statement(),
            Ok(Written::Deferred) | Err(WriteError::Refused(_) | WriteError::NoAnswer(_)) => None,
        };
        let mut timing = self.repeats.timing.lock();
        // The known rows don't show the change yet.
        timing.doubt(|_| changes_offers);
        match (repeat, accepted) {
            (Some(repeat), Some(statement)) => {
                timing.accept(repeat, Acceptance { after, expires: statement.expires, at: Instant::now() });
                self.repeats.changed.notify_one();
            }
            (Some(repeat), None) => timing.give_up(&repeat.row),
            (None, _) => {}
        }
        outcome
    }

    /// Returns true if a change needs no server. It then counts as made.
    pub(super) fn answer_repeat(&self, write: &ProgramWrite) -> bool {
        self.take_repeat(write, |timing, repeat, changed, now| {
            timing.answer(repeat, changed, now).then_some(())
        })
        .is_some()
    }

    /// Returns true if the next renewal carries a report. Only a large fleet needs that.
    fn postpone_report(&self, write: &ProgramWrite) -> bool {
        let HostWrite::Report { check, status, .. } = &write.write else { return false };
        let may_postpone = self.servers.is_large_fleet()
            && self.has_known_rights(&write.write, &TokenHash::of(write.token.as_ref()));
        let is_overloaded = self.servers.may_be_overloaded();
        let postpone = || {
            self.take_repeat(write, |timing, repeat, changed, now| {
                timing.postpone(repeat, changed, now, is_overloaded)
            })
        };
        let Some(send_by) = may_postpone.then(postpone).flatten() else {
            return false;
        };
        let check = self.reported_check(check);
        self.results.send_at(&check, Some(send_by));
        self.record_unheard_report(&check, *status);
        self.repeats.changed.notify_one();
        true
    }

    /// Records the acknowledgement of a renewal, and wakes the reports that wait for it.
    pub(super) fn end_renewal(&self, renewal: &PendingRenewal, response: Option<&TimingResponse>) {
        let postponed = self.repeats.timing.lock().end_renewal(renewal, response);
        for (row, is_carried) in postponed {
            if let HostRowId::Check(id) = row {
                self.results.send_at(&id, (!is_carried).then(Instant::now));
            }
        }
        self.repeats.renewed.notify_waiters();
    }

    /// Offers a request that changes nothing to `take`. If that takes it, it counts as made.
    fn take_repeat<T>(
        &self,
        write: &ProgramWrite,
        take: impl FnOnce(&mut Timing, &Repeat, Index, Moment) -> Option<T>,
    ) -> Option<T> {
        let (repeat, now, catalog) = (self.repeat_of(write)?, self.moment(), self.known_catalog());
        let changed = match &repeat.row {
            HostRowId::Check(id) => catalog.checks.get(id)?.modify_index,
            HostRowId::Instance(id) => catalog.instances.get(id)?.modify_index,
        };
        if !self.presence.borrow().is_registered() || !self.is_known_to_change_nothing(write, &repeat.row) {
            return None;
        }
        let taken = take(&mut self.repeats.timing.lock(), &repeat, changed, now)?;
        if let (HostWrite::Report { status, output, .. }, HostRowId::Check(id)) = (&write.write, repeat.row) {
            self.results.set(id, CheckResult::new(*status, output.clone(), now.monotonic), true);
        }
        Some(taken)
    }

    pub(super) fn moment(&self) -> Moment {
        Moment { monotonic: Instant::now(), wall: self.clock.wall() }
    }

    /// Identity of a request, if programs repeat its kind as a heartbeat.
    fn repeat_of(&self, ProgramWrite { write, token, request, form }: &ProgramWrite) -> Option<Repeat> {
        let row = match write {
            HostWrite::Report { check, .. } => HostRowId::Check(self.reported_check(check)),
            HostWrite::Service { service, .. } => HostRowId::Instance(service.service.id.clone()),
            HostWrite::Check(_)
            | HostWrite::RemoveService(_)
            | HostWrite::RemoveCheck(_)
            | HostWrite::EndMaintenance { .. } => return None,
        };
        let content = content_hash(&(*form as u8, &request.target, &request.body));
        Some(Repeat { row, credential: credential_of(token.as_ref()), content })
    }

    /// True if the known rows have what a request says.
    fn is_known_to_change_nothing(
        &self,
        ProgramWrite { write, token, .. }: &ProgramWrite,
        row: &HostRowId,
    ) -> bool {
        match (write, row) {
            (HostWrite::Report { status, .. }, HostRowId::Check(id)) => {
                !self.keeps_session(write)
                    && self.known_catalog().checks.get(id).is_some_and(|row| row.status == *status)
            }
            (HostWrite::Service { service, checks, .. }, HostRowId::Instance(id)) => {
                let offers = &self.store.get().offers;
                let source = offers.services.get(id).map(|offer| &offer.source);
                source.is_some_and(|source| source.accepted_on.is_some() && source.token == *token)
                    && !offers.is_changed_by(write)
                    && self.is_listed_and_alive(service, checks)
            }
            _ => false,
        }
    }

    /// True if the catalog has a service with its sidecar and these checks, and none of theirs is critical. Then a
    /// registration would restart the time after which the instance is removed.
    fn is_listed_and_alive(&self, service: &ServiceOffer, checks: &[CheckOffer]) -> bool {
        let (catalog, now) = (self.known_catalog(), Instant::now());
        let ids = [Some(&service.service.id), service.sidecar.as_ref().map(|sidecar| &sidecar.id)];
        let is_own =
            |row: &&Arc<Check>| row.definition.service.as_ref().is_some_and(|id| ids.contains(&Some(id)));
        let is_alive = |row: &Arc<Check>| {
            // The agent knows of a failure before the catalog does.
            let result = self.results.get(&row.definition.id);
            row.status != Status::Critical
                && result
                    .is_none_or(|it| it.status != Status::Critical && it.holds_for(&row.definition.kind, now))
        };
        ids.iter().flatten().all(|id| catalog.instances.contains_key(*id))
            && checks.iter().all(|check| catalog.checks.contains_key(&check.definition.id))
            && catalog.checks.values().filter(is_own).all(is_alive)
    }
}

fn credential_of(token: Option<&Token>) -> ProgramCredential {
    token.map_or_default(Token::for_renewal)
}
