//! Cluster under test: processes of the real binary. Each has its own host, and can have its own disk and
//! wall clock.
//!
//! [`Cluster`] starts and stops the servers. [`server`] is one of them, and [`fake_clock`] its wall clock.
//! All functions block: they are called by the one thread that injects the faults, beside the clients'
//! runtime.
//!
//! A cluster needs a process in its own namespaces ([`spine_testbed::namespace`]). The hosts, mounts and
//! servers end with that process.

pub mod fake_clock;
pub mod server;

use std::{
    env, fs, io,
    net::SocketAddr,
    path::PathBuf,
    time::{Duration, Instant},
};

use server::Server;
use spine_testbed::namespace;

use crate::{
    endpoint::{Endpoint, Endpoints},
    governance,
    net::{Host, Network, Node},
};

/// Parameters of a cluster.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a property of the cluster")]
pub struct ClusterSpec {
    /// The binary under test.
    pub binary: PathBuf,
    /// Number of servers.
    pub nodes: u8,
    /// True if each server has its own disk, which can fail.
    pub own_disks: bool,
    /// True if each server has its own wall clock, which can be set.
    pub own_clocks: bool,
    /// True if the members will change. The cluster then has a guest: one more server, which can join and
    /// leave.
    pub changes: bool,
    /// True if the cluster asks for credentials, see [`crate::governance`].
    pub governed: bool,
    /// True if the servers have a sealing key, so that they can sign certificates.
    pub sealed: bool,
    /// True if flushes do nothing, because strace responds in place of the kernel: a planted defect that
    /// power cuts must reveal.
    pub without_flushes: bool,
    /// Directory for logs, disks and data.
    pub directory: PathBuf,
    /// Seed that decides which packets a lossy link drops.
    pub seed: u64,
}

/// Servers with their own network.
#[derive(Debug)]
pub struct Cluster {
    // Declared before the network, so that the processes end before their hosts do.
    servers: Vec<Server>,
    /// Server that is no member, but may become one for a while.
    guest: Option<Server>,
    /// True when the members or their addresses may differ from the initial cluster.
    is_changed: bool,
    network: Network,
}

/// Time limit for a server to become ready, at its first start or a later one, on a loaded machine.
pub const READY_WITHIN: Duration = Duration::from_secs(30);

/// Time limit for an orderly shutdown: that of the server's own drain.
pub const STOPPED_WITHIN: Duration = Duration::from_secs(12);

impl Cluster {
    /// Starts a cluster, and waits until every server is ready.
    ///
    /// # Errors
    /// The process has no namespaces of its own, something that the cluster needs is missing, or a server
    /// doesn't become ready. The error then contains the end of that server's log.
    pub fn start(spec: &ClusterSpec) -> io::Result<Self> {
        if !namespace::is_inside() {
            return Err(io::Error::other(
                "a cluster needs a process in its own namespaces: call namespace::enter first",
            ));
        }
        fs::create_dir_all(&spec.directory)?;
        if spec.sealed {
            governance::write_secret(&spec.directory.join(server::SEAL_KEY), &[7; 32])?;
        }
        if spec.governed {
            governance::create_files(&spec.directory, &spec.binary)?;
        }
        let servers: io::Result<Vec<Server>> =
            Node::first(spec.nodes).map(|node| Server::new(node, spec)).collect();
        let guest = spec.changes.then(|| Server::new(Node(spec.nodes + 1), spec));
        let mut cluster = Self {
            servers: servers?,
            guest: guest.transpose()?,
            is_changed: false,
            network: Network::start(spec.nodes + u8::from(spec.changes), spec.seed)?,
        };
        let nodes = cluster.nodes();
        for node in &nodes {
            cluster.start_node(*node)?;
        }
        let start = Instant::now();
        for node in nodes {
            cluster.await_ready(node, READY_WITHIN.saturating_sub(start.elapsed()))?;
        }
        if spec.governed {
            governance::allow_anonymous(cluster.servers[0].http())?;
        }
        Ok(cluster)
    }

    /// Returns the addresses for the clients.
    pub fn endpoints(&self) -> Endpoints {
        let nodes = self.servers.iter().map(|server| Endpoint {
            name: server.node().to_string(),
            http: server.http(),
            grpc: server.grpc(),
            etcd: Some(server.etcd()),
        });
        Endpoints { nodes: nodes.collect(), harness: Host::Clients.address().into() }
    }

