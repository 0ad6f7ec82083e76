//! Conversion of registered nodes, services and checks from the core's types to messages.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Map, Value};
use spine_core::{
    CheckDefinition, CheckDetails, CheckKind, Locality, NodeDefinition, NodeDetails, Pace, Service,
    ServiceDetails, ServicePort,
    mesh::{Proxy, Upstream},
};
use spine_proto::v1::{self, check_definition::Kind};

use crate::encode::status;

/// Encodes the definition of a node.
pub fn node_definition(definition: &NodeDefinition, details: &NodeDetails) -> v1::NodeDefinition {
    let NodeDefinition { id, address, tagged_addresses, meta } = definition;
    let (locality,) = details.fields();
    v1::NodeDefinition {
        id: id.to_string(),
        address: address.to_string(),
        tagged_addresses: pairs(tagged_addresses),
        meta: pairs(meta),
        locality: self::locality(locality),
    }
}

/// Encodes a service.
pub fn service(service: &Service, details: &ServiceDetails) -> v1::Service {
    let Service {
        id,
        name,
        kind,
        tags,
        address,
        tagged_addresses,
        port,
        socket_path,
        meta,
        weights,
        enable_tag_override,
    } = service;
    let (ports, locality, proxy, is_mesh_native) = details.fields();
    let tagged = tagged_addresses.iter().map(|(tag, at)| {
        let address = v1::ServiceAddress { address: at.address.to_string(), port: at.port.into() };
        (tag.to_string(), address)
    });
    v1::Service {
        id: id.to_string(),
        name: name.to_string(),
        tags: tags.iter().map(ToString::to_string).collect(),
        address: address.to_string(),
        port: (*port).into(),
        tagged_addresses: tagged.collect(),
        meta: pairs(meta),
        weights: Some(v1::Weights { passing: weights.passing.into(), warning: weights.warning.into() }),
        socket_path: socket_path.to_string(),
        kind: kind.to_string(),
        ports: ports.iter().map(service_port).collect(),
        locality: self::locality(locality),
        proxy: proxy.map(self::proxy),
        is_mesh_native: Some(is_mesh_native),
        enable_tag_override: Some(*enable_tag_override),
    }
}

fn proxy(proxy: &Proxy) -> v1::Proxy {
    v1::Proxy {
        destination: proxy.destination.to_string(),
        destination_id: proxy.destination_id.to_string(),
        local_address: proxy.local_address.to_string(),
        local_port: proxy.local_port.into(),
        local_ports: proxy.local_ports.iter().map(service_port).collect(),
        upstreams: proxy.upstreams.iter().map(upstream).collect(),
        config_json: proxy.config.to_string(),
        metrics_port: proxy.metrics_port.into(),
        ends_with_instance: proxy.ends_with_instance,
        follows_instance: proxy.follows_instance,
        has_assigned_port: proxy.has_assigned_port,
    }
}

/// Encodes an upstream of a proxy.
pub fn upstream(upstream: &Upstream) -> v1::Upstream {
    v1::Upstream {
        service: upstream.service.to_string(),
        port_name: upstream.port_name.to_string(),
        bind_address: upstream.bind_address.to_string(),
        bind_port: upstream.bind_port.into(),
        datacenter: upstream.datacenter.to_string(),
        config_json: upstream.config.to_string(),
    }
}

fn service_port(port: &ServicePort) -> v1::ServicePort {
    let ServicePort { name, port, is_default } = port;
    v1::ServicePort { name: name.to_string(), port: (*port).into(), is_default: *is_default }
}

/// Encodes a locality; `None` if it is empty.
fn locality(locality: &Locality) -> Option<v1::Locality> {
    let Locality { region, zone } = locality;
    let is_set = !region.is_empty() || !zone.is_empty();
    is_set.then(|| v1::Locality { region: region.to_string(), zone: zone.to_string() })
}

