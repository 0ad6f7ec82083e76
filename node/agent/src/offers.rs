//! What the host offers: its services, checks and maintenances. The agent owns these, and the catalog is a
//! copy of them. Nothing here blocks.
//!
//! ```text
//!  a program or a file ──► pending ──a server accepts it──► accepted ──removed──► retired
//! ```
//!
//! The id of a retired row stays the agent's own. So the row goes again if a restore or a delayed request
//! brings it back. Rows that the agent never offered are left alone.

mod content;
mod difference;
mod plan;
mod rights;
mod sidecars;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
pub(super) use spine_consul::offer::Row;
use spine_consul::offer::{CheckOffer, HostWrite, ServiceOffer};
use spine_core::{CheckId, Index, InstanceId, Service, mesh::SIDECAR_SUFFIX};
use spine_server::{config::Secret, definitions::Definitions};

pub(super) use self::{
    content::Content,
    difference::{Difference, Sides},
    plan::{Reason, Step, StepRequest},
    rights::{KnownRights, Right},
    sidecars::SidecarOffer,
};
use super::{catalog::Catalog, tokens::Token};
use crate::limits::AGENT_RETIRED_MAX;

/// Services and checks of the host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Offers {
    pub(super) services: BTreeMap<InstanceId, Offer<ServiceOffer>>,
    pub(super) checks: BTreeMap<CheckId, Offer<CheckOffer>>,
    /// Sidecars that have registered themselves, by their ids.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sidecars: BTreeMap<InstanceId, Offer<SidecarOffer>>,
    /// Ports that servers have chosen for the sidecars that services define, by the ids of the sidecars.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sidecar_ports: BTreeMap<InstanceId, u16>,
    /// Offered instances of which a server's node may still have an earlier registration.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unfinished_moves: BTreeSet<InstanceId>,
    /// Rows that are no longer offered, the oldest first.
    retired: VecDeque<Retired>,
    /// False until the rows that the catalog had for this node were taken over.
    has_adopted: bool,
}

/// A service or a check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Offer<T> {
    pub(super) content: Content<T>,
    pub(super) source: Source,
}

/// Origin and state of an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) origin: Origin,
    /// Token that registered it.
    pub(super) token: Option<Token>,
    /// Creation index of the node on which a server accepted it, or 0 if that isn't known. `None` while it is
    /// pending.
    pub(super) accepted_on: Option<Index>,
    /// True if it is pending again, and a server has accepted the same content with the same token before.
    was_accepted: bool,
    /// True if it came as a native call without a node. An earlier agent left those on a server's node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_native: bool,
}

impl Source {
    pub(super) fn new(origin: Origin, token: Option<Token>, accepted_on: Option<Index>) -> Self {
        Self { origin, token, accepted_on, was_accepted: false, is_native: false }
    }

    pub(super) fn native(self, is_native: bool) -> Self {
        Self { is_native, ..self }
    }

    pub(super) fn accepted(mut self, node_created: Index) -> Self {
        self.accept(node_created);
        self
    }

    /// True if a server has found that its token may register it.
    pub(super) fn is_authorized(&self) -> bool {
        self.accepted_on.is_some() || self.was_accepted
    }

    fn accept(&mut self, node_created: Index) {
        self.accepted_on = Some(node_created);
        self.was_accepted = false;
    }

