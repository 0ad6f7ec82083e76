//! Table of the endpoints that this release doesn't support, with their errors.
//!
//! If Consul can run without a feature, the error is Consul's own, because clients know it. The other
//! endpoints return 501 with a text. They don't return 500, because client libraries would retry it forever,
//! nor 404, because that would mean that an object doesn't exist. Only features that Spine will never have
//! return 404, as those of the Enterprise edition do in Consul's free one.

use super::{call::HandlerResult, error::Failure};

/// Reason for which an endpoint is missing.
enum Absence {
    /// Like a Consul server without network coordinates.
    Coordinates,
    /// Planned for a later release. Contains the name of the feature.
    Later(&'static str),
    /// Not planned. Contains the name of the feature.
    Never(&'static str),
}

/// Unsupported paths. Each entry includes everything below it.
const TABLE: &[(&str, Absence)] = &[
    ("/debug/pprof", Absence::Never("profiles of the Go runtime")),
    ("/v1/exported-services", Absence::Never("cluster peering")),
    ("/v1/imported-services", Absence::Never("cluster peering")),
    ("/v1/internal", Absence::Never("Consul's internal endpoints")),
    ("/v1/namespace", Absence::Never("namespaces")),
    ("/v1/namespaces", Absence::Never("namespaces")),
    ("/v1/operator/area", Absence::Never("network areas")),
    ("/v1/operator/audit-hash", Absence::Never("Consul's audit log")),
    ("/v1/operator/feature", Absence::Never("feature gates")),
    ("/v1/operator/features", Absence::Never("feature gates")),
    ("/v1/operator/keyring", Absence::Never("gossip keys")),
    ("/v1/operator/license", Absence::Never("licences")),
    ("/v1/operator/segment", Absence::Never("network segments")),
    ("/v1/operator/utilization", Absence::Never("licences")),
    ("/v1/partition", Absence::Never("admin partitions")),
    ("/v1/partitions", Absence::Never("admin partitions")),
    ("/v1/peering", Absence::Never("cluster peering")),
    ("/v1/peerings", Absence::Never("cluster peering")),
    ("/v1/coordinate", Absence::Coordinates),
    ("/v1/operator/usage", Absence::Later("operator endpoints")),
    ("/v1/catalog/gateway-services", Absence::Later("lists of a gateway's services")),
    ("/v1/agent/metrics/stream", Absence::Later("metric streaming")),
];

/// Responds to a path without a route.
pub(crate) fn answer(path: &str) -> HandlerResult {
    let inside =
        |parent: &str| path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    Err(match TABLE.iter().find(|(parent, _)| inside(parent)) {
        Some((_, Absence::Coordinates)) => Failure::CoordinatesDisabled,
        Some((_, Absence::Later(what))) => error(*what),
        Some((_, Absence::Never(what))) => Failure::NoSuchFeature(what),
        None => Failure::NoSuchPath(path.to_owned()),
    })
}

/// Error for a part of a request that this release doesn't support.
pub(crate) fn error(what: impl Into<String>) -> Failure {
    Failure::Unsupported(what.into())
}
