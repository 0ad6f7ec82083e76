//! Content of the config entries for gateways: `ingress-gateway` and `jwt-provider`.
//!
//! The fields are Consul's. Spine adds the files of a certificate, and to each service of a listener a path,
//! a rate limit and checks of the caller. Other fields are stored too, as in every entry. A misspelt one
//! might have been a check, so what has such fields isn't served.

mod jwt;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    num::NonZeroU32,
};

use serde::{Deserialize, Deserializer, Serialize, de::IgnoredAny};
use serde_json::Value;
use spine_core::{ConfigEntry, ServiceName, mesh::ANY_SERVICE};

pub use self::jwt::{JwtKeys, JwtProvider};
use super::{
    Check, dormant,
    mesh::TlsLimits,
    settings::{HeaderChanges, PassiveHealthCheck, UpstreamLimits},
};
use crate::limits;

/// Entry `ingress-gateway`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Gateway {
    /// TLS of the listeners that have no settings of their own.
    #[serde(rename = "TLS")]
    pub tls: GatewayTls,
    /// Ports.
    pub listeners: Vec<GatewayListener>,
    /// Settings for the calls to all services.
    pub defaults: GatewayDefaults,
    #[serde(rename = "Meta")]
    _meta: IgnoredAny,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

/// Settings for the calls of a gateway.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct GatewayDefaults {
    /// Limits beyond which calls fail at once.
    #[serde(flatten)]
    pub limits: UpstreamLimits,
    /// Circuit breaker for single instances.
    #[serde(deserialize_with = "null_as_default")]
    pub passive_health_check: PassiveHealthCheck,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Port of a gateway.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct GatewayListener {
    /// Port number.
    pub port: u16,
    protocol: String,
    /// TLS instead of the gateway's.
    #[serde(rename = "TLS")]
    pub tls: Option<GatewayTls>,
    /// Number of load balancers in front of it, whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    pub trusted_hops: u32,
    /// Routes. A listener for TCP has one.
    pub services: Vec<GatewayRoute>,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

/// TLS towards the callers of a gateway.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct GatewayTls {
    /// True if TLS is required. Files imply it. Without them, the gateway has a certificate of the mesh.
    pub enabled: bool,
    /// File with the certificate chain, on the gateway's machine.
    pub cert_file: String,
    /// File with the private key.
    pub key_file: String,
    /// Versions and cipher suites.
    #[serde(flatten)]
    pub limits: TlsLimits,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

/// Route of a gateway to a service.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct GatewayRoute {
    /// Name of the service.
    pub name: String,
    /// Named port of the service. Empty for the default one.
    pub port_name: String,
    hosts: Vec<String>,
    path_prefix: String,
    prefix_rewrite: Option<String>,
    /// Limit for the route's requests, in each gateway process.
    pub rate_limit: Option<RateLimit>,
    /// Requirement of a JWT.
    #[serde(rename = "JWT")]
    pub jwt: Option<JwtRequirement>,
    /// Service that decides about each request.
    pub ext_authz: Option<ExternalAuthorization>,
    /// True if the preflight requests of browsers reach the service without these two checks.
    pub pass_preflights: bool,
    /// Changes of a request's headers.
    #[serde(deserialize_with = "null_as_default")]
    pub request_headers: HeaderChanges,
    /// Changes of a response's headers.
    #[serde(deserialize_with = "null_as_default")]
    pub response_headers: HeaderChanges,
    /// Limits for the calls to the service, on all its routes.
    #[serde(flatten)]
    pub limits: UpstreamLimits,
    /// Circuit breaker for the service's instances, on all its routes.
    #[serde(deserialize_with = "null_as_default")]
    pub passive_health_check: PassiveHealthCheck,
    /// Fields that aren't supported.
    #[serde(flatten)]
    pub other: OtherFields,
}

/// Token bucket.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct RateLimit {
    /// Rate at which the bucket fills.
    pub requests_per_second: NonZeroU32,
    /// Size of the bucket. Default: the requests of one second.
    pub requests_max_burst: Option<NonZeroU32>,
}

/// Requirement of a valid JWT from one of several providers.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct JwtRequirement {
    /// Providers.
    pub providers: Vec<ProviderName>,
}

/// Reference to a `jwt-provider`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct ProviderName {
    /// Name of the entry.
    pub name: String,
}

/// Service that is asked before a request goes on.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct ExternalAuthorization {
    /// Name of the service.
    pub service: String,
    /// Text that is put before the path of the request.
    #[serde(default)]
    pub path_prefix: String,
}

