//! Errors of the Consul API: one table of texts and status codes.
//!
//! Errors are plain text. Clients print them, and some search for a part of one, so the texts are Consul's
//! own where it has one for the case. Lock, semaphore and watch helpers only retry on status 500 and on
//! broken connections. So errors that may safely be retried, above all a missing leader, have status 500, and
//! the others have another one.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, StatusCode, header};
use spine_core::{
    Index, NameError, NodeName, Rejection,
    access::{Reason, Refusal},
    link::LinkRejection,
};
use spine_model::catalog::InvalidDefinition;
use spine_registry::{grpc_status, objects::ObjectError, registry};

use super::{
    datacenter::{NO_COPY, NO_DATACENTER},
    filter::FilterError,
    forbidden,
    host::ErrorCode,
    reply::Reply,
};

/// Reason for which a request fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The endpoint doesn't support this method.
    #[error("method {method} not allowed")]
    MethodNotAllowed {
        /// The method.
        method: http::Method,
        /// Supported methods.
        allow: String,
    },
    /// There is no such endpoint.
    #[error("Invalid URL path {0:?}: not a recognized HTTP API endpoint")]
    NoSuchPath(String),
    /// The path belongs to a feature of Consul that no release will have. consul-template looks for the first
    /// three words.
    #[error("Invalid URL path: not supported by Spine: {0}")]
    NoSuchFeature(&'static str),
    /// A name in the path is not UTF-8.
    #[error("Invalid URL path: not UTF-8 behind the percent signs")]
    PathEncoding,
    /// The body is larger than allowed.
    #[error("Request body({size} bytes) too large, max size: {limit} bytes")]
    BodyTooLarge {
        /// Size of the body, or of the part that was read.
        size: u64,
        /// Size limit.
        limit: u64,
    },
    /// The connection broke before the body was complete.
    #[error("Request body could not be read: {0}")]
    BodyBroken(String),
    /// The body doesn't have the format that the endpoint expects.
    #[error("Request decode failed: {0}")]
    Decode(String),
    /// A field or parameter is missing or invalid, as the text says.
    #[error("{0}")]
    BadRequest(String),
    /// A parameter has an invalid value.
    #[error("Invalid value for ?{name}")]
    InvalidParameter {
        /// The parameter.
        name: &'static str,
    },
    /// `?index` is not a number.
    #[error("Invalid index")]
    InvalidIndex,
    /// `?wait` is not a duration.
    #[error("Invalid wait time")]
    InvalidWait,
    /// `?max_stale` is not a duration.
    #[error("Invalid max_stale value {0:?}")]
    InvalidMaxStale(String),
    /// Both consistency modes are set.
    #[error("Cannot specify ?stale with ?consistent, conflicting semantics.")]
    ConflictingConsistency,
    /// Parameters can't be combined.
    #[error("Conflicting flags: {0}")]
    ConflictingFlags(String),
    /// The parameter belongs to the Enterprise edition of Consul.
    #[error("Invalid query parameter: {name:?} - {feature} are a Consul Enterprise feature")]
    Enterprise {
        /// The parameter.
        name: &'static str,
        /// Feature that the parameter belongs to.
        feature: &'static str,
    },
    /// `?filter` is not a valid expression for the listed elements.
    #[error("Failed to create boolean expression evaluator: {0}")]
    Filter(#[from] FilterError),
    /// The request names another datacenter.
    #[error("{NO_DATACENTER}")]
    NoDatacenter,
    /// The link to that datacenter has no copy to read.
    #[error("{NO_COPY}")]
    LinkUnavailable,
    /// The key is missing.
    #[error("Missing key name")]
    MissingKey,
    /// The name of the service is missing.
    #[error("Missing service name")]
    MissingServiceName,
    /// The ID of the service is missing.
    #[error("Missing service ID")]
    MissingServiceId,
    /// The state of the check is missing.
    #[error("Missing check state")]
    MissingCheckState,
    /// The name of the node is missing.
    #[error("Missing node name")]
    MissingNodeName,
    /// A catalog registration lacks the node or its address.
    #[error("Must provide node and address")]
    MissingNodeAndAddress,
    /// A catalog deregistration lacks the node.
    #[error("Must provide node")]
    MissingNode,
    /// A maintenance request lacks `enable`.
    #[error("Missing value for enable")]
    MissingEnable,
    /// The text is not a check status.
    #[error("Invalid check status: '{0}'")]
    InvalidStatus(String),
    /// The instance doesn't exist on this agent.
    #[error("Unknown service ID {0:?}. Ensure that the service ID is passed, not the service name.")]
    UnknownServiceId(String),
    /// The instance doesn't exist. This is the text of endpoints that read.
    #[error("unknown service ID: {0}")]
    NoService(String),
    /// A check names an instance that doesn't exist.
    #[error("ServiceID {0:?} does not exist")]
    NoServiceForCheck(String),
    /// The check doesn't exist on this agent.
    #[error("Unknown check ID {0:?}. Ensure that the check ID is passed, not the check name.")]
    UnknownCheckId(String),
    /// The check is not a TTL check, so its status can't be reported.
    #[error("CheckID {0:?} does not have associated TTL")]
    NotTtl(String),
    /// The ID exists on several nodes.
    #[error("ID {id:?} is registered under several nodes: {}", .nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", "))]
    Ambiguous {
        /// The ID.
        id: String,
        /// Nodes that have the ID.
        nodes: Vec<NodeName>,
    },
    /// A session can't be created or used as requested. The status is 500, as in Consul.
    #[error("{0}")]
    Session(String),
    /// The session doesn't exist.
    #[error("Session id '{0}' not found")]
    NoSession(String),
    /// The ID of the session is missing.
    #[error("Missing session")]
    MissingSession,
    /// The transaction has more operations than permitted.
    #[error("Transaction contains too many operations ({0} > {max})", max = spine_core::limits::TXN_OPS_MAX)]
    TooManyOps(usize),
    /// Access control is disabled.
    #[error("ACL support disabled")]
    AclDisabled,
    /// A token, a policy or a role can't be set or removed as requested. The status is 500, as in Consul.
    #[error("{0}")]
    Acl(String),
    /// There is no such policy, role, auth method or binding rule.
    #[error("Requested {0} does not exist: ACL not found")]
    NoAclRow(&'static str),
    /// There is no token with this accessor id or secret. The status is 403, as in Consul.
    #[error("token does not exist: ACL not found")]
    NoSuchToken,
    /// The token, policy or role to delete doesn't exist.
    #[error("Cannot find {0} to delete")]
    NothingToDelete(&'static str),
    /// The credential of a login isn't accepted, or gives no right.
    #[error("Permission denied: {0}")]
    LoginRefused(String),
    /// There is no such auth method or login.
    #[error("ACL not found: {0}")]
    AclNotFound(String),
    /// The first management token was created before.
    #[error("Permission denied: ACL bootstrap no longer allowed (reset index: {0})")]
    AlreadyBootstrapped(Index),
    /// Consul has removed this endpoint.
    #[error("Endpoint {0} for the legacy ACL system was removed in Consul 1.11.")]
    LegacyAcl(String),
    /// There is no such intention.
    #[error("Intention not found")]
    NoIntention,
    /// Agents have no token of this kind.
    #[error("Token {0:?} is unknown")]
    NoTokenKind(String),
    /// There is no such prepared query.
    #[error("Query not found")]
    QueryNotFound,
    /// Config entries don't fit together. The status is 500, as in Consul.
    #[error("{0}")]
    Config(String),
    /// Network coordinates are disabled.
    #[error("Coordinate support disabled")]
    CoordinatesDisabled,
    /// There is no mesh CA.
    #[error("Connect must be enabled in order to use this endpoint")]
    ConnectDisabled,
    /// This release doesn't support the request.
    #[error("not supported by this Spine release: {0}")]
    Unsupported(String),
    /// The sender may not do this.
    #[error("{}", forbidden::text(.0))]
    Forbidden(Arc<Refusal>),
    /// The same for a read of keys, in a cluster in which lookups need no right.
    #[error(
        "{}\nKeys need a right. `spine app NAME --prefix PREFIX` makes a token with it, and \
         `spine token write anonymous --policy POLICY` gives it to requests without a token.",
        forbidden::text(.0)
    )]
    KeysNotPublic(Arc<Refusal>),
    /// The token is unknown, and there was never a management token.
    #[error(
        "ACL system must be bootstrapped before making any requests that require authorization: ACL not found"
    )]
    NotBootstrapped,
    /// The request names a host, and doesn't come from its agent.
    #[error(
        "Permission denied: only the agent of {0} may send X-Spine-Host; the agent's own token needs 'node:write' on \"{0}\""
    )]
    NotAgent(NodeName),
    /// The cluster rejected the request.
    #[error("{}", capital(.0))]
    Refused(Rejection),
    /// The registry didn't complete the request.
    #[error("{}", registry_text(.0))]
    Registry(registry::Error),
}

