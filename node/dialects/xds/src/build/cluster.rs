//! Clusters with their circuit breakers, and their endpoints.

use std::{collections::BTreeMap, time::Duration};

use spine_registry::mesh::settings::{PassiveHealthCheck, UpstreamSettings};

use super::common::{duration, is_http2, same_stream};
use crate::envoy::{
    Address, Any, CircuitBreakers, Cluster, ClusterLoadAssignment, CommonLbConfig, DiscoveryType,
    EdsClusterConfig, Endpoint, ExplicitHttpConfig, Http2ProtocolOptions, HttpProtocolOptions, LbEndpoint,
    LbPolicy, Locality, LocalityLbEndpoints, OutlierDetection, Packed, Percent, Thresholds,
};

/// Default number of consecutive failures after which an instance is ejected, as in Spine's clients.
const FAILURES: u32 = 3;
/// Default length of an ejection.
const EJECTION: Duration = Duration::from_secs(30);
/// Default interval in which ejections end.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Default share of a service's instances that a gateway ejects at most, in percent.
const GATEWAY_EJECTION_PERCENT: u32 = 50;
/// Retries at the same time. With Envoy's default of 3, requests fail when an instance dies under load.
const CONCURRENT_RETRIES: u32 = 1_024;

/// Cluster of Envoy whose endpoints come on the stream.
pub(super) fn for_envoy(name: &str, settings: &UpstreamSettings, protocol: &str, policy: &str) -> Cluster {
    let check = &settings.passive_health_check;
    let policy = LbPolicy::from_str_name(&policy.to_ascii_uppercase());
    // By default Envoy ignores ejections once they concern half of the instances. With a limit on their share
    // it ignores them if all are ejected, as after the others have left.
    let panic_below = if check.max_ejection_percent.is_some_and(|share| share < 100) { 1.0 } else { 0.0 };
    let gateway_failures = check.consecutive_gateway_failure;
    Cluster {
        lb_policy: policy.unwrap_or(LbPolicy::RoundRobin).into(),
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
            ..ejections(check)
        }),
        typed_extension_protocol_options: protocol_options(protocol),
        ..discovered(name, settings)
    }
}

/// Fills in the defaults of a gateway. Its callers are strangers, and can choose requests that a service
/// answers with 500. So only failed connections and 502 to 504 count, and some instances always stay.
pub(crate) fn with_gateway_defaults(mut settings: UpstreamSettings) -> UpstreamSettings {
    let check = &mut settings.passive_health_check;
    check.enforcing_consecutive_5xx.get_or_insert(if check.consecutive_5xx.is_some() { 100 } else { 0 });
    check.consecutive_gateway_failure.get_or_insert(check.max_failures.unwrap_or(FAILURES));
    check.max_ejection_percent.get_or_insert(GATEWAY_EJECTION_PERCENT);
    settings
}

/// Cluster of a gRPC client. It can't count consecutive failures, so it ejects an instance that fails nearly
/// all calls of an interval.
pub(super) fn for_grpc(name: &str, settings: &UpstreamSettings) -> Cluster {
    Cluster {
        outlier_detection: Some(OutlierDetection {
            enforcing_failure_percentage: Some(100),
            failure_percentage_minimum_hosts: Some(1),
            failure_percentage_request_volume: Some(FAILURES),
            ..ejections(&settings.passive_health_check)
        }),
        ..discovered(name, settings)
    }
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
        load_assignment: Some(endpoints(name, [(address, 1)])),
        circuit_breakers: Some(CircuitBreakers { thresholds: vec![unlimited] }),
        typed_extension_protocol_options: protocol_options(protocol),
        ..Default::default()
    }
}

/// Endpoints of a cluster, from addresses with their weights.
pub(super) fn endpoints(
    name: &str,
    addresses: impl IntoIterator<Item = (Address, u16)>,
) -> ClusterLoadAssignment {
    let endpoints = addresses.into_iter().map(|(address, weight)| LbEndpoint {
        endpoint: Some(Endpoint { address: Some(address) }),
        load_balancing_weight: Some(weight.into()),
    });
    // A gRPC client ignores endpoints without a locality that has a weight.
    let locality = LocalityLbEndpoints {
        locality: Some(Locality::default()),
        load_balancing_weight: Some(1),
        lb_endpoints: endpoints.collect(),
    };
    ClusterLoadAssignment { cluster_name: name.into(), endpoints: vec![locality] }
}

fn discovered(name: &str, UpstreamSettings { limits, .. }: &UpstreamSettings) -> Cluster {
    let thresholds = Thresholds {
        max_connections: limits.max_connections,
        max_pending_requests: limits.max_pending_requests,
        max_requests: limits.max_concurrent_requests,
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

fn protocol_options(protocol: &str) -> BTreeMap<String, Any> {
    if !is_http2(protocol) {
        return BTreeMap::new();
    }
    let http2 = ExplicitHttpConfig { http2_protocol_options: Some(Http2ProtocolOptions {}) };
    let options = HttpProtocolOptions { explicit_http_config: Some(http2) };
    [(HttpProtocolOptions::NAME.into(), options.pack())].into()
}
