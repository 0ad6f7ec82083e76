//! Changes that programs make to their host's services and checks.
//!
//! Both ports use [`Host::write`]. A change that is no [repeat](crate::repeats) goes to a server, and is stored
//! once that has accepted it. If no server decides, a change that its token is known to have the rights for is
//! stored as pending, and [`sync`](crate::sync) sends it later.

use std::time::Duration;

use http::StatusCode;
use spine_consul::{
    host::HAS_SESSION,
    offer::{CheckOffer, HostWrite, ServiceOffer},
};
use spine_core::{CheckId, CheckKind, Status};
use tokio::time::{Instant, timeout};

use super::{
    host::Host,
    lease::Presence,
    native::Cause,
    offers::{Origin, Row, Source},
    reports::CheckResult,
    servers::{Answer, NoAnswer, ServerRequest, Verdict},
    statements::Inquiry,
    store::Stored,
    tokens::{Token, TokenHash},
};
use crate::limits::AGENT_STORE_BYTES_MAX;

/// Longest wait of a program's request for the registration of its host.
const PRESENCE_TIME: Duration = Duration::from_secs(3);

/// Change of a program, with the request that makes it on a server.
pub(super) struct ProgramWrite {
    pub(super) write: HostWrite,
    pub(super) token: Option<Token>,
    pub(super) request: ServerRequest,
    pub(super) form: WriteForm,
}

/// Form in which a program has asked for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteForm {
    /// Request of Consul's API.
    Http,
    /// Native call without a node.
    Native,
    /// Native call that changes an offered service. A definition file that has the service stays its owner.
    Amendment,
}

/// Change that was made.
pub(super) enum Written {
    /// A server has accepted it with this response.
    Accepted(Answer),
    /// The agent has kept it, and no server has it yet.
    Deferred,
}

/// Reason why a change wasn't made, or isn't known to be.
#[derive(Debug)]
pub(super) enum WriteError {
    /// The agent refuses it.
    Own(OwnRefusal),
    /// A server has answered with a failure.
    Refused(Answer),
    NoAnswer(NoAnswer),
}

/// Refusal that needs no server, with its text for Consul's API.
#[derive(Debug, thiserror::Error)]
pub(super) enum OwnRefusal {
    #[error("this host has left its cluster")]
    HostHasLeft,
    /// The cluster refuses the agent's credential, as after a revocation.
    #[error("Permission denied: the cluster refuses this host: {0}")]
    HostForbidden(String),
    /// The cluster refuses the host for another reason.
    #[error("the cluster refuses this host: {0}")]
    HostRefused(String),
    #[error("CheckID {:?} does not have associated TTL", .0.as_str())]
    NotTtl(CheckId),
    #[error("CheckID {:?} does not have associated TTL: its definition file decides its status", .0.as_str())]
    TakesNoReports(CheckId),
    #[error("this host's registrations take more than {AGENT_STORE_BYTES_MAX} bytes; remove some")]
    StoreFull,
}

impl From<OwnRefusal> for WriteError {
    fn from(refusal: OwnRefusal) -> Self {
        Self::Own(refusal)
    }
}

impl WriteError {
    fn unknown(text: String) -> Self {
        Self::NoAnswer(NoAnswer::Unknown(text.into()))
    }
}

impl Host {
    /// Waits a moment for the registration of the host. Without it, a program that starts together with the
    /// agent couldn't register its service.
    pub(super) async fn await_presence(&self) {
        if !self.servers.are_lost() {
            let mut presence = self.presence.subscribe();
            let _ = timeout(PRESENCE_TIME, presence.wait_for(|now| *now != Presence::Unknown)).await;
        }
    }

