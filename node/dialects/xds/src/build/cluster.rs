//! Clusters with their circuit breakers, and their endpoints.
//!
//! Envoy has one limit for the share of ejected instances, whatever their failures. But failed connections should
//! open the circuit to the last instance too, and an application's errors should not. So by default these errors
//! eject nobody. The instance's sidecar counts them, and marks it as *degraded*. A caller then takes, in this order:
//!
//! ```text
//!  healthy instances ──► degraded instances ──► instances of the failover          never: ejected ones
//! ```

use std::{collections::BTreeMap, time::Duration};

use spine_registry::mesh::settings::{PassiveHealthCheck, UpstreamSettings};

use super::{
    common::{duration, is_http, same_stream},
    http, route,
};
use crate::envoy::{
    Address, Any, AssignmentPolicy, BindConfig, CircuitBreakers, Cluster, ClusterLoadAssignment,
    CommonLbConfig, DiscoveryType, EdsClusterConfig, Endpoint, HealthStatus, HttpHeadersMatch,
    HttpOutlierDetection, HttpProtocolOptions, KeepaliveSettings, LbEndpoint, LbPolicy, Locality,
    LocalityLbEndpoints, MatchPredicate, OutlierDetection, Packed, Percent, SocketOption, TcpKeepalive,
    Thresholds, UpstreamConnectionOptions,
};

/// Default number of consecutive failures after which an instance is ejected, as in Spine's clients.
const FAILURES: u32 = 3;
/// Default length of an ejection.
const EJECTION: Duration = Duration::from_secs(30);
/// Default interval in which ejections end.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Default share of a service's instances that a gateway or a gRPC client ejects at most, in percent.
const PARTIAL_EJECTION_PERCENT: u32 = 50;
/// Percent of usable instances below which Envoy ignores its ejections: the least value that doesn't turn that off.
const ALL_EJECTED_BELOW: f64 = 1.0;
/// Retries at the same time. With Envoy's default of 3, requests fail when an instance dies under load.
const CONCURRENT_RETRIES: u32 = 1_024;
/// Default limit of a gateway on its connections to a service, and on its requests.
const GATEWAY_CALLS: u32 = 1_024;
/// Silence after which another proxy is asked whether it lives.
const PROBE_AFTER_SECONDS: u32 = 10;
/// Time for its answer, and interval of TCP's three probes within that.
const PROBE_ANSWER_SECONDS: u32 = 15;
const PROBE_INTERVAL_SECONDS: u32 = 3;
/// Level and name of Linux's socket option `TCP_USER_TIMEOUT`.
const USER_TIMEOUT: (i64, i64) = (6, 18);
/// Percent of its own share of the requests that an instance takes, before degraded ones and the failover get any.
/// With Envoy's 140, one failing instance of two would keep 30 %. Without a limit, the first of a hundred degraded
/// instances that serves a request would get all of them.
const OVERPROVISIONING: u32 = 500;

/// Cluster of Envoy whose endpoints come on the stream.
pub(super) fn for_envoy(name: &str, settings: &UpstreamSettings, protocol: &str, policy: &str) -> Cluster {
    let check = &settings.passive_health_check;
    let is_default = has_default_rules(check);
    // By default Envoy ignores ejections once they concern half of the instances. With a limit on their share
    // it ignores them if all are ejected, as after the others have left.
    let panic_below =
        if check.max_ejection_percent.is_some_and(|share| share < 100) { ALL_EJECTED_BELOW } else { 0.0 };
    let gateway_failures = check.consecutive_gateway_failure;
    Cluster {
        lb_policy: LbPolicy::from_str_name(&policy.to_ascii_uppercase())
            .unwrap_or(LbPolicy::RoundRobin)
            .into(),
        common_lb_config: Some(CommonLbConfig {
            healthy_panic_threshold: Some(Percent { value: panic_below }),
        }),
        outlier_detection: Some(OutlierDetection {
            consecutive_5xx: Some(check.consecutive_5xx.or(check.max_failures).unwrap_or(FAILURES)),
            enforcing_consecutive_5xx: check.enforcing_consecutive_5xx,
            consecutive_gateway_failure: gateway_failures,
            enforcing_consecutive_gateway_failure: check
                .enforcing_consecutive_gateway_failure
                .or(gateway_failures.map(|_| 100)),
            detect_degraded_hosts: (is_default && is_http(protocol) && can_use_degraded(policy))
                .then_some(true),
            ..ejections(check)
        }),
        typed_extension_protocol_options: packed(mesh_protocol(protocol, is_default)),
        upstream_connection_options: Some(UpstreamConnectionOptions {
            tcp_keepalive: Some(TcpKeepalive {
                keepalive_time: Some(PROBE_AFTER_SECONDS),
                keepalive_interval: Some(PROBE_INTERVAL_SECONDS),
                keepalive_probes: Some(PROBE_ANSWER_SECONDS / PROBE_INTERVAL_SECONDS),
            }),
        }),
        // TCP sends no probes while data wait for their acknowledgement. This option also ends a connection whose peer
        // lives and doesn't read, so it is only for the protocol that has requests and no pings.
        upstream_bind_config: (protocol == "http").then(|| {
            let (level, name) = USER_TIMEOUT;
            let int_value = Some(i64::from(PROBE_AFTER_SECONDS + PROBE_ANSWER_SECONDS) * 1_000);
            BindConfig { socket_options: vec![SocketOption { level, name, int_value }] }
        }),
        ..discovered(name, settings, Some(u32::MAX))
    }
}

