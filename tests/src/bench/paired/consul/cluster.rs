//! Servers of Spine or of Consul, behind the same interface.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use serde_json::json;
use spine_tests::{cluster::SERVERS, spine_process::free_address};

use super::{
    NAME,
    calls::{get_items, open_all, put},
    credentials::Credentials,
};
use crate::{
    BenchResult,
    http::Connection,
    paired::{
        member::Member,
        options::{Column, Program},
        processes::Processes,
        step::{Step, both},
    },
    secure::ROOT_TOKEN,
};

/// Servers that speak Consul's API.
pub(crate) struct Cluster {
    pub(crate) processes: Processes,
    pub(crate) is_consul: bool,
    pub(crate) dns: Vec<SocketAddr>,
    /// Addresses of Spine's gRPC API.
    pub(crate) grpc: Vec<SocketAddr>,
    /// Addresses of Raft.
    peers: Vec<SocketAddr>,
    /// Addresses of Consul's gossip.
    gossip: Vec<SocketAddr>,
    credentials: Option<Credentials>,
}

impl Cluster {
    /// Starts the clusters of both sides.
    pub(crate) async fn pair(step: &Step<'_>) -> BenchResult<[Self; 2]> {
        both(step.programs(), async |program| Self::start(step, program, SERVERS).await).await
    }

    /// Starts the servers, and waits until each has taken a write and is in the catalog.
    pub(crate) async fn start(step: &Step<'_>, program: &Program, servers: usize) -> BenchResult<Self> {
        Self::start_with(step, program, servers, |_| Vec::new()).await
    }

    /// The same, with further options for each server of Spine.
    pub(crate) async fn start_with(
        step: &Step<'_>,
        program: &Program,
        servers: usize,
        options: impl Fn(usize) -> Vec<String>,
    ) -> BenchResult<Self> {
        let [peers, gossip, dns] = [(); 3].map(|()| (0..servers).map(|_| free_address()).collect::<Vec<_>>());
        let processes = Processes::new(step.plan)?;
        let credentials = (step.column == Column::Production)
            .then(|| Credentials::new(processes.directory()))
            .transpose()?;
        let mut cluster = Self {
            processes,
            is_consul: program.is_consul(),
            dns,
            grpc: Vec::new(),
            peers,
            gossip,
            credentials,
        };
        for at in 0..servers {
            let (mut command, http, data) = (program.command(), free_address(), cluster.processes.data(at));
            if cluster.is_consul {
                cluster.configure_consul(&mut command, at, &data, http)?;
            } else {
                cluster.configure_spine(&mut command, at, &data, http);
                command.args(options(at));
            }
            cluster.processes.add(command, http)?;
        }
        if let Some(credentials) = &cluster.credentials {
            let server = cluster.processes.address(0);
            // Consul answers writes a moment before it takes policies.
            let serves = async || {
                Ok(credentials.management(server).await?.must("GET", "/v1/acl/policies", "").await?)
            };
            cluster.processes.retry(0, serves).await?;
            credentials.create_token(server).await?;
        }
        for at in 0..servers {
            let serves = async || {
                let mut connection = cluster.connection(at).await?;
                put(&mut connection, "/v1/kv/ready", "").await?;
                get_items(&mut connection, "/v1/catalog/service/consul", servers).await
            };
            cluster.processes.retry(at, serves).await?;
        }
        cluster.processes.announce(if cluster.is_consul { NAME } else { "Spine" });
        cluster.processes.await_idle().await;
        Ok(cluster)
    }

    fn configure_spine(&mut self, command: &mut Command, at: usize, data: &Path, http: SocketAddr) {
        let member = Member { at, peers: &self.peers, data };
        if let Some(credentials) = &self.credentials {
            self.grpc.push(member.configure_spine(command, free_address(), "all"));
            credentials.configure_spine(command, http);
        } else {
            self.grpc.push(member.configure_spine(command, http, "open"));
        }
        command.args(["--dns-addr", &self.dns[at].to_string()]);
    }