    /// Makes a change at a server, or keeps it for one.
    pub(super) async fn write_through(
        &self,
        ProgramWrite { write, token, mut request, form }: ProgramWrite,
    ) -> Result<Written, WriteError> {
        let began = Instant::now();
        self.await_presence().await;
        // A heartbeat changes no offer, and must not wait for a round.
        let is_report = matches!(write, HostWrite::Report { .. });
        let _lock = if is_report { None } else { Some(self.sync_lock.read().await) };
        let stored = self.store.get();
        let catalog = self.known_catalog();
        let hash = TokenHash::of(token.as_ref());
        let rights = stored.offers.rights_for(&write, &catalog);
        let host_refusal = self.refusal_of_host();
        let may_defer = host_refusal.is_none() && self.has_known_rights(&write, &hash);
        let source = Source::new(Origin::Api, token, None).native(form == WriteForm::Native);
        let presence = self.presence.borrow().clone();
        if presence == Presence::Left {
            return Err(OwnRefusal::HostHasLeft.into());
        }
        // Otherwise a server decides: the client's own token may write the node.
        if let Some(refusal) = host_refusal.filter(|_| !self.servers.may_have_leader()) {
            return Err(refusal.into());
        }
        // A host that is refused for another reason may only wait for the end of its lease at an earlier address.
        let is_cut_off = !presence.is_registered() || !self.servers.may_have_leader();
        // A report for a session fails if it is deferred, so it waits for an election instead.
        if may_defer && is_cut_off && !self.keeps_session(&write) {
            return self.defer(&write, &source).await;
        }
        if let Presence::Refused { status, reason } = presence
            && status != StatusCode::FORBIDDEN
        {
            // The node may be another host's, whose services this change would replace.
            return Err(OwnRefusal::HostRefused(reason).into());
        }
        if let HostWrite::Service { service, replaces_checks, .. } = &write
            && let id = &service.service.id
            && let Some(held) = stored.offers.checks_of(id).find(|it| it.content.is_maintenance())
        {
            let would_be_lost = !catalog.instances.contains_key(id)
                || *replaces_checks && catalog.checks.contains_key(&held.content.definition.id);
            // A maintenance that began at a server may just have been ended there.
            if held.source.origin != Origin::Adopted || would_be_lost {
                request.target = held.content.added_to(&request.target);
            }
        }
        // If two servers execute it and the order gets mixed up, a round mends that.
        request.is_repeatable = may_defer;
        let inquiry = Inquiry::attach(&mut request, hash, rights.unwrap_or_default());
        let outcome = self.send(&request).await;
        if !is_report {
            self.reads.lock().record_change();
        }
        if let Ok(answer) = &outcome {
            self.learn_rights(&inquiry, answer);
        }
        match &outcome {
            Ok(answer) if answer.status.is_success() => {
                let mut source = source.accepted(catalog.node_created);
                if let (WriteForm::Amendment, HostWrite::Service { service, .. }) = (form, &write) {
                    source = stored.offers.amending(&service.service.id, source);
                }
                self.record(&write, &source, began);
                if let HostWrite::Report { check, .. } = &write {
                    self.record_session(
                        &self.reported_check(check),
                        answer.headers.contains_key(HAS_SESSION),
                    )
                    .await;
                }
                // A registration holds without the store. A removal would be undone at the next start.
                if !is_removal(&write) {
                    let _ = self.store.flush().await;
                } else if let Err(error) = self.store.flush_removal().await {
                    let text =
                        format!("the agent can't write its store, so its next start undoes this: {error}");
                    return Err(WriteError::unknown(text));
                }
            }
            // The host has the row, so the catalog has lost it, or doesn't have it yet.
            Ok(answer)
                if answer.verdict() == Verdict::NotFound
                    && (may_defer && self.is_offered(&write) || self.withdraws(&write, &source)) =>
            {
                return self.defer(&write, &source).await;
            }
            Ok(answer)
                if !matches!(
                    answer.verdict(),
                    Verdict::NoLeader | Verdict::NoCopy | Verdict::Unavailable
                ) => {}
            Err(NoAnswer::Unreachable(_)) if let Some(refusal) = self.refusal_of_host() => {
                return Err(refusal.into());
            }
            Ok(_) | Err(_) if may_defer => return self.defer(&write, &source).await,
            Ok(_) | Err(_) => {}
        }
        match outcome {
            Ok(answer) if answer.status.is_success() => Ok(Written::Accepted(answer)),
            Ok(answer) => Err(WriteError::Refused(answer)),
            Err(error) => Err(WriteError::NoAnswer(error)),
        }
    }

    /// True if a server has stated that a token may make a change.
    pub(super) fn has_known_rights(&self, write: &HostWrite, token: &TokenHash) -> bool {
        let (stored, now) = (self.store.get(), self.clock.wall());
        let needed = stored.offers.rights_for(write, &self.known_catalog());
        needed.is_some_and(|all| all.iter().all(|it| stored.rights.allows(token, it, now)))
    }

