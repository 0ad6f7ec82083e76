//! A server and the agent of the host `web7`, with clients of the native API for both.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::net::SocketAddr;

use serde_json::Value;
use spine_agent::Agent;
use spine_client::{Client, Error, proto as v1};
use spine_fixtures::wait;
use spine_server::server::Server;
use tempfile::TempDir;

use crate::support::{PATIENCE, agent, ask, http, put, server};

/// Address of the host. Its server has 127.0.0.1.
pub(crate) const HOST_ADDRESS: &str = "127.0.0.7";

pub(crate) struct Site {
    pub(crate) server: Server,
    pub(crate) agent: Agent,
    /// Client of the agent.
    pub(crate) local: Client,
    /// Client of the server.
    pub(crate) direct: Client,
    pub(crate) data: TempDir,
}

impl Site {
    pub(crate) async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        Self::around(server(data.path(), 0).await, data, &[]).await
    }

    /// Starts the agent with more options. Its definition files are those of `ownership::define`.
    pub(crate) async fn around(server: Server, data: TempDir, more: &[&str]) -> Self {
        let files = data.path().join("definitions");
        std::fs::create_dir_all(&files).unwrap();
        let own = ["--grpc-addr", "127.0.0.1:0", "--advertise-addr", HOST_ADDRESS, "--config-dir"];
        let options = [&own[..], &[files.to_str().unwrap()], more].concat();
        let agent = agent(data.path(), "web7", http(&server), &options).await;
        let (local, direct) = (client(agent.grpc.unwrap()), client(server.locations().grpc.unwrap()));
        // The agent has learned the server's port for gRPC.
        local.members.server_status().await.unwrap();
        Self { server, agent, local, direct, data }
    }

    pub(crate) async fn restart_agent(self) -> Self {
        self.agent.stop().await;
        Box::pin(Self::around(self.server, self.data, &[])).await
    }

    /// Replaces the cluster by an empty one, while the agent runs.
    pub(crate) async fn wipe(self) -> Self {
        let server = crate::ownership::replace(self.server, self.data.path()).await;
        Self { direct: client(server.locations().grpc.unwrap()), server, ..self }
    }

    pub(crate) async fn remove_node(&self) {
        put(http(&self.server), "/v1/catalog/deregister", r#"{"Node": "web7"}"#).await;
    }

    /// Waits until the instances of a service are on these nodes, and returns them.
    pub(crate) async fn await_on(&self, service: &str, nodes: &[&str]) -> Vec<v1::Endpoint> {
        let mut last = Vec::new();
        let found = wait::until(PATIENCE, async || {
            let endpoints = self.direct.catalog.instances(service).await.ok()?;
            last = nodes_of(&endpoints);
            (last == nodes).then_some(endpoints)
        });
        found.await.unwrap_or_else(|| panic!("{service} stays on {last:?}"))
    }

    /// Nodes of the instances of a service now.
    pub(crate) async fn nodes(&self, service: &str) -> Vec<String> {
        nodes_of(&self.direct.catalog.instances(service).await.unwrap())
    }

    /// A service of the host as Consul's API shows it.
    pub(crate) async fn service(&self, id: &str) -> Value {
        ask(http(&self.server), "GET /v1/catalog/node/web7", "").await.json()["Services"][id].clone()
    }
}

pub(crate) fn client(address: SocketAddr) -> Client {
    Client::builder(&address.to_string()).deadline(PATIENCE).build().unwrap()
}

fn nodes_of(endpoints: &[v1::Endpoint]) -> Vec<String> {
    endpoints.iter().map(|endpoint| endpoint.node.clone().unwrap().name).collect()
}

/// Code of a refusal.
pub(crate) fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Refused(refusal)) => refusal.code,
        other => panic!("{other:?}"),
    }
}
