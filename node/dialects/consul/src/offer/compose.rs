//! Offers and requests from the core's types, for the calls that an agent gets through the native API. Only the
//! agent uses them.

use std::sync::Arc;

use serde_json::{Map, Value};
use spine_core::{
    CheckDefinition, CheckDetails, CheckId, InstanceId, Service, ServiceDetails, Status,
    limits::OUTPUT_BYTES_MAX, mesh::Proxy,
};
use spine_model::{
    Ignored, OneOrMany,
    catalog::{
        AddressBody, CheckBody, ConnectBody, LocalityBody, PortBody, ProxyBody, ServiceBody, UpstreamBody,
        WeightsBody,
    },
};

use super::{CheckOffer, CheckSource, HostWrite, InvalidOffer, Put, ServiceOffer, escaped};
use crate::agent::service::NO_HEARTBEATS;

/// Setting of a proxy by which Consul's API gives the port of its metrics.
const METRICS_ADDRESS: &str = "envoy_prometheus_bind_addr";

impl ServiceOffer {
    /// Offer of a service.
    ///
    /// # Errors
    /// An agent's routes can't register it.
    pub fn of_service(service: &Service, details: &ServiceDetails) -> Result<Self, InvalidOffer> {
        Ok(Self::new(body_of(service, details), &mut Ignored::default())?.0)
    }

    /// The same service with a sidecar, which a server completes.
    ///
    /// # Errors
    /// An agent's routes can't register it.
    pub fn with_sidecar(
        mut self,
        sidecar: &Service,
        details: &ServiceDetails,
        checks: &[CheckOffer],
    ) -> Result<Self, InvalidOffer> {
        let checks = checks.iter().filter_map(CheckOffer::body).cloned().collect();
        self.body.connect.sidecar_service = Some(ServiceBody { checks, ..body_of(sidecar, details) }.into());
        Ok(Self::new(self.body, &mut Ignored::default())?.0)
    }

    /// The same service with the sidecar of another offer.
    #[must_use]
    pub fn with_sidecar_of(mut self, other: &Self) -> Self {
        if other.sidecar.is_some() {
            self.body.connect.sidecar_service.clone_from(&other.body.connect.sidecar_service);
            self.sidecar.clone_from(&other.sidecar);
        }
        self
    }

    /// The same service with its sidecar at this port.
    #[must_use]
    pub fn with_sidecar_port(mut self, port: u16) -> Self {
        if let (Some(body), Some(sidecar)) = (&mut self.body.connect.sidecar_service, &mut self.sidecar) {
            (body.port, sidecar.port) = (port, port);
        }
        self
    }

    /// True if both define the same sidecar, or none.
    pub fn has_same_sidecar(&self, other: &Self) -> bool {
        self.body.connect.sidecar_service == other.body.connect.sidecar_service
    }
}

/// Body whose conversion gives this service.
fn body_of(service: &Service, details: &ServiceDetails) -> ServiceBody {
    let ports = details.ports.iter();
    let tagged = service.tagged_addresses.iter();
    let (locality, weights) = (&details.locality, service.weights);
    ServiceBody {
        id: service.id.to_string(),
        name: service.name.to_string(),
        kind: service.kind.to_string(),
        tags: service.tags.iter().map(ToString::to_string).collect(),
        address: service.address.to_string(),
        port: service.port,
        ports: ports
            .map(|it| PortBody { name: it.name.to_string(), port: it.port, default: it.is_default })
            .collect(),
        locality: LocalityBody { region: locality.region.to_string(), zone: locality.zone.to_string() },
        tagged_addresses: tagged
            .map(|(tag, at)| {
                (tag.to_string(), AddressBody { address: at.address.to_string(), port: at.port })
            })
            .collect(),
        socket_path: service.socket_path.to_string(),
        meta: service.meta.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        weights: WeightsBody { passing: Some(weights.passing), warning: Some(weights.warning) },
        enable_tag_override: service.enable_tag_override,
        proxy: details.proxy.as_deref().map_or_default(proxy_body),
        connect: ConnectBody { native: details.is_mesh_native, sidecar_service: None },
        ..ServiceBody::default()
    }
}