    /// Returns all servers except the guest, in the order of their numbers.
    pub fn nodes(&self) -> Vec<Node> {
        self.servers.iter().map(Server::node).collect()
    }

    /// Returns the network between the servers.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns a server.
    pub fn server(&self, node: Node) -> &Server {
        let mut all = self.servers.iter().chain(&self.guest);
        all.find(|server| server.node() == node).expect(NODE_EXISTS)
    }

    /// Returns a server, to start or stop it.
    pub fn server_mut(&mut self, node: Node) -> &mut Server {
        let mut all = self.servers.iter_mut().chain(&mut self.guest);
        all.find(|server| server.node() == node).expect(NODE_EXISTS)
    }

    /// Returns the guest of a cluster whose members change.
    pub fn guest(&self) -> Node {
        self.guest.as_ref().expect("it was asked for").node()
    }

    /// Makes servers look for the current addresses of the other servers when they start, and not for those
    /// of the initial cluster.
    pub fn begin_changes(&mut self) {
        self.is_changed = true;
    }

    /// Starts a server that doesn't run.
    ///
    /// # Errors
    /// The process can't be started.
    pub fn start_node(&mut self, node: Node) -> io::Result<()> {
        let others = self.servers.iter().filter(|server| server.node() != node);
        let others: Vec<SocketAddr> = others.map(Server::peer).collect();
        let mut all = self.servers.iter_mut().chain(&mut self.guest);
        let server = all.find(|server| server.node() == node).expect(NODE_EXISTS);
        if self.is_changed && !others.is_empty() {
            server.set_seeds(others);
        }
        server.start(&self.network)
    }

    /// Waits until a server is ready. Returns the time that it took.
    ///
    /// # Errors
    /// The server ended by itself, or isn't ready within `deadline`. The error has the end of its output.
    pub fn await_ready(&mut self, node: Node, deadline: Duration) -> io::Result<Duration> {
        self.server_mut(node).await_ready(deadline)
    }

    /// Returns the leader. If several servers claim to lead, it is the one with the newest term.
    pub fn leader(&self) -> Option<Node> {
        let leading = self.servers.iter().filter(|server| !server.process().is_suspended());
        let leading = leading.filter_map(|server| Some((server.leading_term()?, server.node())));
        leading.max().map(|(_, node)| node)
    }

    /// Returns the failures that the harness did not cause: processes that ended, each with the end of its
    /// log, and threads that panicked. Each failure is returned once.
    ///
    /// # Errors
    /// The status of a process can't be read.
    pub fn unexpected_failures(&mut self) -> io::Result<Vec<String>> {
        let mut unexpected_failures = Vec::new();
        for server in self.servers.iter_mut().chain(&mut self.guest) {
            unexpected_failures.extend(server.new_panics());
            if let Some(status) = server.process_mut().await_end(Duration::ZERO)? {
                let (node, said) = (server.node(), server.process().last_output());
                unexpected_failures.push(format!("{node} ended by itself with {status}:\n{said}"));
            }
        }
        Ok(unexpected_failures)
    }

    /// Shuts all servers down, and kills those that take too long.
    ///
    /// # Errors
    /// A process can't be signalled.
    pub fn stop(&mut self) -> io::Result<()> {
        for server in self.servers.iter_mut().chain(&mut self.guest) {
            server.process_mut().stop(STOPPED_WITHIN)?;
        }
        Ok(())
    }
}

const NODE_EXISTS: &str = "a node is one of `Cluster::nodes`, or the guest";

/// Finds the binary under test: `SPINE_BIN`, or else `spine` in the directory of the harness, or in the one
/// above it for a test.
///
/// # Errors
/// The file doesn't exist.
pub fn binary() -> io::Result<PathBuf> {
    let own = env::current_exe()?;
    let named = env::var_os("SPINE_BIN").map(PathBuf::from);
    let built = own.ancestors().skip(1).take(2).map(|place| place.join("spine"));
    let found = match named {
        Some(path) => path.is_file().then_some(path),
        None => built.into_iter().find(|path| path.is_file()),
    };
    found.map(fs::canonicalize).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            "there is no binary to test: run cargo build --bin spine, or set SPINE_BIN",
        )
    })?
}
