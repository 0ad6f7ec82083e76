//! Services and checks that a host offers, in the form in which its agent keeps them.
//!
//! An offer is the body of a registration together with its conversion. The body is what the agent stores and
//! sends, in a form that the servers of every release read. The conversion is what the agent compares with the
//! catalog. A service and its checks are separate offers, because each can be removed.

mod adopt;
mod answer;
mod compose;
mod write;

use std::{fmt, sync::Arc};

use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use spine_core::{
    CheckDefinition, CheckDetails, CheckId, Command, ExistingChecks, InstanceId, NodeName, Register,
    Registration, Service, ServiceDetails,
};
use spine_model::{
    Ignored, Reader,
    catalog::{AgentService, CheckBody, DetailedCheck, ServiceBody, Sidecar},
    syntax::Node,
};

pub use self::{
    answer::{HostDescription, answer},
    write::HostWrite,
};
pub use crate::reply::name_ignored_fields;
use crate::{
    agent::{maintenance, run_on_host},
    error::Failure,
};

/// Service without its checks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Node", into = "ServiceBody")]
pub struct ServiceOffer {
    body: ServiceBody,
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
    Body(#[serde(deserialize_with = "in_any_spelling")] Box<CheckBody>),
    Maintenance { service: Option<InstanceId>, reason: String },
}

/// Identity of a row on the node of an agent or a server. Services sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Row {
    /// An instance.
    Service(InstanceId),
    /// A check.
    Check(CheckId),
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(id) => write!(f, "service {:?}", id.as_str()),
            Self::Check(id) => write!(f, "check {:?}", id.as_str()),
        }
    }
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
    /// True if the body can't be read, for example because of an unknown field.
    pub is_malformed: bool,
}

impl From<Failure> for InvalidOffer {
    fn from(failure: Failure) -> Self {
        let is_malformed = matches!(failure, Failure::Decode(_));
        Self { status: failure.status(), text: failure.to_string(), is_malformed }
    }
}

impl From<spine_model::Error> for InvalidOffer {
    fn from(error: spine_model::Error) -> Self {
        Failure::from(error).into()
    }
}

impl ServiceOffer {
    /// Decodes and validates the body of `agent/service/register`.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn decode(json: &[u8]) -> Result<(Self, Vec<CheckOffer>), InvalidOffer> {
        let (body, mut ignored) = Reader::REQUEST.read_json(json)?;
        Self::new(body, &mut ignored)
    }

    /// Converts and validates a service with its checks.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn new(body: ServiceBody, ignored: &mut Ignored) -> Result<(Self, Vec<CheckOffer>), InvalidOffer> {
        Ok(Self::validated(body, ignored)?)
    }

    fn validated(mut body: ServiceBody, ignored: &mut Ignored) -> Result<(Self, Vec<CheckOffer>), Failure> {
        let (AgentService { service, details, checks }, sidecar) = body.clone().for_agent(ignored)?;
        let sidecar = sidecar.map(|sidecar| sidecar.service).transpose()?.map(|sidecar| sidecar.service);
        validate(Some((&service, &details)), checks.clone())?;
        body.take_checks();
        // A file may repeat `check`, but a request has only one.
        if let Some(sidecar) = &mut body.connect.sidecar_service {
            sidecar.checks = sidecar.take_checks();
        }
        Ok((Self { body, service, details, sidecar }, checks.into_iter().map(CheckOffer::of_check).collect()))
    }

    /// Sidecar with its details and checks.
    pub fn whole_sidecar(&self) -> Option<Sidecar> {
        self.body.clone().for_agent(&mut Ignored::default()).ok()?.1
    }

    /// True if the sidecar of this service has this id.
    pub fn has_sidecar(&self, id: &InstanceId) -> bool {
        self.sidecar.as_ref().is_some_and(|sidecar| sidecar.id == *id)
    }

    /// The same service with other tags.
    #[must_use]
    pub fn with_tags(mut self, tags: &[Arc<str>]) -> Self {
        self.body.tags = tags.iter().map(ToString::to_string).collect();
        self.service.tags = tags.to_vec();
        self
    }

    /// The same service without its sidecar.
    #[must_use]
    pub fn without_sidecar(mut self) -> Self {
        self.body.connect.sidecar_service = None;
        Self { sidecar: None, ..self }
    }

    /// Request that registers the service with these checks in one step, so that it is never listed without
    /// them.
    pub fn registration<'a>(&self, checks: impl IntoIterator<Item = &'a CheckOffer>) -> Put {
        let checks: Vec<_> = checks.into_iter().collect();
        let maintenances = checks.iter().filter(|check| check.is_maintenance());
        let target =
            maintenances.fold("/v1/agent/service/register".to_owned(), |to, check| check.added_to(&to));
        Put { target, body: json(&self.with_checks(checks)) }
    }

    /// Body of the service with these checks. It can't hold a maintenance.
    pub fn with_checks<'a>(&self, checks: impl IntoIterator<Item = &'a CheckOffer>) -> ServiceBody {
        let checks = checks.into_iter().filter_map(CheckOffer::body).cloned();
        ServiceBody { checks: checks.collect(), ..self.body.clone() }
    }
}