    fn configure_consul(
        &self,
        command: &mut Command,
        at: usize,
        data: &Path,
        http: SocketAddr,
    ) -> BenchResult {
        let gossip = &self.gossip;
        let mut settings = json!({
            "server": true,
            "node_name": format!("n{at}"),
            "data_dir": data,
            "bootstrap_expect": gossip.len(),
            "retry_join": gossip,
            "retry_interval": "100ms",
            "bind_addr": http.ip(),
            "client_addr": http.ip(),
            "ports": {
                "http": http.port(),
                "dns": self.dns[at].port(),
                "server": self.peers[at].port(),
                "serf_lan": gossip[at].port(),
                "serf_wan": -1,
                "grpc": -1,
            },
            "disable_update_check": true,
            // The setting that Consul recommends for production. Its heartbeats are then as frequent as
            // Spine's.
            "performance": {"raft_multiplier": 1},
            // All clients have one address. Spine has no such limits by default.
            "limits": {"http_max_conns_per_client": 100_000, "rpc_max_conns_per_client": 100_000},
        });
        if let Some(credentials) = &self.credentials {
            credentials.configure_consul(&mut settings);
        }
        let file = data.with_extension("json");
        fs::write(&file, settings.to_string())?;
        command.args(["agent", "-config-file"]).arg(file);
        Ok(())
    }

    /// Starts an agent as the last of the processes, and returns its address for DNS. `options` lead Spine's
    /// agent to the servers.
    pub(crate) async fn add_agent(
        &mut self,
        program: &Program,
        options: &[String],
    ) -> BenchResult<SocketAddr> {
        let (at, [http, dns, gossip]) = (self.peers.len(), [(); 3].map(|()| free_address()));
        let mut command = program.command();
        command.args(["agent", "--data-dir"]).arg(self.processes.data(at));
        if self.is_consul {
            let [http, dns, gossip] = [http, dns, gossip].map(|address| address.port().to_string());
            command.args(["-node=agent", "-bind=127.0.0.1", "-hcl", "disable_update_check = true"]);
            command.args(["-http-port", &http, "-dns-port", &dns, "-serf-lan-port", &gossip]);
            command.args(["-retry-join", &self.gossip[0].to_string()]);
        } else {
            command.args(["--name=agent", "--advertise-addr=127.0.0.1", "--grpc-addr=off"]).args(options);
            command.args(["--http-addr", &http.to_string(), "--dns-addr", &dns.to_string()]);
        }
        self.processes.add(command, http)?;
        let serves =
            async || get_items(&mut self.connection(at).await?, "/v1/catalog/service/consul", at).await;
        self.processes.retry(at, serves).await?;
        Ok(dns)
    }

    /// Opens a connection to the server `at`, modulo the number of servers.
    pub(crate) async fn connection(&self, at: usize) -> BenchResult<Connection> {
        let server = self.processes.address(at);
        match &self.credentials {
            Some(credentials) => credentials.connection(server).await,
            None => Ok(Connection::open(server).await?),
        }
    }

    /// The same with the management token, if the cluster has one.
    pub(crate) async fn management(&self, at: usize) -> BenchResult<Connection> {
        match &self.credentials {
            Some(credentials) => credentials.management(self.processes.address(at)).await,
            None => self.connection(at).await,
        }
    }

    /// Makes a command of either program ask the first server.
    pub(crate) fn lead_to_server(&self, command: &mut Command) {
        if self.is_consul {
            command.env("CONSUL_HTTP_ADDR", self.processes.address(0).to_string());
        } else {
            command.env("SPINE_ADDR", self.grpc[0].to_string());
            command.envs(self.credentials.as_ref().map(|_| ("SPINE_TOKEN", ROOT_TOKEN)));
        }
    }

    /// Opens a connection to each of these servers. A range spreads them over all servers.
    pub(crate) async fn connections(
        &self,
        servers: impl Iterator<Item = usize>,
    ) -> BenchResult<Vec<Connection>> {
        open_all(servers, async |at| self.connection(at).await).await
    }

    /// Waits for a leader, and returns its index.
    pub(crate) async fn leader(&self) -> BenchResult<usize> {
        let find = async || {
            let named = self.connection(0).await?.text("GET", "/v1/status/leader", "").await?;
            let named: SocketAddr = serde_json::from_str(&named)?;
            Ok(self
                .peers
                .iter()
                .position(|peer| *peer == named)
                .ok_or("the leader is none of the servers")?)
        };
        self.processes.retry(0, find).await
    }
}
