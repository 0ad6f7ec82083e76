//! Routes: their conditions, retries and changes of headers.

use std::collections::BTreeSet;

use spine_registry::mesh::settings::{self, Destination, HeaderChanges, HttpMatch, ValueMatch};

use super::common::{added_header, duration, header_matching, header_present, unless_empty};
use crate::{
    envoy::{
        ConnectionProperties, HashPolicy, HashedCookie, HashedHeader, HashedParameter, HeaderAppendAction,
        HeaderMatcher, HeaderValueOption, Packed, PreviousHostsPredicate, PreviousPrioritiesConfig,
        QueryParameterMatcher, RegexMatcher, RetryHostPredicate, RetryPolicy, RetryPriority, Route,
        RouteAction, RouteConfiguration, RouteMatch, StringMatcher, VirtualHost,
    },
    resource::Resource,
};

/// Header with which a sidecar reports that it couldn't connect to its instance. The caller's proxy then
/// tries another one. A 503 without it isn't retried: the instance may have acted on the request.
pub(super) const NOT_DELIVERED: &str = "x-spine-not-delivered";
/// Header with which a sidecar reports that its instance has failed several requests in a row.
const DEGRADED: &str = "x-envoy-degraded";
/// Default number of retries.
pub(super) const RETRIES: u32 = 2;
/// Failures after which no instance has seen the request.
const SAFE_TO_RETRY: [&str; 4] =
    ["connect-failure", "refused-stream", "reset-before-request", "retriable-headers"];

/// Resource of routes, which knows the clusters that they use.
pub(super) fn resource(routes: &RouteConfiguration) -> Resource {
    let all = routes.virtual_hosts.iter().flat_map(|host| &host.routes);
    let clusters = all.filter_map(|route| route.route.as_ref()).flat_map(clusters_of);
    Resource {
        clusters: clusters.map(|(name, _)| name.into()).collect(),
        ..Resource::new(&routes.name, routes)
    }
}

/// Clusters of a route with their weights.
pub(super) fn clusters_of(action: &RouteAction) -> impl Iterator<Item = (&str, u32)> {
    let shares = action.weighted_clusters.iter().flat_map(|all| &all.clusters);
    let shares = shares.map(|share| (share.name.as_str(), share.weight.unwrap_or_default()));
    shares.chain(action.cluster.as_deref().map(|name| (name, 1)))
}

/// Routes that lead to other proxies.
pub(super) fn outbound(name: &str, virtual_hosts: Vec<VirtualHost>) -> RouteConfiguration {
    RouteConfiguration {
        name: name.into(),
        virtual_hosts,
        response_headers_to_remove: vec![NOT_DELIVERED.into(), DEGRADED.into()],
        ..Default::default()
    }
}

pub(super) fn virtual_host(domain: &str, routes: Vec<Route>) -> VirtualHost {
    VirtualHost { name: domain.into(), domains: vec![domain.into()], routes, ..Default::default() }
}

/// Condition that all requests meet.
pub(super) fn any_request() -> RouteMatch {
    condition(&HttpMatch::default())
}

pub(super) fn condition(http: &HttpMatch) -> RouteMatch {
    let headers = http.header.iter().map(|header| HeaderMatcher {
        name: header.name.to_ascii_lowercase(),
        present_match: header.present.then_some(true),
        string_match: value_matcher(header),
        invert_match: header.invert,
        treat_missing_header_as_empty: false,
    });
    let parameters = http.query_param.iter().map(|parameter| QueryParameterMatcher {
        name: parameter.name.clone(),
        present_match: parameter.present.then_some(true),
        string_match: value_matcher(parameter),
    });
    let methods: Vec<_> =
        http.methods.iter().map(|method| regex::escape(&method.to_ascii_uppercase())).collect();
    let methods = (!methods.is_empty()).then(|| header_matching(":method", methods.join("|")));
    let has_no_path = http.path_exact.is_empty() && http.path_regex.is_empty();
    RouteMatch {
        path: unless_empty(&http.path_exact),
        prefix: unless_empty(&http.path_prefix).or_else(|| has_no_path.then(|| "/".into())),
        safe_regex: unless_empty(&http.path_regex).map(|regex| RegexMatcher { regex }),
        case_sensitive: http.case_insensitive.then_some(false),
        headers: headers.chain(methods).collect(),
        query_parameters: parameters.collect(),
    }
}

/// Condition that a response has the header [`NOT_DELIVERED`].
pub(super) fn was_not_delivered() -> HeaderMatcher {
    header_present(NOT_DELIVERED)
}

/// Retries at other instances: those that are always safe, and those that a route asks for.
pub(super) fn retries(destination: &Destination, has_failover: bool) -> RetryPolicy {
    let mut reasons = BTreeSet::from(SAFE_TO_RETRY);
    reasons.extend(destination.retry_on.iter().map(String::as_str));
    if !destination.retry_on_status_codes.is_empty() {
        reasons.insert("retriable-status-codes");
    }
    RetryPolicy {
        retry_on: Vec::from_iter(reasons).join(","),
        num_retries: Some(destination.num_retries.unwrap_or(RETRIES)),
        retriable_status_codes: destination.retry_on_status_codes.clone(),
        retriable_headers: vec![was_not_delivered()],
        // The third attempt goes to the failover, so that no request fails before the circuit is open.
        retry_priority: has_failover.then(|| RetryPriority {
            name: "previous_priorities".into(),
            typed_config: Some(PreviousPrioritiesConfig { update_frequency: 2 }.pack()),
        }),
        retry_host_predicate: vec![RetryHostPredicate {
            name: "previous_hosts".into(),
            typed_config: Some(PreviousHostsPredicate {}.pack()),
        }],
        host_selection_retry_max_attempts: 5,
        retriable_request_headers: Vec::new(),
    }
}

pub(super) fn added_headers(changes: &HeaderChanges) -> Vec<HeaderValueOption> {
    let added = changes.add.iter().map(|header| (header, HeaderAppendAction::AppendIfExistsOrAdd));
    let set = changes.set.iter().map(|header| (header, HeaderAppendAction::OverwriteIfExistsOrAdd));
    added.chain(set).map(|((name, value), action)| added_header(name, value, action)).collect()
}

pub(super) fn hash_policy(policy: &settings::HashPolicy) -> HashPolicy {
    let name_if = |field| (policy.field == field).then(|| policy.field_value.clone());
    HashPolicy {
        header: name_if("header").map(|header_name| HashedHeader { header_name }),
        cookie: name_if("cookie").map(|name| HashedCookie {
            name,
            ttl: policy.cookie_config.lifetime().map(duration),
            path: policy.cookie_config.path.clone(),
        }),
        query_parameter: name_if("query_parameter").map(|name| HashedParameter { name }),
        connection_properties: policy.source_ip.then_some(ConnectionProperties { source_ip: true }),
        terminal: policy.terminal,
    }
}

fn value_matcher(value: &ValueMatch) -> Option<StringMatcher> {
    (!value.present).then(|| StringMatcher {
        exact: unless_empty(&value.exact),
        prefix: unless_empty(&value.prefix),
        suffix: unless_empty(&value.suffix),
        safe_regex: unless_empty(&value.regex).map(|regex| RegexMatcher { regex }),
        ..Default::default()
    })
}
