//! Table of the endpoints that this release doesn't support, with their errors.
//!
//! If Consul can run without a feature, the error is Consul's own, because clients know it. The other
//! endpoints return 501 with a text. They don't return 500, because client libraries would retry it forever,
//! nor 404, because that would mean that an object doesn't exist.

use super::{call::HandlerResult, error::Failure};

/// Reason for which an endpoint is missing.
enum Absence {
    /// Like a Consul server without network coordinates.
    Coordinates,
    /// Planned for a later release. Contains the name of the feature.
    Later(&'static str),
}

/// Unsupported paths. Each entry includes everything below it.
const TABLE: &[(&str, Absence)] = &[
    ("/v1/coordinate", Absence::Coordinates),
    ("/v1/operator/usage", Absence::Later("operator endpoints")),
    (
        "/v1/connect/intentions",
        Absence::Later(super::connect::INTENTIONS_BY_ID),
    ),
    (
        "/v1/catalog/gateway-services",
        Absence::Later("lists of a gateway's services"),
    ),
    ("/v1/agent/metrics/stream", Absence::Later("metric streaming")),
    ("/v1/agent/token", Absence::Later("agent tokens")),
];

/// Responds to a path without a route.
pub(crate) fn answer(path: &str) -> HandlerResult {
    let inside = |parent: &str| {
        path.strip_prefix(parent)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    Err(match TABLE.iter().find(|(parent, _)| inside(parent)) {
        Some((_, Absence::Coordinates)) => Failure::CoordinatesDisabled,
        Some((_, Absence::Later(what))) => error(*what),
        None => Failure::NoSuchPath(path.to_owned()),
    })
}

/// Error for a part of a request that this release doesn't support.
pub(crate) fn error(what: impl Into<String>) -> Failure {
    Failure::Unsupported(what.into())
}