    fn make_pending(&mut self) {
        self.was_accepted = self.is_authorized();
        self.accepted_on = None;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Origin {
    /// A program registered it.
    Api,
    /// A definition file has it.
    File,
    /// The catalog had it when the agent started without a store.
    Adopted,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Retired {
    row: Row,
    /// Token that registered it, until the row is known to be gone.
    pending: Option<Source>,
}

/// State of an instance, as its host knows it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate<'a> {
    Offered(&'a Service),
    Removed,
    /// It is a sidecar, or somebody else has registered it.
    Unknown,
}

impl Offers {
    /// Records a program's change.
    pub(super) fn apply(&mut self, write: &HostWrite, source: &Source) {
        match write {
            HostWrite::Service { service, checks, replaces_checks } => {
                if *replaces_checks {
                    let is_kept = |check: &CheckOffer| {
                        check.is_maintenance()
                            || checks.iter().any(|it| it.definition.id == check.definition.id)
                    };
                    let dropped =
                        self.checks_of(&service.service.id).filter(|check| !is_kept(&check.content));
                    for id in dropped.map(|check| check.content.definition.id.clone()).collect::<Vec<_>>() {
                        self.retire(&Row::Check(id), source);
                    }
                }
                self.put_service(self.with_present_sidecar(service, source), source.clone());
                for check in checks {
                    self.put_check(check.clone(), source.clone());
                }
            }
            HostWrite::Check(check) => self.put_check(CheckOffer::clone(check), source.clone()),
            HostWrite::RemoveService(id) => self.retire(&Row::Service(id.clone()), source),
            HostWrite::RemoveCheck(check) => self.retire(&Row::Check(check.clone()), source),
            HostWrite::EndMaintenance { check, service } => {
                self.retire(&Row::Check(check.clone()), source);
                if self.may_inherit(service.as_ref(), check) {
                    self.mark_retired(Row::Check(check.clone()), source);
                }
            }
            HostWrite::Report { .. } => {}
        }
    }

    /// A registration without a sidecar leaves the earlier one in the catalog, so it stays offered, too, if the
    /// token is the same.
    fn with_present_sidecar(&self, new: &ServiceOffer, source: &Source) -> ServiceOffer {
        // The sidecar needs a right of its own. It must not count as authorized because its service is, nor
        // be sent with a token that has never registered it.
        let has_right = |before: &Source| {
            before.token == source.token && (before.is_authorized() || !source.is_authorized())
        };
        let keeps = |before: &&Offer<ServiceOffer>| {
            (source.origin == Origin::File || has_right(&before.source))
                && new.sidecar.is_none()
                && new.details.proxy.is_none()
                && before.content.service.name == new.service.name
        };
        match self.services.get(&new.service.id).filter(keeps) {
            Some(before) => new.clone().with_sidecar_of(&before.content),
            None => new.clone(),
        }
    }

    /// Source of an offered service after a server has accepted a change of it.
    pub(super) fn amending(&self, id: &InstanceId, mut source: Source) -> Source {
        if let Some(Offer { content, source: before }) = self.services.get(id) {
            source.is_native = before.is_native;
            // The token of the change may lack the right to the sidecar, which is sent with its service.
            if content.sidecar.is_some() && (before.is_authorized() || before.origin == Origin::File) {
                source.token.clone_from(&before.token);
            }
            if before.origin == Origin::File {
                source.origin = Origin::File;
            }
        }
        source
    }

    /// Records whether the move of an instance is unfinished. Only that of an offered one can be.
    pub(super) fn set_move_unfinished(&mut self, id: &InstanceId, is_unfinished: bool) {
        if is_unfinished && self.services.contains_key(id) {
            self.unfinished_moves.insert(id.clone());
        } else {
            self.unfinished_moves.remove(id);
        }
    }

    /// Offer of an instance whose move is unfinished, once a server has accepted it.
    pub(super) fn moving_service(&self, id: &InstanceId) -> Option<&Offer<ServiceOffer>> {
        let offer = self.services.get(id).filter(|_| self.unfinished_moves.contains(id));
        offer.filter(|offer| offer.source.accepted_on.is_some())
    }

    /// True if an instance may yet get this maintenance from a server's node.
    pub(super) fn may_inherit(&self, instance: Option<&InstanceId>, maintenance: &CheckId) -> bool {
        instance.is_some_and(|id| self.unfinished_moves.contains(id))
            && !self.is_retired(&Row::Check(maintenance.clone()))
    }

    /// True if a change would alter what the host offers. A report alters nothing of that.
    pub(super) fn is_changed_by(&self, write: &HostWrite) -> bool {
        let is_new = |new: &CheckOffer| {
            let before = self.checks.get(&new.definition.id).map(|offer| &offer.content);
            before.is_none_or(|before| before.definition != new.definition || before.details != new.details)
        };
        match write {
            HostWrite::Service { service: new, checks, replaces_checks } => {
                let is_same = |before: &Offer<ServiceOffer>| {
                    before.content.service == new.service
                        && before.content.details == new.details
                        && (new.sidecar.is_none() || before.content.has_same_sidecar(new))
                };
                let present = self.checks_of(&new.service.id).filter(|check| !check.content.is_maintenance());
                !self.services.get(&new.service.id).is_some_and(is_same)
                    || checks.iter().any(is_new)
                    || *replaces_checks && present.count() != checks.len()
            }
            HostWrite::Check(check) => is_new(check),
            HostWrite::RemoveService(_) | HostWrite::RemoveCheck(_) | HostWrite::EndMaintenance { .. } => {
                true
            }
            HostWrite::Report { .. } => false,
        }
    }

    /// Makes the offers from files equal to these, and pending, so that no tombstone counts. Maintenances and
    /// checks that programs added stay.
    pub(super) fn apply_files(&mut self, files: &Definitions) {
        let source = |token| Source::new(Origin::File, token, None);
        let token = |secret: &Option<Secret>| secret.as_ref().map(|secret| Token::from(secret.expose()));
        let is_known = |row: &Row| {
            let Row::Check(id) = row else { return files.is_complete };
            let service = self.checks.get(id).and_then(|check| check.content.definition.service.as_ref());
            files.is_complete || service.is_some_and(|service| files.whole_services.contains(service))
        };
        let mut undefined: BTreeMap<_, _> = self
            .sources()
            .filter(|(row, source)| source.origin == Origin::File && is_known(row))
            .map(|(row, before)| (row, source(before.token.clone())))
            .collect();
        for defined in &files.services {
            let mut service = defined.offer.clone();
            undefined.remove(&Row::Service(service.service.id.clone()));
            if let Some(before) = self.services.get(&service.service.id)
                && service.service.enable_tag_override
                && before.content.service.enable_tag_override
            {
                service = service.with_tags(&before.content.service.tags);
            }
            self.put_service(service, source(token(&defined.token)));
        }
        for check in &files.checks {
            undefined.remove(&Row::Check(check.offer.definition.id.clone()));
            self.put_check(check.offer.clone(), source(token(&check.token)));
        }
        for (row, source) in undefined {
            self.retire(&row, &source);
        }
    }

    /// Makes the offers from files pending again, because the catalog may have lost them.
    fn mark_files_pending(&mut self) {
        let services = self.services.values_mut().map(|offer| &mut offer.source);
        let sources = services.chain(self.checks.values_mut().map(|offer| &mut offer.source));
        sources.filter(|source| source.origin == Origin::File).for_each(Source::make_pending);
    }

    /// Records that a check has passed while no server could learn that. The servers may remove its service
    /// meanwhile for being critical too long, and that tombstone must not count.
    pub(super) fn mark_alive(&mut self, check: &CheckId) {
        let definition = self.checks.get(check).map(|offer| &offer.content.definition);
        let service =
            definition.filter(|it| it.deregister_after.is_some()).and_then(|it| it.service.as_ref());
        if let Some(offer) = service.and_then(|id| self.services.get_mut(id)) {
            offer.source.make_pending();
        }
    }

    /// Returns to the offers before a reload. Rows that its files have added are retired.
    pub(super) fn roll_back(&mut self, before: &Self) {
        let of_files = |offers: &Self| -> Vec<_> {
            let rows =
                offers.sources().filter(|(_, source)| source.origin == Origin::File).map(|(row, _)| row);
            let sidecar = |row: &Row| if let Row::Service(id) = row { offers.sidecar_of(id) } else { None };
            rows.flat_map(|row| [sidecar(&row).map(Row::Service), Some(row)]).flatten().collect()
        };
        let known: Vec<_> = before.sources().map(|(row, _)| row).chain(of_files(before)).collect();
        let added: Vec<_> = of_files(self).into_iter().filter(|row| !known.contains(row)).collect();
        *self = before.clone();
        self.mark_files_pending();
        for row in added {
            self.mark_retired(row, &Source::new(Origin::File, None, None));
        }
    }

    /// Lets a round send a service as a new registration, whatever the catalog has of it.
    pub(super) fn send_again(&mut self, id: &InstanceId) {
        if let Some(Offer { source, .. }) = self.services.get_mut(id) {
            (source.accepted_on, source.was_accepted) = (None, false);
        }
    }

    /// Returns a check to its state at the time of these offers and this catalog, unless it has changed since it was
    /// `written`.
    pub(super) fn restore_check(&mut self, written: &CheckOffer, before: &Self, catalog: &Catalog) {
        let id = &written.definition.id;
        if self.checks.get(id).is_none_or(|offer| *offer.content != *written) {
            return;
        }
        let row = Row::Check(id.clone());
        self.checks.remove(id);
        if let Some(mut offer) = before.checks.get(id).cloned() {
            offer.source.make_pending();
            self.checks.insert(id.clone(), offer);
        } else if before.is_retired(&row) || catalog.is_complete && !catalog.has(&row) {
            self.remove_unoffered(&row);
        }
    }

    /// Lets a round remove a row from the catalog, unless it is offered.
    pub(super) fn remove_unoffered(&mut self, row: &Row) {
        if !self.owns(row) {
            self.mark_retired(row.clone(), &Source::new(Origin::Api, None, None));
        }
    }

    fn put_service(&mut self, service: ServiceOffer, source: Source) {
        let id = service.service.id.clone();
        let sidecar = service.sidecar.as_ref().map(|sidecar| Row::Service(sidecar.id.clone()));
        let sidecar_before = self.sidecar_of(&id).map(Row::Service);
        // A new definition takes the place of what its sidecar has registered itself.
        if let Some(defined) = &service.sidecar
            && !self.services.get(&id).is_some_and(|before| before.content.has_same_sidecar(&service))
            && let Some(own) = self.sidecars.remove(&defined.id)
        {
            self.sidecar_ports.insert(defined.id.clone(), own.content.port);
        }
        self.sidecars.remove(&id);
        // Only a file says that a service has no sidecar.
        if source.origin == Origin::File
            && let Some(gone) = sidecar_before.filter(|before| Some(before) != sidecar.as_ref())
        {
            self.mark_retired(gone, &source);
        }
        let own = Row::Service(id.clone());
        // A sidecar that went with this service may now register itself at a server.
        let usual_sidecar = InstanceId::parse(&format!("{id}{SIDECAR_SUFFIX}")).ok().map(Row::Service);
        self.retired.retain(|Retired { row, pending }| {
            *row != own
                && Some(row) != sidecar.as_ref()
                && (pending.is_some() || Some(row) != usual_sidecar.as_ref())
        });
        // A move uses the token of the offer, and a native call must not gain that of a file or the default token.
        if !source.is_native
            && self.services.get(&id).is_some_and(|before| before.source.token != source.token)
        {
            self.unfinished_moves.remove(&id);
        }
        let offer = Offer::replacing(self.services.get(&id), service, source);
        self.services.insert(id, offer);
    }

    fn put_check(&mut self, check: CheckOffer, source: Source) {
        let id = check.definition.id.clone();
        let own = Row::Check(id.clone());
        self.retired.retain(|retired| retired.row != own);
        let offer = Offer::replacing(self.checks.get(&id), check, source);
        self.checks.insert(id, offer);
    }

    /// Ends the offer of a row, and of everything that depends on it.
    fn retire(&mut self, row: &Row, source: &Source) {
        let owned = self.forget(row);
        if source.accepted_on.is_none() && !owned.contains(row) {
            // The program removes another's row, which no server has done yet.
            self.mark_retired(row.clone(), source);
        }
        for row in owned {
            self.mark_retired(row, source);
        }
    }

    fn mark_retired(&mut self, row: Row, source: &Source) {
        if let Row::Service(id) = &row {
            self.sidecars.remove(id);
        }
        self.retired.retain(|retired| retired.row != row);
        self.retired
            .push_back(Retired { row, pending: source.accepted_on.is_none().then(|| source.clone()) });
        let mut excess = self.retired.len().saturating_sub(AGENT_RETIRED_MAX);
        self.retired.retain(|retired| {
            let goes = excess > 0 && retired.pending.is_none();
            excess -= usize::from(goes);
            !goes
        });
    }

    /// Drops the offer of a row, and of everything that depends on it. Returns the rows that were offered.
    fn forget(&mut self, row: &Row) -> Vec<Row> {
        let id = match row {
            Row::Check(id) => return self.checks.remove(id).map(|_| row.clone()).into_iter().collect(),
            Row::Service(id) => id,
        };
        let mut gone = Vec::new();
        let sidecar = self.sidecar_of(id);
        self.unfinished_moves.remove(id);
        gone.extend(self.services.remove(id).map(|_| row.clone()));
        gone.extend(self.sidecars.remove(id).map(|_| row.clone()));
        for offer in self.services.values_mut().filter(|offer| offer.content.has_sidecar(id)) {
            offer.content = ServiceOffer::clone(&offer.content).without_sidecar().into();
            gone.push(row.clone());
        }
        let is_adopted_sidecar = |offer: &&Offer<ServiceOffer>| {
            let proxy = offer.content.details.proxy.as_ref();
            offer.source.origin == Origin::Adopted
                && proxy.is_some_and(|it| *it.destination_id == *id.as_str())
        };
        let sidecars =
            self.services.values().filter(is_adopted_sidecar).map(|it| it.content.service.id.clone());
        let checks = self.checks_of(id).map(|check| Row::Check(check.content.definition.id.clone()));
        let dependents: Vec<_> = sidecars.chain(sidecar.clone()).map(Row::Service).chain(checks).collect();
        gone.extend(sidecar.map(Row::Service));
        gone.extend(dependents.iter().flat_map(|row| self.forget(row)));
        gone
    }

    fn sidecar_of(&self, id: &InstanceId) -> Option<InstanceId> {
        Some(self.services.get(id)?.content.sidecar.as_ref()?.id.clone())
    }

    /// Checks of a service, with its maintenance.
    pub(super) fn checks_of<'a>(&'a self, id: &'a InstanceId) -> impl Iterator<Item = &'a Offer<CheckOffer>> {
        self.checks.values().filter(move |check| check.content.definition.service.as_ref() == Some(id))
    }

    /// All offered rows.
    pub(super) fn sources(&self) -> impl Iterator<Item = (Row, &Source)> {
        let services = self.services.iter().map(|(id, offer)| (Row::Service(id.clone()), &offer.source));
        services.chain(self.checks.iter().map(|(id, offer)| (Row::Check(id.clone()), &offer.source)))
    }

    /// Present form of an instance that the catalog had on this host.
    pub(super) fn fate_of(&self, id: &InstanceId) -> Fate<'_> {
        match self.services.get(id) {
            Some(offer) => Fate::Offered(&offer.content.service),
            None if self.is_retired(&Row::Service(id.clone())) => Fate::Removed,
            None => Fate::Unknown,
        }
    }

    /// True if there is a change that no server has accepted.
    pub(super) fn has_pending(&self) -> bool {
        self.sources().any(|(_, source)| source.accepted_on.is_none())
            || self.retired.iter().any(|retired| retired.pending.is_some())
    }

    /// True if the row is offered, also as the sidecar of a service.
    pub(super) fn owns(&self, row: &Row) -> bool {
        match row {
            Row::Service(id) => self.offers_service(id),
            Row::Check(id) => self.checks.contains_key(id),
        }
    }

    fn offers_service(&self, id: &InstanceId) -> bool {
        self.services.contains_key(id)
            || self.sidecars.contains_key(id)
            || self.services.values().any(|offer| offer.content.has_sidecar(id))
    }

    /// Gives up the id of a row that is known to be removed.
    pub(super) fn release(&mut self, row: &Row) {
        self.retired.retain(|retired| retired.row != *row || retired.pending.is_some());
    }

    /// Rows that were offered once, and aren't now.
    pub(super) fn retired(&self) -> impl Iterator<Item = &Row> {
        self.retired.iter().map(|retired| &retired.row)
    }

    /// True if the row was offered once, and isn't now.
    pub(super) fn is_retired(&self, row: &Row) -> bool {
        self.retired.iter().any(|retired| retired.row == *row)
    }
}

impl<T: PartialEq> Offer<T> {
    fn replacing(before: Option<&Self>, content: T, mut source: Source) -> Self {
        source.was_accepted = source.accepted_on.is_none()
            && before.is_some_and(|before| {
                before.source.is_authorized()
                    && before.source.token == source.token
                    && *before.content == content
            });
        Self { content: content.into(), source }
    }
}