/// Fields of an object that Spine doesn't know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherFields(BTreeMap<String, Value>);

impl OtherFields {
    /// Fails if one of the fields is set.
    pub fn check_unset(&self) -> Result<(), String> {
        self.set_names().next().map_or(Ok(()), |name| Err(format!("the field {name:.64} is not supported")))
    }

    /// Names of the fields that are set. Consul's clients also send fields without content.
    pub(super) fn set_names(&self) -> impl Iterator<Item = &str> {
        fn is_set(value: &Value) -> bool {
            match value {
                Value::Null => false,
                Value::Bool(is_true) => *is_true,
                Value::Number(number) => number.as_u64() != Some(0),
                Value::String(text) => !text.is_empty(),
                Value::Array(elements) => !elements.is_empty(),
                Value::Object(fields) => fields.values().any(is_set),
            }
        }
        self.0.iter().filter(|(_, value)| is_set(value)).map(|(name, _)| name.as_str())
    }
}

/// Port of a gateway, or one of its routes by host and path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GatewayPart {
    port: u16,
    route: Option<String>,
}

impl fmt::Display for GatewayPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.route.iter().try_for_each(|route| write!(f, "the route {route} of "))?;
        write!(f, "port {}", self.port)
    }
}

impl Gateway {
    /// Reads a stored entry. `None` if it is one that an old release has stored unchecked.
    pub fn of(entry: &ConfigEntry) -> Option<Self> {
        dormant::read(entry).ok()
    }

    /// TLS of one of the listeners. One that only has limits keeps the gateway's certificate.
    pub fn tls_of(&self, listener: &GatewayListener) -> GatewayTls {
        let own = listener.tls.as_ref().unwrap_or(&self.tls);
        let source = if !own.is_on() && own.has_limits() { &self.tls } else { own };
        GatewayTls { limits: own.limits.or(&self.tls.limits), ..source.clone() }
    }

    /// Fails if one of the listeners has fields that aren't supported. It stays closed then.
    pub fn check_served(&self, listener: &GatewayListener) -> Result<(), String> {
        let (tls, own) = (self.tls_of(listener), listener.tls.as_ref().map(|tls| &tls.other));
        let others = [&self.other, &self.defaults.other, &listener.other, &tls.other];
        others.into_iter().chain(own).try_for_each(OtherFields::check_unset)
    }

    /// Ports and routes that can't be served, with the reasons.
    pub fn problems(&self) -> BTreeMap<GatewayPart, String> {
        self.parts().into_iter().filter_map(|(part, served)| Some((part, served.err()?))).collect()
    }

    /// Fails if this entry can't serve a port or a route that `before` serves. One that it doesn't have any more is
    /// closed on purpose.
    pub fn check_replaces(&self, before: &Self) -> Result<(), String> {
        let served = before.parts();
        let is_served = |part: &GatewayPart| served.get(part).is_some_and(Result::is_ok);
        self.problems().into_iter().find(|(part, _)| is_served(part)).map_or(Ok(()), |(part, problem)| {
            Err(format!("this entry would close {part} of the gateway, because {problem}; remove that"))
        })
    }

    fn parts(&self) -> BTreeMap<GatewayPart, Result<(), String>> {
        let mut parts = BTreeMap::new();
        for listener in &self.listeners {
            let (port, served) = (listener.port, self.check_served(listener));
            for route in &listener.services {
                for host in route.hosts() {
                    let name = if listener.is_tcp() {
                        "for TCP".to_owned()
                    } else {
                        format!("{host}{}/", route.path())
                    };
                    let served = served.clone().and_then(|()| route.check_served());
                    parts.insert(GatewayPart { port, route: Some(name) }, served);
                }
            }
            let is_useless = listener.services.iter().all(|route| route.name == ANY_SERVICE);
            let of_routes =
                listener.services.first().filter(|_| is_useless).map_or(Ok(()), GatewayRoute::check_served);
            parts.insert(GatewayPart { port, route: None }, served.and(of_routes));
        }
        parts
    }

