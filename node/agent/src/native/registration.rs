//! Decides what a native registration means for the host. Nothing here blocks.
//!
//! | node | instance | owner |
//! |---|---|---|
//! | none | without a lease, at no address or one of the host's | the host |
//! | none | any other | a server's node |
//! | the host's | offered by the host | the host |
//! | the host's | any other | the catalog: the agent leaves it alone |

use std::{net::IpAddr, sync::Arc};

use spine_consul::offer::{CheckOffer, HostWrite, ServiceOffer};
use spine_core::{
    Check, CheckDefinition, CheckDetails, CheckId, CheckKind, Command, ExistingChecks, Instance, InstanceId,
    NodeDefinition, NodeName, PartialRegistration, Register, Registration, Rejection, Service,
    ServiceDetails, Status, access::is_loopback,
};
use spine_native::registration::decode::DecodedRegistration;
use spine_registry::Error;

use super::{
    Cause,
    grants::{self, Grant},
    status,
};
use crate::{
    catalog::Catalog,
    offers::{Offers, Origin, Row, SidecarOffer},
    programs::WriteForm,
};

/// The host as its agent knows it.
#[derive(Clone, Copy)]
pub(super) struct HostRows<'a> {
    pub(super) name: &'a NodeName,
    pub(super) node: &'a NodeDefinition,
    pub(super) offers: &'a Offers,
    pub(super) catalog: &'a Catalog,
}

/// Registration that names no node, or the host's.
pub(super) struct NativeRegistration {
    pub(super) decoded: DecodedRegistration,
    pub(super) form: WriteForm,
    /// True if its repetition gives the instance no lease.
    pub(super) never_expires: bool,
    pub(super) grant: Grant,
}

impl NativeRegistration {
    /// Id of its instance.
    pub(super) fn id(&self) -> Option<&InstanceId> {
        self.decoded.main.registration.register.service.as_ref().map(|service| &service.id)
    }
}

/// Meaning of a registration.
pub(super) enum Plan {
    /// It doesn't belong to the host.
    PassOn,
    /// It describes an instance of the host, and belongs to a server's node for this cause and reason.
    Stray(Cause, Option<String>),
    /// It changes the host's offers.
    Offer(Changes),
    /// It writes back a sidecar, with these settings.
    Sidecar(SidecarOffer),
}

/// Changes of one registration, in their order. Each is one request.
pub(super) struct Changes {
    /// Checks that don't need the instance, and then the instance. A server may refuse each.
    pub(super) refusable: Vec<HostWrite>,
    /// Checks that need the instance, removals of checks, and reports. The last two can't be undone.
    pub(super) following: Vec<HostWrite>,
}

impl Changes {
    pub(super) fn all(&self) -> impl Iterator<Item = &HostWrite> {
        self.refusable.iter().chain(&self.following)
    }

    pub(super) fn service(&self) -> Option<&ServiceOffer> {
        if let HostWrite::Service { service, .. } = self.refusable.last()? { Some(service) } else { None }
    }

    /// True if a server makes them in one step.
    pub(super) fn is_one_command(&self) -> bool {
        self.all().count() == 1 && self.service().is_none_or(|offer| offer.sidecar.is_none())
    }
}