/// Response header for a write whose outcome is unknown.
const X_SPINE_OUTCOME: HeaderName = HeaderName::from_static("x-spine-outcome");

impl Failure {
    /// Creates a failure with its own text.
    pub(crate) fn bad_request(text: impl Into<String>) -> Self {
        Self::BadRequest(text.into())
    }

    /// HTTP status code.
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::MethodNotAllowed { .. } => StatusCode::METHOD_NOT_ALLOWED,
            Self::NoSuchPath(_)
            | Self::NoSuchFeature(_)
            | Self::UnknownServiceId(_)
            | Self::NoService(_)
            | Self::NoSession(_)
            | Self::UnknownCheckId(_)
            | Self::NoServiceForCheck(_)
            | Self::Ambiguous { .. }
            | Self::NoAclRow(_)
            | Self::NothingToDelete(_)
            | Self::NoIntention
            | Self::NoTokenKind(_)
            | Self::QueryNotFound => StatusCode::NOT_FOUND,
            Self::BodyTooLarge { .. } | Self::TooManyOps(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::PathEncoding
            | Self::BodyBroken(_)
            | Self::Decode(_)
            | Self::BadRequest(_)
            | Self::InvalidParameter { .. }
            | Self::InvalidIndex
            | Self::InvalidWait
            | Self::InvalidMaxStale(_)
            | Self::ConflictingConsistency
            | Self::ConflictingFlags(_)
            | Self::Enterprise { .. }
            | Self::Filter(_)
            | Self::MissingKey
            | Self::MissingServiceName
            | Self::MissingServiceId
            | Self::MissingCheckState
            | Self::MissingNodeName
            | Self::MissingNodeAndAddress
            | Self::MissingNode
            | Self::MissingEnable
            | Self::MissingSession
            | Self::InvalidStatus(_)
            | Self::NotTtl(_) => StatusCode::BAD_REQUEST,
            Self::AclDisabled | Self::CoordinatesDisabled => StatusCode::UNAUTHORIZED,
            // Clients repeat requests with this status.
            Self::Forbidden(refusal) if refusal.reason == Reason::KeysUnavailable => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            Self::Forbidden(_)
            | Self::KeysNotPublic(_)
            | Self::NotBootstrapped
            | Self::NoSuchToken
            | Self::NotAgent(_)
            | Self::AlreadyBootstrapped(_)
            | Self::LoginRefused(_)
            | Self::AclNotFound(_) => StatusCode::FORBIDDEN,
            Self::LegacyAcl(_) => StatusCode::GONE,
            Self::NoDatacenter
            | Self::LinkUnavailable
            | Self::ConnectDisabled
            | Self::Session(_)
            | Self::Config(_)
            | Self::Acl(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
            Self::Refused(rejection) => rejection_status(rejection),
            Self::Registry(error) => registry_status(error),
        }
    }

