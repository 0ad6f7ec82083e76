//! Guards of a gateway's routes: rate limits, JWTs and external authorization.
//!
//! Each guard is a filter of the listener that is disabled, and the routes that need it enable it. So a rate
//! limit has one bucket, however many routes its service has, and a change of the routes doesn't refill it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use spine_registry::gateway::{self, ExternalAuthorization, GatewayRoute, JwtKeys, RateLimit};
use url::Url;

use super::{GATEWAY, GatewayConfig};
use crate::{
    bootstrap::SYSTEM_CA_FILE,
    build::{
        cluster,
        common::{address, duration, escaped, exact, file, header_matching, header_present, inline},
        listener, route, tls,
        upstream::Upstream,
    },
    envoy::{
        Any, ApiVersion, AuthorizationResponse, Cluster, DiscoveryType, DnsLookupFamily, EnvoyGrpc, ExtAuthz,
        FilterConfig, FractionalPercent, GrpcService, HeaderMatcher, HttpFilter, HttpService, HttpStatus,
        HttpUri, JwtAuthentication, JwtProvider, JwtRequirement, JwtRequirementOrList, ListStringMatcher,
        LocalRateLimit, Packed, RemoteJwks, RequirementRule, Route, RuntimeFractionalPercent, StatusCode,
        TokenBucket,
    },
    resource::{Name, Resource, Snapshot, Version},
};

/// Header with the claims of a verified JWT.
const JWT_PAYLOAD: &str = "x-jwt-payload";
/// Header in which the authorizing service may name the caller.
const AUTH_USER: &str = "x-auth-user";
/// Headers that only guards may set. They are removed from each request of a caller.
pub(super) const IDENTITY_HEADERS: [&str; 2] = [AUTH_USER, JWT_PAYLOAD];
/// Beginning of the name of a filter that limits the rate.
const RATE: &str = "1 rate";
/// Headers by which some servers would take a preflight request for another one.
const METHOD_HEADERS: [&str; 3] = ["x-http-method-override", "x-http-method", "x-method-override"];
/// Time limit for the authorizing service, and for fetching keys.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Guards of one listener.
#[derive(Default)]
pub(super) struct Guards {
    /// Filters by name. The names begin with numbers, so that cheap checks come first.
    filters: BTreeMap<String, HttpFilter>,
    clusters: BTreeSet<Name>,
}

impl Guards {
    /// Adds the guards of a route. Returns the route's configuration that enables them.
    pub(super) fn add(
        &mut self,
        route: &GatewayRoute,
        gateway: &GatewayConfig<'_>,
        snapshot: &mut Snapshot,
    ) -> Result<BTreeMap<String, Any>, String> {
        let mut filters = Vec::new();
        if let Some(limit) = route.rate_limit {
            let name = format!("{RATE} {}{}/", route.hosts().pop_first().unwrap_or_default(), route.path());
            filters.push(listener::http_filter(&name, &rate_limit(limit)));
        }
        if let Some(jwt) = &route.jwt {
            let mut providers = BTreeMap::new();
            for gateway::ProviderName { name } in &jwt.providers {
                let entry = gateway
                    .providers
                    .get(name.as_str())
                    .ok_or_else(|| format!("there is no jwt-provider {name}"))?;
                providers.insert(escaped(name), self.provider(name, entry, snapshot)?);
            }
            let name = format!("2 jwt {}", providers.keys().cloned().collect::<Vec<_>>().join(" "));
            filters.push(listener::http_filter(&name, &authentication(providers)));
        }
        if let Some(authorizer) = &route.ext_authz {
            let upstream = gateway.upstream(&authorizer.service, "")?;
            self.clusters.insert(upstream.main_cluster().into());
            let name = format!("3 authz {}{}", escaped(&authorizer.service), authorizer.path_prefix);
            filters.push(listener::http_filter(&name, &authorization(authorizer, upstream)));
        }
        let mut enabled = BTreeMap::new();
        for filter in filters {
            enabled.insert(filter.name.clone(), FilterConfig { config: Some(Any::default()) }.pack());
            self.filters.insert(filter.name.clone(), HttpFilter { disabled: true, ..filter });
        }
        Ok(enabled)
    }

    /// Version of the names of the filters, by which routes refer to them.
    pub(super) fn version(&self) -> Version {
        Version::of_set(self.filters.keys().map(|name| Version::of(name.as_bytes())))
    }

    /// Returns the filters in their order, and the clusters that they call.
    pub(super) fn finish(self) -> (Vec<HttpFilter>, BTreeSet<Name>) {
        (self.filters.into_values().collect(), self.clusters)
    }

