//! Processes of the servers and agents, each in its own network, and the operator's requests to them.
//!
//! Writes need a token, and each agent's own may write nothing but its node.

use std::{
    collections::BTreeMap, fs, io, net::SocketAddr, os::unix::process::CommandExt, path::PathBuf,
    process::Command, thread, time::Duration,
};

use serde_json::{Value, json};
use spine_testbed::{
    process::{self, Process},
    server::{Peers, ServerSettings, founders, is_ready},
    wait,
};

use super::HostsPlan;
use crate::{
    checker::hosts::LEASE,
    db::{self, READY_WITHIN, https},
    governance::{self, ROOT_SECRET},
    http,
    net::{Host, Network, Node},
};

/// Servers of the cluster. As many more replace them.
pub(super) const SERVERS: u8 = 3;
/// Hosts with agents. Half as many more replace some of them.
pub(super) const HOSTS: u8 = 10;
/// Folder of a run with the data of all processes.
pub(super) const DATA: &str = "data";
/// Token of the programs on the hosts, which may write every service.
pub(super) const PROGRAM_SECRET: &str = "5ec2e700-0000-4000-8000-000000000002";
/// Policy of that token.
pub(super) const PROGRAM_POLICY: &str = "programs";

pub(super) const HTTP: u16 = 8500;
pub(super) const GRPC: u16 = 8502;
pub(super) const DNS: u16 = 8600;
const PEER: u16 = 8300;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

/// Settings of all servers: limits that only faults reach.
const SERVER_OPTIONS: [&str; 3] =
    ["--state-quota-bytes=16777216", "--client-requests-max=16", "--client-connections-max=32"];

/// Machine of a server (`n1` to `n6`) or of an agent (`h1` to `h15`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Machine {
    Server(u8),
    Agent(u8),
}

impl Machine {
    pub(super) fn name(self) -> String {
        match self {
            Self::Server(number) => format!("n{number}"),
            Self::Agent(number) => format!("h{number}"),
        }
    }

    pub(super) fn host(self) -> Host {
        Host::Node(Node(match self {
            Self::Server(number) => number,
            Self::Agent(number) => 2 * SERVERS + number,
        }))
    }

    pub(super) fn address(self, port: u16) -> SocketAddr {
        SocketAddr::from((self.host().address(), port))
    }

    /// Returns whether it is an agent that reaches the servers over TLS. Every fifth one uses plain text.
    pub(super) fn uses_tls(self) -> bool {
        matches!(self, Self::Agent(number) if number % 5 != 0)
    }

    /// Returns the secret of an agent's own token.
    pub(super) fn secret(self) -> String {
        format!("5ec2e700-0000-4000-8000-1{:011}", self.host().address().octets()[3])
    }
}

/// Servers and agents. Dropping it kills them.
pub(super) struct Fleet {
    // Declared before the network, so that the processes end before their hosts do.
    processes: BTreeMap<Machine, Process>,
    pub(super) network: Network,
    /// Members of the cluster.
    pub(super) servers: Vec<Machine>,
    /// Agents of the hosts that have not ended for good.
    pub(super) agents: Vec<Machine>,
    /// Options that lead each agent to the servers of its first start.
    joins: BTreeMap<Machine, Vec<String>>,
    binary: PathBuf,
    agent_binary: PathBuf,
    directory: PathBuf,
    /// False for release 0.4.0, whose agent has no such option.
    knows_registration_token: bool,
    /// False up to release 0.5.0, whose agents have no copy of the services and time no TTL checks.
    pub(super) agents_answer_locally: bool,
}

