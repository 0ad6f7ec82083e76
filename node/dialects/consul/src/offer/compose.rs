//! Offers and requests from the core's types, for the calls that an agent gets through the native API. Only the
//! agent uses them.

use std::sync::Arc;

use serde_json::Value;
use spine_core::{
    Check, CheckDefinition, CheckDetails, CheckId, Index, Instance, InstanceId, NodeName, Service,
    ServiceDetails, Status, limits::OUTPUT_BYTES_MAX,
};

use super::{CheckOffer, CheckSource, Fields, HostWrite, InvalidOffer, Put, ServiceOffer, escaped};
use crate::{agent::service::NO_HEARTBEATS, wire::AgentServiceWire};

/// Setting of a proxy by which Consul's API gives the port of its metrics.
const METRICS_ADDRESS: &str = "envoy_prometheus_bind_addr";

#[doc(hidden)]
impl ServiceOffer {
    /// Offer of a service.
    ///
    /// # Errors
    /// An agent's routes can't register it.
    pub fn of_service(service: &Service, details: &ServiceDetails) -> Result<Self, InvalidOffer> {
        Ok(Self::decode(body_of(service, details).to_string().as_bytes())?.0)
    }

    /// The same service with a sidecar, which a server completes.
    ///
    /// # Errors
    /// An agent's routes can't register it.
    pub fn with_sidecar(
        self,
        sidecar: &Service,
        details: &ServiceDetails,
        checks: &[CheckOffer],
    ) -> Result<Self, InvalidOffer> {
        let mut sidecar = body_of(sidecar, details);
        let bodies = checks.iter().filter_map(|check| match &check.source {
            CheckSource::Body(body) => Some(Value::Object(body.clone())),
            CheckSource::Maintenance { .. } => None,
        });
        sidecar["checks"] = bodies.collect();
        Self::try_from(self.with_sidecar_body(sidecar).body)
    }

    /// The same service with the sidecar of another offer.
    #[must_use]
    pub fn with_sidecar_of(self, other: &Self) -> Self {
        match other.sidecar_body() {
            Some(body) => Self { sidecar: other.sidecar.clone(), ..self.with_sidecar_body(body.clone()) },
            None => self,
        }
    }

    /// The same service with its sidecar at this port.
    #[must_use]
    pub fn with_sidecar_port(mut self, port: u16) -> Self {
        let (Some(mut body), Some(sidecar)) = (self.sidecar_body().cloned(), &mut self.sidecar) else {
            return self;
        };
        body["port"] = port.into();
        sidecar.port = port;
        self.with_sidecar_body(body)
    }

    /// True if both define the same sidecar, or none.
    pub fn has_same_sidecar(&self, other: &Self) -> bool {
        self.sidecar_body() == other.sidecar_body()
    }

    fn sidecar_body(&self) -> Option<&Value> {
        self.body.get("connect")?.get("sidecarservice").filter(|body| body.is_object())
    }

    fn with_sidecar_body(mut self, sidecar: Value) -> Self {
        let mut connect = match self.body.remove("connect") {
            Some(Value::Object(connect)) => connect,
            _ => Fields::new(),
        };
        connect.insert("sidecarservice".to_owned(), sidecar);
        self.body.insert("connect".to_owned(), connect.into());
        self
    }
}

fn body_of(service: &Service, details: &ServiceDetails) -> Value {
    let row = Instance {
        node: any_node(),
        service: service.clone(),
        details: details.clone(),
        content: 0,
        create_index: Index(0),
        modify_index: Index(0),
    };
    let mut body = serde_json::to_value(AgentServiceWire::of(&row, "")).expect("it has string keys");
    body["Name"] = service.name.as_str().into();
    if let Some(port) = details.proxy.as_ref().map(|proxy| proxy.metrics_port).filter(|port| *port != 0) {
        let address = &mut body["Proxy"]["Config"][METRICS_ADDRESS];
        let host =
            address.as_str().and_then(|address| address.rsplit_once(':')).map_or("0.0.0.0", |(host, _)| host);
        *address = format!("{host}:{port}").into();
    }
    body
}

fn any_node() -> NodeName {
    NodeName::parse("host").expect("it is a valid name")
}

#[doc(hidden)]
impl CheckOffer {
    /// Offer of a check, without its initial output. `None` if an agent's routes can't register it.
    pub fn of_definition(definition: &CheckDefinition, details: &CheckDetails) -> Option<Self> {
        let mut details = details.clone();
        details.on_host = definition.kind.interval().is_some();
        let offer = Self::of_row(&Check {
            node: any_node(),
            definition: CheckDefinition { status: None, output: Arc::default(), ..definition.clone() },
            details,
            definition_index: Index(0),
            status: Status::Critical,
            output: Arc::default(),
            critical_since: None,
            implicit: false,
            create_index: Index(0),
            modify_index: Index(0),
        })?;
        Some(definition.status.into_iter().fold(offer, Self::with_status))
    }

    /// The same check with another initial status. A maintenance stays as it is.
    #[must_use]
    pub fn with_status(mut self, status: Status) -> Self {
        if let CheckSource::Body(body) = &mut self.source {
            body.insert("status".to_owned(), status.as_str().into());
            self.definition.status = Some(status);
        }
        self
    }
}

#[doc(hidden)]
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

#[doc(hidden)]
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
