//! Addresses at which the clients reach the servers, and the servers reach the harness.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// Addresses of a cluster. They stay the same for the whole run, even if processes end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    /// The servers.
    pub nodes: Vec<Endpoint>,
    /// Address of the harness that the servers can reach. The instances with health checks are served there.
    pub harness: IpAddr,
}

/// Name and addresses of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Name of the server: `n1`.
    pub name: String,
    /// Address of Consul's HTTP API.
    pub http: SocketAddr,
    /// Address of the native gRPC API.
    pub grpc: SocketAddr,
    /// Address of etcd's API, if the server offers it.
    pub etcd: Option<SocketAddr>,
}
