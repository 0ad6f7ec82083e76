//! Sidecars of the host's services. A server completes a sidecar, and chooses its port. A running Envoy holds
//! that port, so the agent keeps it, and asks for the same one when the catalog has lost the sidecar.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spine_consul::offer::ServiceOffer;
use spine_core::{Instance, InstanceId, Service, mesh::Upstream};

use super::{
    Offer, Offers, Origin, Row, Source,
    plan::{Step, StepRequest, reason, was_removed},
};
use crate::catalog::Catalog;

/// Settings that a sidecar has given itself. For an empty field, the definition or the default holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SidecarOffer {
    /// Instance that it stands for.
    pub(crate) instance: InstanceId,
    pub(crate) port: u16,
    pub(crate) metrics_port: u16,
    pub(crate) upstreams: Vec<Upstream>,
}

impl SidecarOffer {
    /// True if a row is this sidecar, with these settings.
    pub(crate) fn is_row(&self, row: &Instance) -> bool {
        row.details.proxy.as_ref().is_some_and(|proxy| {
            *proxy.destination_id == *self.instance.as_str()
                && row.service.port == self.port
                && [0, proxy.metrics_port].contains(&self.metrics_port)
                && (self.upstreams.is_empty() || self.upstreams == proxy.upstreams)
        })
    }
}

impl Offers {
    /// Fills the empty fields of a sidecar's request with what it has registered before.
    pub(crate) fn completed_sidecar(&self, mut asked: SidecarOffer, catalog: &Catalog) -> SidecarOffer {
        let stored =
            self.sidecars.values().map(|offer| &*offer.content).find(|it| it.instance == asked.instance);
        // An earlier agent hasn't stored it. The settings of a defined sidecar remain those of its definition.
        let listed = catalog.instances.values().find_map(|row| {
            let proxy = row.details.proxy.as_ref().filter(|proxy| !proxy.ends_with_instance)?;
            (*proxy.destination_id == *asked.instance.as_str()).then(|| SidecarOffer {
                instance: asked.instance.clone(),
                port: row.service.port,
                metrics_port: proxy.metrics_port,
                upstreams: proxy.upstreams.clone(),
            })
        });
        let Some(before) = stored.or(listed.as_ref()) else { return asked };
        if asked.port == 0 {
            asked.port = before.port;
        }
        if asked.metrics_port == 0 {
            asked.metrics_port = before.metrics_port;
        }
        if asked.upstreams.is_empty() {
            asked.upstreams.clone_from(&before.upstreams);
        }
        asked
    }

    /// Records a sidecar that a server has accepted. A proxy that is offered as a service keeps that form.
    pub(crate) fn put_sidecar(&mut self, id: InstanceId, sidecar: SidecarOffer, source: Source) {
        if self.services.get(&id).is_none_or(|offer| offer.source.origin == Origin::Adopted) {
            let own = Row::Service(id.clone());
            self.retired.retain(|retired| retired.row != own);
            self.sidecars.insert(id, Offer { content: sidecar.into(), source });
        }
    }

    /// Instance of which a row of the host is the sidecar. `None` also for a proxy that is offered as a service.
    pub(crate) fn instance_of_sidecar(&self, id: &InstanceId, catalog: &Catalog) -> Option<InstanceId> {
        let defined = || self.services.values().find(|offer| offer.content.has_sidecar(id));
        let adopted = || {
            self.services.get(id).filter(|offer| offer.source.origin == Origin::Adopted)?;
            let proxy = catalog.instances.get(id)?.details.proxy.as_ref();
            InstanceId::parse(
                &proxy.filter(|it| it.follows_instance || it.ends_with_instance)?.destination_id,
            )
            .ok()
        };
        let stored = self.sidecars.get(id).map(|offer| offer.content.instance.clone());
        stored.or_else(|| Some(defined()?.content.service.id.clone())).or_else(adopted)
    }

