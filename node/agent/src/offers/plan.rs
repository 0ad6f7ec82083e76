//! Comparison of the host's offers with the catalog.
//!
//! Both functions need a catalog that is at least as new as every write that the offers record. With an older
//! one, a service that was just registered again would still have its tombstone, and be forgotten.

use std::collections::BTreeMap;

use spine_consul::offer::{CheckOffer, Put, ServiceOffer};
use spine_core::{Check, Index, health::HOST_CONTACT};

use super::{Content, Offer, Offers, Origin, Row, SidecarOffer, Source};
use crate::catalog::Catalog;

/// Request that brings the catalog closer to the offers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) row: Row,
    /// Checks that the same request registers.
    pub(crate) with: Vec<Row>,
    pub(crate) reason: Reason,
    pub(crate) request: StepRequest,
    /// Source of the offer, from which the token follows. `None` for the removal of a row that came back.
    pub(crate) source: Option<Source>,
}

/// Request of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StepRequest {
    Put(Put),
    /// Only the native API lets a sidecar register itself.
    Sidecar(Content<SidecarOffer>),
}

/// Reason for a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The catalog lacks the row, or no server has accepted this form of it.
    Missing,
    /// The catalog has the row in another form.
    Differs,
    /// The row is no longer offered.
    Retired,
}

impl Offers {
    /// Takes over what the catalog decides: removals on purpose, and tags of services that allow it.
    pub(crate) fn learn(&mut self, catalog: &Catalog) {
        if !catalog.is_complete {
            return;
        }
        if !self.has_adopted {
            self.adopt(catalog);
        }
        let was_removed =
            |(row, source): &(Row, &Source)| !catalog.has(row) && was_removed(row, source, catalog);
        let mut gone: Vec<_> = self.sources().filter(was_removed).map(|(row, _)| row).collect();
        for offer in self.services.values() {
            let sidecar = offer.content.sidecar.as_ref().map(|sidecar| Row::Service(sidecar.id.clone()));
            gone.extend(sidecar.filter(|row| was_removed(&(row.clone(), &offer.source))));
        }
        for (id, check) in &self.checks {
            let service = check.content.definition.service.as_ref();
            // A file that names a missing service is sent, so that its author learns of the refusal.
            let is_new_definition = check.source.origin == Origin::File && check.source.accepted_on.is_none();
            if !is_new_definition
                && service.is_some_and(|id| !catalog.instances.contains_key(id) && !self.offers_service(id))
            {
                gone.push(Row::Check(id.clone()));
            }
        }
        let done = Source::new(Origin::Api, None, Some(catalog.node_created));
        for row in gone {
            self.retire(&row, &done);
        }
        for (id, offer) in &mut self.services {
            if let Some(row) = catalog.instances.get(id)
                && offer.content.service.enable_tag_override
                && (offer.source.is_authorized() || offer.source.origin == Origin::File)
                && offer.content.service.tags != row.service.tags
            {
                offer.content = ServiceOffer::clone(&offer.content).with_tags(&row.service.tags).into();
            }
        }
        self.learn_maintenances(catalog);
        self.learn_sidecars(catalog);
        self.accept_listed(catalog);
        for retired in self.retired.iter_mut().filter(|retired| !catalog.has(&retired.row)) {
            retired.pending = None;
        }
    }

    /// Offers the maintenances that were begun at a server, so that an instance which returns to the catalog is still
    /// drained. Their end at a server leaves a tombstone, like that of any offer.
    fn learn_maintenances(&mut self, catalog: &Catalog) {
        for row in catalog.checks.values().filter(|row| is_begun_at_server(row)) {
            let id = &row.definition.id;
            let is_being_ended =
                self.retired.iter().any(|it| it.pending.is_some() && it.row == Row::Check(id.clone()));
            let is_own = row.definition.service.as_ref().is_none_or(|id| self.services.contains_key(id));
            let is_free = self.checks.get(id).is_none_or(|offer| offer.source.origin == Origin::Adopted);
            if let Some(check) = CheckOffer::of_row(row).filter(|_| is_own && is_free && !is_being_ended) {
                self.put_check(check, Source::new(Origin::Adopted, None, Some(catalog.node_created)));
            }
        }
    }

    /// An offer that the catalog has already needs no request, and so no token. Only a program's registration
    /// is still sent, if no server has authorized it, or if it has to restart the removal of its service.
    fn accept_listed(&mut self, catalog: &Catalog) {
        // The row of a sidecar doesn't show from which definition a server has made it.
        let may_be_listed = |offer: &&mut Offer<ServiceOffer>| {
            !restarts_removal(offer, catalog)
                && (offer.content.sidecar.is_none() || offer.source.is_authorized())
        };
        let services = self.services.values_mut().filter(may_be_listed);
        let services = services.map(|it| (service_is_listed(&it.content, catalog), &mut it.source));
        let checks =
            self.checks.values_mut().map(|it| (check_is_listed(&it.content, catalog), &mut it.source));
        for (is_listed, source) in services.chain(checks) {
            if is_listed == Some(true) && (source.origin == Origin::File || source.is_authorized()) {
                source.accept(catalog.node_created);
            }
        }
    }

