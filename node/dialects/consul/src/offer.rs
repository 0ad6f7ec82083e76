//! Services and checks that a host offers, in the form in which its agent keeps them.
//!
//! An offer is the body of a registration together with what a server decodes from it. The body is what the
//! agent stores and sends, so a server reads it as it read the original. The decoded form is what the agent
//! compares with the catalog. A service and its checks are separate offers, because each can be removed.

mod adopt;
mod answer;
mod compose;
mod write;

use std::sync::Arc;

use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use spine_core::{
    CheckDefinition, CheckDetails, CheckId, Command, ExistingChecks, InstanceId, NodeName, Register,
    Registration, Service, ServiceDetails,
};

pub use self::{
    answer::{HostDescription, answer},
    write::HostWrite,
};
use crate::{
    agent::{maintenance, run_on_host},
    body::{self, CheckBody},
    definition::{self, DetailedCheck},
    error::Failure,
    proxy,
};

/// Object whose field names have no case and no underscores.
type Fields = Map<String, Value>;

/// Service without its checks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Fields", into = "Fields")]
pub struct ServiceOffer {
    body: Fields,
    /// Instance as the catalog stores it.
    pub service: Service,
    /// Its details.
    pub details: ServiceDetails,
    /// Sidecar that a server registers with it. The server completes it.
    pub sidecar: Option<Service>,
}

/// Check of a service or of the host. A maintenance is a check, too.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "CheckSource", into = "CheckSource")]
pub struct CheckOffer {
    source: CheckSource,
    /// Definition, with the status in which it begins.
    pub definition: CheckDefinition,
    /// Its details.
    pub details: CheckDetails,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum CheckSource {
    Body(Fields),
    Maintenance { service: Option<InstanceId>, reason: String },
}

/// `PUT` request of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// Path and query.
    pub target: String,
    /// Body.
    pub body: String,
}

/// Reason for which a server would refuse a request. It may quote any value of the request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct InvalidOffer {
    /// Status of the server's response.
    pub status: StatusCode,
    /// Its text.
    pub text: String,
}

impl From<Failure> for InvalidOffer {
    fn from(failure: Failure) -> Self {
        Self { status: failure.status(), text: failure.to_string() }
    }
}

impl ServiceOffer {
    /// Decodes and validates the body of `agent/service/register`.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn decode(json: &[u8]) -> Result<(Self, Vec<CheckOffer>), InvalidOffer> {
        Ok(Self::with_checks(json)?)
    }

    fn with_checks(json: &[u8]) -> Result<(Self, Vec<CheckOffer>), Failure> {
        let mut decoded = body::decode_service(json)?;
        if decoded.name.is_empty() {
            return Err(Failure::MissingServiceName);
        }
        let has_check = decoded.check.as_ref().is_some_and(|check| *check != CheckBody::default());
        let sidecar = proxy::take_sidecar(&mut decoded)?;
        let sidecar = sidecar.map(|sidecar| definition::registered(sidecar.service)).transpose()?;
        let whole = definition::registered(decoded)?;
        validate(Some((&whole.service, &whole.details)), whole.checks.clone())?;

        let mut body: Fields = body::decode(json)?;
        let first = body.remove("check").filter(|_| has_check);
        let others = body.remove("checks");
        let bodies = first.iter().chain(others.iter().filter_map(Value::as_array).flatten());
        let checks = bodies.zip(whole.checks).map(|(body, check)| CheckOffer::of_body(body.clone(), check));
        let sidecar = sidecar.map(|sidecar| sidecar.service);
        Ok((Self { body, service: whole.service, details: whole.details, sidecar }, checks.collect()))
    }

    /// True if the sidecar of this service has this id.
    pub fn has_sidecar(&self, id: &InstanceId) -> bool {
        self.sidecar.as_ref().is_some_and(|sidecar| sidecar.id == *id)
    }

    /// The same service with other tags.
    #[must_use]
    pub fn with_tags(mut self, tags: &[Arc<str>]) -> Self {
        self.body.insert("tags".to_owned(), tags.iter().map(|tag| Value::from(&**tag)).collect());
        self.service.tags = tags.to_vec();
        self
    }

    /// The same service without its sidecar.
    #[must_use]
    pub fn without_sidecar(mut self) -> Self {
        if let Some(Value::Object(connect)) = self.body.get_mut("connect") {
            connect.remove("sidecarservice");
        }
        Self { sidecar: None, ..self }
    }

    /// Request that registers the service with these checks in one step, so that it is never listed without
    /// them.
    pub fn registration<'a>(&self, checks: impl IntoIterator<Item = &'a CheckOffer>) -> Put {
        let mut target = "/v1/agent/service/register".to_owned();
        let mut bodies = Vec::new();
        for check in checks {
            match &check.source {
                CheckSource::Body(body) => bodies.push(Value::Object(body.clone())),
                CheckSource::Maintenance { .. } => target = check.added_to(&target),
            }
        }
        let mut body = self.body.clone();
        body.insert("checks".to_owned(), bodies.into());
        Put { target, body: Value::Object(body).to_string() }
    }
}

