//! Ports for DNS and gRPC of the process that a client asks, as `/v1/agent/self` names them. Nomad makes
//! attributes of its node from them, and places sidecars only where there is a port for gRPC.

use std::net::SocketAddr;

use http::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::call::Call;

/// Header in which a host agent names its own [`Listeners`].
pub const HOST_LISTENERS: HeaderName = HeaderName::from_static("x-spine-host-listeners");

/// Release of Envoy that Spine is tested with. Nomad chooses the image of a sidecar by it.
const ENVOY_VERSION: &str = "1.40.2";

/// Addresses on which a server or a host agent listens.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Listeners {
    /// DNS, over UDP and TCP.
    pub dns: Option<SocketAddr>,
    /// gRPC and xDS in plain text.
    pub grpc: Option<SocketAddr>,
    /// gRPC and xDS over TLS.
    pub grpc_tls: Option<SocketAddr>,
}

impl Listeners {
    /// Value of [`HOST_LISTENERS`].
    pub fn header(&self) -> HeaderValue {
        let text = json!(self).to_string();
        HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static(""))
    }

    /// Listeners of the host agent that sent a request.
    pub(super) fn of_host(call: &Call) -> Self {
        let header = call.headers.get(HOST_LISTENERS);
        header.and_then(|value| serde_json::from_slice(value.as_bytes()).ok()).unwrap_or_default()
    }

    /// Adds them to the response of `agent/self`.
    pub(super) fn add_to(self, mut description: Value) -> Value {
        let port = |address: Option<SocketAddr>| address.map_or(-1, |address| i32::from(address.port()));
        let urls = |address: Option<SocketAddr>, schemes: &[&str]| -> Value {
            schemes.iter().filter_map(|scheme| Some(format!("{scheme}://{}", address?))).collect()
        };
        let config = &mut description["DebugConfig"];
        config["ConnectEnabled"] = true.into();
        config["DNSPort"] = port(self.dns).into();
        config["DNSAddrs"] = urls(self.dns, &["tcp", "udp"]);
        config["GRPCPort"] = port(self.grpc).into();
        config["GRPCAddrs"] = urls(self.grpc, &["tcp"]);
        config["GRPCTLSPort"] = port(self.grpc_tls).into();
        config["GRPCTLSAddrs"] = urls(self.grpc_tls, &["tcp"]);
        let xds = self.grpc_tls.or(self.grpc).map(|preferred| {
            json!({
                "SupportedProxies": { "envoy": [ENVOY_VERSION] },
                "Port": preferred.port(),
                "Ports": { "Plaintext": port(self.grpc), "TLS": port(self.grpc_tls) },
            })
        });
        description["xDS"] = xds.into();
        description
    }
}
