//! JSON form of the fields `Proxy` and `Connect` of a service.

use serde::Serialize;
use serde_json::Value;
use spine_core::ServiceDetails;

/// Proxy of a service. Consul shows the last fields also for a service that is none.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ProxyWire<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    destination_service_name: &'a str,
    #[serde(rename = "DestinationServiceID", skip_serializing_if = "str::is_empty")]
    destination_service_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    local_service_address: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    local_service_port: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    upstreams: Vec<UpstreamWire<'a>>,
    mode: &'static str,
    mesh_gateway: Empty,
    expose: Empty,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct UpstreamWire<'a> {
    destination_type: &'static str,
    destination_name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    destination_port: &'a str,
    datacenter: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    local_bind_address: &'a str,
    local_bind_port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<Value>,
}

impl<'a> ProxyWire<'a> {
    /// Proxy of a service, if it is one.
    pub(super) fn of(details: &'a ServiceDetails) -> Option<Self> {
        let proxy = details.proxy.as_ref()?;
        let upstreams = proxy.upstreams.iter().map(|upstream| UpstreamWire {
            destination_type: "service",
            destination_name: &upstream.service,
            destination_port: &upstream.port_name,
            datacenter: &upstream.datacenter,
            local_bind_address: &upstream.bind_address,
            local_bind_port: upstream.bind_port,
            config: serde_json::from_str(&upstream.config).ok(),
        });
        Some(Self {
            destination_service_name: &proxy.destination,
            destination_service_id: &proxy.destination_id,
            local_service_address: &proxy.local_address,
            local_service_port: (proxy.local_port != 0).then_some(proxy.local_port),
            config: serde_json::from_str(&proxy.config).ok(),
            upstreams: upstreams.collect(),
            ..Self::default()
        })
    }
}

/// Field `Connect` of a service.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ConnectWire {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    native: bool,
}

impl ConnectWire {
    /// Content of the field, if there is any.
    pub(super) fn of(details: &ServiceDetails) -> Option<Self> {
        details.is_mesh_native.then_some(Self { native: true })
    }
}

/// Empty object, `{}`.
#[derive(Debug, Default, Serialize)]
struct Empty {}