    fn provider(
        &mut self,
        name: &str,
        entry: &gateway::JwtProvider,
        snapshot: &mut Snapshot,
    ) -> Result<JwtProvider, String> {
        entry.other.check_unset()?;
        let mut provider = JwtProvider {
            issuer: entry.issuer.clone(),
            audiences: entry.audiences.clone(),
            clock_skew_seconds: entry.clock_skew_seconds,
            forward: true,
            forward_payload_header: JWT_PAYLOAD.into(),
            ..Default::default()
        };
        match entry.keys()? {
            JwtKeys::Inline(document) => provider.local_jwks = Some(inline(&document)),
            JwtKeys::File(path) => provider.local_jwks = Some(file(&path)),
            JwtKeys::Remote { url, ca_file } => {
                let cluster = format!("@jwks-{}", escaped(name));
                snapshot.add(key_server(&cluster, &url, ca_file.as_deref().unwrap_or(SYSTEM_CA_FILE)));
                provider.remote_jwks = Some(RemoteJwks { http_uri: Some(http_uri(url.into(), &cluster)) });
                self.clusters.insert(cluster.into());
            }
        }
        Ok(provider)
    }
}

/// Copy of a route for the preflight requests of browsers, which carry no credential. It keeps the rate limit.
/// `None` if the route has no other guard.
pub(super) fn for_preflights(route: &Route) -> Option<Route> {
    let mut copy = route.clone();
    copy.typed_per_filter_config.retain(|name, _| name.starts_with(RATE));
    let without = |matcher| HeaderMatcher { invert_match: true, ..matcher };
    copy.r#match.as_mut()?.headers.extend([
        header_matching(":method", "OPTIONS".into()),
        header_present("origin"),
        header_present("access-control-request-method"),
        without(header_present("transfer-encoding")),
        without(header_present("content-type")),
        without(header_present("upgrade")),
        HeaderMatcher {
            treat_missing_header_as_empty: true,
            ..header_matching("content-length", "0?".into())
        },
    ]);
    copy.request_headers_to_remove.extend(METHOD_HEADERS.map(String::from));
    (copy.typed_per_filter_config != route.typed_per_filter_config).then_some(copy)
}

fn rate_limit(limit: RateLimit) -> LocalRateLimit {
    let always = Some(RuntimeFractionalPercent { default_value: Some(FractionalPercent { numerator: 100 }) });
    LocalRateLimit {
        stat_prefix: GATEWAY.into(),
        token_bucket: Some(TokenBucket {
            max_tokens: limit.requests_max_burst.unwrap_or(limit.requests_per_second).get(),
            tokens_per_fill: Some(limit.requests_per_second.get()),
            fill_interval: Some(duration(Duration::from_secs(1))),
        }),
        filter_enabled: always,
        filter_enforced: always,
    }
}

/// Requirement of a JWT of any of these providers.
fn authentication(providers: BTreeMap<String, JwtProvider>) -> JwtAuthentication {
    let of_one = |name: &String| JwtRequirement { provider_name: Some(name.clone()), requires_any: None };
    // Envoy rejects a list of one.
    let requirement = match <[_; 1]>::try_from(providers.keys().map(of_one).collect::<Vec<_>>()) {
        Ok([only]) => only,
        Err(requirements) => {
            JwtRequirement { provider_name: None, requires_any: Some(JwtRequirementOrList { requirements }) }
        }
    };
    JwtAuthentication {
        providers,
        rules: vec![RequirementRule { r#match: Some(route::any_request()), requires: Some(requirement) }],
    }
}

fn key_server(name: &str, url: &Url, ca_file: &str) -> Resource {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let cluster = Cluster {
        r#type: Some(DiscoveryType::LogicalDns.into()),
        dns_lookup_family: DnsLookupFamily::V4Preferred.into(),
        transport_socket: (url.scheme() == "https").then(|| tls::to_outside(host, ca_file)),
        ..cluster::fixed(name, address(&host, url.port_or_known_default().unwrap_or_default()), "http")
    };
    Resource::new(name, &cluster)
}

fn authorization(authorizer: &ExternalAuthorization, upstream: &Upstream) -> ExtAuthz {
    let cluster = upstream.main_cluster();
    let host = escaped(&authorizer.service);
    let headers =
        |names: &[&str]| Some(ListStringMatcher { patterns: names.iter().copied().map(exact).collect() });
    let mut filter = ExtAuthz {
        transport_api_version: ApiVersion::V3.into(),
        status_on_error: Some(HttpStatus { code: StatusCode::ServiceUnavailable.into() }),
        ..Default::default()
    };
    if &*upstream.protocol == "grpc" {
        let target = EnvoyGrpc { cluster_name: cluster.into(), authority: host };
        filter.grpc_service =
            Some(GrpcService { envoy_grpc: Some(target), timeout: Some(duration(TIMEOUT)) });
    } else {
        filter.allowed_headers =
            headers(&["authorization", "cookie", "x-api-key", "x-forwarded-for", JWT_PAYLOAD]);
        filter.http_service = Some(HttpService {
            server_uri: Some(http_uri(format!("http://{host}"), cluster)),
            path_prefix: authorizer.path_prefix.trim_end_matches('/').into(),
            authorization_response: Some(AuthorizationResponse {
                allowed_upstream_headers: headers(&[AUTH_USER]),
            }),
        });
    }
    filter
}

fn http_uri(uri: String, cluster: &str) -> HttpUri {
    HttpUri { uri, cluster: Some(cluster.into()), timeout: Some(duration(TIMEOUT)) }
}
