//! Cluster under test: processes of the real binary. Each has its own host, and can have its own disk and
//! wall clock.
//!
//! [`Cluster`] starts and stops the servers. [`server`] is one of them, and [`fake_clock`] its wall clock.
//! [`production`] sets up a secure cluster, which also has hosts with an [`agent`]. [`etcd`] puts real etcd
//! in the place of Spine.
//! All functions block: they are called by the one thread that injects the faults, beside the clients'
//! runtime.
//!
//! A cluster needs a process in its own namespaces ([`spine_testbed::namespace`]). The hosts, mounts and
//! servers end with that process.

pub mod agent;
pub mod etcd;
pub mod fake_clock;
pub(crate) mod https;
mod log_engine;
pub mod production;
pub mod server;
mod shape;

use std::{
    env, fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use agent::Agent;
pub use log_engine::LogEngine;
use server::Server;
pub use shape::Shape;
use spine_testbed::namespace;

use crate::{
    endpoint::Endpoints,
    governance,
    net::{Host, Network, Node},
    schedule::Release,
};

/// Parameters of a cluster.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a property of the cluster")]
pub struct ClusterSpec {
    /// The binary under test.
    pub binary: PathBuf,
    /// Binary of the previous release, if the servers begin with that.
    pub old_binary: Option<PathBuf>,
    /// Setup of the cluster.
    pub shape: Shape,
    /// Number of servers.
    pub nodes: u8,
    /// True if each server has its own disk, which can fail.
    pub own_disks: bool,
    /// True if each server has its own wall clock, which can be set.
    pub own_clocks: bool,
    /// True if the members will change. The cluster then has a guest: one more server, which can join and
    /// leave.
    pub changes: bool,
    /// True if a plain cluster asks for credentials, see [`crate::governance`].
    pub governed: bool,
    /// True if the servers of a plain cluster have a sealing key, so that they can sign certificates.
    pub sealed: bool,
    /// True if the servers of a plain cluster also have a port with TLS, for agents.
    pub https: bool,
    /// True if flushes do nothing, because strace responds in place of the kernel: a planted defect that
    /// power cuts must reveal.
    pub without_flushes: bool,
    /// Further settings of each server, as environment variables.
    pub settings: &'static [(&'static str, &'static str)],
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
    agents: Vec<Agent>,
    network: Network,
    spec: ClusterSpec,
}

/// Names of the hosts with agents in a cluster of the production shape.
pub const AGENTS: [&str; 2] = ["h1", "h2"];

/// Time limit for a server to become ready, at its first start or a later one, on a loaded machine.
pub const READY_WITHIN: Duration = Duration::from_secs(30);

/// Time limit for an orderly shutdown, on a loaded machine. Release 0.4.0 waits up to 10 s for open requests,
/// and then writes a checkpoint.
pub const STOPPED_WITHIN: Duration = Duration::from_secs(30);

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
        let is_production = spec.shape == Shape::Production;
        // `spine init` makes its own keys.
        let spec = &ClusterSpec {
            governed: spec.governed && !is_production,
            sealed: spec.sealed && !is_production,
            ..spec.clone()
        };
        if spec.sealed {
            governance::write_secret(&spec.directory.join(server::SEAL_KEY), &[7; 32])?;
        }
        if spec.governed {
            governance::create_files(&spec.directory, &spec.binary)?;
        }
        if spec.https {
            https::create_files(&spec.directory, &spec.binary, Node::first(spec.nodes).map(Host::Node))?;
        }
        let servers: io::Result<Vec<Server>> =
            Node::first(spec.nodes).map(|node| Server::new(node, spec)).collect();
        let guest = spec.changes.then(|| Server::new(Node(spec.nodes + 1), spec));
        let mut cluster = Self {
            servers: servers?,
            guest: guest.transpose()?,
            is_changed: false,
            agents: Vec::new(),
            // Behind the servers come the guest and the agents.
            network: Network::start(spec.nodes + 3, spec.seed)?,
            spec: spec.clone(),
        };
        if is_production {
            cluster.found()?;
        }
        let nodes = cluster.nodes();
        for node in &nodes {
            cluster.start_node(*node)?;
        }
        let start = Instant::now();
        for node in nodes {
            cluster.await_ready(node, READY_WITHIN.saturating_sub(start.elapsed()))?;
        }
        if spec.governed {
            governance::allow_anonymous(cluster.servers[0].endpoint())?;
        }
        if is_production {
            cluster.await_voters()?;
            for (name, number) in AGENTS.into_iter().zip(spec.nodes + 2..) {
                let (host, invitation) = (Host::Node(Node(number)), cluster.invite("host", name)?);
                cluster.agents.push(Agent::join(name, host, &invitation, spec, &cluster.network)?);
            }
        }
        Ok(cluster)
    }

    /// Returns the addresses for the clients.
    pub fn endpoints(&self) -> Endpoints {
        Endpoints {
            nodes: self.servers.iter().map(|server| server.endpoint().clone()).collect(),
            agents: self.agents.iter().map(|agent| agent.endpoint.clone()).collect(),
            harness: Host::Clients.address().into(),
        }
    }

    /// Returns the setup of the cluster.
    pub fn shape(&self) -> Shape {
        self.spec.shape
    }

    /// Returns the agents.
    pub fn agents(&self) -> &[Agent] {
        &self.agents
    }

    /// Returns what is wrong with the agents, once the cluster has recovered from all faults.
    pub fn problems_of_agents(&self) -> Vec<String> {
        self.agents.iter().filter_map(Agent::problem).collect()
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

    /// Chooses the release of a server, from its next start on.
    ///
    /// # Errors
    /// The cluster has no previous release.
    pub fn set_release(&mut self, node: Node, release: Release) -> io::Result<()> {
        let binary = match release {
            Release::Previous => self.spec.old_binary.clone(),
            Release::Current => Some(self.spec.binary.clone()),
        };
        let binary =
            binary.ok_or_else(|| io::Error::other("no previous release has founded this cluster"))?;
        self.server_mut(node).set_binary(binary);
        Ok(())
    }

    /// Starts a server that doesn't run.
    ///
    /// # Errors
    /// The process can't be started.
    pub fn start_node(&mut self, node: Node) -> io::Result<()> {
        if self.server(node).process().id().is_some() {
            return Ok(());
        }
        let needs_invitation = self.server(node).lacks_identity();
        let invitation = needs_invitation.then(|| self.invite("server", &node.to_string())).transpose()?;
        let others = self.servers.iter().filter(|server| server.node() != node);
        let others: Vec<SocketAddr> = others.map(Server::peer).collect();
        let mut all = self.servers.iter_mut().chain(&mut self.guest);
        let server = all.find(|server| server.node() == node).expect(NODE_EXISTS);
        if let Some(file) = invitation {
            return server
                .start_with(&self.network, &["join".as_ref(), "--invitation-file".as_ref(), file.as_ref()]);
        }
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
        let mut failures = Vec::new();
        let servers = self.servers.iter_mut().chain(&mut self.guest).map(Server::process_mut);
        for process in servers.chain(self.agents.iter_mut().map(|agent| &mut agent.process)) {
            failures.extend(process.unexpected_failures()?);
        }
        Ok(failures)
    }

    /// Shuts all agents and servers down, and kills those that take too long.
    ///
    /// # Errors
    /// A process can't be signalled.
    pub fn stop(&mut self) -> io::Result<()> {
        for agent in &mut self.agents {
            agent.process.stop(STOPPED_WITHIN)?;
        }
        for server in self.servers.iter_mut().chain(&mut self.guest) {
            server.process_mut().stop(STOPPED_WITHIN)?;
        }
        Ok(())
    }
}

