//! Injects the faults of the workload `hosts`, one after another, and owns the tasks of its clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    thread::sleep,
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use reqwest::Method;
use serde_json::json;
use spine_testbed::{process::Signal, wait};
use tokio::{
    runtime::Handle,
    task::{AbortHandle, JoinSet},
};

use super::{
    HostFault,
    client::{Clients, send},
    fleet::{Fleet, HOSTS, HTTP, Machine, PROGRAM_POLICY, PROGRAM_SECRET, SERVERS},
    services::{self, Program},
};
use crate::{
    checker::hosts::{LEASE, RETURNS_WITHIN},
    clock::Micros,
    db::READY_WITHIN,
    fault::Fault,
    governance::ROOT_SECRET,
    history::{CheckKind, HostAction, Observation, Workload},
    http,
    run::FaultsFile,
};

/// Time before the backup, and again from then to the first fault.
const WARM_UP: Duration = Duration::from_secs(4);
/// Time in which reads are judged between two faults.
const QUIET: Duration = Duration::from_secs(3);
/// Duration of a fault that outlasts a lease.
const LONG: Duration = LEASE.saturating_add(Duration::from_secs(3));
const EXPIRING_SECRET: &str = "5ec2e700-0000-4000-8000-000000000003";
const EXPIRES_AFTER: Duration = Duration::from_secs(3);
/// Blocking queries of each host under client limits.
const FLOOD: usize = 60;

pub(super) struct Nemesis<'a> {
    fleet: &'a mut Fleet,
    clients: &'a Clients,
    file: &'a mut FaultsFile,
    rng: StdRng,
    tasks: JoinSet<()>,
    /// Task of each host's programs.
    hosts: BTreeMap<Machine, AbortHandle>,
    /// Programs that faults have started.
    programs: Vec<Program>,
    backup: Vec<u8>,
    /// End of the last fault that cut a host off.
    cut_off_until: Option<Micros>,
}

/// Effect of a fault; see [`Fault`].
#[derive(Default)]
struct Effect {
    detail: String,
    nodes: Vec<Machine>,
    cut_off: Vec<Machine>,
    evidence: Option<String>,
}

impl<'a> Nemesis<'a> {
    /// Starts the programs and the lookups. Must be called within a tokio runtime.
    pub(super) fn new(
        fleet: &'a mut Fleet,
        clients: &'a Clients,
        file: &'a mut FaultsFile,
        rng: StdRng,
    ) -> Self {
        let (tasks, hosts) = (JoinSet::new(), BTreeMap::new());
        let (programs, backup) = (Vec::new(), Vec::new());
        let mut nemesis =
            Self { fleet, clients, file, rng, tasks, hosts, programs, backup, cut_off_until: None };
        nemesis.start_programs(&nemesis.fleet.agents.clone());
        nemesis.tasks.spawn(clients.clone().look_up(StdRng::from_rng(&mut nemesis.rng)));
        nemesis.tasks.spawn(clients.clone().sample_holds());
        nemesis.tasks.spawn(clients.clone().sample_ttl_checks());
        nemesis
    }

    /// Saves a backup, and injects the faults. Each has a cluster that must have recovered from the last.
    ///
    /// # Errors
    /// A process didn't come back, or a request of the operator never succeeded.
    pub(super) fn play(&mut self, faults: &[HostFault]) -> io::Result<()> {
        sleep(WARM_UP);
        self.backup = self.fleet.get("/v1/snapshot")?.body;
        sleep(WARM_UP);
        for kind in faults {
            let recovered = self.cut_off_until.map_or(Micros(0), |until| until.after(RETURNS_WITHIN));
            sleep(recovered.since(self.now()) + QUIET);
            self.inject(*kind)?;
        }
        Ok(())
    }

    /// Ends all clients. Returns the errors of those that have failed.
    pub(super) async fn end(mut self) -> Vec<String> {
        self.tasks.abort_all();
        let mut failures = Vec::new();
        while let Some(ended) = self.tasks.join_next().await {
            failures.extend(ended.err().filter(|error| !error.is_cancelled()).map(|error| error.to_string()));
        }
        failures
    }

