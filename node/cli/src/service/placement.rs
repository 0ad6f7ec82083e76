//! Warnings about the node on which an instance was registered. It decides the address of an instance that has
//! none, and the machine that runs its probes.

use std::net::{SocketAddr, UdpSocket};

use spine_client::{Client, proto as v1};
use tokio::net::lookup_host;

/// Instance that was just registered.
pub(super) struct Placement<'a> {
    pub(super) service: &'a str,
    pub(super) id: &'a str,
    /// Node that it has got.
    pub(super) node: &'a str,
}

impl Placement<'_> {
    /// Warning for an instance with a probe of a loopback address, if a server runs that for another node.
    pub(super) async fn foreign_probe(&self, client: &Client) -> Option<String> {
        let endpoints = client.catalog.instances(self.service).await.unwrap_or_default();
        let runs_on_host = endpoints.iter().flat_map(|endpoint| &endpoint.checks).any(|check| {
            check.runs_on_host
                && check.node == self.node
                && check.definition.as_ref().is_some_and(|it| it.instance == self.id)
        });
        let members = client.stale().members.list().await.unwrap_or_default();
        (!runs_on_host && members.iter().all(|member| member.name != self.node)).then(|| {
            format!(
                "a server runs the check of {id}, so its loopback address means that server, not {node}; give \
                 the check an address of {node}, or register through the agent there without --node",
                id = self.id,
                node = self.node
            )
        })
    }

    /// Warnings for an instance without an address and without a node. A failed read leaves a warning out.
    pub(super) async fn warnings(&self, client: &Client) -> Vec<String> {
        let endpoints = client.stale().catalog.instances(self.service).await.unwrap_or_default();
        let namesakes = endpoints.into_iter().filter_map(|endpoint| {
            let service = endpoint.instance?.service?;
            endpoint.node.filter(|_| service.id == self.id && service.address.is_empty())
        });
        let (own, others): (Vec<_>, Vec<_>) = namesakes.partition(|node| node.name == self.node);
        if client.host() == Some(self.node) {
            self.left_on_servers(client, &others).await
        } else {
            let address = own.into_iter().find_map(|node| Some(node.definition?.address));
            Vec::from_iter(self.foreign_address(client, address).await)
        }
    }

    /// The agent removes such an instance only if it can't be another machine's.
    async fn left_on_servers(&self, client: &Client, others: &[v1::Node]) -> Vec<String> {
        if others.is_empty() {
            return Vec::new();
        }
        let members = client.stale().members.list().await.unwrap_or_default();
        let servers = others.iter().filter(|node| members.iter().any(|member| member.name == node.name));
        let warning = |v1::Node { name, .. }: &v1::Node| {
            format!(
                "the server {name} has an instance {id} too, with the server's address; if it was registered from \
                 this host, remove it: spine service deregister {id} --node {name}",
                id = self.id
            )
        };
        servers.map(warning).collect()
    }

    /// A tunnel on this machine may lead to a server elsewhere, and a server on another machine may have the
    /// loopback address. So both addresses count.
    async fn foreign_address(&self, client: &Client, published: Option<String>) -> Option<String> {
        let mut is_near = false;
        for server in client.servers() {
            is_near |= lookup_host(&server).await.map_or(true, |mut found| found.any(is_own));
        }
        if let Some(address) = &published {
            is_near &= lookup_host((&**address, 0)).await.is_ok_and(|mut found| found.any(is_own));
        }
        let address = published.map_or_default(|address| format!(" ({address})"));
        let remedy = if client.host().is_some() {
            "if it has a sidecar there, deregister that and register again"
        } else {
            "give --address, or send the command to an agent on this host"
        };
        (!is_near).then(|| {
            format!(
                "{} has the address of the server {}{address}, not that of this machine; {remedy}",
                self.id, self.node
            )
        })
    }
}

/// True for an IP address that this machine doesn't have.
pub(super) fn is_foreign(address: &str) -> bool {
    address.parse().is_ok_and(|ip| !is_own(SocketAddr::new(ip, 0)))
}

#[expect(
    clippy::disallowed_methods,
    reason = "only an address of this machine can be bound; nothing is sent"
)]
fn is_own(address: SocketAddr) -> bool {
    UdpSocket::bind((address.ip(), 0)).is_ok()
}
