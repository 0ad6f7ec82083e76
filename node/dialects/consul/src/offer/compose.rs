//! Offers and requests from the core's types, for the calls that an agent gets through the native API. Only the
//! agent uses them.

use std::sync::Arc;

use spine_core::{
    CheckDefinition, CheckDetails, CheckId, Index, Instance, InstanceId, NodeName, Service, ServiceDetails,
    Status, limits::OUTPUT_BYTES_MAX,
};
use spine_model::{
    Ignored, Reader,
    catalog::{CheckBody, ServiceBody},
};

use super::{CheckOffer, CheckSource, HostWrite, InvalidOffer, Put, ServiceOffer, escaped, json};
use crate::{agent::service::NO_HEARTBEATS, error::Failure, wire::AgentServiceWire};

/// Setting of a proxy by which Consul's API gives the port of its metrics.
const METRICS_ADDRESS: &str = "envoy_prometheus_bind_addr";

impl ServiceOffer {
    /// Offer of a service.
    ///
    /// # Errors
    /// An agent's routes can't register it.
    pub fn of_service(service: &Service, details: &ServiceDetails) -> Result<Self, InvalidOffer> {
        Ok(Self::new(body_of(service, details)?, &mut Ignored::default())?.0)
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
        self.body.connect.sidecar_service = Some(ServiceBody { checks, ..body_of(sidecar, details)? }.into());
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

/// Body of a service: the form in which an agent shows it, read back.
fn body_of(service: &Service, details: &ServiceDetails) -> Result<ServiceBody, Failure> {
    let row = Instance {
        node: any_node(),
        service: service.clone(),
        details: details.clone(),
        content: 0,
        create_index: Index(0),
        modify_index: Index(0),
    };
    let (mut body, _) =
        Reader::LENIENT.read_json::<ServiceBody>(json(&AgentServiceWire::of(&row, "")).as_bytes())?;
    body.name = std::mem::take(&mut body.service);
    if let Some(port) = details.proxy.as_ref().map(|proxy| proxy.metrics_port).filter(|port| *port != 0) {
        let address = body.proxy.config.entry(METRICS_ADDRESS).or_insert(serde_json::Value::Null);
        let host =
            address.as_str().and_then(|address| address.rsplit_once(':')).map_or("0.0.0.0", |(host, _)| host);
        *address = format!("{host}:{port}").into();
    }
    Ok(body)
}

fn any_node() -> NodeName {
    NodeName::parse("host").expect("it is a valid name")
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