impl HostRows<'_> {
    /// True if a registration may belong to the host.
    pub(super) fn concerns(self, asked: &NativeRegistration) -> bool {
        let stated = &asked.decoded.main.registration.register;
        if asked.form == WriteForm::Amendment {
            self.owns_part_of(stated)
        } else {
            self.takes_unnamed(stated)
        }
    }

    /// Decides what a registration does.
    pub(super) fn plan(self, asked: &NativeRegistration) -> Result<Plan, tonic::Status> {
        let plan = self.plan_with_both_apis(asked)?;
        let (Plan::Offer(_) | Plan::Sidecar(_), Grant::NativeOnly { is_beside_server }) =
            (&plan, asked.grant)
        else {
            return Ok(plan);
        };
        // A server's node stands in for the host, unless that gives the instance a wrong address or a second row.
        let service = asked.decoded.main.registration.register.service.as_ref();
        let works_on_server = service.is_some_and(|service| {
            (!service.address.is_empty() || is_beside_server)
                && !self.offers.owns(&Row::Service(service.id.clone()))
        });
        if works_on_server {
            Ok(Plan::Stray(Cause::NativeGrant, None))
        } else {
            Err(grants::refusal(self.name))
        }
    }

    fn plan_with_both_apis(self, asked: &NativeRegistration) -> Result<Plan, Error> {
        let (decoded, form) = (&asked.decoded, asked.form);
        let stated = &decoded.main.registration.register;
        if !self.concerns(asked) {
            let is_local = form == WriteForm::Native
                && stated.service.as_ref().is_some_and(|service| self.is_own_address(&service.address));
            return Ok(if is_local { Plan::Stray(Cause::LeaseOrNode, None) } else { Plan::PassOn });
        }
        let whole = self.completed(decoded);
        if let Some(id) = asked.id()
            && let Some(instance) = self.offers.instance_of_sidecar(id, self.catalog)
            && let Some(row) = self.catalog.instances.get(id)
        {
            return self
                .sidecar(&whole, row, &instance)
                .map(Plan::Sidecar)
                .ok_or_else(|| sidecar_refusal(id, &instance));
        }
        Command::Registration(whole.clone().into()).check_sent()?;
        let sidecar = decoded.sidecar.as_ref().map(|sidecar| self.completed_sidecar(sidecar));
        match self.changes(&whole, sidecar.as_ref(), form) {
            Ok(changes) => Ok(Plan::Offer(changes)),
            // A server's write would be undone, or would list the instance twice.
            Err(error) if self.owns_part_of(stated) || decoded.sidecar.is_some() => Err(error),
            Err(error) => Ok(Plan::Stray(Cause::UnkeepablePart, Some(error.to_string()))),
        }
    }

    /// True if a registration names a row that the agent owns, or the maintenance of one.
    fn owns_part_of(self, register: &Register) -> bool {
        let is_own = |row: Row| self.offers.owns(&row) || self.offers.is_retired(&row);
        match &register.service {
            Some(service) => is_own(Row::Service(service.id.clone())),
            None => register.checks.iter().any(|check| {
                let is_of_own = check.service.clone().is_none_or(|id| self.offers.owns(&Row::Service(id)));
                is_own(Row::Check(check.id.clone())) || is_of_own && check.id.is_maintenance()
            }),
        }
    }

    /// True if a registration without a node belongs to the host.
    fn takes_unnamed(self, register: &Register) -> bool {
        if register.node_update.is_some() || register.heartbeat.is_some() {
            return false;
        }
        let Some(service) = &register.service else {
            let has = |id: &InstanceId| self.offers.right_to(Some(id), self.catalog).is_some();
            return !register.checks.is_empty()
                && register.checks.iter().all(|check| check.service.as_ref().is_none_or(has));
        };
        // A program that gives its instance another address means the same instance.
        let replaces =
            self.offers.services.get(&service.id).is_some_and(|offer| {
                offer.source.is_native || offer.content.service.address == service.address
            });
        replaces || self.is_own_address(&service.address)
    }

    fn is_own_address(self, address: &str) -> bool {
        address.is_empty()
            || is_loopback(address)
            || is_same_address(address, &self.node.address)
            || is_same_address(address, self.name.as_str())
    }

    /// Registration with the fields that its client doesn't know, or may not read.
    fn completed(self, decoded: &DecodedRegistration) -> Registration {
        let id = decoded.main.registration.register.service.as_ref().map(|service| &service.id);
        let instance = id.and_then(|id| {
            let listed = self.catalog.instances.get(id).map(|row| (&row.service, &row.details));
            match self.offers.services.get(id) {
                // The adopted copy of a sidecar lacks what only a server sets.
                Some(offer) if offer.source.origin != Origin::Adopted || listed.is_none() => {
                    Some((&offer.content.service, &offer.content.details))
                }
                _ => listed.filter(|_| !self.offers.is_retired(&Row::Service(id.clone()))),
            }
        });
        decoded.main.complete(instance, |id| self.check(id))
    }

    /// The same for the sidecar of a registration. Its settings as a proxy are always replaced.
    fn completed_sidecar(self, sidecar: &PartialRegistration) -> Registration {
        let stated = sidecar.registration.register.service.as_ref();
        let listed = stated.and_then(|service| self.catalog.instances.get(&service.id));
        let no_proxy = ServiceDetails::default();
        sidecar.complete(listed.map(|row| (&row.service, &no_proxy)), |id| self.check(id))
    }

    /// Check that the host offers, or that others have registered on its node.
    fn check<'a>(self, id: &CheckId) -> Option<(&'a CheckDefinition, &'a CheckDetails)>
    where
        Self: 'a,
    {
        let offered =
            self.offers.checks.get(id).map(|offer| (&offer.content.definition, &offer.content.details));
        let listed = self.catalog.checks.get(id).filter(|_| !self.offers.is_retired(&Row::Check(id.clone())));
        offered.or(listed.map(|row| (&row.definition, &row.details)))
    }

    /// True if a registration repeats a check as it is.
    fn is_unchanged(self, whole: &Registration, check: &CheckDefinition) -> bool {
        let plain =
            |check: &CheckDefinition| CheckDefinition { status: None, output: "".into(), ..check.clone() };
        let details = details_of(whole, check);
        let keeps_status = whole.register.existing != ExistingChecks::Overwrite
            || check.status.is_none()
            || check.status == self.catalog.checks.get(&check.id).map(|row| row.status);
        keeps_status
            && self
                .check(&check.id)
                .is_some_and(|known| plain(known.0) == plain(check) && *known.1 == details)
    }

    /// Settings of a sidecar that is written back. `None` if anything else differs from its row.
    fn sidecar(self, whole: &Registration, row: &Instance, instance: &InstanceId) -> Option<SidecarOffer> {
        let (service, proxy) = (whole.register.service.as_ref()?, whole.service.proxy.as_ref()?);
        let mut expected = row.details.clone();
        let before = Arc::make_mut(expected.proxy.as_mut()?);
        if proxy.metrics_port != 0 {
            before.metrics_port = proxy.metrics_port;
        }
        if !proxy.upstreams.is_empty() {
            before.upstreams.clone_from(&proxy.upstreams);
        }
        let is_kept = expected == whole.service
            && *service == Service { port: service.port, ..row.service.clone() }
            && whole.register.checks.iter().all(|check| self.is_unchanged(whole, check));
        is_kept.then(|| SidecarOffer {
            instance: instance.clone(),
            port: service.port,
            metrics_port: proxy.metrics_port,
            upstreams: proxy.upstreams.clone(),
        })
    }

    /// Changes that give the host this registration. The error names a part that no agent can keep.
    fn changes(
        self,
        whole: &Registration,
        sidecar: Option<&Registration>,
        form: WriteForm,
    ) -> Result<Changes, Error> {
        let Register { service, checks, existing, node_update, heartbeat, .. } = &whole.register;
        if heartbeat.is_some() {
            return Err(unkeepable("a lease"));
        }
        if node_update.as_ref().is_some_and(|node| !self.is_own_node(node)) {
            return Err(unkeepable("another definition of its node"));
        }
        let id = service.as_ref().map(|service| &service.id);
        // A check that is only repeated stays with its owner: a file, a monitor, or another program.
        let is_left_alone = |check: &&CheckDefinition| {
            let offer = self.offers.checks.get(&check.id).filter(|offer| !offer.content.is_maintenance());
            let is_programs = form == WriteForm::Native
                && check.service.as_ref() == id
                && offer.is_some_and(|offer| offer.source.origin != Origin::File);
            id.is_some() && !is_programs && self.is_unchanged(whole, check)
        };
        let (left_alone, stated): (Vec<_>, Vec<_>) = checks.iter().partition(is_left_alone);
        let offers = stated.iter().map(|check| check_offer(whole, check)).collect::<Result<Vec<_>, _>>()?;
        let (own, others): (Vec<_>, Vec<_>) = offers.into_iter().partition(|offer| {
            id.is_some() && offer.definition.service.as_ref() == id && !offer.is_maintenance()
        });

        let sidecar_id = sidecar.and_then(|sidecar| Some(&sidecar.register.service.as_ref()?.id));
        let needs_instance = |CheckOffer { definition, details, .. }: &CheckOffer| {
            let aliased = details.alias_service.iter().filter(|_| details.alias_node.is_none());
            definition.service.iter().chain(aliased).any(|needed| [id, sidecar_id].contains(&Some(needed)))
        };
        let (mut refusable, mut following) = (Vec::new(), Vec::new());
        for offer in others {
            let writes = if needs_instance(&offer) { &mut following } else { &mut refusable };
            writes.push(HostWrite::Check(offer.into()));
        }
        if let Some(service) = service {
            let replaces = *existing == ExistingChecks::Replace;
            let sidecar_in_maintenance = sidecar.and_then(|sidecar| {
                let id = sidecar_id?;
                self.maintenances(id).next().map(|_| (id, &sidecar.register.checks))
            });
            let keeps_some = left_alone.iter().any(|check| check.service.as_ref() == id)
                || self.has_others_maintenance(&service.id)
                || sidecar_in_maintenance.is_some();
            let offer = service_offer(service, whole, sidecar)?.into();
            refusable.push(HostWrite::Service {
                service: offer,
                checks: own,
                replaces_checks: replaces && !keeps_some,
            });
            if replaces && keeps_some {
                following.extend(self.dropped_checks(&service.id, checks).map(HostWrite::RemoveCheck));
                if let Some((id, named)) = sidecar_in_maintenance {
                    // A sidecar without checks gets two from the server.
                    let is_default = |check: &CheckId| {
                        named.is_empty()
                            && (1..=2).any(|number| check.as_str() == format!("service:{id}:{number}"))
                    };
                    let dropped = self.dropped_checks(id, named).filter(|check| !is_default(check));
                    following.extend(dropped.map(HostWrite::RemoveCheck));
                }
            }
        }
        following.extend(stated.into_iter().filter_map(|check| self.first_report(check, *existing)));
        Ok(Changes { refusable, following })
    }

    /// True if the maintenance of an instance was begun at a server. A request that replaces checks would end it.
    fn has_others_maintenance(self, instance: &InstanceId) -> bool {
        self.maintenances(instance)
            .any(|id| self.offers.checks.get(id).is_none_or(|it| it.source.origin == Origin::Adopted))
    }

    /// Checks in the catalog that put an instance into maintenance.
    fn maintenances<'a>(self, instance: &'a InstanceId) -> impl Iterator<Item = &'a CheckId>
    where
        Self: 'a,
    {
        let of_instance = move |row: &Check| row.definition.service.as_ref() == Some(instance);
        self.catalog
            .checks
            .iter()
            .filter(move |(id, row)| id.is_maintenance() && of_instance(row))
            .map(|(id, _)| id)
    }

    fn is_own_node(self, node: &NodeDefinition) -> bool {
        node.id == self.node.id && node.address == self.node.address && node.meta == self.node.meta
    }

    /// Checks of an instance that a registration doesn't name. A maintenance stays, as in Consul's API.
    fn dropped_checks(
        self,
        instance: &InstanceId,
        named: &[CheckDefinition],
    ) -> impl Iterator<Item = CheckId> {
        let mut ids: Vec<_> = self.offers.checks.keys().chain(self.catalog.checks.keys()).cloned().collect();
        ids.sort();
        ids.dedup();
        ids.retain(|id| {
            self.check(id).is_some_and(|(check, _)| check.service.as_ref() == Some(instance))
                && !id.is_maintenance()
                && named.iter().all(|check| check.id != *id)
        });
        ids.into_iter()
    }

    /// Report that gives a TTL check what an offer can't: an initial output, or a status in place of its own.
    fn first_report(self, check: &CheckDefinition, existing: ExistingChecks) -> Option<HostWrite> {
        let is_needed = match self.check(&check.id) {
            Some(_) if existing != ExistingChecks::Overwrite => false,
            Some(_) => true,
            None => !check.output.is_empty(),
        };
        let status = check.status.unwrap_or(Status::Critical);
        (is_needed && matches!(check.kind, CheckKind::Ttl(_)))
            .then(|| HostWrite::report_to(check.id.clone(), status, &check.output))
    }
}