    /// Takes over the ports that servers have chosen, and forgets the sidecars that were removed on purpose.
    pub(super) fn learn_sidecars(&mut self, catalog: &Catalog) {
        let mut ports = BTreeMap::new();
        for sidecar in self.services.values().filter_map(|offer| offer.content.sidecar.as_ref()) {
            let row = catalog.instances.get(&sidecar.id).filter(|row| row.service.port != 0);
            // Neither a server's new choice nor a foreign write counts against the port that an Envoy may hold.
            let given = row.filter(|row| {
                !self.is_overwritten(sidecar, row)
                    && row.details.proxy.as_ref().is_some_and(|proxy| !proxy.has_assigned_port)
            });
            let port = given.map(|row| row.service.port).or(self.sidecar_ports.get(&sidecar.id).copied());
            if let Some(port) = port.or(row.map(|row| row.service.port)).filter(|_| sidecar.port == 0) {
                ports.insert(sidecar.id.clone(), port);
            }
        }
        self.sidecar_ports = ports;

        let is_gone = |(id, offer): &(&InstanceId, &Offer<SidecarOffer>)| {
            !catalog.instances.contains_key(*id)
                && (was_removed(&Row::Service((*id).clone()), &offer.source, catalog)
                    || !self.has_instance(&offer.content.instance, catalog))
        };
        let gone: Vec<_> = self.sidecars.iter().filter(is_gone).map(|(id, _)| id.clone()).collect();
        self.sidecars.retain(|id, _| !gone.contains(id));
    }

    fn has_instance(&self, id: &InstanceId, catalog: &Catalog) -> bool {
        self.services.contains_key(id) || catalog.instances.contains_key(id)
    }

    /// True if somebody else has replaced the row of a defined sidecar. Only a row that a server has made from the
    /// definition ends with its instance, and the sidecar's own changes keep that mark.
    pub(super) fn is_overwritten(&self, defined: &Service, row: &Instance) -> bool {
        // A repair would undo such a row, whose own repair would then undo the definition.
        let is_offered = self.services.get(&defined.id).is_some_and(|it| it.source.origin != Origin::Adopted)
            || self.sidecars.get(&defined.id).is_some_and(|offer| offer.content.is_row(row));
        let is_from_definition = row.details.proxy.as_ref().is_some_and(|proxy| proxy.ends_with_instance);
        !(is_from_definition || is_offered || defined.enable_tag_override)
    }

    /// Port that the sidecar of a service has had, if its definition names none.
    pub(super) fn kept_port(&self, service: &ServiceOffer) -> Option<u16> {
        let sidecar = service.sidecar.as_ref().filter(|sidecar| sidecar.port == 0)?;
        let own = self.sidecars.get(&sidecar.id).map(|offer| offer.content.port);
        own.or(self.sidecar_ports.get(&sidecar.id).copied())
    }

    /// True if a server has yet to choose the port of a service's sidecar.
    pub(super) fn needs_port(&self, row: &Row) -> bool {
        let Row::Service(id) = row else { return false };
        self.services.get(id).is_some_and(|Offer { content, .. }| {
            content.sidecar.as_ref().is_some_and(|sidecar| sidecar.port == 0)
                && self.kept_port(content).is_none()
        })
    }

    /// Steps for the sidecars that have registered themselves.
    pub(super) fn sidecar_steps(&self, catalog: &Catalog) -> Vec<Step> {
        let possible =
            self.sidecars.iter().filter(|(_, offer)| self.has_instance(&offer.content.instance, catalog));
        let steps = possible.filter_map(|(id, Offer { content, source })| {
            Some(Step {
                row: Row::Service(id.clone()),
                with: Vec::new(),
                reason: reason(source, catalog, catalog.instances.get(id).map(|row| content.is_row(row)))?,
                request: StepRequest::Sidecar(content.clone()),
                source: Some(source.clone()),
            })
        });
        steps.collect()
    }
}