/// Lets a cluster whose requests can time out use its ejected instances once no other and no failover is left.
///
/// Envoy counts a timeout like a failed connection, so one slow URL ejects all instances. Explicit rules keep their
/// effect.
pub(super) fn never_empty(mut cluster: Cluster, settings: &UpstreamSettings) -> Cluster {
    if has_default_rules(&settings.passive_health_check) {
        let healthy_panic_threshold = Some(Percent { value: ALL_EJECTED_BELOW });
        cluster.common_lb_config = Some(CommonLbConfig { healthy_panic_threshold });
    }
    cluster
}

/// True if the settings change at most the times of ejections.
fn has_default_rules(check: &PassiveHealthCheck) -> bool {
    let PassiveHealthCheck { interval, base_ejection_time, .. } = *check;
    *check == PassiveHealthCheck { interval, base_ejection_time, ..PassiveHealthCheck::default() }
}

/// False for the policies that hash. Envoy leaves degraded instances out of their tables.
pub(super) fn can_use_degraded(policy: &str) -> bool {
    !matches!(policy, "ring_hash" | "maglev")
}

/// Protocol towards another proxy.
fn mesh_protocol(protocol: &str, counts_only_connections: bool) -> Option<HttpProtocolOptions> {
    let mut options = http::upstream(protocol)?;
    if let Some(http2) =
        options.explicit_http_config.as_mut().and_then(|it| it.http2_protocol_options.as_mut())
    {
        let seconds = |count: u32| Some(duration(Duration::from_secs(count.into())));
        let (interval, timeout) = (seconds(PROBE_AFTER_SECONDS), seconds(PROBE_ANSWER_SECONDS));
        http2.connection_keepalive = Some(KeepaliveSettings { interval, timeout });
    }
    options.outlier_detection = counts_only_connections.then(|| {
        let headers = HttpHeadersMatch { headers: vec![route::was_not_delivered()] };
        HttpOutlierDetection {
            error_matcher: Some(MatchPredicate { http_response_headers_match: Some(headers) }),
        }
    });
    Some(options)
}

/// Fills in the defaults of a gateway. Its callers are strangers, and can choose requests that a service
/// answers with 500. So only failed connections and 502 to 504 count, and some instances always stay.
pub(crate) fn with_gateway_defaults(mut settings: UpstreamSettings) -> UpstreamSettings {
    let check = &mut settings.passive_health_check;
    check.enforcing_consecutive_5xx.get_or_insert(if check.consecutive_5xx.is_some() { 100 } else { 0 });
    check.consecutive_gateway_failure.get_or_insert(check.max_failures.unwrap_or(FAILURES));
    check.max_ejection_percent.get_or_insert(PARTIAL_EJECTION_PERCENT);
    let limits = &mut settings.limits;
    for limit in
        [&mut limits.max_connections, &mut limits.max_pending_requests, &mut limits.max_concurrent_requests]
    {
        limit.get_or_insert(GATEWAY_CALLS);
    }
    settings
}