/// Encodes the definition of a check, whose secrets may have been left out.
pub fn check(definition: &CheckDefinition, details: &CheckDetails) -> v1::CheckDefinition {
    let thresholds = &definition.thresholds;
    v1::CheckDefinition {
        id: definition.id.to_string(),
        name: definition.name.to_string(),
        notes: definition.notes.to_string(),
        instance: definition.service.as_ref().map_or_default(ToString::to_string),
        judges_node: definition.service.is_none(),
        status: definition.status.map_or(v1::Status::Unspecified, status).into(),
        kind: check_kind(&definition.kind, details),
        deregister_after_ms: definition.deregister_after.map_or(0, |after| after.0),
        thresholds: Some(v1::Thresholds {
            success_before_passing: thresholds.success_before_passing,
            failures_before_warning: thresholds.failures_before_warning,
            failures_before_critical: thresholds.failures_before_critical,
        }),
        output: definition.output.to_string(),
        replaces_secrets: shows_secrets(&definition.kind, details),
    }
}

/// True if a check has headers or a body. A client that has read them removes them by leaving them out.
fn shows_secrets(kind: &CheckKind, details: &CheckDetails) -> bool {
    match kind {
        CheckKind::Http(probe) => !probe.header.is_empty() || !probe.body.is_empty(),
        CheckKind::External if details.monitor.is_empty() => false,
        CheckKind::External => serde_json::from_str::<Map<String, Value>>(&details.monitor)
            .is_ok_and(|monitor| monitor.contains_key("Header") || monitor.contains_key("Body")),
        CheckKind::Ttl(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => false,
    }
}

fn check_kind(kind: &CheckKind, details: &CheckDetails) -> Option<Kind> {
    match kind {
        CheckKind::External if details.is_alias() => Some(Kind::Alias(v1::AliasCheck {
            instance: details.alias_service.as_ref().map_or_default(ToString::to_string),
            node: details.alias_node.as_ref().map_or_default(ToString::to_string),
        })),
        CheckKind::External if details.monitor.is_empty() && details.monitor_kind.is_empty() => None,
        CheckKind::External => Some(Kind::External(v1::ExternalCheck {
            monitor_kind: details.monitor_kind.to_string(),
            definition_json: details.monitor.to_string(),
        })),
        CheckKind::Ttl(ttl) => Some(Kind::TtlMs(ttl.0)),
        CheckKind::Http(probe) => {
            let lines = probe.header.iter().flat_map(|(name, values)| {
                values.iter().map(|value| v1::HeaderLine { name: name.to_string(), value: value.to_string() })
            });
            Some(Kind::Http(v1::HttpProbe {
                url: probe.url.to_string(),
                method: probe.method.to_string(),
                headers: lines.collect(),
                body: probe.body.to_string(),
                tls_skip_verify: probe.tls_skip_verify,
                tls_server_name: probe.tls_server_name.to_string(),
                pace: Some(pace(probe.pace)),
                follow_redirects: details.follow_redirects,
            }))
        }
        CheckKind::Tcp(probe) => Some(Kind::Tcp(v1::TcpProbe {
            address: probe.address.to_string(),
            tls: probe.tls,
            pace: Some(pace(probe.pace)),
            tls_skip_verify: details.tls_skip_verify,
            tls_server_name: details.tls_server_name.to_string(),
        })),
        CheckKind::Grpc(probe) => Some(Kind::Grpc(v1::GrpcProbe {
            address: probe.address.to_string(),
            service: probe.service.to_string(),
            tls: probe.tls,
            pace: Some(pace(probe.pace)),
            tls_skip_verify: details.tls_skip_verify,
            tls_server_name: details.tls_server_name.to_string(),
        })),
    }
}

fn pace(pace: Pace) -> v1::Pace {
    v1::Pace { interval_ms: pace.interval.0, timeout_ms: pace.timeout.0 }
}

pub(crate) fn pairs(pairs: &BTreeMap<Arc<str>, Arc<str>>) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}