    /// Checks the entry before it is stored.
    pub fn check(&self) -> Result<(), String> {
        self.tls.check()?;
        self.defaults.passive_health_check.check()?;
        let routes = self.listeners.iter().flat_map(|listener| &listener.services);
        let routes: usize = routes.map(|route| route.hosts.len().max(1)).sum();
        if routes.max(self.listeners.len()) > limits::GATEWAY_ROUTES_MAX {
            let limit = limits::GATEWAY_ROUTES_MAX;
            return Err(format!(
                "a gateway may have {limit} listeners, and {limit} pairs of host and path; use several gateways"
            ));
        }
        let mut ports = BTreeSet::new();
        for listener in &self.listeners {
            let port = listener.port;
            if port == 0 || !ports.insert(port) {
                return Err(format!("each listener needs a Port of its own, which {port} is not"));
            }
            let checked = listener.check().and_then(|()| self.check_tls_of(listener));
            checked.map_err(|problem| format!("listener on port {port}: {problem}"))?;
        }
        Ok(())
    }

    fn check_tls_of(&self, listener: &GatewayListener) -> Result<(), String> {
        let tls = self.tls_of(listener);
        let is_meant = listener.tls.as_ref().map_or_else(
            || self.tls.has_limits() && !self.listeners.iter().any(|any| self.tls_of(any).is_on()),
            GatewayTls::has_limits,
        );
        if is_meant && !tls.is_on() && self.check_served(listener).is_ok() {
            return Err(
                "it would serve plain text despite its limits for TLS; set Enabled, or CertFile and KeyFile"
                    .into(),
            );
        }
        tls.limits.check()
    }
}

impl GatewayListener {
    /// True if the listener passes connections on, and not requests. That is the default.
    pub fn is_tcp(&self) -> bool {
        self.protocol.is_empty() || self.protocol.eq_ignore_ascii_case("tcp")
    }

    fn check(&self) -> Result<(), String> {
        self.tls.iter().try_for_each(GatewayTls::check)?;
        if self.is_tcp() {
            if self.trusted_hops > 0 || !matches!(&self.services[..], [route] if !route.needs_http()) {
                return Err(
                    "Protocol tcp takes one service, without hosts, paths, limits or checks; use http".into(),
                );
            }
        } else if !matches!(&*self.protocol.to_ascii_lowercase(), "http" | "http2" | "grpc") {
            return Err("Protocol must be tcp, http, http2 or grpc".into());
        }
        let mut taken = BTreeSet::new();
        for route in &self.services {
            route.check()?;
            for host in route.hosts() {
                if let Some((host, path)) = taken.replace((host, route.path())) {
                    return Err(format!("{host}{path}/ has two routes; remove one"));
                }
            }
        }
        Ok(())
    }
}

impl GatewayTls {
    /// True if the certificate comes from the CA of the mesh.
    pub fn has_mesh_certificate(&self) -> bool {
        self.enabled && self.cert_file.is_empty()
    }

    /// True if callers must use TLS.
    pub fn is_on(&self) -> bool {
        self.enabled || !self.cert_file.is_empty()
    }

    fn has_limits(&self) -> bool {
        self.limits != TlsLimits::default()
    }

    fn check(&self) -> Result<(), String> {
        if self.cert_file.is_empty() == self.key_file.is_empty() {
            return self.limits.check();
        }
        Err("TLS needs both CertFile and KeyFile".into())
    }
}

impl GatewayRoute {
    /// Hosts in lower case and without ports. `*` stands for any. The default is Consul's:
    /// `SERVICE.ingress.*`.
    pub fn hosts(&self) -> BTreeSet<String> {
        if self.hosts.is_empty() {
            return [format!("{}.ingress.*", self.name.to_ascii_lowercase())].into();
        }
        let hosts = self.hosts.iter().map(|host| without_port(host));
        hosts.map(str::to_ascii_lowercase).collect()
    }

    /// Path at and below which the route applies, without a slash at its end.
    pub fn path(&self) -> &str {
        self.path_prefix.trim_end_matches('/')
    }

    /// Text that replaces [`path`](Self::path) in the requests to the service, in the same form.
    pub fn rewritten_path(&self) -> &str {
        self.prefix_rewrite.as_ref().map_or(self.path(), |path| path.trim_end_matches('/'))
    }

    /// Fails if the route has something that isn't supported. It answers 503 then.
    pub fn check_served(&self) -> Result<(), String> {
        if self.name == ANY_SERVICE {
            return Err("the service * is not supported".into());
        }
        self.other.check_unset()
    }

    fn needs_http(&self) -> bool {
        let changes_headers =
            [&self.request_headers, &self.response_headers] != [&HeaderChanges::default(); 2];
        let has_guard = self.rate_limit.is_some() || self.jwt.is_some() || self.ext_authz.is_some();
        has_guard
            || changes_headers
            || !self.hosts.is_empty()
            || !self.path().is_empty()
            || self.prefix_rewrite.is_some()
    }