    /// Refusal while the cluster refuses the agent's credential, as after a revocation. A change that is kept
    /// then might never arrive.
    pub(super) fn refusal_of_host(&self) -> Option<OwnRefusal> {
        let Presence::Refused { status: StatusCode::FORBIDDEN, reason } = &*self.presence.borrow() else {
            return None;
        };
        Some(OwnRefusal::HostForbidden(reason.clone()))
    }

    pub(super) fn own_refusal(&self, write: &HostWrite) -> Option<OwnRefusal> {
        let offers = &self.store.get().offers;
        let is_new_service = |new: &ServiceOffer| {
            offers.services.get(&new.service.id).is_none_or(|offer| *offer.content != *new)
        };
        let is_new_check = |new: &CheckOffer| {
            offers.checks.get(&new.definition.id).is_none_or(|offer| *offer.content != *new)
        };
        let grows = match write {
            HostWrite::Service { service, checks, .. } => {
                is_new_service(service) || checks.iter().any(is_new_check)
            }
            HostWrite::Check(check) => !check.is_maintenance() && is_new_check(check),
            HostWrite::Report { check, .. } => {
                let id = self.reported_check(check);
                let is_closed = self.definitions.borrow().takes_no_reports(&id);
                return is_closed.then_some(OwnRefusal::TakesNoReports(id));
            }
            HostWrite::RemoveService(_) | HostWrite::RemoveCheck(_) | HostWrite::EndMaintenance { .. } => {
                false
            }
        };
        (grows && self.store.is_full()).then_some(OwnRefusal::StoreFull)
    }

    /// Check that a report means: that with its id, or the only check of the service with that id.
    pub(super) fn reported_check(&self, id: &CheckId) -> CheckId {
        let (stored, catalog) = (self.store.get(), self.known_catalog());
        let is_check = stored.offers.check(id, &catalog).is_some();
        // The first check of the instance `web` is `service:web:1`, as is the only check of an instance `web:1`.
        let is_anothers = |check: &CheckId| {
            let check = stored.offers.check(check, &catalog);
            check
                .is_some_and(|check| check.service.as_ref().is_none_or(|owner| owner.as_str() != id.as_str()))
        };
        let of_service =
            CheckId::parse(&format!("service:{id}")).ok().filter(|check| !is_check && !is_anothers(check));
        of_service.unwrap_or_else(|| id.clone())
    }

    /// True if the host offers the row that a change needs.
    fn is_offered(&self, write: &HostWrite) -> bool {
        let offers = &self.store.get().offers;
        let has_service = |id: Option<_>| id.is_none_or(|id| offers.services.contains_key(id));
        match write {
            HostWrite::Service { .. } => true,
            HostWrite::Check(check) => has_service(check.definition.service.as_ref()),
            HostWrite::RemoveService(id) => has_service(Some(id)),
            HostWrite::EndMaintenance { service, .. } => has_service(service.as_ref()),
            HostWrite::RemoveCheck(id) => offers.checks.contains_key(id),
            HostWrite::Report { check, .. } => offers.checks.contains_key(&self.reported_check(check)),
        }
    }

    /// True for the removal of an offer that the catalog lacks, if it needs no known right. The token that has
    /// made an offer may end it; otherwise the service would return later. So may anybody if no server has ever
    /// accepted it, and one has refused it: its token may have ended, and nobody else could remove it.
    fn withdraws(&self, write: &HostWrite, sender: &Source) -> bool {
        let row = match write {
            HostWrite::RemoveService(id) => Row::Service(id.clone()),
            HostWrite::RemoveCheck(id) | HostWrite::EndMaintenance { check: id, .. } => {
                Row::Check(id.clone())
            }
            _ => return false,
        };
        let is_refused = !matches!(write, HostWrite::EndMaintenance { .. })
            && self.pauses.lock().refusals().any(|refused| *refused == row);
        self.store.get().offers.sources().any(|(offered, source)| {
            let is_own = source.token.is_some() && source.token == sender.token;
            offered == row
                && source.origin == Origin::Api
                && (is_own || is_refused && !source.is_authorized())
        })
    }

