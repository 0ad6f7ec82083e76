//! Everything that a cluster of an earlier release leaves on its disks when it is killed:
//!
//! | path | content |
//! |---|---|
//! | `n1`, `n2`, `n3` | servers with checkpoints at three different positions. The log of `n3` is in sled |
//! | `agent` | the agent of the host `web7` |
//! | `backup` | the state at the end of the logs, with the digest and the audit chain that the release computed |
//! | `spine-recovery.txt`, `operator` | the recovery file, and a home directory with the context `prod` |
//!
//! Release 0.4.0 had no identities, and so lacks the last row.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use reqwest::Method;
use serde_json::{Value, json};
use spine_core::{
    Index, RULES_KNOWN, State,
    access::GLOBAL_MANAGEMENT,
    audit::{ChainVerifier, LinkedRecord},
    snapshot::Header,
};
use spine_registry::snapshot_file::{self, LoadedSnapshot};
use spine_replica::{
    World,
    raft::recovery::{self, InspectedServer},
};
use spine_storage::log::LogOptions;
use spine_testbed::{
    process::{Process, keep_from_user},
    server::is_ready,
};
use spine_tests::{
    compat::{must, output},
    http,
    release::{self, Release},
    server::{PATIENT_STOP, ROOT, key_options},
    spine_process, wait,
};

use super::{Answers, archive, fill_log, must_answer, pack, read_answers, send, unpack, write_rows};

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
/// Releases of which only a single server is archived.
const WITHOUT_CLUSTER: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.5.0"];
/// Time limit for a start or a stop, on a loaded machine.
const SOON: Duration = Duration::from_mins(2);
/// First port of a cluster that is archived. It is above those of other tests, because the opened cluster tries its
/// former addresses.
const ARCHIVED_PORTS: u16 = 31_000;

#[test]
fn the_archived_clusters_open_whole() {
    for release in release::all().iter().filter(|release| !WITHOUT_CLUSTER.contains(&&*release.version)) {
        println!("opening the cluster of {}", release.version);
        let archive = archive(&format!("{}-cluster", release.version), |file| write_archive(release, file));
        must_replay(&archive);
        must_run(release, &archive);
        must_restore(release, &archive);
    }
}

/// Checks that each server's checkpoint and log give the state that the release had.
fn must_replay(archive: &Path) {
    let (place, _) = unpack(archive);
    let backup = read_backup(place.path());
    let servers = SERVERS.map(|name| inspect(place.path(), name));
    for (name, server) in SERVERS.iter().zip(&servers) {
        assert!(audit_chain(server.state()) == audit_chain(&backup.state), "{name} has another audit chain");
        assert_eq!(Header::of(server.state()).digest, backup.header.digest, "{name}");
    }
    let [first, second, none] = servers.map(|server| server.survivor().checkpoint);
    assert!(none < first && first < second, "checkpoints at {first:?}, {second:?} and {none:?}");
    assert!(place.path().join("n3/log-sled").exists());
}

/// Checks that the servers, the agent and the context work at new addresses, also at the newest feature level.
fn must_run(release: &Release, archive: &Path) {
    let (place, answers) = unpack(archive);
    let mut site = Site::new(release, place.path(), spine_process::binary(), spine_process::free_address);
    let seeds = site.servers.each_ref().map(|server| server.peer.to_string()).join(",");
    for at in 0..SERVERS.len() {
        site.start(at, &["serve", "--join", &seeds]);
    }
    for server in &mut site.servers {
        server.await_ready();
        must_answer(server.http, &answers);
    }
    let (http, grpc) = (site.servers[0].http, site.servers[0].grpc.to_string());
    assert!(!http::put_key(http, "stranger", "x"), "the mode is kept");

    let join =
        if site.has_identities { format!("https://{}", site.servers[0].https) } else { http.to_string() };
    site.start_agent(&join);
    let registered = || send(http, Method::GET, "catalog/service/web", &Value::Null)[0].clone();
    let node = fs::read_to_string(place.path().join("agent/node-id")).unwrap();
    assert_eq!(registered()["ID"], node.trim());
    send(site.agent.http, Method::PUT, "agent/check/pass/service:web", &Value::Null);
    if site.has_identities {
        wait::until_true("the agent sends its stored change", SOON, || registered()["ServicePort"] == 81);
        must(site.command("operator").args(["context", "refresh", "prod", "--addr", &grpc]));
    }

    must(&mut site.operate(&["upgrade", "finalize"]));
    for server in &site.servers {
        let is_final = || http::metric(server.http, "spine_rules") == Some(RULES_KNOWN.into());
        wait::until_true("the newest feature level is in force", SOON, is_final);
        must_answer(server.http, &answers);
    }
    drop(site);
    let archived = audit_chain(&read_backup(place.path()).state);
    for name in SERVERS {
        let chain = audit_chain(inspect(place.path(), name).state());
        assert!(chain.starts_with(&archived), "{name} doesn't continue the audit chain");
    }
}