    fn check(&self) -> Result<(), String> {
        self.passive_health_check.check()?;
        self.request_headers.check().and_then(|()| self.response_headers.check())?;
        let authorizer = self.ext_authz.as_ref();
        for service in authorizer.map(|it| &it.service).into_iter().chain([&self.name]) {
            ServiceName::parse(service).map_err(|error| error.to_string())?;
        }
        if let Some(host) = self.hosts.iter().find(|host| !is_host(without_port(host))) {
            return Err(format!("host {host:?} must be a DNS name, *.NAME or *"));
        }
        let paths =
            [Some(&self.path_prefix), self.prefix_rewrite.as_ref(), authorizer.map(|it| &it.path_prefix)];
        if let Some(path) = paths.into_iter().flatten().find(|path| !is_path(path)) {
            return Err(format!("path {path:?} must begin with /, and have no space, ?, #, *, // or /../"));
        }
        if self.jwt.as_ref().is_some_and(|jwt| jwt.providers.is_empty()) {
            return Err("JWT needs at least one of Providers".into());
        }
        Ok(())
    }
}

fn without_port(host: &str) -> &str {
    host.split_once(':').map_or(host, |(name, _port)| name)
}

fn is_host(host: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
    };
    host == "*" || host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label)
}

/// True for a path that a normalized request can have. A route for another one would protect nothing.
fn is_path(path: &str) -> bool {
    let is_plain = path.bytes().all(|c| c.is_ascii_graphic() && !b"?#*\\".contains(&c));
    let is_normal = !path.contains("//") && !path.split('/').any(|segment| matches!(segment, "." | ".."));
    path.is_empty() || path.starts_with('/') && is_plain && is_normal
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limits_of_a_listener_never_turn_its_tls_off() {
        let with = |all: Value, own: Value| {
            let listener = json!({"Port": 1, "TLS": own, "Services": [{"Name": "a"}]});
            let gateway = Gateway::deserialize(json!({"TLS": all, "Listeners": [listener]})).unwrap();
            let tls = gateway.tls_of(&gateway.listeners[0]);
            gateway.check().map(|()| format!("{} from {:?}", tls.cert_file, tls.limits.oldest()))
        };
        let (files, limit) = (json!({"CertFile": "a", "KeyFile": "b"}), json!({"TLSMinVersion": "TLSv1_3"}));
        assert_eq!(with(files.clone(), limit.clone()).unwrap(), "a from V1_3");
        assert_eq!(with(limit.clone(), files).unwrap(), "a from V1_3");
        for refused in [with(json!({}), limit.clone()), with(limit, Value::Null)] {
            assert!(refused.unwrap_err().contains("plain text"));
        }
    }

    #[test]
    fn an_entry_may_remove_what_is_served_but_not_break_it() {
        let with = |mut listeners: Value, pointer: &str, field: &str| {
            if let Some(object) = listeners.pointer_mut(pointer).filter(|_| !field.is_empty()) {
                object[field] = true.into();
            }
            Gateway::deserialize(json!({"Listeners": listeners})).unwrap()
        };
        let listener =
            |port| json!({"Port": port, "Protocol": "http", "Services": [{"Name": "a", "Hosts": ["*"]}]});
        let running = with(json!([listener(1)]), "", "");
        let error = with(json!([listener(1)]), "/0", "Typo").check_replaces(&running).unwrap_err();
        assert!(error.contains("close port 1 of the gateway, because the field Typo"), "{error}");
        let broken = with(json!([listener(1)]), "/0/Services/0", "Typo");
        assert!(broken.check_replaces(&running).unwrap_err().contains("close the route */ of port 1"));
        assert_eq!(broken.check_replaces(&broken), Ok(()));
        assert_eq!(with(json!([listener(2)]), "/0", "Typo").check_replaces(&running), Ok(()));
    }

    #[test]
    fn a_gateway_has_a_limited_number_of_routes() {
        let check = |count| {
            let hosts: Vec<_> = (0..count).map(|number| format!("h{number}")).collect();
            let entry = json!({"Listeners": [{"Port": 1, "Protocol": "http", "Services": [{"Name": "a", "Hosts": hosts}]}]});
            Gateway::deserialize(entry).unwrap().check()
        };
        assert_eq!(check(limits::GATEWAY_ROUTES_MAX), Ok(()));
        assert!(check(limits::GATEWAY_ROUTES_MAX + 1).unwrap_err().contains("use several gateways"));
    }
}