impl Fleet {
    /// Starts the servers and agents, and waits until the catalog has every host.
    pub(super) fn start(plan: &HostsPlan) -> io::Result<Self> {
        governance::create_files(&plan.directory, &plan.binary)?;
        fs::create_dir(plan.directory.join(DATA))?;
        governance::write_secret(&plan.directory.join("program.token"), PROGRAM_SECRET.as_bytes())?;
        let servers = (1..=2 * SERVERS).map(|number| Machine::Server(number).host());
        https::create_files(&plan.directory, &plan.binary, servers)?;
        let agent_binary = db::agent_binary(&plan.binary)?;
        let help = Command::new(&agent_binary).args(["agent", "--help"]).output()?.stdout;
        let help = String::from_utf8_lossy(&help);
        let mut fleet = Self {
            processes: BTreeMap::new(),
            network: Network::start(2 * SERVERS + HOSTS + HOSTS / 2, plan.seed)?,
            servers: (1..=SERVERS).map(Machine::Server).collect(),
            agents: Vec::new(),
            joins: BTreeMap::new(),
            binary: plan.binary.clone(),
            agent_binary,
            directory: plan.directory.clone(),
            knows_registration_token: help.contains("--registration-token-file"),
            agents_answer_locally: help.contains("--no-service-copy"),
        };
        fleet.found_cluster()?;
        fleet.add_agents(&(1..=HOSTS).map(Machine::Agent).collect::<Vec<_>>())?;
        Ok(fleet)
    }