    fn inject(&mut self, kind: HostFault) -> io::Result<()> {
        let (is_long, hits_all) = (self.rng.random_bool(0.6), self.rng.random_bool(0.3));
        let lasts = if is_long { LONG } else { Duration::from_millis(self.rng.random_range(0..1_000)) };
        let agents = self.some_agents(if hits_all { HOSTS } else { HOSTS / 2 });
        let mut servers = self.fleet.servers.clone();
        servers.shuffle(&mut self.rng);
        if self.rng.random_bool(0.5) {
            let leader = self.fleet.leader();
            servers.sort_by_key(|server| *server != leader);
        }
        let stopped = if hits_all { &servers[..] } else { &servers[..1] };
        match kind {
            HostFault::KillAgents => self.record(kind, |this| this.kill(&agents, lasts)),
            HostFault::PauseAgents => self.record(kind, |this| this.pause(&agents, lasts)),
            HostFault::KillServers => self.record(kind, |this| this.kill(stopped, lasts)),
            HostFault::PauseServers => self.record(kind, |this| this.pause(stopped, LONG)),
            HostFault::PartitionSome => self.partition_some(&agents, &servers, 1 + usize::from(is_long)),
            HostFault::PartitionAll => self.record(kind, |this| Ok(this.partition(&agents, &servers))),
            HostFault::ReplaceServers => (SERVERS + 1..).zip(&servers).try_for_each(|(number, old)| {
                self.record(kind, |this| this.replace_server(*old, Machine::Server(number)))?;
                // Agents learn the members once a second.
                sleep(Duration::from_secs(2));
                Ok(())
            }),
            HostFault::ReplaceHosts => self.record(kind, Self::replace_hosts),
            HostFault::Restore | HostFault::Rebuild | HostFault::Wipe => {
                self.record(kind, |this| this.lose_state(kind))
            }
            HostFault::Remove => self.remove(&agents),
            HostFault::ExpiredTokens => self.expire_token(&agents),
            HostFault::Quota => self.record(kind, |this| this.fill_state(&agents[..2])),
            HostFault::ClientLimits => self.record(kind, |this| Ok(this.flood(&agents[..2]))),
        }
    }

    fn record(
        &mut self,
        kind: HostFault,
        make: impl FnOnce(&mut Self) -> io::Result<Effect>,
    ) -> io::Result<()> {
        let from = self.now();
        let Effect { detail, nodes, cut_off, evidence } = make(self)?;
        let until = self.now();
        if cut_off.iter().any(|machine| self.fleet.agents.contains(machine)) {
            self.cut_off_until = Some(until);
        }
        let (nodes, cut_off) = (names(&nodes), names(&cut_off));
        self.file.record(&Fault {
            fault: kind.name(),
            detail,
            from,
            until,
            nodes,
            cut_off,
            replaced: Vec::new(),
            compactions: Vec::new(),
            no_quorum: None,
            evidence,
        });
        Ok(())
    }

    fn kill(&mut self, machines: &[Machine], lasts: Duration) -> io::Result<Effect> {
        let mut ended = 0;
        for machine in machines {
            ended += usize::from(self.fleet.process(*machine).kill()?.is_some());
        }
        sleep(lasts);
        self.fleet.restart(machines)?;
        Ok(self.stopped("kill", machines, ended))
    }

    fn pause(&mut self, machines: &[Machine], lasts: Duration) -> io::Result<Effect> {
        for machine in machines {
            self.fleet.process(*machine).signal(Signal::STOP)?;
        }
        sleep(lasts);
        let mut suspended = 0;
        for machine in machines {
            let process = self.fleet.process(*machine);
            suspended += usize::from(wait::until_true(QUIET, || process.is_suspended()));
            process.signal(Signal::CONT)?;
        }
        Ok(self.stopped("pause", machines, suspended))
    }

