//! Fields `Kind`, `Proxy` and `Connect` of a service.

use std::sync::Arc;

use serde::Serialize;
use serde_json::{Map, Value};
use spine_core::{
    ServiceDetails,
    mesh::{PROXY_KIND, Proxy, Upstream},
};

use super::{InvalidDefinition, ServiceBody, is_default, refuse};
use crate::{
    NoEffect, OneOrMany, Unread,
    config_entry::{Check, settings::UpstreamSettings},
    reader::unless_empty,
    says_nothing,
};

body! {
    /// Settings of a service that is a proxy.
    pub struct ProxyBody {
        "DestinationServiceName" destination_service_name: String,
        "DestinationServiceID" destination_service_id: String,
        "LocalServiceAddress" local_service_address: String,
        "LocalServicePort" local_service_port: u16,
        "LocalServicePorts" local_service_ports: NoEffect,
        "LocalServiceSocketPath" local_service_socket_path: String,
        "Mode" mode: String,
        #[serde(deserialize_with = "unless_empty")]
        "Config" config: Map<String, Value>,
        "Upstreams" upstreams: OneOrMany<UpstreamBody>,
        "Expose" expose: Value,
        "EnvoyExtensions" envoy_extensions: Value,
        "AccessLogs" access_logs: NoEffect,
        "MeshGateway" mesh_gateway: NoEffect,
        "TransparentProxy" transparent_proxy: NoEffect,
    }
}

body! {
    /// Service that an instance calls through its proxy.
    pub struct UpstreamBody {
        "DestinationType" destination_type: String,
        "DestinationName" destination_name: String,
        "DestinationPort" destination_port: String,
        "DestinationPeer" destination_peer: String,
        "Datacenter" datacenter: String,
        "LocalBindAddress" local_bind_address: String,
        "LocalBindPort" local_bind_port: u16,
        "LocalBindSocketPath" local_bind_socket_path: String,
        "LocalBindSocketMode" local_bind_socket_mode: NoEffect,
        #[serde(deserialize_with = "unless_empty")]
        "Config" config: Map<String, Value>,
        "MeshGateway" mesh_gateway: NoEffect,
        "CentrallyConfigured" centrally_configured: Unread,
    }
}

body! {
    /// Part that a service takes in the mesh.
    pub struct ConnectBody {
        "Native" native: bool,
        #[serde(deserialize_with = "unless_empty")]
        "SidecarService" sidecar_service: Option<Box<ServiceBody>>,
    }
}

impl ServiceBody {
    /// Kind as it is stored.
    pub(super) fn stored_kind(&self) -> Result<&'static str, InvalidDefinition> {
        match self.kind.as_str() {
            "" | "typical" => Ok(""),
            PROXY_KIND => Ok(PROXY_KIND),
            other => Err(InvalidDefinition::Unsupported(format!("services of kind {other:?}"))),
        }
    }

    /// Converts `Proxy` and `Connect`. A sidecar must have been taken out before.
    pub(super) fn mesh_details(&self) -> Result<ServiceDetails, InvalidDefinition> {
        if !is_blank(&self.connect.sidecar_service) {
            return Err(InvalidDefinition::Inconsistent(
                "Connect.SidecarService is only for services at /v1/agent/service/register",
            ));
        }
        let is_proxy = self.stored_kind()? == PROXY_KIND;
        if is_proxy && self.connect.native {
            return Err(InvalidDefinition::Inconsistent("A proxy can't be Connect.Native"));
        }
        let mut details = ServiceDetails::default();
        details.is_mesh_native = self.connect.native;
        if !is_blank(&self.proxy) {
            details.proxy = Some(self.proxy.convert()?.into());
        } else if is_proxy {
            details.proxy = Some(Proxy::default().into());
        }
        Ok(details)
    }
}

impl ProxyBody {
    fn convert(&self) -> Result<Proxy, InvalidDefinition> {
        refuse([
            (!matches!(&*self.mode, "" | "direct"), "transparent proxies"),
            (!self.local_service_socket_path.is_empty(), "proxies for Unix sockets"),
            (!says_nothing(&self.expose), "Proxy.Expose"),
            (!says_nothing(&self.envoy_extensions), "Proxy.EnvoyExtensions"),
        ])?;
        let metrics = self.config.get("envoy_prometheus_bind_addr");
        let metrics_port = metrics.and_then(|address| address.as_str()?.rsplit_once(':')?.1.parse().ok());
        let mut proxy = Proxy::default();
        proxy.upstreams = self.upstreams.iter().map(UpstreamBody::convert).collect::<Result<_, _>>()?;
        proxy.metrics_port = metrics_port.unwrap_or(0);
        proxy.destination = self.destination_service_name.as_str().into();
        proxy.destination_id = self.destination_service_id.as_str().into();
        proxy.local_address = self.local_service_address.as_str().into();
        proxy.local_port = self.local_service_port;
        proxy.config = config_text(&self.config);
        Ok(proxy)
    }
}

impl UpstreamBody {
    fn convert(&self) -> Result<Upstream, InvalidDefinition> {
        refuse([
            (!matches!(&*self.destination_type, "" | "service"), "upstreams that aren't services"),
            (!self.destination_peer.is_empty(), "upstreams at peers"),
            (!self.local_bind_socket_path.is_empty(), "upstreams on Unix sockets"),
        ])?;
        let settings = UpstreamSettings::parse(self.config.clone()).map_err(|error| error.to_string());
        if let Err(problem) = settings.and_then(|settings| settings.check()) {
            return Err(InvalidDefinition::UpstreamConfig {
                upstream: self.destination_name.clone(),
                problem,
            });
        }
        let mut upstream = Upstream::default();
        upstream.service = self.destination_name.as_str().into();
        upstream.port_name = self.destination_port.as_str().into();
        upstream.datacenter = self.datacenter.as_str().into();
        upstream.bind_address = self.local_bind_address.as_str().into();
        upstream.bind_port = self.local_bind_port;
        upstream.config = config_text(&self.config);
        Ok(upstream)
    }
}

fn config_text(config: &Map<String, Value>) -> Arc<str> {
    if config.is_empty() { Arc::default() } else { Value::Object(config.clone()).to_string().into() }
}

/// True if a part of a service has only empty values, at any depth.
pub(super) fn is_blank<T: Default + PartialEq + Serialize>(part: &T) -> bool {
    is_default(part) || serde_json::to_value(part).is_ok_and(|value| says_nothing(&value))
}