/// Checks that the backup becomes a new cluster with the same rows.
fn must_restore(release: &Release, archive: &Path) {
    let (place, answers) = unpack(archive);
    fs::remove_dir_all(place.path().join("n1")).unwrap();
    let mut site = Site::new(release, place.path(), spine_process::binary(), spine_process::free_address);
    if site.has_identities {
        site.start(0, &["restore", "backup", "--recovery-file=spine-recovery.txt", "--advertise=127.0.0.1"]);
    } else {
        must(site.command("founder").args(["snapshot", "restore", "backup", "--data-dir=n1"]));
        site.start(0, &["serve"]);
    }
    site.servers[0].await_ready();
    // The server is a new one, so its node has another id.
    let (http, path) = (site.servers[0].http, "catalog/service/first");
    let id = || send(http, Method::GET, path, &Value::Null)[0]["ID"].to_string();
    let former = answers[path][0]["ID"].to_string();
    wait::until_true("the server has registered its node", SOON, || id() != former);
    let new = id();
    must_answer(http, &serde_json::from_str(&json!(answers).to_string().replace(&former, &new)).unwrap());
}

fn read_backup(place: &Path) -> LoadedSnapshot {
    snapshot_file::read(File::open(place.join("backup")).unwrap(), &mut |_| {}).unwrap()
}

/// Reads the checkpoint of a stopped server, and applies its log.
fn inspect(place: &Path, name: &str) -> InspectedServer {
    recovery::inspect(&World::real(), &place.join(name), LogOptions::default()).unwrap().unwrap()
}

/// Verified audit records of a state.
fn audit_chain(state: &State) -> Vec<LinkedRecord> {
    let (records, mut verifier) = (state.audit().records(Index(0)), ChainVerifier::default());
    let chain: Vec<_> = records.inspect(|record| verifier.verify(record).unwrap()).collect();
    assert!(!chain.is_empty());
    chain
}

fn write_archive(release: &Release, file: &Path) {
    // The leader may make an entry between the backup and the kill.
    for _ in 0..5 {
        let place = tempfile::tempdir().unwrap();
        let answers = run_and_kill(release, place.path());
        let end = read_backup(place.path()).header;
        let mut names = vec!["n1", "n2", "n3", "agent", "backup", "spine-recovery.txt", "operator/.config"];
        names.retain(|name| place.path().join(name).exists());
        pack(place.path(), &names, &answers, file);
        let ends_there = |name| {
            let own = Header::of(inspect(place.path(), name).state());
            (own.index, own.time) == (end.index, end.time)
        };
        if SERVERS.into_iter().all(ends_there) {
            return;
        }
        fs::remove_file(file).unwrap();
    }
    panic!("the logs of {} never end at its backup", release.version);
}

/// Runs a cluster of the release in `place`, and kills it. Returns its responses to reads of its rows.
fn run_and_kill(release: &Release, place: &Path) -> Answers {
    let mut ports = (ARCHIVED_PORTS..).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let mut site = Site::new(release, place, &release.binary(), || ports.next().unwrap());
    let join = if site.has_identities { site.found_with_identities() } else { site.found_by_list() };
    let http = site.servers[0].http;
    let mut paths = Vec::new();
    for (at, name) in ["first", "second"].into_iter().enumerate() {
        paths.extend(write_rows(release, http, name));
        fill_log(http);
        assert!(site.servers[at].process.stop(SOON).unwrap().unwrap().success());
        site.start(at, &["serve"]);
        site.servers[at].await_ready();
    }
    paths.extend(write_rows(release, http, "logged"));
    site.start_agent(&join);
    let agent = site.agent.http;
    let register = |port: u16| {
        let service = json!({ "Name": "web", "Port": port, "Check": { "TTL": "1h" } });
        send(agent, Method::PUT, "agent/service/register", &service);
    };
    register(80);
    let answers = read_answers(http, paths);
    must(&mut site.operate(&["snapshot", "save", "backup"]));
    for server in &mut site.servers {
        server.process.kill().unwrap();
    }
    // Only the agent's directory has this change. The agent of 0.4.0 stored no services.
    if site.has_identities {
        register(81);
    }
    answers
}

/// Servers and agent of one release. Dropping it kills them.
struct Site {
    place: PathBuf,
    binary: PathBuf,
    has_identities: bool,
    /// Options of every server.
    options: Vec<String>,
    servers: [Machine; 3],
    agent: Machine,
}

/// A server or an agent.
struct Machine {
    process: Process,
    http: SocketAddr,
    https: SocketAddr,
    grpc: SocketAddr,
    peer: SocketAddr,
}