    fn stopped(&self, verb: &str, machines: &[Machine], seen: usize) -> Effect {
        let is_cluster = self.fleet.servers.iter().all(|server| machines.contains(server));
        Effect {
            detail: format!("{verb} {}", names(machines).join(", ")),
            nodes: machines.to_vec(),
            cut_off: if is_cluster { self.all() } else { machines.to_vec() },
            evidence: (seen == machines.len()).then(|| format!("{seen} processes stood still")),
        }
    }

    /// Cuts agents off from `count` servers. An agent talks to one server only, so if none of them has noticed
    /// it, the next servers are taken.
    fn partition_some(&mut self, agents: &[Machine], servers: &[Machine], count: usize) -> io::Result<()> {
        for some in servers.windows(count) {
            let mut had_effect = false;
            self.record(HostFault::PartitionSome, |this| {
                let effect = this.partition(agents, some);
                had_effect = effect.evidence.is_some();
                Ok(effect)
            })?;
            if had_effect {
                break;
            }
        }
        Ok(())
    }

    fn partition(&self, agents: &[Machine], servers: &[Machine]) -> Effect {
        let pairs =
            agents.iter().flat_map(|agent| servers.iter().map(|server| (agent.host(), server.host())));
        let directions: BTreeSet<_> = pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect();
        let matrix = self.fleet.network.matrix();
        let before = matrix.dropped(&directions);
        matrix.cut(directions.clone());
        sleep(LONG);
        matrix.heal();
        let dropped = matrix.dropped(&directions) - before;
        Effect {
            detail: format!("cut {} off from {}", names(agents).join(", "), names(servers).join(", ")),
            nodes: agents.to_vec(),
            cut_off: if servers.len() == self.fleet.servers.len() { agents.to_vec() } else { Vec::new() },
            evidence: (dropped > 0).then(|| format!("{dropped} packets dropped")),
        }
    }

    fn replace_server(&mut self, old: Machine, new: Machine) -> io::Result<Effect> {
        self.fleet.replace_server(old, new)?;
        self.clients.set_machines(self.all());
        Ok(Effect {
            detail: format!("replace {} by {}", old.name(), new.name()),
            nodes: vec![old],
            cut_off: vec![old],
            evidence: Some(format!("the voters are {}", names(&self.fleet.servers).join(", "))),
        })
    }

    /// Ends half of the hosts for good, two of them with `leave`, and starts as many new ones.
    fn replace_hosts(&mut self) -> io::Result<Effect> {
        let old = self.some_agents(HOSTS / 2);
        self.fleet.agents.retain(|agent| !old.contains(agent));
        self.clients.set_machines(self.all());
        for (place, agent) in old.iter().enumerate() {
            self.clients.recorder.saw(Workload::Hosts, &agent.name(), Observation::HostLost);
            self.hosts[agent].abort();
            self.programs.retain(|program| program.offer.host != agent.name());
            if place < 2 {
                // A host whose agent can't leave dies like the others.
                let _ = http::put(
                    agent.address(HTTP),
                    &format!("/v1/agent/leave?token={ROOT_SECRET}"),
                    &[],
                    QUIET,
                );
            }
            self.fleet.process(*agent).kill()?;
        }
        let new: Vec<_> = (HOSTS + 1..=HOSTS + HOSTS / 2).map(Machine::Agent).collect();
        self.fleet.add_agents(&new)?;
        self.start_programs(&new);
        Ok(Effect {
            detail: format!(
                "let {} leave, and kill {}",
                names(&old[..2]).join(", "),
                names(&old[2..]).join(", ")
            ),
            nodes: old,
            cut_off: Vec::new(),
            evidence: Some(format!("the catalog has {}", names(&new).join(", "))),
        })
    }

    fn lose_state(&mut self, kind: HostFault) -> io::Result<Effect> {
        self.fleet.put("/v1/kv/after-the-backup", b"1")?;
        if kind == HostFault::Restore {
            self.fleet.put("/v1/snapshot", &self.backup)?;
        } else {
            for server in self.fleet.servers.clone() {
                self.fleet.process(server).kill()?;
                fs::remove_dir_all(self.fleet.data(server))?;
            }
            if kind.restores() {
                self.fleet.rebuild_cluster(&self.backup)
            } else {
                self.fleet.found_cluster()
            }?;
        }
        let is_lost = self.fleet.get("/v1/kv/after-the-backup")?.status == 404;
        Ok(Effect {
            detail: format!("{} the cluster", kind.name()),
            nodes: self.fleet.servers.clone(),
            cut_off: self.all(),
            evidence: is_lost.then(|| "a new key is gone".to_owned()),
        })
    }

