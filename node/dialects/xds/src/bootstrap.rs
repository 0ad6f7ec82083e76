//! Bootstraps: the files with which Envoy and gRPC clients find the servers.

use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use crate::{
    Identity,
    envoy::{HttpConnectionManager, HttpProtocolOptions, Packed, Router, UpstreamTlsContext},
    identity::DRAINED,
};

/// File with the CAs of the machine, as Debian, Alpine and Envoy's images have it.
pub(crate) const SYSTEM_CA_FILE: &str = "/etc/ssl/certs/ca-certificates.crt";
const SERVERS_CLUSTER: &str = "@spine";
const ADMIN_CLUSTER: &str = "@admin";
/// Size of a compiled regular expression above which Envoy rejects it. Its default of 100 is less than the
/// bounds of config entries allow.
const REGEX_INSTRUCTIONS: u32 = 1 << 17;

/// Connection of a client to the servers.
#[derive(Clone)]
pub struct Servers {
    /// Addresses of the gRPC ports.
    pub addresses: Vec<ServerAddress>,
    /// Settings of TLS. `None` for plain text.
    pub tls: Option<ServerTls>,
}

/// Address of a server's gRPC port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    /// Host name, or IP address without brackets.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// Settings of TLS with the servers.
#[derive(Clone, Debug, Default)]
pub struct ServerTls {
    /// File with the CAs of the servers' certificates. Default: those of the machine.
    pub ca: Option<PathBuf>,
    /// File with the client's certificate.
    pub certificate: Option<PathBuf>,
    /// File with the key of that certificate.
    pub key: Option<PathBuf>,
    /// Name in the servers' certificates. Default: one of the hosts.
    pub server_name: Option<String>,
}

/// Address of Envoy's admin interface. It asks for no credential, and can end the proxy.
#[derive(Clone, Debug)]
pub enum AdminAddress {
    /// TCP port.
    Tcp(SocketAddr),
    /// Unix socket that only its owner can use.
    Socket(PathBuf),
}

/// Bootstrap of Envoy.
#[derive(Clone)]
pub struct EnvoyBootstrap {
    /// Sidecar or gateway.
    pub identity: Identity,
    /// Servers, which Envoy tries in turn.
    pub servers: Servers,
    /// Credential of the stream.
    pub token: Option<String>,
    /// True for the delta protocol, false for state of the world.
    pub is_delta: bool,
    /// Admin interface.
    pub admin: Option<AdminAddress>,
    /// Address that serves `GET /metrics` and nothing else. It needs the admin interface.
    pub metrics: Option<SocketAddr>,
}

impl EnvoyBootstrap {
    /// Content of the file.
    pub fn to_json(&self) -> Value {
        // Without a timeout, Envoy isn't ready before it is configured.
        let ads = json!({"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s"});
        let credential = self
            .token
            .iter()
            .map(|token| json!({"key": "authorization", "value": format!("Bearer {token}")}));
        let mut bootstrap = json!({
            "node": {"id": self.identity.id(), "cluster": self.identity.kind(), "metadata": self.identity.metadata()},
            "layered_runtime": {"layers": [
                {"name": "spine", "static_layer": {"re2.max_program_size.error_level": REGEX_INSTRUCTIONS}},
                {"name": "admin", "admin_layer": {}},
            ]},
            "dynamic_resources": {
                "lds_config": ads,
                "cds_config": ads,
                "ads_config": {
                    "api_type": if self.is_delta { "DELTA_GRPC" } else { "GRPC" },
                    "transport_api_version": "V3",
                    "set_node_on_first_message_only": true,
                    "grpc_services": [{
                        "envoy_grpc": {
                            "cluster_name": SERVERS_CLUSTER,
                            "authority": "spine",
                            "retry_policy": {"retry_back_off": {"base_interval": "0.25s", "max_interval": "3s"}},
                        },
                        "initial_metadata": credential.collect::<Value>(),
                    }],
                },
            },
        });
        let mut clusters = vec![self.servers.cluster()];
        if let Some(admin) = &self.admin {
            let admin = match admin {
                AdminAddress::Tcp(admin) => address(&admin.ip().to_string(), admin.port()),
                AdminAddress::Socket(path) => {
                    json!({"pipe": {"path": path.to_string_lossy(), "mode": 0o600}})
                }
            };
            bootstrap["admin"] = json!({"address": admin});
            if let Some(metrics) = self.metrics {
                clusters.push(
                    json!({"name": ADMIN_CLUSTER, "load_assignment": endpoints(ADMIN_CLUSTER, [admin])}),
                );
                bootstrap["static_resources"]["listeners"] = json!([metrics_listener(metrics)]);
            }
        }
        bootstrap["static_resources"]["clusters"] = clusters.into();
        bootstrap
    }