    /// Value of the header [`ERROR_CODE`](crate::host::ERROR_CODE). `None` if only Consul's API has this failure, or its
    /// status says as much.
    pub(crate) fn error_code(&self) -> Option<HeaderValue> {
        let error = match self {
            Self::Registry(error) => error.clone(),
            Self::Refused(rejection) => rejection.clone().into(),
            Self::Forbidden(refusal) | Self::KeysNotPublic(refusal) => {
                Rejection::Forbidden(refusal.clone()).into()
            }
            _ => return None,
        };
        let (grpc_status, row) = grpc_status::describe(&error);
        let code =
            ErrorCode { code: row.code.into(), grpc_status, remedy: row.remedy.into(), retry: row.retry };
        HeaderValue::from_bytes(&serde_json::to_vec(&code).ok()?).ok()
    }

    /// Response for this failure.
    pub(crate) fn reply(&self) -> Reply {
        let reply = Reply::text(self.status(), self.to_string());
        match self {
            Self::MethodNotAllowed { allow, .. } => match HeaderValue::from_str(allow) {
                Ok(allow) => reply.with(header::ALLOW, allow),
                Err(_) => reply,
            },
            Self::Registry(registry::Error::Unknown(_)) => {
                reply.with(X_SPINE_OUTCOME, HeaderValue::from_static("unknown"))
            }
            _ => reply,
        }
    }
}