    /// Keeps a change for a round. The caller has made sure that the token has the rights for it.
    pub(super) async fn keep(&self, write: &HostWrite, token: Option<&Token>) -> Result<Written, WriteError> {
        let _lock = self.sync_lock.read().await;
        if *self.presence.borrow() == Presence::Left {
            return Err(OwnRefusal::HostHasLeft.into());
        }
        self.defer(write, &Source::new(Origin::Api, token.cloned(), None)).await
    }

    async fn defer(&self, write: &HostWrite, source: &Source) -> Result<Written, WriteError> {
        if let HostWrite::Report { check, .. } = write
            && let Some(check) =
                self.store.get().offers.check(&self.reported_check(check), &self.known_catalog())
            && !matches!(check.kind, CheckKind::Ttl(_))
        {
            return Err(OwnRefusal::NotTtl(check.id.clone()).into());
        }
        self.record(write, source, Instant::now());
        // Otherwise each heartbeat that fails would send all watches of the host to the servers.
        if !self.repeats_known_status(write) {
            self.servers.copies.table().record_deferred(Instant::now());
        }
        match self.store.flush().await {
            // It is still sent, and may be in time. But the holder of a lock must not count on that.
            Ok(()) if self.keeps_session(write) => Err(WriteError::unknown(
                "no server has this report, and a session depends on its check".to_owned(),
            )),
            Ok(()) => Ok(Written::Deferred),
            Err(error) => Err(WriteError::unknown(format!(
                "no server answers, and the agent can't write its store: {error}"
            ))),
        }
    }

    /// True for a report to a check on which a session depends.
    pub(super) fn keeps_session(&self, write: &HostWrite) -> bool {
        let HostWrite::Report { check, .. } = write else { return false };
        self.store.get().session_checks.contains(&self.reported_check(check))
    }

    /// Records whether a session depends on a check, and forgets the checks that are gone.
    pub(super) async fn record_session(&self, check: &CheckId, has_session: bool) {
        // A change copies the store.
        if self.store.get().session_checks.contains(check) == has_session {
            return;
        }
        let catalog = self.known_catalog();
        self.store.change(|Stored { offers, session_checks, .. }| {
            session_checks.retain(|id| id != check && offers.check(id, &catalog).is_some());
            session_checks.extend(has_session.then(|| check.clone()));
        });
        // A failure is logged.
        let _ = self.store.flush().await;
    }

    fn repeats_known_status(&self, write: &HostWrite) -> bool {
        let HostWrite::Report { check, status, .. } = write else { return false };
        self.known_catalog().checks.get(&self.reported_check(check)).is_some_and(|row| row.status == *status)
    }

    /// Keeps the service of a check whose report no server has got.
    pub(super) fn record_unheard_report(&self, check: &CheckId, status: Status) {
        // If a server says that the check is gone, its tombstone decides.
        if status != Status::Critical && !self.servers.may_have_leader() {
            self.store.change(|stored| stored.offers.mark_alive(check));
        }
    }

    /// Records a change that arrived at this time.
    fn record(&self, write: &HostWrite, source: &Source, at: Instant) {
        if let HostWrite::Report { check, status, output } = write {
            let check = self.reported_check(check);
            if source.accepted_on.is_none() {
                self.record_unheard_report(&check, *status);
            }
            self.results.set(
                check,
                CheckResult::new(*status, output.clone(), at),
                source.accepted_on.is_some(),
            );
            return;
        }
        self.store.change(|stored| {
            let moves = stored.offers.unfinished_moves.clone();
            stored.offers.apply(write, source);
            for id in moves.difference(&stored.offers.unfinished_moves) {
                self.warnings.warn(Cause::MoveAbandoned, Some(id.as_str()), None, None);
            }
        });
        let offers = &self.store.get().offers;
        if let HostWrite::Service { service, .. } = write {
            // A file may have a check that has waited for this service.
            for check in offers.checks_of(&service.service.id).filter(|it| it.source.origin == Origin::File) {
                self.pauses.lock().end(&Row::Check(check.content.definition.id.clone()));
            }
        }
        // A check that is registered anew must not get the status of its predecessor.
        self.results
            .retain(|id| offers.checks.contains_key(id) || !offers.is_retired(&Row::Check(id.clone())));
    }
}

fn is_removal(write: &HostWrite) -> bool {
    matches!(
        write,
        HostWrite::RemoveService(_) | HostWrite::RemoveCheck(_) | HostWrite::EndMaintenance { .. }
    )
}
