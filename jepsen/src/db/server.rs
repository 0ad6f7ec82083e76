//! Server under test: its command line, and the status that it reports.

use std::{
    ffi::OsStr,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::{Duration, Instant, SystemTime},
};

use spine_testbed::{
    ext4::Ext4,
    process::{Process, Readiness, without_flushes},
    server::{self, Peers, ServerSettings},
};

use super::{
    ClusterSpec, Shape, etcd,
    fake_clock::FakeClock,
    https,
    production::{CERTIFICATE_LIFETIME, IDENTITY},
};
use crate::{
    access::Access,
    endpoint::Endpoint,
    governance,
    net::{Host, Network, Node},
};

/// Server under test, running or not.
#[derive(Debug)]
pub struct Server {
    // Declared before the disk, so that the process ends before the disk is unmounted.
    inner: server::Server,
    node: Node,
    shape: Shape,
    /// Number of the cluster's first servers.
    nodes: u8,
    endpoint: Endpoint,
    binary: PathBuf,
    disk: Option<Ext4>,
    clock: Option<FakeClock>,
    /// Arguments of a governed cluster.
    governance: Option<[String; 5]>,
    /// Arguments for a port with TLS beside the plain one.
    https: Option<[String; 5]>,
    seal_key: Option<PathBuf>,
    without_flushes: bool,
    variables: &'static [(&'static str, &'static str)],
    /// Time of its last start.
    started: Instant,
}

/// File with the sealing key, in the directory of the run.
pub(super) const SEAL_KEY: &str = "seal.key";

/// Ports. They are the same on each server, because each has its own IP address.
const HTTP: u16 = 8500;
const HTTPS: u16 = https::PORT;
const GRPC: u16 = 8502;
const ETCD: u16 = 2379;
pub(super) const PEER: u16 = 8300;

/// Size of a server's disk, in bytes. Its file is sparse.
const DISK_BYTES: u64 = 2 * 1024 * 1024 * 1024;

/// Metric with the bytes that a server has flushed to its log.
const LOG_BYTES: &str = "spine_log_flushed_bytes_total";

/// Time limit for a response from a healthy server.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(800);

impl Server {
    /// Creates the server `node` of a cluster, without starting it.
    pub(super) fn new(node: Node, spec: &ClusterSpec) -> io::Result<Self> {
        let name = node.to_string();
        let place = spec.directory.join(&name);
        fs::create_dir_all(&place)?;
        let disk = spec.own_disks.then(|| Ext4::create(&place, DISK_BYTES)).transpose()?;
        let clock = spec.own_clocks.then(|| FakeClock::new(place.join("clock"))).transpose()?;
        // On a disk of its own, a directory below the mount point, in which ext4 has its `lost+found`.
        let data = disk.as_ref().map_or(&*place, Ext4::path).join("data");
        let is_production = spec.shape == Shape::Production;
        let peers = if is_production {
            Peers::Alone
        } else if spec.nodes != 1 {
            Peers::Founders(server::founders(Node::first(spec.nodes).map(|node| (node, address(node, PEER)))))
        } else if spec.changes {
            Peers::Alone
        } else {
            Peers::Unset
        };
        let endpoint = Endpoint {
            name: name.clone(),
            http: address(
                node,
                match spec.shape {
                    Shape::Plain => HTTP,
                    Shape::Production => HTTPS,
                    Shape::Etcd => ETCD,
                },
            ),
            grpc: address(node, GRPC),
            etcd: Some(address(node, ETCD)),
            access: Access::default(),
        };
        let (governance, plain_http) = match spec.shape {
            Shape::Production => ("all", SocketAddr::from((Ipv4Addr::LOCALHOST, HTTP))),
            Shape::Plain | Shape::Etcd => (if spec.governed { "writes" } else { "open" }, endpoint.http),
        };
        let settings = ServerSettings {
            etcd: endpoint.etcd,
            peer: address(node, PEER),
            peers,
            governance,
            ..ServerSettings::new(&name, &data, plain_http, endpoint.grpc)
        };
        Ok(Self {
            inner: server::Server::new(settings, spec.directory.join(format!("{node}.log"))),
            node,
            shape: spec.shape,
            nodes: spec.nodes,
            endpoint,
            binary: spec.old_binary.as_ref().unwrap_or(&spec.binary).clone(),
            disk,
            clock,
            governance: spec.governed.then(|| governance::server_arguments(&spec.directory)),
            https: spec.https.then(|| https::server_arguments(&spec.directory, Host::Node(node))),
            seal_key: spec.sealed.then(|| spec.directory.join(SEAL_KEY)),
            without_flushes: spec.without_flushes,
            variables: spec.settings,
            started: Instant::now(),
        })
    }

