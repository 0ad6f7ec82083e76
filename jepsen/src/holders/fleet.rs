//! Registry of a trial: three servers, and three hosts with agents. All have their default timing, except
//! where a comment says otherwise.

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use rustix::mount::{MountFlags, mount};
use spine_testbed::{
    process::{self, Process},
    wait,
};

use super::record::{Side, Target};
use crate::{
    db::{self, Cluster, ClusterSpec, STOPPED_WITHIN, Shape, https},
    http,
    net::{Host, Network, Node},
    schedule::Release,
};

pub(super) const SERVERS: [Node; 3] = [Node(1), Node(2), Node(3)];
/// Host of the programs that hold the locks first.
pub(super) const INCUMBENT: Node = Node(4);
/// Host of the programs that wait.
pub(super) const SUCCESSOR: Node = Node(5);
/// Host without programs, which is lost together with the incumbent's in a mass failure.
pub(super) const NEIGHBOUR: Node = Node(6);

pub(super) const HTTP: u16 = 8500;
pub(super) const GRPC: u16 = 8502;
pub(super) const DNS: u16 = 8600;
pub(super) const ETCD: u16 = 2379;

/// Time limit for each step of the setup, beside other trials on a busy machine.
pub(super) const STEP_WITHIN: Duration = Duration::from_secs(90);
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Folder of a trial with the holders' actions, and the data of agents, databases and Consul's servers.
pub(super) const DATA: &str = "data";

/// Servers and agents. Dropping it kills them.
pub(super) struct Fleet {
    /// Agents, and the servers of Consul. Declared first, so that they end before their hosts do.
    processes: BTreeMap<Node, Process>,
    servers: Servers,
    pub(super) target: Target,
    /// Binary with which a process in `processes` starts.
    binary: PathBuf,
    directory: PathBuf,
}

enum Servers {
    SpineOrEtcd(Box<Cluster>),
    Consul(Network),
}

impl Fleet {
    /// Starts the servers and the agents of `hosts`, and waits until the catalog has these hosts.
    pub(super) fn start(target: Target, hosts: &[Node], directory: &Path) -> io::Result<Self> {
        mount_data(directory)?;
        let old_binary = (target == Target::Upgrade).then(db::old_binary).transpose()?;
        let spec = ClusterSpec {
            binary: binary(target)?,
            old_binary,
            shape: if target == Target::Etcd { Shape::Etcd } else { Shape::Plain },
            nodes: 3,
            https: !matches!(target, Target::Etcd | Target::Consul),
            directory: directory.to_owned(),
            ..ClusterSpec::default()
        };
        let servers = if target == Target::Consul {
            Servers::Consul(Network::start(NEIGHBOUR.0, 0)?)
        } else {
            Servers::SpineOrEtcd(Box::new(Cluster::start(&spec)?))
        };
        let binary = spec.old_binary.unwrap_or(spec.binary);
        let mut fleet =
            Self { processes: BTreeMap::new(), servers, target, binary, directory: spec.directory };
        if target == Target::Etcd {
            return Ok(fleet);
        }
        for node in SERVERS.iter().chain(hosts) {
            fleet.start_node(*node)?;
        }
        for node in SERVERS.iter().chain(hosts) {
            fleet.await_listed(*node)?;
        }
        Ok(fleet)
    }

    pub(super) fn network(&self) -> &Network {
        match &self.servers {
            Servers::SpineOrEtcd(cluster) => cluster.network(),
            Servers::Consul(network) => network,
        }
    }

    pub(super) fn process(&mut self, node: Node) -> &mut Process {
        match &mut self.servers {
            Servers::SpineOrEtcd(cluster) if SERVERS.contains(&node) => {
                cluster.server_mut(node).process_mut()
            }
            _ => self.processes.get_mut(&node).expect("it was started before"),
        }
    }

    /// Starts a server or an agent on the data that it has.
    pub(super) fn start_node(&mut self, node: Node) -> io::Result<()> {
        let mut command = match &mut self.servers {
            Servers::SpineOrEtcd(cluster) if SERVERS.contains(&node) => return cluster.start_node(node),
            Servers::SpineOrEtcd(_) => spine_agent(&db::agent_binary(&self.binary)?, node, &self.directory),
            Servers::Consul(_) => consul_agent(&self.binary, node),
        };
        command.arg("--data-dir").arg(self.directory.join(DATA).join(node.to_string()));
        let mut process = Process::new(&node.to_string(), self.directory.join(format!("{node}.log")));
        self.network().inside(Host::Node(node), || process.start(&mut command))??;
        self.processes.insert(node, process);
        Ok(())
    }

    /// Waits until a server or an agent answers that its own node is healthy.
    fn await_listed(&mut self, node: Node) -> io::Result<()> {
        let path = format!("/v1/health/node/{node}?consistent");
        let is_listed = || {
            let checks = http::get(address(node, HTTP), &path, RESPONSE_TIMEOUT);
            checks.ok().filter(|checks| checks.text().contains("\"passing\"")).ok_or(())
        };
        wait::until_ok(STEP_WITHIN, is_listed).map(drop).map_err(|()| {
            io::Error::other(format!("{node} isn't healthy:\n{}", self.process(node).last_output()))
        })
    }