impl From<Rejection> for Failure {
    /// Uses Consul's texts for the rejections that Consul has a text for, and the core's text for the others.
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::UnknownInstance(id) => Self::UnknownServiceId(id.to_string()),
            Rejection::UnknownCheck(id) => Self::UnknownCheckId(id.to_string()),
            Rejection::NotTtl(id) => Self::NotTtl(id.to_string()),
            Rejection::Forbidden(refusal) => Self::Forbidden(refusal),
            Rejection::Ambiguous { id, nodes } => Self::Ambiguous { id: id.to_string(), nodes },
            Rejection::AlreadyBootstrapped { reset_index } => Self::AlreadyBootstrapped(reset_index),
            other => Self::Refused(other),
        }
    }
}

impl From<spine_model::Error> for Failure {
    fn from(error: spine_model::Error) -> Self {
        Self::Decode(error.to_string())
    }
}

impl From<InvalidDefinition> for Failure {
    fn from(invalid: InvalidDefinition) -> Self {
        match invalid {
            InvalidDefinition::Name(error) => error.into(),
            InvalidDefinition::Unsupported(feature) => Self::Unsupported(feature),
            InvalidDefinition::Inconsistent(_)
            | InvalidDefinition::Status(_)
            | InvalidDefinition::OtherNode { .. }
            | InvalidDefinition::UpstreamConfig { .. } => Self::BadRequest(invalid.to_string()),
        }
    }
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::Refused(error.into())
    }
}

impl From<ObjectError> for Failure {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Disabled => Self::AclDisabled,
            ObjectError::Malformed(text) => Self::BadRequest(text),
            ObjectError::Invalid(text) => Self::Acl(text),
            ObjectError::NoToken => Self::NoSuchToken,
            ObjectError::NoQueryToken => Self::AclNotFound("the Token of the prepared query".into()),
            ObjectError::NoQuery => Self::QueryNotFound,
            ObjectError::Registry(error) => error.into(),
        }
    }
}

impl From<registry::Error> for Failure {
    fn from(error: registry::Error) -> Self {
        match error {
            registry::Error::Refused(Rejection::Link(LinkRejection::Unknown(_))) => Self::NoDatacenter,
            registry::Error::Refused(Rejection::Link(LinkRejection::Unavailable(_))) => Self::LinkUnavailable,
            registry::Error::Refused(rejection) => rejection.into(),
            registry::Error::Unsupported(what) => Self::Unsupported(what.to_string()),
            error => Self::Registry(error),
        }
    }
}