    /// Returns its process.
    pub fn process(&self) -> &Process {
        &self.inner.process
    }

    /// Returns its process, to end it.
    pub fn process_mut(&mut self) -> &mut Process {
        &mut self.inner.process
    }

    /// Returns the number of the server.
    pub fn node(&self) -> Node {
        self.node
    }

    /// Returns its addresses for clients.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(super) fn set_access(&mut self, access: Access) {
        self.endpoint.access = access;
    }

    /// Sets its binary, from its next start on.
    pub(super) fn set_binary(&mut self, binary: PathBuf) {
        self.binary = binary;
    }

    /// Returns the time since its last start.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the address for its peers.
    pub fn peer(&self) -> SocketAddr {
        self.inner.settings.peer
    }

    /// Changes the address for its peers, from its next start on.
    pub fn change_peer_port(&mut self) {
        self.inner.settings.peer = address(self.node, self.peer().port() + 1);
    }

    /// Sets the addresses of the servers that it joins, from its next start on.
    pub(super) fn set_seeds(&mut self, seeds: Vec<SocketAddr>) {
        self.inner.settings.peers = Peers::Seeds(seeds);
    }

    /// Removes the data of a stopped server.
    ///
    /// # Errors
    /// The server is running, or the disk fails.
    pub fn wipe(&self) -> io::Result<()> {
        match self.inner.wipe() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns its data directory.
    pub fn data(&self) -> &Path {
        &self.inner.settings.data
    }

    /// Returns whether it is ready now.
    pub fn is_ready(&self) -> bool {
        is_ready(self.shape, &self.endpoint)
    }

    /// Returns whether it has this exit status after an orderly shutdown.
    pub fn is_orderly_end(&self, status: ExitStatus) -> bool {
        status.success() || (self.shape == Shape::Etcd && etcd::has_ended_in_order(status))
    }

    /// Returns its disk, if it has its own.
    pub fn disk(&self) -> Option<&Ext4> {
        self.disk.as_ref()
    }

    /// Returns its wall clock, if that can be set.
    pub fn clock(&self) -> Option<&FakeClock> {
        self.clock.as_ref()
    }

    /// Returns whether it needs an invitation to start.
    pub(super) fn lacks_identity(&self) -> bool {
        self.shape == Shape::Production && !self.data().join(IDENTITY).join("settings.toml").exists()
    }

    /// Starts the process on the data that it has.
    pub(super) fn start(&mut self, network: &Network) -> io::Result<()> {
        if self.shape == Shape::Etcd {
            let mut command = etcd::command(&self.binary, &self.inner.settings, self.nodes);
            return network.inside(Host::Node(self.node), || self.inner.process.start(&mut command))?;
        }
        let mut command = self.command();
        command.arg("serve").args(self.governance.iter().flatten()).args(self.https.iter().flatten());
        self.spawn(network, command)
    }

    /// Starts the process with `init` or `join` and their arguments, which give it an identity.
    pub(super) fn start_with(&mut self, network: &Network, arguments: &[&OsStr]) -> io::Result<()> {
        let mut command = self.command();
        command.args(arguments).arg(CERTIFICATE_LIFETIME);
        command.arg(format!("--advertise={}", self.endpoint.grpc.ip()));
        // The invitation names the other servers.
        self.inner.settings.peers = Peers::Alone;
        self.spawn(network, command)
    }

    fn spawn(&mut self, network: &Network, mut command: Command) -> io::Result<()> {
        self.started = Instant::now();
        network.inside(Host::Node(self.node), || self.inner.start(&mut command))?
    }

    /// Waits until it is ready. Returns the time that it took.
    pub(super) fn await_ready(&mut self, within: Duration) -> io::Result<Duration> {
        self.inner.process.await_ready(within, || is_ready(self.shape, &self.endpoint))
    }

    /// Waits until it is ready, or has ended.
    ///
    /// # Errors
    /// The status of the process can't be read.
    pub fn await_ready_or_end(&mut self, within: Duration) -> io::Result<Readiness> {
        self.inner.process.await_ready_or_end(within, || is_ready(self.shape, &self.endpoint))
    }

    /// Waits until its log grows, or it has ended.
    ///
    /// # Errors
    /// The status of the process can't be read.
    pub fn await_writes_or_end(&mut self, within: Duration) -> io::Result<Readiness> {
        let mut first = None;
        self.inner.process.await_ready_or_end(within, || {
            let bytes = metrics(&self.endpoint, [LOG_BYTES]);
            first = first.or(bytes);
            bytes > first
        })
    }

    fn command(&self) -> Command {
        let mut command = if self.without_flushes {
            without_flushes(&self.binary, "fsync,fdatasync")
        } else {
            Command::new(&self.binary)
        };
        // The server has its own process group, so that it doesn't get the signals that a terminal sends to
        // the harness.
        command.process_group(0);
        command.envs(self.variables.iter().copied());
        command.envs(self.seal_key.iter().map(|key| ("SPINE_SEAL_KEY", key)));
        if let Some(clock) = &self.clock {
            command.envs(clock.environment());
        }
        command
    }

    /// Returns the term of the server, if it reports that it is the leader.
    pub fn leading_term(&self) -> Option<u64> {
        if self.shape == Shape::Etcd {
            return etcd::leading_term(&self.endpoint, RESPONSE_TIMEOUT);
        }
        let [is_leader, term] = metrics(&self.endpoint, ["spine_raft_is_leader", "spine_raft_term"])?;
        (is_leader == 1).then_some(term)
    }

    /// Returns the bytes that the server has flushed to its log since its start.
    pub fn log_bytes(&self) -> Option<u64> {
        let [bytes] = metrics(&self.endpoint, [LOG_BYTES])?;
        Some(bytes)
    }

    /// Returns the feature level that is in force on it.
    pub fn feature_level(&self) -> Option<u64> {
        let [level] = metrics(&self.endpoint, ["spine_rules"])?;
        Some(level)
    }

    /// Returns the release that it reports.
    pub fn version(&self) -> Option<String> {
        let answer = self.endpoint.get("/metrics", RESPONSE_TIMEOUT).ok()?;
        let (_, version) = answer.text().split_once("spine_build_info{version=\"")?;
        version.split('"').next().map(str::to_owned)
    }

    /// Returns the time of its wall clock, from the timestamp of its metrics.
    pub fn wall_clock(&self) -> Option<SystemTime> {
        let answer = self.endpoint.get("/v1/agent/metrics", RESPONSE_TIMEOUT).ok()?;
        let metrics: serde_json::Value = serde_json::from_slice(&answer.body).ok()?;
        humantime::parse_rfc3339_weak(metrics["Timestamp"].as_str()?).ok()
    }
}

fn metrics<const N: usize>(server: &Endpoint, names: [&str; N]) -> Option<[u64; N]> {
    let answer = server.get("/metrics", RESPONSE_TIMEOUT).ok()?;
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

fn is_ready(shape: Shape, server: &Endpoint) -> bool {
    match shape {
        Shape::Plain | Shape::Production => server.is_ready(RESPONSE_TIMEOUT),
        Shape::Etcd => etcd::is_ready(server, RESPONSE_TIMEOUT),
    }
}

pub(super) fn address(node: Node, port: u16) -> SocketAddr {
    SocketAddr::from((Host::Node(node).address(), port))
}