/// Bodies are compared with stored ones, so this has the same constant fields as an agent's response.
fn proxy_body(proxy: &Proxy) -> ProxyBody {
    // The core keeps free-form settings as a JSON object, or as an empty text.
    let settings = |text: &str| serde_json::from_str::<Map<_, _>>(text).unwrap_or_default();
    let mut config = settings(&proxy.config);
    if proxy.metrics_port != 0 {
        let address = config.entry(METRICS_ADDRESS).or_insert(Value::Null);
        let host =
            address.as_str().and_then(|address| address.rsplit_once(':')).map_or("0.0.0.0", |(host, _)| host);
        *address = format!("{host}:{}", proxy.metrics_port).into();
    }
    let upstreams = proxy.upstreams.iter().map(|upstream| UpstreamBody {
        destination_type: "service".to_owned(),
        destination_name: upstream.service.to_string(),
        destination_port: upstream.port_name.to_string(),
        datacenter: upstream.datacenter.to_string(),
        local_bind_address: upstream.bind_address.to_string(),
        local_bind_port: upstream.bind_port,
        config: settings(&upstream.config),
        ..UpstreamBody::default()
    });
    ProxyBody {
        destination_service_name: proxy.destination.to_string(),
        destination_service_id: proxy.destination_id.to_string(),
        local_service_address: proxy.local_address.to_string(),
        local_service_port: proxy.local_port,
        config,
        upstreams: OneOrMany(upstreams.collect()),
        expose: Map::new().into(),
        ..ProxyBody::default()
    }
}

impl CheckOffer {
    /// Offer of a check, without its initial output. `None` if an agent's routes can't register it.
    pub fn of_definition(definition: &CheckDefinition, details: &CheckDetails) -> Option<Self> {
        let maintenance = Self::maintenance(definition.service.clone(), Some(&definition.notes)).ok();
        if let Some(maintenance) = maintenance.filter(|offer| offer.definition.id == definition.id) {
            return Some(maintenance);
        }
        let mut details = details.clone();
        details.on_host = definition.kind.interval().is_some();
        let definition = CheckDefinition { output: Arc::default(), ..definition.clone() };
        let offer = Self::new(&CheckBody::of(&definition, &details), &mut Ignored::default()).ok();
        offer.filter(|offer| offer.definition == definition && offer.details == details)
    }

    /// The same check with another initial status. A maintenance stays as it is.
    #[must_use]
    pub fn with_status(mut self, status: Status) -> Self {
        if let CheckSource::Body(body) = &mut self.source {
            status.as_str().clone_into(&mut body.status);
            self.definition.status = Some(status);
        }
        self
    }
}

impl HostWrite {
    /// Report to a TTL check.
    pub fn report_to(check: CheckId, status: Status, output: &str) -> Self {
        Self::Report { check, status, output: output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)].into() }
    }

    /// Beginning or end of the maintenance of a service, or of the host.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn set_maintenance(
        service: Option<InstanceId>,
        enable: bool,
        reason: Option<&str>,
    ) -> Result<Self, InvalidOffer> {
        let check = CheckOffer::maintenance(service.clone(), reason.filter(|_| enable))?;
        Ok(if enable {
            Self::Check(check.into())
        } else {
            Self::EndMaintenance { service, check: check.definition.id }
        })
    }

    /// Request that makes this change on a server.
    pub fn request(&self) -> Put {
        match self {
            Self::Service { service, checks, replaces_checks: false } => service.registration(checks),
            Self::Service { service, checks, replaces_checks: true } => {
                service.registration(checks).with_switch("replace-existing-checks")
            }
            Self::Check(check) => check.registration(),
            Self::RemoveService(id) => Put::service_removal(id),
            Self::RemoveCheck(id) => Put::check_removal(id),
            Self::EndMaintenance { service: None, .. } => {
                Put::empty("/v1/agent/maintenance?enable=false".to_owned())
            }
            Self::EndMaintenance { service: Some(id), .. } => {
                Put::empty(format!("/v1/agent/service/maintenance/{}?enable=false", escaped(id.as_str())))
            }
            Self::Report { check, status, output } => Put::report(check, *status, output),
        }
    }
}

impl Put {
    /// The same request, by whose repetition a service gets no lease.
    #[must_use]
    pub fn without_heartbeats(self) -> Self {
        self.with_switch(NO_HEARTBEATS)
    }

    fn with_switch(self, name: &str) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        Self { target: format!("{}{separator}{name}=true", self.target), ..self }
    }
}