impl CheckOffer {
    /// Decodes and validates the body of `agent/check/register`.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn decode(json: &[u8]) -> Result<Self, InvalidOffer> {
        Ok(Self::validated(json)?)
    }

    fn validated(json: &[u8]) -> Result<Self, Failure> {
        let decoded: CheckBody = body::decode(json)?;
        if decoded.name.is_empty() {
            return Err(Failure::MissingCheckName);
        }
        let check = definition::check(decoded)?;
        validate(None, vec![check.clone()])?;
        Ok(Self::of_body(body::decode(json)?, check))
    }

    /// The body gets the id, name and service that it may have left to its surroundings.
    fn of_body(body: Value, mut check: DetailedCheck) -> Self {
        run_on_host(&mut check);
        let (definition, details) = check;
        let mut body = if let Value::Object(body) = body { body } else { Fields::new() };
        let service = definition.service.as_ref().map_or("", InstanceId::as_str);
        body.remove("id");
        for (name, value) in
            [("checkid", definition.id.as_str()), ("name", &definition.name), ("serviceid", service)]
        {
            body.insert(name.to_owned(), value.into());
        }
        Self { source: CheckSource::Body(body), definition, details }
    }

    fn maintenance(service: Option<InstanceId>, reason: Option<&str>) -> Result<Self, Failure> {
        let definition = maintenance::check(service.clone(), reason)?;
        let source = CheckSource::Maintenance { service, reason: definition.notes.to_string() };
        validate(None, vec![(definition.clone(), CheckDetails::default())])?;
        Ok(Self { source, definition, details: CheckDetails::default() })
    }

    /// True for the maintenance of a service or of the host.
    pub fn is_maintenance(&self) -> bool {
        matches!(self.source, CheckSource::Maintenance { .. })
    }

    /// Target of a service's registration that also keeps the service in this maintenance.
    pub fn added_to(&self, target: &str) -> String {
        let separator = if target.contains('?') { '&' } else { '?' };
        format!("{target}{separator}{}={}", maintenance::PARAMETER, escaped(&self.definition.notes))
    }

    /// Request that registers the check alone.
    pub fn registration(&self) -> Put {
        match &self.source {
            CheckSource::Body(body) => Put {
                target: "/v1/agent/check/register".to_owned(),
                body: Value::Object(body.clone()).to_string(),
            },
            CheckSource::Maintenance { service, reason } => {
                let path = match service {
                    Some(id) => format!("service/maintenance/{}", escaped(id.as_str())),
                    None => "maintenance".to_owned(),
                };
                Put::empty(format!("/v1/agent/{path}?enable=true&reason={}", escaped(reason)))
            }
        }
    }
}

impl Put {
    fn empty(target: String) -> Self {
        Self { target, body: String::new() }
    }

    /// Request that removes a service with its checks.
    pub fn service_removal(id: &InstanceId) -> Self {
        Self::empty(format!("/v1/agent/service/deregister/{}", escaped(id.as_str())))
    }

    /// Request that removes a check.
    pub fn check_removal(id: &CheckId) -> Self {
        Self::empty(format!("/v1/agent/check/deregister/{}", escaped(id.as_str())))
    }

    /// Request that sets the status of a TTL check.
    pub fn report(id: &CheckId, status: spine_core::Status, output: &str) -> Self {
        Self {
            target: format!("/v1/agent/check/update/{}", escaped(id.as_str())),
            body: serde_json::json!({ "Status": status.as_str(), "Output": output }).to_string(),
        }
    }
}

fn escaped(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

/// Applies the core's limits, which don't depend on the node.
fn validate(service: Option<(&Service, &ServiceDetails)>, checks: Vec<DetailedCheck>) -> Result<(), Failure> {
    let register = Register {
        node: NodeName::parse("host")?,
        node_update: None,
        service: service.map(|(service, _)| service.clone()),
        checks: Vec::new(),
        existing: ExistingChecks::Keep,
        heartbeat: None,
    };
    let mut registration = Registration::from(register).with_checks(checks);
    registration.service = service.map(|(_, details)| details.clone()).unwrap_or_default();
    Ok(Command::Registration(Box::new(registration)).check_sent()?)
}

impl TryFrom<Fields> for ServiceOffer {
    type Error = InvalidOffer;

    fn try_from(body: Fields) -> Result<Self, InvalidOffer> {
        Ok(Self::decode(Value::Object(body).to_string().as_bytes())?.0)
    }
}

impl From<ServiceOffer> for Fields {
    fn from(offer: ServiceOffer) -> Self {
        offer.body
    }
}

impl TryFrom<CheckSource> for CheckOffer {
    type Error = InvalidOffer;

    fn try_from(source: CheckSource) -> Result<Self, InvalidOffer> {
        match source {
            CheckSource::Body(body) => Self::decode(Value::Object(body).to_string().as_bytes()),
            CheckSource::Maintenance { service, reason } => Ok(Self::maintenance(service, Some(&reason))?),
        }
    }
}

impl From<CheckOffer> for CheckSource {
    fn from(offer: CheckOffer) -> Self {
        offer.source
    }
}