    /// Removes two new instances by their ids, which must stay removed, and a node, which must return.
    fn remove(&mut self, agents: &[Machine]) -> io::Result<()> {
        let ids = self.register(&agents[1..3], PROGRAM_SECRET)?;
        sleep(QUIET);
        let server = self.fleet.servers[0];
        for (agent, id) in ids {
            let request = self.clients.request(Method::PUT, server, "catalog/deregister", ROOT_SECRET);
            let request = send(request.json(&json!({ "Node": agent.name(), "ServiceID": id })));
            Handle::current().block_on(self.clients.change(server, HostAction::Deregister(id), request));
        }
        self.record(HostFault::Remove, |this| {
            let node = agents[0].name();
            this.fleet.put("/v1/catalog/deregister", json!({ "Node": node }).to_string().as_bytes())?;
            let (detail, evidence) =
                (format!("remove the node {node}"), Some("a server removed it".to_owned()));
            Ok(Effect { detail, nodes: agents[..1].to_vec(), cut_off: agents[..1].to_vec(), evidence })
        })
    }

    /// Lets a token expire with which four hosts have registered an instance. Two of their agents restart.
    /// The agent of a fifth host has it as its own, until the operator replaces it.
    fn expire_token(&mut self, agents: &[Machine]) -> io::Result<()> {
        let agent = agents[4];
        let policies = [PROGRAM_POLICY.to_owned(), agent.name()].map(|name| json!({ "Name": name }));
        let ttl = format!("{EXPIRES_AFTER:?}");
        let token = json!({ "SecretID": EXPIRING_SECRET, "Policies": policies, "ExpirationTTL": ttl });
        self.fleet.put("/v1/acl/token", token.to_string().as_bytes())?;
        let registered = self.register(&agents[..4], EXPIRING_SECRET)?.len();
        self.record(HostFault::ExpiredTokens, |this| {
            this.set_token(agent, EXPIRING_SECRET)?;
            sleep(EXPIRES_AFTER);
            this.record(HostFault::KillAgents, |this| this.kill(&agents[..2], Duration::ZERO))?;
            sleep(LEASE);
            let request =
                this.clients.request(Method::GET, this.fleet.servers[0], "acl/token/self", EXPIRING_SECRET);
            let response = Handle::current().block_on(request.send());
            let is_expired = response.is_ok_and(|response| response.status().is_client_error());
            this.set_token(agent, &agent.secret())?;
            Ok(Effect {
                detail: format!("expire the token of instances, and of the agent {}", agent.name()),
                nodes: agents[..5].to_vec(),
                cut_off: vec![agent],
                evidence: (is_expired && registered > 0)
                    .then(|| format!("it is refused; {registered} instances")),
            })
        })
    }

    fn set_token(&self, agent: Machine, secret: &str) -> io::Result<()> {
        let file = self.fleet.token_file(agent);
        let draft = file.with_extension("new");
        crate::governance::write_secret(&draft, secret.as_bytes())?;
        fs::rename(draft, file)
    }