    /// Makes offers of the rows that an earlier agent registered. An instance with a check that can't be
    /// offered belongs to somebody else, and would come back without that check.
    fn adopt(&mut self, catalog: &Catalog) {
        let source = Source::new(Origin::Adopted, None, Some(catalog.node_created));
        let mut checks = BTreeMap::<_, Vec<_>>::new();
        let is_of_servers = |row: &Check| {
            let id = &row.definition.id;
            row.implicit || row.details.host_lease || id.as_str() == HOST_CONTACT || id.is_lost_address()
        };
        for row in catalog.checks.values().filter(|row| !is_of_servers(row)) {
            checks.entry(row.definition.service.clone()).or_default().push(CheckOffer::of_row(row));
        }
        for (id, row) in &catalog.instances {
            let is_foreign = checks.get(&Some(id.clone())).is_some_and(|checks| checks.contains(&None));
            let is_known = self.offers_service(id) || self.is_retired(&Row::Service(id.clone()));
            if let Some(service) = ServiceOffer::of_row(row).filter(|_| !is_foreign && !is_known) {
                self.put_service(service, source.clone());
            }
        }
        for check in checks.into_values().flatten().flatten() {
            let id = &check.definition.id;
            let service = check.definition.service.as_ref();
            let is_known = self.checks.contains_key(id) || self.is_retired(&Row::Check(id.clone()));
            if !is_known
                && (check.is_maintenance() || service.is_none_or(|id| self.services.contains_key(id)))
            {
                self.put_check(check, source.clone());
            }
        }
        self.has_adopted = true;
    }

    /// Requests that make the catalog equal to the offers, in groups that must follow each other: checks of
    /// the host, so that its maintenance holds from the start; services; sidecars that have registered
    /// themselves; services with new sidecars, so that these take no port of the others; other checks of
    /// services; removals of services, so that one under a new id is never absent; removals of checks, so that a
    /// dead service is never listed without its own.
    pub(crate) fn plan(&self, catalog: &Catalog) -> [Vec<Step>; 7] {
        let services: Vec<_> =
            self.services.values().filter_map(|it| self.service_step(it, catalog)).collect();
        let (mut of_host, mut of_services) = (Vec::new(), Vec::new());
        for check in self.checks.values() {
            let Some(step) = check_step(check, catalog) else { continue };
            if check.content.definition.service.is_none() {
                of_host.push(step);
            } else if !services.iter().any(|service| service.with.contains(&step.row)) {
                of_services.push(step);
            }
        }
        // A heartbeat to a service without checks creates one, whose id may have been offered once.
        let is_implicit =
            |row: &Row| matches!(row, Row::Check(id) if catalog.checks.get(id).is_some_and(|it| it.implicit));
        let is_operators = |row: &Row| {
            let Row::Check(id) = row else { return false };
            catalog.checks.get(id).is_some_and(|row| is_begun_at_server(row))
        };
        let is_there = |row, is_pending: bool| {
            if catalog.has(row) {
                is_pending || !(is_implicit(row) || is_operators(row))
            } else {
                is_pending && !catalog.is_complete
            }
        };
        let removals =
            self.retired.iter().filter(|retired| is_there(&retired.row, retired.pending.is_some()));
        // Its service takes it along. If that removal is refused, the check must stay too.
        let goes_with_service = |row: &Row| {
            let Row::Check(id) = row else { return false };
            let service = catalog.checks.get(id).and_then(|check| check.definition.service.clone());
            service.is_some_and(|id| self.is_retired(&Row::Service(id)))
        };
        let removals = removals.filter(|retired| !goes_with_service(&retired.row)).map(|retired| Step {
            row: retired.row.clone(),
            with: Vec::new(),
            reason: Reason::Retired,
            request: StepRequest::Put(match &retired.row {
                Row::Service(id) => Put::service_removal(id),
                Row::Check(id) => Put::check_removal(id),
            }),
            source: retired.pending.clone(),
        });
        let (service_removals, check_removals) =
            removals.partition(|step| matches!(step.row, Row::Service(_)));
        let (with_new_sidecars, services) = services.into_iter().partition(|step| self.needs_port(&step.row));
        let sidecars = self.sidecar_steps(catalog);
        [of_host, services, sidecars, with_new_sidecars, of_services, service_removals, check_removals]
    }