    /// Starts a new cluster on servers without data, and creates its tokens.
    pub(super) fn found_cluster(&mut self) -> io::Result<()> {
        let servers = self.servers.clone();
        let list = founders(servers.iter().map(|server| (server.name(), server.address(PEER))));
        for server in &servers {
            self.start_server(*server, Peers::Founders(list.clone()), None)?;
        }
        self.await_ready(&servers)?;
        self.create_token(PROGRAM_POLICY, r#"service_prefix "" { policy = "write" }"#, PROGRAM_SECRET)?;
        // All at once, because the agents of a wiped cluster wait for them.
        let fleet = &*self;
        thread::scope(|scope| {
            let create = |agent: Machine| {
                let rules = format!(r#"node "{}" {{ policy = "write" }}"#, agent.name());
                scope.spawn(move || fleet.create_token(&agent.name(), &rules, &agent.secret()))
            };
            let threads: Vec<_> = (1..=HOSTS + HOSTS / 2).map(Machine::Agent).map(create).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("a request doesn't panic"))
        })
    }

    /// Starts a new cluster from a backup, on servers without data.
    pub(super) fn rebuild_cluster(&mut self, backup: &[u8]) -> io::Result<()> {
        let (servers, file) = (self.servers.clone(), self.directory.join(DATA).join("backup"));
        fs::write(&file, backup)?;
        let mut restore = Command::new(&self.binary);
        process::run(
            restore.args(["snapshot", "restore", "--data-dir"]).arg(self.data(servers[0])).arg(file),
        )?;
        self.start_server(servers[0], Peers::Alone, None)?;
        self.await_ready(&servers[..1])?;
        self.restart(&servers[1..])?;
        self.await_voters()
    }

    /// Lets a new server take the place of a member, and ends that one.
    pub(super) fn replace_server(&mut self, old: Machine, new: Machine) -> io::Result<()> {
        self.start_server(new, self.seeds(new), Some(old))?;
        self.await_ready(&[new])?;
        self.servers.retain(|server| *server != old);
        self.servers.push(new);
        self.await_voters()?;
        self.process(old).kill().map(drop)
    }

    /// Starts the agents of new hosts, and waits until the catalog has them.
    pub(super) fn add_agents(&mut self, agents: &[Machine]) -> io::Result<()> {
        let plain: Vec<_> = self.servers.iter().map(|server| server.address(HTTP).to_string()).collect();
        let plain = vec![format!("--join=http://{}", plain.join(","))];
        let tls = https::agent_arguments(&self.directory, self.servers.iter().map(|server| server.host()));
        for agent in agents {
            fs::create_dir_all(self.definitions(*agent))?;
            governance::write_secret(&self.token_file(*agent), agent.secret().as_bytes())?;
            self.joins.insert(*agent, if agent.uses_tls() { tls.clone() } else { plain.clone() });
            self.agents.push(*agent);
        }
        self.restart(agents)?;
        self.await_response("/v1/catalog/nodes", "every new host", |nodes| {
            agents.iter().all(|agent| nodes.to_string().contains(&format!("{:?}", agent.name())))
        })
    }

    /// Starts processes that don't run, and waits until they are ready.
    pub(super) fn restart(&mut self, machines: &[Machine]) -> io::Result<()> {
        for machine in machines {
            match machine {
                Machine::Server(_) => self.start_server(*machine, self.seeds(*machine), None)?,
                Machine::Agent(_) => self.start_agent(*machine)?,
            }
        }
        self.await_ready(machines)
    }

    fn seeds(&self, of: Machine) -> Peers {
        Peers::Seeds(self.servers.iter().filter(|one| **one != of).map(|one| one.address(PEER)).collect())
    }

    fn start_server(&mut self, server: Machine, peers: Peers, replaced: Option<Machine>) -> io::Result<()> {
        let (name, data) = (server.name(), self.data(server));
        let settings = ServerSettings::new(&name, &data, server.address(HTTP), server.address(GRPC));
        let mut command = Command::new(&self.binary);
        command
            .arg("serve")
            .args(ServerSettings { peers, governance: "writes", ..settings }.arguments())
            .args(governance::server_arguments(&self.directory))
            .args(https::server_arguments(&self.directory, server.host()))
            .args(SERVER_OPTIONS)
            .arg(format!("--dns-addr={}", server.address(DNS)))
            .args(replaced.map(|old| format!("--replace={}", old.name())));
        self.spawn(server, command)
    }

    fn start_agent(&mut self, agent: Machine) -> io::Result<()> {
        let mut command = Command::new(&self.agent_binary);
        command
            .args(["agent", "--name", &agent.name()])
            .args(&self.joins[&agent])
            .arg(format!("--lease={}s", LEASE.as_secs()))
            .arg(format!("--http-addr={}", agent.address(HTTP)))
            .arg(format!("--dns-addr={}", agent.address(DNS)));
        command.arg("--data-dir").arg(self.data(agent));
        command.arg("--config-dir").arg(self.definitions(agent));
        command.arg("--token-file").arg(self.token_file(agent));
        if self.has_registration_token(agent) {
            command.arg("--registration-token-file").arg(self.directory.join("program.token"));
        }
        self.spawn(agent, command)
    }

    fn spawn(&mut self, machine: Machine, mut command: Command) -> io::Result<()> {
        let (name, log) = (machine.name(), self.directory.join(format!("{}.log", machine.name())));
        let process = self.processes.entry(machine).or_insert_with(|| Process::new(&name, log));
        // In its own process group it doesn't get the signals that a terminal sends to the harness.
        self.network.inside(machine.host(), || process.start(command.process_group(0)))?
    }

    fn await_ready(&mut self, machines: &[Machine]) -> io::Result<()> {
        for machine in machines {
            let address = machine.address(HTTP);
            self.process(*machine).await_ready(READY_WITHIN, || match machine {
                Machine::Server(_) => is_ready(address, RESPONSE_TIMEOUT),
                Machine::Agent(_) => http::get(address, "/livez", RESPONSE_TIMEOUT).is_ok(),
            })?;
        }
        Ok(())
    }

    fn await_voters(&self) -> io::Result<()> {
        self.await_response("/v1/operator/raft/configuration", "exactly the servers as voters", |raft| {
            let members = raft["Servers"].as_array().map_or(&[][..], Vec::as_slice);
            let votes = |server: &Machine| {
                members.iter().any(|one| one["Node"] == server.name() && one["Voter"] == true)
            };
            members.len() == self.servers.len() && self.servers.iter().all(votes)
        })
    }

    fn await_response(&self, path: &str, expected: &str, holds: impl Fn(&Value) -> bool) -> io::Result<()> {
        let is_so = wait::until_true(READY_WITHIN, || {
            thread::sleep(Duration::from_millis(200));
            let json = self.get(path).ok().and_then(|response| serde_json::from_slice(&response.body).ok());
            json.is_some_and(|json| holds(&json))
        });
        is_so.then_some(()).ok_or_else(|| io::Error::other(format!("{path} doesn't list {expected}")))
    }

    fn create_token(&self, policy: &str, rules: &str, secret: &str) -> io::Result<()> {
        self.put("/v1/acl/policy", json!({ "Name": policy, "Rules": rules }).to_string().as_bytes())?;
        let token = json!({ "SecretID": secret, "Policies": [{ "Name": policy }] });
        self.put("/v1/acl/token", token.to_string().as_bytes())
    }

    /// Reads from the first server, as the operator.
    pub(super) fn get(&self, path: &str) -> io::Result<http::Response> {
        http::get(self.servers[0].address(HTTP), &format!("{path}?token={ROOT_SECRET}"), RESPONSE_TIMEOUT)
    }

    /// Writes through the first server, as the operator. Repeats the request until it succeeds.
    pub(super) fn put(&self, path: &str, body: &[u8]) -> io::Result<()> {
        let (address, url) = (self.servers[0].address(HTTP), format!("{path}?token={ROOT_SECRET}"));
        let mut error = String::new();
        let is_done = wait::until_true(READY_WITHIN, || {
            error = match http::put(address, &url, body, READY_WITHIN) {
                // An attempt whose outcome was unknown may have created a policy or a token.
                Ok(response)
                    if response.is_success()
                        || (path.contains("/acl/") && response.text().contains("already")) =>
                {
                    return true;
                }
                Ok(response) => format!("{} {}", response.status, response.text()),
                Err(error) => error.to_string(),
            };
            false
        });
        is_done.then_some(()).ok_or_else(|| io::Error::other(format!("PUT {path}: {error}")))
    }

    /// Returns the leader, or the first server if none is known.
    pub(super) fn leader(&self) -> Machine {
        let leader = self.get("/v1/status/leader").map(|response| response.text().to_owned());
        let leader = leader.unwrap_or_default();
        let found = self.servers.iter().find(|server| leader.contains(&server.address(PEER).to_string()));
        *found.unwrap_or(&self.servers[0])
    }

    /// Returns the requests and connections that the servers have refused for the limits of a client.
    pub(super) fn client_refusals(&self) -> u64 {
        let of_server = |server: &Machine| {
            let metrics = http::get(server.address(HTTP), "/metrics", RESPONSE_TIMEOUT).ok()?;
            let lines = metrics.text().lines().filter(|line| line.starts_with("spine_client_refusals_total"));
            lines.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<Option<u64>>()
        };
        self.servers.iter().filter_map(of_server).sum()
    }

    pub(super) fn process(&mut self, machine: Machine) -> &mut Process {
        self.processes.get_mut(&machine).expect("it was started before")
    }

    /// Returns whether an agent has a token for registrations. Every second one has.
    pub(super) fn has_registration_token(&self, agent: Machine) -> bool {
        self.knows_registration_token && matches!(agent, Machine::Agent(number) if number % 2 == 1)
    }

    pub(super) fn data(&self, machine: Machine) -> PathBuf {
        self.directory.join(DATA).join(machine.name())
    }

    pub(super) fn definitions(&self, agent: Machine) -> PathBuf {
        self.data(agent).with_extension("d")
    }

    pub(super) fn token_file(&self, agent: Machine) -> PathBuf {
        self.data(agent).with_extension("token")
    }

    /// Returns the panics of all processes, and the processes that ended by themselves.
    pub(super) fn unexpected_failures(&mut self) -> io::Result<Vec<String>> {
        let mut failures = Vec::new();
        for process in self.processes.values_mut() {
            failures.extend(process.unexpected_failures()?);
        }
        Ok(failures)
    }
}