/// Cluster of a gRPC client. It can't count consecutive failures, so it ejects an instance that fails nearly
/// all calls of an interval. A missed deadline counts as a failure, so by default one instance always stays.
pub(super) fn for_grpc(name: &str, settings: &UpstreamSettings) -> Cluster {
    let check = &settings.passive_health_check;
    let mut detection = OutlierDetection {
        enforcing_failure_percentage: Some(100),
        failure_percentage_minimum_hosts: Some(1),
        failure_percentage_request_volume: Some(FAILURES),
        ..ejections(check)
    };
    if has_default_rules(check) {
        // The client compares the share before each ejection, so that alone wouldn't keep an only instance.
        detection.failure_percentage_minimum_hosts = Some(2);
        detection.max_ejection_percent = Some(PARTIAL_EJECTION_PERCENT);
    }
    Cluster { outlier_detection: Some(detection), ..discovered(name, settings, None) }
}

/// Cluster with one address. Limits are left to the callers.
pub(super) fn fixed(name: &str, address: Address, protocol: &str) -> Cluster {
    let unlimited = Thresholds {
        max_connections: Some(u32::MAX),
        max_pending_requests: Some(u32::MAX),
        max_requests: Some(u32::MAX),
        max_retries: Some(CONCURRENT_RETRIES),
    };
    Cluster {
        name: name.into(),
        r#type: Some(DiscoveryType::Static.into()),
        load_assignment: Some(endpoints(name, [vec![(address, 1)]], false)),
        circuit_breakers: Some(CircuitBreakers { thresholds: vec![unlimited] }),
        typed_extension_protocol_options: packed(http::upstream(protocol)),
        ..Default::default()
    }
}

/// Endpoints of a cluster, from groups of addresses with their weights. Those after the first are its failover.
pub(super) fn endpoints(
    name: &str,
    groups: impl IntoIterator<Item = Vec<(Address, u16)>>,
    can_use_degraded: bool,
) -> ClusterLoadAssignment {
    let localities = (0..).zip(groups).map(|(priority, addresses)| {
        // Otherwise the failover would come before degraded instances.
        let status =
            if priority > 0 && can_use_degraded { HealthStatus::Degraded } else { HealthStatus::Unknown };
        let endpoints = addresses.into_iter().map(|(address, weight)| LbEndpoint {
            endpoint: Some(Endpoint { address: Some(address) }),
            health_status: status.into(),
            load_balancing_weight: Some(weight.into()),
        });
        // A gRPC client ignores endpoints without a locality that has a weight.
        LocalityLbEndpoints {
            locality: Some(Locality::default()),
            load_balancing_weight: Some(1),
            lb_endpoints: endpoints.collect(),
            priority,
        }
    });
    let endpoints: Vec<_> = localities.collect();
    let has_choice = endpoints.iter().map(|locality| locality.lb_endpoints.len()).sum::<usize>() > 1;
    let policy = has_choice.then_some(AssignmentPolicy { overprovisioning_factor: Some(OVERPROVISIONING) });
    ClusterLoadAssignment { cluster_name: name.into(), endpoints, policy }
}

/// `unset` stands for the limits that aren't set.
fn discovered(name: &str, UpstreamSettings { limits, .. }: &UpstreamSettings, unset: Option<u32>) -> Cluster {
    let thresholds = Thresholds {
        max_connections: limits.max_connections.or(unset),
        max_pending_requests: limits.max_pending_requests.or(unset),
        max_requests: limits.max_concurrent_requests.or(unset),
        max_retries: Some(CONCURRENT_RETRIES),
    };
    Cluster {
        name: name.into(),
        r#type: Some(DiscoveryType::Eds.into()),
        eds_cluster_config: Some(EdsClusterConfig { eds_config: Some(same_stream()) }),
        circuit_breakers: Some(CircuitBreakers { thresholds: vec![thresholds] }),
        ..Default::default()
    }
}

fn ejections(check: &PassiveHealthCheck) -> OutlierDetection {
    let time = Some(duration(check.base_ejection_time.unwrap_or(EJECTION)));
    OutlierDetection {
        interval: Some(duration(check.interval.unwrap_or(SWEEP_INTERVAL))),
        base_ejection_time: time,
        max_ejection_time: time,
        // Envoy's default of 10 % ejects nobody from fewer than ten instances.
        max_ejection_percent: Some(check.max_ejection_percent.unwrap_or(100)),
        enforcing_success_rate: Some(0),
        ..Default::default()
    }
}

fn packed(options: Option<HttpProtocolOptions>) -> BTreeMap<String, Any> {
    options.map(|options| (HttpProtocolOptions::NAME.into(), options.pack())).into_iter().collect()
}