fn service_offer(
    service: &Service,
    whole: &Registration,
    sidecar: Option<&Registration>,
) -> Result<ServiceOffer, Error> {
    if whole.service.proxy.as_ref().is_some_and(|proxy| {
        proxy.ends_with_instance || proxy.follows_instance || !proxy.local_ports.is_empty()
    }) {
        return Err(unkeepable("a proxy that follows an instance, except as that instance's `sidecar`"));
    }
    let offer = ServiceOffer::of_service(service, &whole.service).map_err(status::of_invalid)?;
    let Some((sidecar, own)) =
        sidecar.and_then(|sidecar| Some((sidecar, sidecar.register.service.as_ref()?)))
    else {
        return Ok(offer);
    };
    let checks = sidecar.register.checks.iter().map(|check| check_offer(sidecar, check));
    let checks = checks.collect::<Result<Vec<_>, _>>()?;
    offer.with_sidecar(own, &sidecar.service, &checks).map_err(status::of_invalid)
}

fn check_offer(whole: &Registration, check: &CheckDefinition) -> Result<CheckOffer, Error> {
    CheckOffer::of_definition(check, &details_of(whole, check)).ok_or_else(|| {
        unkeepable(&format!(
            "the check {:?}, which needs a TTL, a probe or an alias, and no higher threshold for warning than for critical",
            check.id.as_str()
        ))
    })
}

fn details_of(whole: &Registration, check: &CheckDefinition) -> CheckDetails {
    whole.checks.get(&check.id).cloned().unwrap_or_default()
}

fn unkeepable(what: &str) -> Error {
    Rejection::Invalid(format!("the agent of this host can't keep {what}; leave that out").into()).into()
}

/// Error for a change of a sidecar that its instance or its definition would undo.
pub(super) fn sidecar_refusal(id: &InstanceId, instance: &InstanceId) -> Error {
    let text = format!(
        "{id:?} is the sidecar of {instance:?}, and only its ports and upstreams can be changed apart; change that \
         instance, or register it with another sidecar"
    );
    Rejection::Invalid(text.into()).into()
}

pub(super) fn is_same_address(one: &str, other: &str) -> bool {
    match (one.parse::<IpAddr>(), other.parse::<IpAddr>()) {
        (Ok(one), Ok(other)) => one.to_canonical() == other.to_canonical(),
        _ => one.eq_ignore_ascii_case(other),
    }
}