/// Text of a rejection with a capital first letter, like Consul's texts. Clients search for some of them.
fn capital(rejection: &Rejection) -> String {
    let mut text = rejection.to_string();
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

fn rejection_status(rejection: &Rejection) -> StatusCode {
    match rejection {
        Rejection::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        // The cluster is full. The request is valid, and a later retry may succeed.
        Rejection::TooMany { .. }
        | Rejection::QuotaExceeded { .. }
        | Rejection::TeamQuotaExceeded { .. }
        | Rejection::MemoryFull { .. } => StatusCode::TOO_MANY_REQUESTS,
        // Some server doesn't support this request yet.
        Rejection::RulesTooLow { .. } => StatusCode::NOT_IMPLEMENTED,
        Rejection::Forbidden(_) | Rejection::AlreadyBootstrapped { .. } | Rejection::KeyMirrored(_) => {
            StatusCode::FORBIDDEN
        }
        Rejection::MirrorConflict(_) | Rejection::Etcd(_) | Rejection::Identity(_) | Rejection::Link(_) => {
            StatusCode::CONFLICT
        }
        // The leader proposes such a request again. This one was tried too often.
        Rejection::StaleAuthorization(_) => StatusCode::SERVICE_UNAVAILABLE,
        Rejection::Invalid(_)
        | Rejection::Name(_)
        | Rejection::UnknownNode(_)
        | Rejection::UnknownInstance(_)
        | Rejection::UnknownCheck(_)
        | Rejection::NotTtl(_)
        | Rejection::Ambiguous { .. }
        | Rejection::NodeIdTaken { .. }
        | Rejection::StaleAssignment(_)
        | Rejection::UnknownLease(_)
        | Rejection::LeaseExists(_)
        | Rejection::Compacted { .. }
        | Rejection::FutureRevision { .. }
        | Rejection::UnknownSession(_)
        | Rejection::AnsweredBefore { .. }
        | Rejection::RulesUnsupported { .. }
        | Rejection::UnknownMember { .. }
        | Rejection::CheckCritical(_) => StatusCode::BAD_REQUEST,
    }
}

fn registry_status(error: &registry::Error) -> StatusCode {
    match error {
        registry::Error::Overloaded { .. } => StatusCode::TOO_MANY_REQUESTS,
        registry::Error::Unsupported(_) => StatusCode::NOT_IMPLEMENTED,
        registry::Error::Refused(rejection) => rejection_status(rejection),
        registry::Error::NoMember(_) => StatusCode::NOT_FOUND,
        registry::Error::Unsafe(_) | registry::Error::NoSealKey(_) => StatusCode::BAD_REQUEST,
        registry::Error::NoLeader
        | registry::Error::Unknown(_)
        | registry::Error::Deadline(_)
        | registry::Error::ShuttingDown => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn registry_text(error: &registry::Error) -> String {
    match error {
        // Clients search for this text.
        registry::Error::NoLeader => "No cluster leader".into(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{CheckId, InstanceId};

    use super::*;

    /// Pairs of a registry error and the text that a client reads.
    #[test]
    fn registry_errors_have_consuls_texts() {
        let instance = InstanceId::parse("web").unwrap();
        let check = CheckId::parse("web").unwrap();
        let cases: Vec<(Failure, u16, &str)> = vec![
            (registry::Error::NoLeader.into(), 500, "No cluster leader"),
            (
                registry::Error::Unknown("no answer in 5s".into()).into(),
                500,
                "outcome unknown: no answer in 5s",
            ),
            (registry::Error::Deadline("reading".into()).into(), 500, "deadline exceeded while reading"),
            (registry::Error::ShuttingDown.into(), 500, "the node is shutting down"),
            (
                registry::Error::Overloaded { what: "waiting requests".into(), limit: 7 }.into(),
                429,
                "too many waiting requests: at most 7 at once",
            ),
            (registry::Error::Unsupported("x".into()).into(), 501, "not supported by this Spine release: x"),
            (
                registry::Error::Refused(Rejection::UnknownInstance(instance)).into(),
                404,
                "Unknown service ID \"web\". Ensure that the service ID is passed, not the service name.",
            ),
            (Rejection::NotTtl(check).into(), 400, "CheckID \"web\" does not have associated TTL"),
            (Rejection::Invalid("invalid service address".into()).into(), 400, "Invalid service address"),
            (
                Rejection::TooLarge { what: "key".into(), size: 9, limit: 8 }.into(),
                413,
                "Key is 9 bytes long, at most 8 are allowed",
            ),
            (
                Rejection::TooMany { what: "nodes".into(), limit: 8 }.into(),
                429,
                "Too many nodes: at most 8 are allowed",
            ),
        ];
        for (failure, status, text) in cases {
            assert_eq!((failure.status().as_u16(), &*failure.to_string()), (status, text));
        }
    }

    #[test]
    fn an_unknown_outcome_is_marked() {
        let turns = spine_registry::fair::Turns::new(1, 0);
        let answer =
            |error| Failure::from(error).reply().into_response(&turns, &spine_registry::fair::Client::Local);
        let reply = answer(registry::Error::Unknown("x".into()));
        assert_eq!(reply.headers()["x-spine-outcome"], "unknown");
        let reply = answer(registry::Error::NoLeader);
        assert!(reply.headers().get("x-spine-outcome").is_none());
    }
}