    /// Returns the leader, and then the followers.
    pub(super) fn leader_first(&self) -> io::Result<[Node; 3]> {
        let leader = wait::until(STEP_WITHIN, || match &self.servers {
            Servers::SpineOrEtcd(cluster) => cluster.leader(),
            Servers::Consul(_) => {
                let leader =
                    http::get(address(SERVERS[0], HTTP), "/v1/status/leader", RESPONSE_TIMEOUT).ok()?;
                SERVERS.into_iter().find(|node| leader.text().contains(&address(*node, 8300).to_string()))
            }
        });
        let leader = leader.ok_or_else(|| io::Error::other("the servers have no leader"))?;
        let mut servers = SERVERS;
        servers.sort_by_key(|node| *node != leader);
        Ok(servers)
    }

    /// Upgrades the servers and then the agents, and makes that final, as `docs/upgrading.md` describes it.
    pub(super) fn upgrade(&mut self) -> io::Result<()> {
        self.binary = db::binary()?;
        let agents: Vec<Node> = self.processes.keys().copied().collect();
        let level_before = self.cluster().server(SERVERS[0]).feature_level();
        for node in SERVERS.into_iter().chain(agents) {
            if SERVERS.contains(&node) {
                self.cluster().set_release(node, Release::Current)?;
            }
            self.process(node).stop(STOPPED_WITHIN)?;
            self.start_node(node)?;
            self.await_listed(node)?;
        }
        let cluster = self.cluster();
        wait::until_ok(STEP_WITHIN, || process::run(&mut cluster.command(&["upgrade", "finalize"])))?;
        let is_raised =
            wait::until_true(STEP_WITHIN, || cluster.server(SERVERS[0]).feature_level() > level_before);
        is_raised.then_some(()).ok_or_else(|| io::Error::other("the upgrade hasn't raised the feature level"))
    }

    fn cluster(&mut self) -> &mut Cluster {
        match &mut self.servers {
            Servers::SpineOrEtcd(cluster) => cluster,
            Servers::Consul(_) => unreachable!("only Spine is upgraded"),
        }
    }

    /// Returns the panics of all processes, and the processes that ended by themselves.
    pub(super) fn unexpected_failures(&mut self) -> io::Result<Vec<String>> {
        let mut failures = match &mut self.servers {
            Servers::SpineOrEtcd(cluster) => cluster.unexpected_failures()?,
            Servers::Consul(_) => Vec::new(),
        };
        for process in self.processes.values_mut() {
            failures.extend(process.unexpected_failures()?);
        }
        Ok(failures)
    }
}

/// Creates the folders of a trial for data, in memory: a disk that other programs keep busy would be a second
/// fault. The data ends with the trial's namespaces.
fn mount_data(directory: &Path) -> io::Result<()> {
    for folder in SERVERS.map(|server| server.to_string()).into_iter().chain([DATA.to_owned()]) {
        let folder = directory.join(folder);
        fs::create_dir_all(&folder)?;
        mount("tmpfs", &folder, "tmpfs", MountFlags::empty(), None)?;
    }
    Ok(())
}

/// Finds the binary that a target runs during the fault.
pub(super) fn binary(target: Target) -> io::Result<PathBuf> {
    match target {
        Target::Previous => db::old_binary(),
        Target::Spine | Target::Upgrade => db::binary(),
        Target::Consul => db::program("consul"),
        Target::Etcd => db::program("etcd"),
    }
}

pub(super) fn host_of(side: Side) -> Node {
    match side {
        Side::Incumbent => INCUMBENT,
        Side::Successor => SUCCESSOR,
    }
}

pub(super) fn address(node: Node, port: u16) -> SocketAddr {
    SocketAddr::from((Host::Node(node).address(), port))
}

fn spine_agent(binary: &Path, node: Node, directory: &Path) -> Command {
    let mut command = Command::new(binary);
    command.args(["agent", "--name", &node.to_string()]);
    command.args(https::agent_arguments(directory, SERVERS.into_iter().map(Host::Node)));
    for (api, port) in [("http", HTTP), ("grpc", GRPC), ("dns", DNS)] {
        command.arg(format!("--{api}-addr={}", address(node, port)));
    }
    command
}

fn consul_agent(binary: &Path, node: Node) -> Command {
    let own = Host::Node(node).address().to_string();
    let mut command = Command::new(binary);
    command.args(["agent", "-node", &node.to_string(), "-bind", &own, "-client", &own, "-retry-interval=1s"]);
    command.args(SERVERS.map(|server| format!("-retry-join={}", Host::Node(server).address())));
    // With the default multiplier Consul would elect five times slower, and be an easier control.
    command.args(["-hcl", "performance { raft_multiplier = 1 }", "-hcl", "disable_update_check = true"]);
    if SERVERS.contains(&node) {
        command.args(["-server", "-bootstrap-expect=3"]);
    }
    command
}
