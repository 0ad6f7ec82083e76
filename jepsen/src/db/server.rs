//! Server under test: its command line, and the status that it reports.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::Command,
    time::{Duration, SystemTime},
};

use spine_testbed::{
    ext4::Ext4,
    process::{Process, server_arguments, without_flushes},
};

use super::{ClusterSpec, fake_clock::FakeClock};
use crate::{
    governance, http,
    net::{Host, Network, Node},
};

/// Server under test, running or not.
#[derive(Debug)]
pub struct Server {
    /// Its process.
    pub process: Process,
    node: Node,
    binary: PathBuf,
    /// Value of `--initial-cluster`, which includes this server; empty for a cluster of one.
    initial_cluster: String,
    /// Value of `--join`: addresses of the cluster that it joins or returns to; empty: it uses the initial cluster.
    seeds: String,
    /// Port for its peers, which may change.
    peer_port: u16,
    /// True if other servers can join it.
    is_open: bool,
    data: DataLocation,
    clock: Option<FakeClock>,
    /// Arguments of a governed cluster.
    governance: Option<[String; 5]>,
    seal_key: Option<PathBuf>,
    without_flushes: bool,
    /// Bytes of the output that were already searched for panics.
    searched: usize,
}

/// Location of a server's data.
#[derive(Debug)]
pub(super) enum DataLocation {
    /// Disk of the server's own.
    Disk(Ext4),
    /// Directory on the machine's disk.
    Directory(PathBuf),
}

/// File with the sealing key, in the directory of the run.
pub(super) const SEAL_KEY: &str = "seal.key";

/// Ports. They are the same on each server, because each has its own IP address.
const HTTP: u16 = 8500;
const GRPC: u16 = 8502;
const ETCD: u16 = 2379;
const PEER: u16 = 8300;

/// Time limit for a response from a healthy server.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(800);

impl Server {
    /// Creates the server `node` of a cluster, without starting it.
    pub(super) fn new(node: Node, spec: &ClusterSpec, data: DataLocation, clock: Option<FakeClock>) -> Self {
        let founders = Node::first(spec.nodes).map(|node| format!("{node}={}", address(node, PEER)));
        let founders: Vec<String> = founders.collect();
        let is_alone = spec.nodes == 1;
        Self {
            process: Process::new(&node.to_string(), spec.directory.join(format!("{node}.log"))),
            node,
            binary: spec.binary.clone(),
            initial_cluster: if is_alone { String::new() } else { founders.join(",") },
            seeds: String::new(),
            peer_port: PEER,
            is_open: spec.changes || !is_alone,
            data,
            clock,
            governance: spec.governed.then(|| governance::server_arguments(&spec.directory)),
            seal_key: spec.sealed.then(|| spec.directory.join(SEAL_KEY)),
            without_flushes: spec.without_flushes,
            searched: 0,
        }
    }

    /// Returns the number of the server.
    pub fn node(&self) -> Node {
        self.node
    }

    /// Returns the address of Consul's HTTP API.
    pub fn http(&self) -> SocketAddr {
        address(self.node, HTTP)
    }

    /// Returns the address of the native gRPC API.
    pub fn grpc(&self) -> SocketAddr {
        address(self.node, GRPC)
    }

    /// Returns the address of etcd's API.
    pub fn etcd(&self) -> SocketAddr {
        address(self.node, ETCD)
    }

    /// Returns the address for its peers.
    pub fn peer(&self) -> SocketAddr {
        address(self.node, self.peer_port)
    }

    /// Changes the address for its peers, from its next start on.
    pub fn change_peer_port(&mut self) {
        self.peer_port += 1;
    }

