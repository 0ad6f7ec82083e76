//! Entries `service-defaults`, `proxy-defaults` and `service-router`, and the settings for proxies that other kinds
//! share with them. The same types validate an entry when it is written, and read it for the proxies.
//!
//! Clients written in Go send 0 for most numbers that aren't set, so these count as missing.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Deserializer, de::Error};
use serde_json::{Map, Value};
use spine_core::{ConfigEntry, mesh::Upstream};

use super::{Fields, Splitter, dormant, edit};
use crate::duration::GoDuration;

/// Key of the protocol of all services in the `Config` of `proxy-defaults`.
pub(super) const PROTOCOL: &str = "protocol";
/// Key of the idle timeout, in the `Config` of `proxy-defaults` or of a sidecar.
pub const IDLE_TIMEOUT: &str = "local_idle_timeout_ms";

edit::objects! {
    /// Settings of one service.
    pub struct ServiceDefaults of ServiceDefaults {
        /// Protocol. Empty if it isn't set.
        protocol: String = "Protocol",
        [read only]
        /// Connections that each sidecar accepts at the same time.
        #[serde(deserialize_with = "unless_zero")]
        max_inbound_connections: Option<u32> = "MaxInboundConnections",
        /// Time limit for a sidecar's connections to its instance.
        #[serde(deserialize_with = "unless_zero")]
        local_connect_timeout_ms: Option<u32> = "LocalConnectTimeoutMs",
        /// Time limit for a sidecar's requests to its instance.
        #[serde(deserialize_with = "unless_zero")]
        local_request_timeout_ms: Option<u32> = "LocalRequestTimeoutMs",
        /// Settings for the calls that the service makes.
        upstream_config: UpstreamConfig = "UpstreamConfig",
    }

    /// Settings of all services.
    pub struct ProxyDefaults of ProxyDefaults {
        /// Settings of proxies.
        config: Fields = "Config",
    }

    /// Changes of headers.
    pub struct HeaderChanges {
        /// Values that are added to those of a header.
        add: BTreeMap<String, String> = "Add",
        /// Values that replace those of a header.
        set: BTreeMap<String, String> = "Set",
        /// Headers that are removed.
        remove: Vec<String> = "Remove",
    }
}

/// Settings for the calls that a service makes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpstreamConfig {
    /// Settings for all upstreams.
    pub defaults: UpstreamSettings,
    /// Settings for single upstreams.
    pub overrides: Vec<UpstreamSettings>,
}

/// Settings for the calls to an upstream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpstreamSettings {
    /// Name of the upstream, in an override.
    pub name: String,
    /// Protocol instead of that of the service. Empty if it isn't set.
    pub protocol: String,
    /// Time limit for new connections.
    #[serde(deserialize_with = "unless_zero")]
    pub connect_timeout_ms: Option<u32>,
    /// Limits beyond which calls fail at once.
    pub limits: UpstreamLimits,
    /// Circuit breaker for single instances.
    pub passive_health_check: PassiveHealthCheck,
}

/// Limits of one proxy for one upstream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpstreamLimits {
    /// Open connections.
    #[serde(deserialize_with = "unless_zero")]
    pub max_connections: Option<u32>,
    /// Requests that wait for a connection.
    #[serde(deserialize_with = "unless_zero")]
    pub max_pending_requests: Option<u32>,
    /// Requests under way.
    #[serde(deserialize_with = "unless_zero")]
    pub max_concurrent_requests: Option<u32>,
}

/// Circuit breaker: an instance that fails repeatedly is ejected for a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PassiveHealthCheck {
    /// Consecutive failures before an ejection.
    #[serde(deserialize_with = "unless_zero")]
    pub max_failures: Option<u32>,
    /// Consecutive responses with 5xx before an ejection, instead of `max_failures`.
    #[serde(deserialize_with = "unless_zero")]
    pub consecutive_5xx: Option<u32>,
    /// Probability in percent that these responses lead to an ejection.
    pub enforcing_consecutive_5xx: Option<u32>,
    /// Consecutive failed connections and responses with 502 to 504 before an ejection.
    #[serde(deserialize_with = "unless_zero")]
    pub consecutive_gateway_failure: Option<u32>,
    /// Probability in percent that these failures lead to an ejection.
    pub enforcing_consecutive_gateway_failure: Option<u32>,
    /// Share of the instances that may be ejected at the same time.
    pub max_ejection_percent: Option<u32>,
    /// Interval in which ejections end.
    #[serde(deserialize_with = "duration")]
    pub interval: Option<Duration>,
    /// Length of the first ejection.
    #[serde(deserialize_with = "duration")]
    pub base_ejection_time: Option<Duration>,
}

/// Settings in a `service-router`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Router {
    /// Routes, of which the first that matches counts.
    pub routes: Vec<Route>,
}

