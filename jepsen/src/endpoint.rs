//! Addresses at which the clients reach the servers, and the servers reach the harness.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::{access::Access, http};

/// Addresses of a cluster. They stay the same for the whole run, even if processes end.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// The servers.
    pub nodes: Vec<Endpoint>,
    /// Agents of hosts, which pass requests on to the servers.
    pub agents: Vec<Endpoint>,
    /// Address of the harness that the servers can reach. The instances with health checks are served there.
    pub harness: IpAddr,
}

/// Name and addresses of a server or an agent.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Its name: `n1`, `h1`.
    pub name: String,
    /// Address of Consul's HTTP API.
    pub http: SocketAddr,
    /// Address of the native gRPC API.
    pub grpc: SocketAddr,
    /// Address of etcd's API, if it offers that.
    pub etcd: Option<SocketAddr>,
    /// CA and credential for all these addresses.
    pub access: Access,
}

impl Endpoint {
    /// The same addresses for a client with another credential.
    pub fn with_secret(&self, secret: &str) -> Self {
        Self { access: self.access.with_secret(secret), ..self.clone() }
    }

    /// Sends a GET request to the HTTP API, and blocks until it has the response.
    ///
    /// # Errors
    /// The errors of [`Access::send`].
    pub fn get(&self, path: &str, timeout: Duration) -> io::Result<http::Response> {
        self.access.send(self.http, "GET", path, &[], timeout)
    }

    /// Sends a PUT request; otherwise like [`get`](Self::get).
    ///
    /// # Errors
    /// The errors of [`Access::send`]. The request may have taken effect nevertheless.
    pub fn put(&self, path: &str, body: &[u8], timeout: Duration) -> io::Result<http::Response> {
        self.access.send(self.http, "PUT", path, body, timeout)
    }

    /// Returns whether `/readyz` succeeds.
    pub fn is_ready(&self, timeout: Duration) -> bool {
        self.get("/readyz", timeout).is_ok_and(|response| response.is_success())
    }
}