    /// Sets the addresses of the servers that it joins, from its next start on.
    pub(super) fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        let seeds: Vec<String> = seeds.iter().map(SocketAddr::to_string).collect();
        self.seeds = seeds.join(",");
    }

    /// Removes the data of a stopped server.
    ///
    /// # Errors
    /// The server is running, or the disk fails.
    pub fn wipe(&self) -> io::Result<()> {
        if self.process.id().is_some() {
            return Err(io::Error::other(format!("{} runs", self.node)));
        }
        match fs::remove_dir_all(self.data_dir()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn data_dir(&self) -> PathBuf {
        match &self.data {
            // A directory below the mount point, in which ext4 has its `lost+found`.
            DataLocation::Disk(disk) => disk.path().join("data"),
            DataLocation::Directory(directory) => directory.clone(),
        }
    }

    /// Returns its disk, if it has its own.
    pub fn disk(&self) -> Option<&Ext4> {
        match &self.data {
            DataLocation::Disk(disk) => Some(disk),
            DataLocation::Directory(_) => None,
        }
    }

    /// Returns its wall clock, if that can be set.
    pub fn clock(&self) -> Option<&FakeClock> {
        self.clock.as_ref()
    }

    /// Starts the process, unless it runs.
    pub(super) fn start(&mut self, network: &Network) -> io::Result<()> {
        if self.process.id().is_some() {
            return Ok(());
        }
        let mut command = self.command();
        network.inside(Host::Node(self.node), || self.process.start(&mut command))?
    }

    fn command(&self) -> Command {
        let mut command = if self.without_flushes {
            without_flushes(&self.binary, "fsync,fdatasync")
        } else {
            Command::new(&self.binary)
        };
        let (name, data) = (self.node.to_string(), self.data_dir());
        let mode = if self.governance.is_some() { "writes" } else { "open" };
        command
            .arg("serve")
            .args(server_arguments(mode, &name, &data, self.http(), self.grpc()))
            .args(["--etcd-addr", &self.etcd().to_string()])
            .args(self.governance.iter().flatten())
            // The server has its own process group, so that it doesn't get the signals that a terminal sends to the
            // harness.
            .process_group(0);
        if let Some(key) = &self.seal_key {
            command.arg("--seal-key").arg(key);
        }
        if self.is_open {
            command.args(["--peer-addr", &self.peer().to_string()]);
        }
        if !self.seeds.is_empty() {
            command.args(["--join", &self.seeds]);
        } else if !self.initial_cluster.is_empty() {
            command.args(["--initial-cluster", &self.initial_cluster]);
        }
        if let Some(clock) = &self.clock {
            command.envs(clock.environment());
        }
        command
    }

    /// Returns the term of the server, if it reports that it is the leader.
    pub fn leading_term(&self) -> Option<u64> {
        let [is_leader, term] = self.metrics(["spine_raft_is_leader", "spine_raft_term"])?;
        (is_leader == 1).then_some(term)
    }

    /// Returns the bytes that the server has flushed to its log since its start.
    pub fn log_bytes(&self) -> Option<u64> {
        let [bytes] = self.metrics(["spine_log_flushed_bytes_total"])?;
        Some(bytes)
    }

    fn metrics<const N: usize>(&self, names: [&str; N]) -> Option<[u64; N]> {
        let answer = http::get(self.http(), "/metrics", RESPONSE_TIMEOUT).ok()?;
        let value = |name: &str| {
            let mut lines = answer.text().lines();
            lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        };
        let mut values = [0; N];
        for (place, name) in values.iter_mut().zip(names) {
            *place = value(name)?;
        }
        Some(values)
    }

    /// Returns the time of its wall clock, from the timestamp of its metrics.
    pub fn wall_clock(&self) -> Option<SystemTime> {
        let answer = http::get(self.http(), "/v1/agent/metrics", RESPONSE_TIMEOUT).ok()?;
        let metrics: serde_json::Value = serde_json::from_slice(&answer.body).ok()?;
        humantime::parse_rfc3339_weak(metrics["Timestamp"].as_str()?).ok()
    }

    /// Returns the panics of its threads since the last call. The process may continue without them, and no request
    /// would show it.
    pub(super) fn new_panics(&mut self) -> Vec<String> {
        let output = self.process.output();
        let new = output.get(self.searched..).unwrap_or_default();
        let (node, lines) = (self.node, new.lines().collect::<Vec<_>>());
        let panics = lines.iter().enumerate().filter(|(_, line)| line.contains("panicked at"));
        let panics = panics.map(|(place, line)| {
            let message = lines.get(place + 1).copied().unwrap_or_default();
            format!("{node}: {line} {message}")
        });
        let panics = panics.collect();
        self.searched = output.len();
        panics
    }
}

/// Returns whether the server with this address of Consul's API reports that it is ready.
pub(super) fn is_ready(http: SocketAddr) -> bool {
    http::get(http, "/readyz", RESPONSE_TIMEOUT).is_ok_and(|answer| answer.is_success())
}

fn address(node: Node, port: u16) -> SocketAddr {
    SocketAddr::from((Host::Node(node).address(), port))
}