/// Route of a router.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Route {
    /// Requests that take the route.
    #[serde(rename = "Match")]
    pub condition: RouteMatch,
    /// Treatment of these requests.
    pub destination: Destination,
}

/// Condition of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteMatch {
    /// Condition for HTTP and gRPC.
    #[serde(rename = "HTTP")]
    pub http: HttpMatch,
}

/// Conditions for a request, all of which must hold. Empty ones are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HttpMatch {
    /// Whole path.
    pub path_exact: String,
    /// Beginning of the path.
    pub path_prefix: String,
    /// Regular expression for the whole path.
    pub path_regex: String,
    /// True if the case of the path doesn't matter.
    pub case_insensitive: bool,
    /// Conditions for headers.
    pub header: Vec<ValueMatch>,
    /// Conditions for query parameters.
    pub query_param: Vec<ValueMatch>,
    /// Methods in any case, one of which the request must have.
    pub methods: Vec<String>,
}

/// Condition for a header or a query parameter. It has exactly one test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ValueMatch {
    /// Name of the header or parameter.
    pub name: String,
    /// True if any value matches.
    pub present: bool,
    /// Whole value.
    pub exact: String,
    /// Beginning of the value.
    pub prefix: String,
    /// End of the value.
    pub suffix: String,
    /// Regular expression for the whole value.
    pub regex: String,
    /// True if the test of a header must fail.
    pub invert: bool,
}

/// Treatment of the requests of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Destination {
    /// Service that gets them. Empty for that of the router.
    pub service: String,
    /// Subset of its instances. Empty for the default one.
    pub service_subset: String,
    /// Replacement for the matched part of the path.
    pub prefix_rewrite: String,
    /// Time limit for a request with all its retries.
    #[serde(deserialize_with = "duration")]
    pub request_timeout: Option<Duration>,
    /// Time limit for silence within a request.
    #[serde(deserialize_with = "duration")]
    pub idle_timeout: Option<Duration>,
    /// Retries of a request.
    #[serde(deserialize_with = "unless_zero")]
    pub num_retries: Option<u32>,
    /// True if a request is retried when no connection could be made.
    pub retry_on_connect_failure: bool,
    /// Further reasons for a retry, by Envoy's names.
    pub retry_on: Vec<String>,
    /// Status codes after which a request is retried.
    pub retry_on_status_codes: Vec<u32>,
    /// Changes of a request's headers.
    pub request_headers: HeaderChanges,
    /// Changes of a response's headers.
    pub response_headers: HeaderChanges,
}

/// Choice among instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LoadBalancer {
    /// `round_robin`, `random`, `least_request`, `ring_hash` or `maglev`. Empty for the first.
    pub policy: String,
    /// Parts of a request from which the last two policies make their hash.
    pub hash_policies: Vec<HashPolicy>,
}

/// Part of a request that goes into its hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HashPolicy {
    /// `header`, `cookie` or `query_parameter`. Empty with `source_ip`.
    pub field: String,
    /// Name of that field.
    pub field_value: String,
    /// True for the address of the caller.
    #[serde(rename = "SourceIP")]
    pub source_ip: bool,
    /// True if later parts are left out when this one exists.
    pub terminal: bool,
    /// Cookie that a caller gets who has none.
    pub cookie_config: CookieConfig,
}

/// Cookie that a proxy sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CookieConfig {
    /// True for a cookie that ends with the browser's session.
    pub session: bool,
    /// Lifetime of another cookie.
    #[serde(rename = "TTL", deserialize_with = "duration")]
    pub ttl: Option<Duration>,
    /// Path for which it is sent.
    pub path: String,
}

impl CookieConfig {
    /// Lifetime of the cookie, which is 0 for that of a session. `None` if the proxy sets no cookie.
    pub fn lifetime(&self) -> Option<Duration> {
        self.ttl.or(self.session.then_some(Duration::ZERO))
    }
}

macro_rules! read_from_entries {
    ($($settings:ident),*) => {$(
        impl $settings {
            /// Reads the settings of an entry of this kind. They were validated when it was written.
            pub fn of(entry: &ConfigEntry) -> Self {
                dormant::read(entry).unwrap_or_default()
            }
        }
    )*};
}

read_from_entries!(ServiceDefaults, Router, Splitter);

impl ServiceDefaults {
    /// Settings for the calls of this service to an upstream.
    pub fn upstream(&self, name: &str) -> UpstreamSettings {
        let UpstreamConfig { defaults, overrides } = &self.upstream_config;
        let own = overrides.iter().find(|own| own.name.eq_ignore_ascii_case(name));
        own.cloned().unwrap_or_default().or(defaults.clone())
    }
}

impl ProxyDefaults {
    /// Protocol of the services that have none of their own. Empty if it isn't set.
    pub fn protocol(&self) -> &str {
        self.config.get(PROTOCOL).and_then(Value::as_str).unwrap_or_default()
    }
}