impl CheckOffer {
    /// Decodes and validates the body of `agent/check/register`.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn decode(json: &[u8]) -> Result<Self, InvalidOffer> {
        let (body, mut ignored) = Reader::REQUEST.read_json(json)?;
        Self::new(&body, &mut ignored)
    }

    /// Converts and validates a check.
    ///
    /// # Errors
    /// Every server would refuse it.
    pub fn new(body: &CheckBody, ignored: &mut Ignored) -> Result<Self, InvalidOffer> {
        Ok(Self::validated(body, ignored)?)
    }

    fn validated(body: &CheckBody, ignored: &mut Ignored) -> Result<Self, Failure> {
        let check = body.convert(ignored)?;
        validate(None, vec![check.clone()])?;
        Ok(Self::of_check(check))
    }

    fn of_check(mut check: DetailedCheck) -> Self {
        run_on_host(&mut check);
        let (definition, details) = check;
        Self { source: CheckSource::Body(CheckBody::of(&definition, &details).into()), definition, details }
    }

    fn maintenance(service: Option<InstanceId>, reason: Option<&str>) -> Result<Self, Failure> {
        let definition = maintenance::check(service.clone(), reason)?;
        let source = CheckSource::Maintenance { service, reason: definition.notes.to_string() };
        validate(None, vec![(definition.clone(), CheckDetails::default())])?;
        Ok(Self { source, definition, details: CheckDetails::default() })
    }

    fn body(&self) -> Option<&CheckBody> {
        match &self.source {
            CheckSource::Body(body) => Some(body),
            CheckSource::Maintenance { .. } => None,
        }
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
            CheckSource::Body(body) => {
                Put { target: "/v1/agent/check/register".to_owned(), body: json(body) }
            }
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

fn json(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("bodies have string keys and write to memory")
}

/// Reads a stored body. Its names are in lower case, and release 0.5.0 also stored unknown fields.
fn in_any_spelling<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    let read = Reader::LENIENT.read(&Node::deserialize(deserializer)?);
    read.map(|(body, _)| body).map_err(|error| serde::de::Error::custom(error.without_value()))
}

fn escaped(text: &str) -> impl fmt::Display {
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
    registration.service = service.map_or_default(|(_, details)| details.clone());
    Ok(Command::Registration(Box::new(registration)).check_sent()?)
}

impl TryFrom<Node> for ServiceOffer {
    type Error = InvalidOffer;

    fn try_from(stored: Node) -> Result<Self, InvalidOffer> {
        let (body, mut ignored) = Reader::LENIENT.read(&stored)?;
        Ok(Self::new(body, &mut ignored)?.0)
    }
}

impl From<ServiceOffer> for ServiceBody {
    fn from(offer: ServiceOffer) -> Self {
        offer.body
    }
}

impl TryFrom<CheckSource> for CheckOffer {
    type Error = InvalidOffer;

    fn try_from(source: CheckSource) -> Result<Self, InvalidOffer> {
        match source {
            CheckSource::Body(body) => Self::new(&body, &mut Ignored::default()),
            CheckSource::Maintenance { service, reason } => Ok(Self::maintenance(service, Some(&reason))?),
        }
    }
}

impl From<CheckOffer> for CheckSource {
    fn from(offer: CheckOffer) -> Self {
        offer.source
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn offers_that_release_0_5_stored_equal_their_registrations() {
        let sent = json!({
            "Name": "web", "Port": 80, "Meta": {"A_b": "c"}, "Check": {"TTL": "9s", "Status": "passing"},
            "Connect": {"SidecarService": {"Check": {"TCP": "a:1", "Interval": "5s"}}}
        });
        let stored = json!([
            {"name": "web", "port": 80, "meta": {"A_b": "c"}, "future": 1,
             "connect": {"sidecarservice": {"check": {"tcp": "a:1", "interval": "5s"}}}},
            [{"body": {"ttl": 9_000_000_000_u64, "status": "passing", "checkid": "service:web",
                       "name": "Service 'web' check", "serviceid": "web"}}]
        ]);
        let offers = ServiceOffer::decode(sent.to_string().as_bytes()).unwrap();
        for stored in [stored.to_string(), json(&offers)] {
            assert_eq!(serde_json::from_str::<(ServiceOffer, Vec<CheckOffer>)>(&stored).unwrap(), offers);
        }
    }
}
