//! The servers and the agent of one filling, with their watchdog and the rows that they must hold.

use std::{
    cell::Cell, fs, net::SocketAddr, os::unix::fs::PermissionsExt, panic::resume_unwind, path::PathBuf,
    process::Command, time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use spine_testbed::process::Process;
use spine_tests::{
    cluster::{Cluster, SERVERS},
    http,
    spine_process::{binary, free_address},
    wait,
};
use tempfile::TempDir;
use tokio::{runtime::Runtime, time::sleep};

use crate::{
    journal::Journal,
    leases::{AGENT_TTL_SECONDS, Leases},
    ledger::{Ledger, RowKind},
    plan::{CLIENT_LIMIT, Filling, MIB, Plan},
    reads::LoneAnswers,
    routes::Port,
    watchdog::Watchdog,
    wire::{ANSWER_WITHIN, Answer, Request},
};

pub(crate) const LARGE_VALUE_BYTES: usize = 400_000;
const SMALL_VALUE_BYTES: usize = 100;

/// Options of all servers. The long times keep a loaded machine from elections, and let a stop write its
/// checkpoint.
const OPTIONS: [&str; 3] = ["--peer-round-trip=200ms", "--stop-within=50s", "--probe-allow=127.0.0.1/32"];

pub(crate) struct Site {
    pub(crate) plan: Plan,
    pub(crate) filling: Filling,
    /// False for a release without `--memory-limit`.
    pub(crate) knows_limit: bool,
    pub(crate) journal: Journal,
    pub(crate) watchdog: Watchdog,
    pub(crate) keys: Ledger,
    pub(crate) instances: Ledger,
    pub(crate) leases: Option<Leases>,
    pub(crate) lone_answers: LoneAnswers,
    pub(crate) cluster: Cluster,
    pub(crate) agent: Ports,
    /// Servers in the order of the cluster's indexes.
    servers: Vec<Ports>,
    turn: Cell<usize>,
    agent_process: Process,
    runtime: Runtime,
    place: TempDir,
}

/// Name and addresses of a server or the agent.
#[derive(Clone)]
pub(crate) struct Ports {
    pub(crate) name: String,
    pub(crate) http: SocketAddr,
    pub(crate) grpc: SocketAddr,
    etcd: Option<SocketAddr>,
    dns: SocketAddr,
}

impl Ports {
    pub(crate) fn address(&self, port: Port) -> SocketAddr {
        match port {
            Port::Http => self.http,
            Port::Grpc => self.grpc,
            Port::Etcd => self.etcd.expect("only servers have etcd's API"),
            Port::Dns => self.dns,
        }
    }
}

impl Site {
    /// Starts no process yet.
    pub(crate) fn new(plan: &Plan, filling: Filling) -> Self {
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
        let help = Command::new(binary()).args(["serve", "--help"]).output().unwrap();
        let knows_limit = String::from_utf8_lossy(&help.stdout).contains("--memory-limit <");
        let limit = if knows_limit {
            format!("--memory-limit={}MiB", plan.limit / MIB)
        } else {
            format!("--history-bytes={}MiB", plan.limit / MIB / 8)
        };
        let place = tempfile::Builder::new().prefix("spine-memory-").tempdir().unwrap();
        let mut cluster = Cluster::new(["n1", "n2", "n3"].map(|name| place.path().join(name)), place.path());
        // Without a sealing key, xDS serves no sidecar.
        let seal_key = place.path().join("seal.key");
        fs::write(&seal_key, "5e".repeat(16)).unwrap();
        fs::set_permissions(&seal_key, fs::Permissions::from_mode(0o600)).unwrap();
        let seal_key = format!("--seal-key={}", seal_key.display());
        cluster.serve_etcd(&[&OPTIONS[..], &[&limit, &seal_key]].concat());
        let journal = Journal::new(filling);
        journal.figure(format!("{} {limit}", binary().display()));
        let [http, grpc, dns] = std::array::from_fn(|_| free_address());
        let value_bytes = if filling == Filling::Large { LARGE_VALUE_BYTES } else { SMALL_VALUE_BYTES };
        Self {
            plan: plan.clone(),
            filling,
            knows_limit,
            watchdog: Watchdog::start(journal.clone(), plan.spares),
            journal,
            keys: Ledger::new(RowKind::Key, value_bytes),
            instances: Ledger::new(RowKind::Instance, 16),
            leases: None,
            lone_answers: LoneAnswers::default(),
            cluster,
            agent: Ports { name: "agent".to_owned(), http, grpc, etcd: None, dns },
            servers: Vec::new(),
            turn: Cell::new(0),
            agent_process: Process::new("agent", place.path().join("agent.log")),
            runtime: Runtime::new().unwrap(),
            place,
        }
    }

    pub(crate) fn start(&mut self) {
        for at in 0..SERVERS {
            self.start_server(at, &[]);
        }
        for at in 0..SERVERS {
            self.cluster.await_ready(at);
        }
        let servers: Vec<_> = self.servers.iter().map(|server| server.http.to_string()).collect();
        let mut command = Command::new(binary());
        command.args(["agent", "--name=agent", "--advertise-addr=127.0.0.1", "--join", &servers.join(",")]);
        for (name, port) in [("http", Port::Http), ("grpc", Port::Grpc), ("dns", Port::Dns)] {
            command.arg(format!("--{name}-addr={}", self.agent.address(port)));
        }
        command.arg(format!("--lease={AGENT_TTL_SECONDS}s"));
        let data = self.file("agent");
        self.agent_process.start(command.arg("--data-dir").arg(data)).unwrap();
        self.watchdog.watch("agent", self.agent_process.id().unwrap(), CLIENT_LIMIT, false);
        let url = format!("http://{}/v1/catalog/node/agent", self.agent.http);
        let is_registered = || http::get_json(&url).is_some_and(|node| !node.is_null());
        wait::until_true("the agent has joined", ANSWER_WITHIN, is_registered);
    }

    /// Starts a server under the watchdog, and doesn't wait for it.
    pub(crate) fn start_server(&mut self, at: usize, options: &[&str]) {
        let cluster = &mut self.cluster;
        if at == self.servers.len() {
            let (name, etcd) = (cluster.name(at).to_owned(), Some(cluster.etcd(at)));
            self.servers.push(Ports {
                name,
                http: cluster.http(at),
                grpc: cluster.grpc(at),
                etcd,
                dns: free_address(),
            });
        }
        let dns = format!("--dns-addr={}", self.servers[at].dns);
        cluster.set_binary(at, binary(), &[options, &[&dns]].concat());
        cluster.spawn(at);
        let limit = self.plan.limit + self.plan.tolerance;
        self.watchdog.watch(cluster.name(at), cluster.process_id(at).unwrap(), limit, false);
    }

    /// Runs a step, whose peaks are a row of the table.
    pub(crate) fn step(&mut self, name: &'static str, run: impl FnOnce(&mut Self)) {
        self.journal.begin_step(name);
        run(self);
        self.watchdog.reset_peaks();
    }

    /// Waits for a future. Ends the filling if a process is lost meanwhile, which the watchdog has reported.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let loss = async {
            while !self.watchdog.has_lost_process() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let finished = self.runtime.block_on(async {
            tokio::select! {
                value = Box::pin(future) => Some(value),
                () = loss => None,
            }
        });
        finished.filter(|_| !self.watchdog.has_lost_process()).unwrap_or_else(|| resume_unwind(Box::new(())))
    }

    /// Sends a request to the servers until one answers it.
    pub(crate) fn ask(&self, port: Port, request: &Request) -> Answer {
        self.run(request.insist(&self.addresses(port)))
    }

    /// Ledger of the rows that fill the cluster.
    pub(crate) fn filled(&self) -> &Ledger {
        if self.filling == Filling::Instances { &self.instances } else { &self.keys }
    }

    /// Overwrites one of `parts` equal parts of a ledger. The parts wrap around.
    pub(crate) fn overwrite(&self, ledger: &Ledger, part: usize, parts: usize) {
        let batches = ledger.batches().div_ceil(parts);
        self.run(ledger.overwrite(part * batches..(part + 1) * batches, &self.addresses(ledger.port())));
    }

    pub(crate) fn server(&self, at: usize) -> &Ports {
        &self.servers[at]
    }

    /// The running servers.
    pub(crate) fn servers(&self) -> impl Iterator<Item = &Ports> {
        self.cluster.running().map(|at| &self.servers[at])
    }

    /// Each of the running servers in turn.
    pub(crate) fn next_server(&self) -> &Ports {
        let turn = self.turn.replace(self.turn.get() + 1);
        self.servers().nth(turn % self.servers().count()).unwrap()
    }

    pub(crate) fn addresses(&self, port: Port) -> Vec<SocketAddr> {
        self.servers().map(|server| server.address(port)).collect()
    }

    /// Makes a server the leader.
    pub(crate) fn elect(&self, at: usize) {
        let transfer =
            Request::json("spine.v1.Members/TransferLeadership", json!({"name": self.cluster.name(at)}));
        wait::until_true("the leadership is transferred", ANSWER_WITHIN, || {
            let leads = self.cluster.leader() == at;
            if !leads {
                self.ask(Port::Grpc, &transfer);
            }
            leads
        });
    }

    /// Path for a file that is removed at the end.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.place.path().join(name)
    }

    /// Ends all processes. Returns the table of peaks and the findings. Logs are kept if there are findings.
    pub(crate) fn end(mut self) -> (String, Vec<String>) {
        self.leases = None;
        self.watchdog.release_all();
        self.journal.begin_activity("");
        let mut logs: Vec<_> =
            (0..self.servers.len()).map(|at| (&*self.servers[at].name, self.cluster.output(at))).collect();
        logs.push(("agent", self.agent_process.output()));
        for (name, log) in &logs {
            if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
                self.journal.fail(format!("the log of {name} has a panic: {line}"));
            }
        }
        let mut findings = self.journal.findings();
        if !findings.is_empty() {
            let kept = tempfile::Builder::new().prefix("spine-memory-logs-").tempdir().unwrap().keep();
            for (name, log) in logs {
                fs::write(kept.join(format!("{name}.log")), log).unwrap();
            }
            findings.push(format!("{}: the logs are in {}", self.filling, kept.display()));
        }
        (self.journal.table(), findings)
    }
}