impl PassiveHealthCheck {
    /// Checks the ranges of the values.
    pub fn check(&self) -> Result<(), String> {
        let percents = [
            ("EnforcingConsecutive5xx", self.enforcing_consecutive_5xx),
            ("EnforcingConsecutiveGatewayFailure", self.enforcing_consecutive_gateway_failure),
            ("MaxEjectionPercent", self.max_ejection_percent),
        ];
        let wrong = percents.into_iter().find(|(_, percent)| *percent > Some(100));
        wrong.map_or(Ok(()), |(name, _)| Err(format!("{name} must be between 0 and 100")))
    }
}

impl UpstreamSettings {
    /// Reads the settings in the registration of an upstream. They were validated when it was registered.
    pub fn of(upstream: &Upstream) -> Self {
        let config = serde_json::from_str(&upstream.config);
        config.and_then(Self::parse).unwrap_or_default()
    }

    /// Parses the `Config` of an upstream, whose names are in snake case.
    pub fn parse(config: Map<String, Value>) -> serde_json::Result<Self> {
        serde_json::from_value(with_pascal_case(config.into()))
    }

    /// Fills what isn't set from other settings.
    pub fn or(self, other: Self) -> Self {
        let limits = self.limits;
        let other_limits = other.limits;
        let check = self.passive_health_check;
        let other_check = other.passive_health_check;
        Self {
            name: self.name,
            protocol: if self.protocol.is_empty() { other.protocol } else { self.protocol }
                .to_ascii_lowercase(),
            connect_timeout_ms: self.connect_timeout_ms.or(other.connect_timeout_ms),
            limits: UpstreamLimits {
                max_connections: limits.max_connections.or(other_limits.max_connections),
                max_pending_requests: limits.max_pending_requests.or(other_limits.max_pending_requests),
                max_concurrent_requests: limits
                    .max_concurrent_requests
                    .or(other_limits.max_concurrent_requests),
            },
            passive_health_check: PassiveHealthCheck {
                max_failures: check.max_failures.or(other_check.max_failures),
                enforcing_consecutive_5xx: check
                    .enforcing_consecutive_5xx
                    .or(other_check.enforcing_consecutive_5xx),
                consecutive_5xx: check.consecutive_5xx.or(other_check.consecutive_5xx),
                consecutive_gateway_failure: check
                    .consecutive_gateway_failure
                    .or(other_check.consecutive_gateway_failure),
                enforcing_consecutive_gateway_failure: check
                    .enforcing_consecutive_gateway_failure
                    .or(other_check.enforcing_consecutive_gateway_failure),
                max_ejection_percent: check.max_ejection_percent.or(other_check.max_ejection_percent),
                interval: check.interval.or(other_check.interval),
                base_ejection_time: check.base_ejection_time.or(other_check.base_ejection_time),
            },
        }
    }
}

fn with_pascal_case(value: Value) -> Value {
    let Value::Object(fields) = value else {
        return value;
    };
    let capital = |word: &str| {
        let mut letters = word.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect::<String>()
    };
    let fields = fields
        .into_iter()
        .map(|(name, value)| (name.split('_').map(capital).collect(), with_pascal_case(value)));
    Value::Object(fields.collect())
}

pub(super) fn unless_zero<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    u32::deserialize(deserializer).map(|number| (number != 0).then_some(number))
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    let duration = GoDuration::deserialize(deserializer)?;
    if duration < GoDuration(0) {
        return Err(D::Error::custom("a duration can't be negative"));
    }
    Ok(duration.ttl().map(|ttl| Duration::from_millis(ttl.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registration_comes_before_an_override_and_that_before_the_defaults() {
        let (mut entry, mut upstream) = (ConfigEntry::default(), Upstream::default());
        entry.text = r#"{"UpstreamConfig": {
            "Defaults": {"ConnectTimeoutMs": 1, "PassiveHealthCheck": {"MaxFailures": 1, "Interval": 1000000000}},
            "Overrides": [{"Name": "DB", "ConnectTimeoutMs": 0, "PassiveHealthCheck": {"MaxFailures": 2, "Interval": 2000000000}}]}}"#.into();
        upstream.config =
            r#"{"passive_health_check": {"interval": "3s", "enforcing_consecutive_5xx": 0}}"#.into();
        let settings = UpstreamSettings::of(&upstream).or(ServiceDefaults::of(&entry).upstream("db"));
        let check = settings.passive_health_check;
        assert_eq!((settings.connect_timeout_ms, check.max_failures), (Some(1), Some(2)));
        assert_eq!(
            (check.interval, check.enforcing_consecutive_5xx),
            (Some(Duration::from_secs(3)), Some(0))
        );
    }
}