    /// Content for an Envoy whose command stays beside it. That command passes xDS on from the socket `relay`, in the
    /// place of the servers, and drains it.
    pub fn to_json_with_relay(&self, relay: &Path) -> Value {
        let mut bootstrap = self.to_json();
        bootstrap["node"]["metadata"][DRAINED] = "true".into();
        let socket = json!({"pipe": {"path": relay.to_string_lossy()}});
        bootstrap["static_resources"]["clusters"][0]["load_assignment"] =
            endpoints(SERVERS_CLUSTER, [socket]);
        bootstrap
    }
}

impl Servers {
    /// Bootstrap of a gRPC client with this id. The client tries the servers in their order.
    pub fn grpc_bootstrap(&self, id: &str) -> Value {
        let credentials = self.tls.as_ref().map_or_else(
            || json!({"type": "insecure"}),
            |tls| {
                let files = [
                    ("ca_certificate_file", &tls.ca),
                    ("certificate_file", &tls.certificate),
                    ("private_key_file", &tls.key),
                ];
                let files = files
                    .into_iter()
                    .filter_map(|(name, file)| Some((name, file.as_ref()?.to_string_lossy())));
                json!({"type": "tls", "config": files.collect::<Value>()})
            },
        );
        let servers = self.addresses.iter().map(|ServerAddress { host, port }| {
            let uri = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            json!({"server_uri": uri, "channel_creds": [credentials], "server_features": ["xds_v3"]})
        });
        json!({"node": {"id": id}, "xds_servers": servers.collect::<Value>()})
    }

    fn cluster(&self) -> Value {
        let has_names = self.addresses.iter().any(|server| !is_ip(&server.host));
        let addresses = self.addresses.iter().map(|server| address(&server.host, server.port));
        let mut cluster = json!({
            "name": SERVERS_CLUSTER,
            "type": if has_names { "STRICT_DNS" } else { "STATIC" },
            "dns_lookup_family": "V4_PREFERRED",
            "connect_timeout": "2s",
            "load_assignment": endpoints(SERVERS_CLUSTER, addresses),
            "typed_extension_protocol_options": {
                HttpProtocolOptions::NAME: {
                    "@type": HttpProtocolOptions::TYPE_URL,
                    // The pings find a server that hangs or can't be reached.
                    "explicit_http_config": {
                        "http2_protocol_options": {"connection_keepalive": {"interval": "10s", "timeout": "5s"}},
                    },
                },
            },
        });
        if let Some(tls) = &self.tls {
            cluster["transport_socket"] = self.transport_socket(tls);
        }
        cluster
    }

    fn transport_socket(&self, tls: &ServerTls) -> Value {
        let file = |path: &PathBuf| json!({"filename": path.to_string_lossy()});
        let hosts = self.addresses.iter().map(|server| &server.host);
        let names = tls.server_name.as_ref().map_or_else(|| hosts.collect(), |name| vec![name]);
        let names = names.into_iter().map(|name| {
            json!({"san_type": if is_ip(name) { "IP_ADDRESS" } else { "DNS" }, "matcher": {"exact": name}})
        });
        let own = tls.certificate.iter().zip(&tls.key);
        let own = own.map(
            |(certificate, key)| json!({"certificate_chain": file(certificate), "private_key": file(key)}),
        );
        json!({
            "name": "tls",
            "typed_config": {
                "@type": UpstreamTlsContext::TYPE_URL,
                "common_tls_context": {
                    "alpn_protocols": ["h2"],
                    "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
                    "tls_certificates": own.collect::<Value>(),
                    "validation_context": {
                        "trusted_ca": file(tls.ca.as_ref().unwrap_or(&SYSTEM_CA_FILE.into())),
                        "match_typed_subject_alt_names": names.collect::<Value>(),
                    },
                },
            },
        })
    }
}

fn metrics_listener(bind: SocketAddr) -> Value {
    let route = json!({
        "match": {"path": "/metrics", "headers": [{"name": ":method", "string_match": {"exact": "GET"}}]},
        "route": {"cluster": ADMIN_CLUSTER, "prefix_rewrite": "/stats/prometheus"},
    });
    let manager = json!({
        "@type": HttpConnectionManager::TYPE_URL,
        "stat_prefix": "metrics",
        "route_config": {"virtual_hosts": [{"name": "metrics", "domains": ["*"], "routes": [route]}]},
        "http_filters": [{"name": "router", "typed_config": {"@type": Router::TYPE_URL}}],
    });
    json!({
        "name": "metrics",
        "address": address(&bind.ip().to_string(), bind.port()),
        "enable_reuse_port": false,
        "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
    })
}

fn is_ip(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

fn address(host: &str, port: u16) -> Value {
    json!({"socket_address": {"address": host, "port_value": port}})
}

fn endpoints(cluster: &str, addresses: impl IntoIterator<Item = Value>) -> Value {
    let endpoints = addresses.into_iter().map(|address| json!({"endpoint": {"address": address}}));
    json!({"cluster_name": cluster, "endpoints": [{"lb_endpoints": endpoints.collect::<Value>()}]})
}