const NODE_EXISTS: &str = "a node is one of `Cluster::nodes`, or the guest";

/// Finds a program such as `etcd`: the file in `SPINE_ETCD_BINARY`, or else one of that name in the `PATH`.
///
/// # Errors
/// The file doesn't exist.
pub fn program(name: &str) -> io::Result<PathBuf> {
    let variable = format!("SPINE_{}_BINARY", name.to_uppercase());
    let candidates = match env::var_os(&variable) {
        Some(named) => vec![PathBuf::from(named)],
        None => env::split_paths(&env::var_os("PATH").unwrap_or_default()).map(|it| it.join(name)).collect(),
    };
    let missing =
        format!("there is no binary of {name}: put it into the PATH, or set {variable} to its file");
    let found = candidates.into_iter().find(|path| path.is_file());
    found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, missing))?.canonicalize()
}

/// Finds the interpreter that has `hms_spine` and Patroni. Its links aren't resolved: they lead out of a
/// virtual environment.
pub(crate) fn python() -> io::Result<PathBuf> {
    env::var_os("SPINE_PYTHON_BINARY").map_or_else(|| Ok("python3".into()), std::path::absolute)
}

/// Finds the binary of the previous release: `SPINE_OLD_BIN`.
///
/// # Errors
/// The file doesn't exist.
pub fn old_binary() -> io::Result<PathBuf> {
    let missing = "there is no previous release to upgrade from: set SPINE_OLD_BIN to its binary";
    let found = env::var_os("SPINE_OLD_BIN").map(PathBuf::from).filter(|path| path.is_file());
    fs::canonicalize(found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, missing))?)
}

/// Finds the binary of the agents: `SPINE_AGENT_BIN`, or else that of the servers.
pub(crate) fn agent_binary(of_servers: &Path) -> io::Result<PathBuf> {
    let Some(named) = env::var_os("SPINE_AGENT_BIN") else { return Ok(of_servers.to_owned()) };
    fs::canonicalize(named).map_err(|error| io::Error::new(error.kind(), format!("SPINE_AGENT_BIN: {error}")))
}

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