    /// Writes keys until even small ones are refused, restarts these agents, and deletes the keys.
    fn fill_state(&mut self, agents: &[Machine]) -> io::Result<Effect> {
        let (server, mut keys) = (self.fleet.servers[0], 0);
        let mut is_refused = |bytes: usize| {
            keys += 1;
            let path = format!("/v1/kv/ballast/{keys}?token={ROOT_SECRET}");
            let response = http::put(server.address(HTTP), &path, &vec![b'x'; bytes], READY_WITHIN);
            response.is_ok_and(|response| response.status == 429)
        };
        let is_full =
            [500_000, 1].into_iter().all(|bytes| wait::until_true(READY_WITHIN, || is_refused(bytes)));
        self.record(HostFault::KillAgents, |this| this.kill(agents, Duration::ZERO))?;
        // Removed history makes room again, so the state is topped up.
        wait::until_true(LONG, || {
            if is_refused(100_000) {
                sleep(Duration::from_millis(500));
            }
            false
        });
        let delete = self.clients.request(Method::DELETE, server, "kv/ballast/?recurse", ROOT_SECRET);
        Handle::current().block_on(send(delete)).map_err(|failure| io::Error::other(failure.into_text()))?;
        self.fleet.put("/v1/kv/after-the-quota", b"1")?;
        let evidence = is_full.then(|| "a key of one byte was refused".to_owned());
        Ok(Effect { detail: "fill the state up to its quota".to_owned(), evidence, ..Effect::default() })
    }

    /// Opens many blocking queries through these agents, half of them with the agent's own token.
    fn flood(&self, agents: &[Machine]) -> Effect {
        let (mut queries, before) = (JoinSet::new(), self.fleet.client_refusals());
        for (agent, number) in agents.iter().flat_map(|agent| (0..FLOOD).map(|number| (*agent, number))) {
            let clients = self.clients.clone();
            let secret = if number % 2 == 0 { agent.secret() } else { String::new() };
            queries.spawn(async move {
                let mut index = "0".to_owned();
                loop {
                    let path = format!("kv/flood/{number}?index={index}&wait={LONG:?}");
                    let response = clients.request(Method::GET, agent, &path, &secret).send().await.ok();
                    let next =
                        response.as_ref().and_then(|one| one.headers().get("x-consul-index")?.to_str().ok());
                    if let Some(next) = next.filter(|next| *next != index) {
                        next.clone_into(&mut index);
                        continue;
                    }
                    tokio::time::sleep(Duration::from_secs(2)).await;
                }
            });
        }
        sleep(LONG);
        drop(queries);
        let refusals = self.fleet.client_refusals().saturating_sub(before);
        Effect {
            detail: format!("open {FLOOD} blocking queries on each of {}", names(agents).join(", ")),
            nodes: agents.to_vec(),
            cut_off: Vec::new(),
            evidence: (refusals > 0).then(|| format!("{refusals} requests or connections were refused")),
        }
    }

    /// Registers one more probed instance on each of these hosts. Returns those that were accepted.
    fn register(&mut self, agents: &[Machine], secret: &str) -> io::Result<Vec<(Machine, String)>> {
        let mut accepted = Vec::new();
        for agent in agents {
            let mut program =
                Handle::current().block_on(Program::new(self.clients, *agent, CheckKind::Probe, None))?;
            program.offer.may_be_lost =
                secret == EXPIRING_SECRET && !self.fleet.has_registration_token(*agent);
            if Handle::current().block_on(program.register(secret)) {
                accepted.push((*agent, program.offer.id.clone()));
            }
            self.programs.push(program);
        }
        Ok(accepted)
    }

    fn start_programs(&mut self, agents: &[Machine]) {
        for agent in agents {
            let (files, rng) = (self.fleet.definitions(*agent), StdRng::from_rng(&mut self.rng));
            let programs = services::run(self.clients.clone(), *agent, files, rng);
            let task = self.tasks.spawn(async { programs.await.expect("the harness can listen on a port") });
            self.hosts.insert(*agent, task);
        }
        self.clients.set_machines(self.all());
    }

    fn some_agents(&mut self, count: u8) -> Vec<Machine> {
        let mut agents = self.fleet.agents.clone();
        agents.shuffle(&mut self.rng);
        agents.truncate(count.into());
        agents
    }

    fn all(&self) -> Vec<Machine> {
        [&self.fleet.servers[..], &self.fleet.agents].concat()
    }

    fn now(&self) -> Micros {
        self.clients.recorder.clock().now()
    }
}

fn names(machines: &[Machine]) -> Vec<String> {
    machines.iter().map(|machine| machine.name()).collect()
}