    fn service_step(&self, offer: &Offer<ServiceOffer>, catalog: &Catalog) -> Option<Step> {
        let service = &offer.content.service;
        let port = self.kept_port(&offer.content);
        let sidecar =
            offer.content.sidecar.as_ref().and_then(|it| Some((it, catalog.instances.get(&it.id)?)));
        let is_intact = sidecar.is_none_or(|(defined, row)| {
            port.is_none_or(|port| row.service.port == port) && !self.is_overwritten(defined, row)
        });
        let is_listed = service_is_listed(&offer.content, catalog).map(|is_listed| is_listed && is_intact);
        let reason = reason(&offer.source, catalog, is_listed)?;
        let content =
            port.into_iter().fold(ServiceOffer::clone(&offer.content), ServiceOffer::with_sidecar_port);
        // A check that no server has authorized must not be sent with the token of another client.
        let Source { origin, token, .. } = &offer.source;
        let may_share_request = |check: &&Offer<CheckOffer>| {
            check.source.is_authorized() || (check.source.origin == *origin && check.source.token == *token)
        };
        let checks: Vec<_> =
            self.checks_of(&service.id).filter(may_share_request).map(|it| &*it.content).collect();
        Some(Step {
            row: Row::Service(service.id.clone()),
            with: checks.iter().map(|check| Row::Check(check.definition.id.clone())).collect(),
            reason,
            request: StepRequest::Put(content.registration(checks).without_heartbeats()),
            source: Some(offer.source.clone()),
        })
    }

    /// Records that a server has accepted a step, on the node that was created at this index.
    pub(crate) fn confirm(&mut self, step: &Step, node_created: Index) {
        for row in step.with.iter().chain([&step.row]) {
            let source = match row {
                Row::Service(id) if matches!(step.request, StepRequest::Sidecar(_)) => {
                    self.sidecars.get_mut(id).map(|offer| &mut offer.source)
                }
                Row::Service(id) => self.services.get_mut(id).map(|offer| &mut offer.source),
                Row::Check(id) => self.checks.get_mut(id).map(|offer| &mut offer.source),
            };
            if let Some(source) = source {
                source.accept(node_created);
            } else if let Some(retired) = self.retired.iter_mut().find(|retired| retired.row == *row) {
                retired.pending = None;
            }
        }
    }
}

/// True for a maintenance that an operator has begun at a server. Only such a one has an output.
fn is_begun_at_server(check: &Check) -> bool {
    check.definition.id.is_maintenance() && !check.output.is_empty()
}

fn check_step(offer: &Offer<CheckOffer>, catalog: &Catalog) -> Option<Step> {
    Some(Step {
        row: Row::Check(offer.content.definition.id.clone()),
        with: Vec::new(),
        reason: reason(&offer.source, catalog, check_is_listed(&offer.content, catalog))?,
        request: StepRequest::Put(offer.content.registration()),
        source: Some(offer.source.clone()),
    })
}

/// True for a program's deferred registration of a service that the catalog is about to remove as critical.
fn restarts_removal(offer: &Offer<ServiceOffer>, catalog: &Catalog) -> bool {
    offer.source.origin == Origin::Api
        && offer.source.accepted_on.is_none()
        && catalog.checks.values().any(|check| {
            check.definition.service.as_ref() == Some(&offer.content.service.id)
                && check.critical_since.and(check.definition.deregister_after).is_some()
        })
}

/// True if the catalog has a service as it is offered. `None` if it has no such row.
fn service_is_listed(offer: &ServiceOffer, catalog: &Catalog) -> Option<bool> {
    let row = catalog.instances.get(&offer.service.id)?;
    let has_sidecar =
        offer.sidecar.as_ref().is_none_or(|sidecar| catalog.instances.contains_key(&sidecar.id));
    Some(row.service == offer.service && row.details == offer.details && has_sidecar)
}

/// The same for a check.
fn check_is_listed(offer: &CheckOffer, catalog: &Catalog) -> Option<bool> {
    catalog.checks.get(&offer.definition.id).map(|row| offer.is_row(row))
}

/// Reason to send an offer.
pub(super) fn reason(source: &Source, catalog: &Catalog, is_listed: Option<bool>) -> Option<Reason> {
    match is_listed {
        _ if source.accepted_on.is_none() => Some(Reason::Missing),
        None if catalog.is_complete => Some(Reason::Missing),
        // An adopted offer is only a copy of its row, which a server may still complete.
        Some(false) if source.origin != Origin::Adopted => Some(Reason::Differs),
        None | Some(_) => None,
    }
}

/// True if a row that the catalog lacks was removed on purpose, and not lost with its node or its cluster.
pub(super) fn was_removed(row: &Row, source: &Source, catalog: &Catalog) -> bool {
    source.accepted_on.is_some()
        && match row {
            Row::Service(id) => catalog.removed.instances.contains(id),
            Row::Check(id) => catalog.removed.checks.contains(id),
        }
}