impl Site {
    /// Site with the data of `release`, which `binary` runs. Nothing is started.
    fn new(release: &Release, place: &Path, binary: &Path, mut address: impl FnMut() -> SocketAddr) -> Self {
        let mut machine = |name: &str| {
            let [http, https, grpc, peer] = std::array::from_fn(|_| address());
            Machine {
                process: Process::new(name, place.join(format!("{name}.log"))),
                http,
                https,
                grpc,
                peer,
            }
        };
        let has_identities = release.version != "0.4.0";
        Self {
            place: place.to_owned(),
            binary: binary.to_owned(),
            has_identities,
            options: if has_identities {
                vec![PATIENT_STOP.into()]
            } else {
                [&key_options(place)[..], &["--governance=writes".into()]].concat()
            },
            servers: SERVERS.map(&mut machine),
            agent: machine("agent"),
        }
    }

    /// Founds the cluster with `spine init`, and adds the operator and the token [`ROOT`]. Returns a host's invitation.
    fn found_with_identities(&mut self) -> String {
        self.start(0, &["init", "--advertise=127.0.0.1"]);
        self.servers[0].await_ready();
        for (at, engine) in [(1, "segment"), (2, "sled")] {
            let invitation = self.invite("server");
            self.start(at, &["join", &invitation, "--advertise=127.0.0.1", "--log-engine", engine]);
            self.servers[at].await_ready();
            let all_vote = || output(self.command("founder").arg("members")).matches("votes").count() > at;
            wait::until_true("the new server votes", SOON, all_vote);
        }
        must(self.command("operator").args([
            "context",
            "add",
            "prod",
            &self.invite("operator"),
            "--name=ada",
        ]));
        let own = fs::read_to_string(self.place.join("n1/identity/token")).unwrap();
        let root = json!({ "SecretID": ROOT, "Policies": [{ "ID": GLOBAL_MANAGEMENT }] });
        assert_eq!(http::consul(self.servers[0].http, Method::PUT, "acl/token", own.trim(), &root).0, 200);
        self.invite("host")
    }

    fn invite(&self, role: &str) -> String {
        let output = output(self.command("founder").args(["invite", role]));
        output.split_whitespace().find(|word| word.starts_with("spine1-")).unwrap().to_owned()
    }

    /// Founds the cluster with `--initial-cluster`. Returns the address that an agent of 0.4.0 joins.
    fn found_by_list(&mut self) -> String {
        let peers = self.servers.iter().map(|server| server.peer);
        let list = spine_testbed::server::founders(SERVERS.iter().zip(peers));
        for (at, engine) in ["segment", "segment", "sled"].into_iter().enumerate() {
            self.start(at, &["serve", "--initial-cluster", &list, "--log-engine", engine]);
        }
        self.servers.iter_mut().for_each(Machine::await_ready);
        self.servers[0].http.to_string()
    }

    /// Starts a server without waiting for it.
    fn start(&mut self, at: usize, arguments: &[&str]) {
        let mut command = self.command("founder");
        let Machine { process, http, https, grpc, peer } = &mut self.servers[at];
        command.args(arguments).args(&self.options).args(["--name", SERVERS[at], "--data-dir", SERVERS[at]]);
        command.args([format!("--http-addr={http}"), format!("--grpc-addr={grpc}")]);
        command.args([format!("--peer-addr={peer}"), "--dns-addr=off".into()]);
        command.args(self.has_identities.then(|| format!("--https-addr={https}")));
        process.start(&mut command).unwrap();
    }

    /// Starts the agent, and waits until it is ready.
    fn start_agent(&mut self, join: &str) {
        let mut command = self.command("host");
        command.args(["agent", "--name=web7", "--data-dir=agent", "--dns-addr=off", "--join", join]);
        command.arg(format!("--http-addr={}", self.agent.http));
        command.args((!self.has_identities).then(|| format!("--token={ROOT}")));
        self.agent.process.start(&mut command).unwrap();
        let is_ready = || self.agent.process.output().contains("agent of web7 · ready");
        wait::until_true("the agent is ready", SOON, is_ready);
    }

    /// Command of the operator, who has a context or else the token [`ROOT`].
    fn operate(&self, arguments: &[&str]) -> Command {
        let mut command = self.command("operator");
        command.args(arguments).arg("--timeout=30s");
        if self.has_identities {
            command.args(["--context", "prod"]);
        } else {
            command.args(["--token", ROOT, "--addr", &self.servers[0].grpc.to_string()]);
        }
        command
    }

    /// Command of a user, who has a home directory of that name.
    fn command(&self, user: &str) -> Command {
        let (mut command, home) = (Command::new(&self.binary), self.place.join(user));
        keep_from_user(command.env("HOME", &home).current_dir(&self.place), &home);
        command
    }
}

impl Machine {
    fn await_ready(&mut self) {
        let ready = self.process.await_ready(SOON, || is_ready(self.http, SOON));
        ready.unwrap_or_else(|error| panic!("{error}"));
    }
}
