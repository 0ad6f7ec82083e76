//! Verdicts of `spine doctor` on a real cluster, in one state after another.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt, path::Path, process::Command, time::Duration};

use serde_json::{Value, json};
use spine_fixtures::cluster::own_host;
use spine_testbed::{
    process::Process,
    server::{Peers, Server, ServerSettings, founders},
    wait,
};
use tempfile::TempDir;

/// Time limit for a start, or for a state to show, on a loaded machine.
const PATIENCE: Duration = Duration::from_mins(2);
const NAMES: [&str; 3] = ["a", "b", "c"];
const TOKEN: &str = "6f1c2a9e-3b7d-4e58-9a40-c5d8e7f01b23";
const WITH_TOKEN: &[&str] = &["--token-file", "token"];
const CERTIFICATE: [&str; 4] = ["--tls-cert", "tls/server.pem", "--tls-key", "tls/server.key"];
/// Checks whose results depend on the machine of the test: its disk may be busy, or in memory.
const OF_THE_MACHINE: [&str; 5] = ["log", "disk space", "file system", "open files", "clocks"];

/// Three servers as processes.
struct Cluster {
    servers: Vec<Server>,
    directory: TempDir,
}

/// Findings of one run.
struct Findings(Vec<Value>);

/// Findings with an expected verdict, and the command that gets newer ones.
struct Verdict {
    doctor: Command,
    expected: Vec<String>,
    findings: Findings,
}

impl Cluster {
    /// Prepares the servers. None runs yet.
    fn new(governance: &'static str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let token = directory.path().join("token");
        fs::write(&token, TOKEN).unwrap();
        fs::set_permissions(token, fs::Permissions::from_mode(0o600)).unwrap();
        let hosts = NAMES.map(|name| (name, own_host()));
        let peers = Peers::Founders(founders(hosts.map(|(name, host)| (name, format!("{host}:8300")))));
        let servers = hosts.map(|(name, host)| {
            let settings = ServerSettings {
                peers: peers.clone(),
                governance,
                ..ServerSettings::new(name, Path::new(name), (host, 8500).into(), (host, 8502).into())
            };
            Server::new(settings, directory.path().join(format!("{name}.log")))
        });
        Self { servers: servers.into(), directory }
    }

    /// Starts these servers with the options, in place of their last run, and waits until they serve.
    fn run(&mut self, which: &[usize], options: &[&str]) {
        for at in which {
            self.spawn(*at, options);
        }
        for at in which {
            self.servers[*at].await_ready(PATIENCE, PATIENCE).unwrap();
        }
    }

    fn spawn(&mut self, at: usize, options: &[&str]) {
        self.kill(at);
        let mut command = spine(self.directory.path());
        command.arg("serve").args(options);
        if self.servers[at].settings.governance != "open" {
            command.args(["--initial-management-token-file", "token"]);
        }
        self.servers[at].start(&mut command).unwrap();
    }

    fn kill(&mut self, at: usize) {
        self.servers[at].process.kill().unwrap();
    }

    fn grpc(&self, at: usize) -> SocketAddr {
        self.servers[at].settings.grpc
    }

    /// Command that asks the server `a`.
    fn doctor(&self, options: &[&str]) -> Command {
        let mut command = spine(self.directory.path());
        command.args(["doctor", "--addr", &self.grpc(0).to_string()]).args(options);
        command
    }

    #[track_caller]
    fn shows(&self, options: &[&str], verdict: &[&str]) -> Verdict {
        await_verdict(self.doctor(options), verdict)
    }
}

/// The program, without the settings of the user who runs the test.
fn spine(directory: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_spine"));
    command.env_clear().env("HOME", directory).current_dir(directory);
    command
}

/// Runs `spine doctor` until its findings with an advice are exactly these, as "RESULT CHECK SERVER".
#[track_caller]
fn await_verdict(mut doctor: Command, verdict: &[&str]) -> Verdict {
    doctor.args(["--output", "json"]);
    let expected: Vec<_> = verdict.iter().map(ToString::to_string).collect();
    let findings = await_findings(&mut doctor, &expected);
    Verdict { doctor, expected, findings }
}

#[track_caller]
fn await_findings(doctor: &mut Command, verdict: &[String]) -> Findings {
    let mut last = String::new();
    let found = wait::until(PATIENCE, || {
        let output = doctor.output().unwrap();
        last = String::from_utf8_lossy(&output.stderr).into_owned();
        let findings = Findings(serde_json::from_slice(&output.stdout).ok()?);
        let has_failed = findings.0.iter().any(|finding| finding["result"] == "fail");
        assert_eq!(output.status.code(), Some(has_failed.into()), "{last}");
        last = format!("{:#?}", findings.advised().collect::<Vec<_>>());
        let lines: Vec<_> = findings.advised().map(headline).collect();
        (lines == verdict).then_some(findings)
    });
    let Some(found) = found else { panic!("expected {verdict:?}, found {last}") };
    found
}

fn headline(finding: &Value) -> String {
    let [result, check, server] = ["result", "check", "server"].map(|name| field(finding, name));
    // The finding about backups names the leader, which may be any server.
    if server.is_empty() || check == "backups" {
        format!("{result} {check}")
    } else {
        format!("{result} {check} {server}")
    }
}

fn field<'a>(finding: &'a Value, name: &str) -> &'a str {
    finding[name].as_str().unwrap()
}

impl Findings {
    fn advised(&self) -> impl Iterator<Item = &Value> {
        // Only one test schedules backups.
        let unscheduled = ["none are scheduled", "none is off the servers' machines"];
        let all = self.0.iter().filter(move |it| !unscheduled.contains(&field(it, "measured")));
        all.filter(|it| it["remedy"] != "" && !OF_THE_MACHINE.contains(&field(it, "check")))
    }
}

impl Verdict {
    /// Waits until a finding of a check has this result, and these words in its text or its advice. The state
    /// before may have had the same verdict.
    #[track_caller]
    fn has(mut self, check: &str, result: &str, words: &str) -> Self {
        let is_it = |it: &Value| {
            let texts = [field(it, "measured"), field(it, "remedy")];
            it["check"] == check && it["result"] == result && texts.iter().any(|text| text.contains(words))
        };
        let is_found = self.findings.0.iter().any(is_it)
            || wait::until_true(PATIENCE, || {
                self.findings = await_findings(&mut self.doctor, &self.expected);
                self.findings.0.iter().any(is_it)
            });
        assert!(is_found, "no {check} {result} {words:?} in {:#?}", self.findings.0);
        self
    }

    /// Checks that each server was measured. One that the command can't reach is asked through another.
    #[track_caller]
    fn measures_all(self) -> Self {
        self.has("disk space", "ok", "free").has("lag", "ok", "at most").has(
            "versions",
            "ok",
            "a and b and c",
        )
    }

    /// Checks the verdict on a cluster that works, although not all of its servers could be asked.
    #[track_caller]
    fn works_unmeasured(mut self) -> Self {
        let found = &self.findings.0;
        assert!(found.iter().all(|it| !field(it, "remedy").contains("recover")), "{found:#?}");
        for check in ["disk space", "lag", "peers", "versions", "certificates"] {
            self = self.has(check, "unknown", "not measured on");
        }
        self.has("members", "ok", "all 3").has("quorum", "ok", "3 of 3")
    }
}

#[test]
fn a_healthy_cluster_is_not_called_lost_whatever_keeps_the_doctor_from_it() {
    let mut cluster = Cluster::new("all");
    let made = spine(cluster.directory.path()).args(["tls", "init"]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    cluster.run(&[0, 1, 2], &[]);

    // Nothing is wrong.
    let healthy = cluster.shows(WITH_TOKEN, &[]);
    healthy.has("quorum", "ok", "3 of 3").has("hosts", "ok", "none").has("backups", "warn", "none");
    let printed = |options| String::from_utf8(cluster.doctor(options).output().unwrap().stdout).unwrap();
    let summary = printed(WITH_TOKEN);
    let passed: Vec<_> = summary.lines().filter(|line| line.contains("  ok  ")).collect();
    assert!(passed.len() == 5 && passed.iter().all(|line| line.len() <= 80), "{summary}");
    let all = printed(&["--token-file", "token", "--all"]);
    assert!(all.contains("quota") && !summary.contains("quota"), "{all}");

    // No credential is given.
    cluster
        .shows(&[], &["unknown diagnosis a", "unknown diagnosis b", "unknown diagnosis c"])
        .works_unmeasured()
        .has("diagnosis", "unknown", "give a credential");

    // A port is closed.
    let closed = SocketAddr::new(cluster.grpc(2).ip(), 8503).to_string();
    cluster.run(&[2], &["--advertise-grpc-addr", &closed]);
    cluster.shows(WITH_TOKEN, &["warn ports c"]).measures_all().has("ports", "warn", "refused");

    // One server requires TLS, and the command doesn't use it.
    cluster.run(&[2], &[&["--grpc-tls", "require"][..], &CERTIFICATE].concat());
    cluster.shows(WITH_TOKEN, &["warn ports c"]).measures_all().has("ports", "warn", "TLS doesn't work");

    // HTTP is on a loopback address that isn't reached from here, and HTTPS is open.
    let https = SocketAddr::new(cluster.grpc(2).ip(), 8501).to_string();
    let http = format!("{}:8500", own_host());
    cluster
        .run(&[2], &[&["--https-addr", &https, "--advertise-http-addr", &http][..], &CERTIFICATE].concat());
    cluster.shows(WITH_TOKEN, &[]).has("ports", "ok", "6 can").has("certificates", "ok", "days");

    // All advertise one loopback address, which here leads to the first.
    let first = cluster.grpc(0).to_string();
    cluster.run(&[1, 2], &["--advertise-grpc-addr", &first]);
    cluster
        .shows(WITH_TOKEN, &["warn ports b", "warn ports c"])
        .measures_all()
        .has("ports", "warn", "loopback");

    // All advertise a loopback address, at which nothing listens here.
    cluster.run(&[0, 1, 2], &["--advertise-grpc-addr", &format!("{}:8502", own_host())]);
    cluster
        .shows(WITH_TOKEN, &["warn ports a", "warn ports b", "warn ports c"])
        .measures_all()
        .has("ports", "warn", "loopback");
}

#[test]
fn each_fault_of_a_cluster_is_named() {
    let mut cluster = Cluster::new("open");
    let directory = cluster.directory.path().to_owned();
    let made = spine(&directory).args(["tls", "init", "--days", "3"]).output().unwrap();
    assert!(made.status.success(), "{made:?}");

    // Backups fail: their directory would lie within a file.
    cluster.run(&[0, 1, 2], &["--backup-to", "token/backups"]);
    cluster.shows(&[], &["fail backups"]).has("backups", "fail", "the last backup failed");

    // Backups are written.
    let backups = ["--backup-to", "backups"];
    cluster.run(&[0, 1, 2], &backups);
    cluster.shows(&[], &[]).has("backups", "ok", "s old");

    // A certificate expires soon.
    let https = SocketAddr::new(cluster.grpc(2).ip(), 8501).to_string();
    cluster.run(&[2], &[&["--https-addr", &https][..], &CERTIFICATE, &backups].concat());
    cluster.shows(&[], &["warn certificates c"]).has("certificates", "warn", "https expires in");

    // A server is down.
    cluster.kill(2);
    let down = cluster.shows(&[], &["fail members c", "warn quorum", "fail peers a", "fail peers b"]);
    down.has("members", "fail", "the leader has lost contact").has("quorum", "warn", "2 of 3");
    cluster.run(&[2], &backups);

    // Two hosts are silent, and so many instances fail with them that they are held. One alone never is.
    let mut agents =
        ["web7", "web8"].map(|name| start_agent(&directory, name, cluster.servers[0].settings.http));
    let has_all = wait::until_true(PATIENCE, || {
        let list = ["service", "list", "--addr", &cluster.grpc(0).to_string()];
        let listed = spine(&directory).args(list).output().unwrap().stdout;
        String::from_utf8_lossy(&listed).matches("-app").count() >= 2 * SERVICES
    });
    assert!(has_all, "{:?}", agents.each_ref().map(Process::output));
    cluster.shows(&[], &[]).has("hosts", "ok", "none is silent");
    for agent in &mut agents {
        agent.kill().unwrap();
    }
    let silent = cluster.shows(&[], &["warn hosts", "warn mass failure"]);
    silent.has("hosts", "warn", "web7, web8").has("mass failure", "warn", "24 instances");

    // The quorum is lost.
    cluster.kill(1);
    cluster.kill(2);
    let members = ["fail members b", "fail members c", "fail quorum", "fail leader a"];
    let others = ["fail peers a", "fail peers a", "warn hosts", "warn mass failure"];
    let lost = cluster.shows(&["--timeout", "2s"], &[members, others].concat());
    lost.has("quorum", "fail", "spine recover").has("disk space", "unknown", "not measured on b, c");

    // No server runs. That says nothing about their data.
    cluster.kill(0);
    let output = cluster.doctor(&[]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && !error.contains("recover"), "{error}");

    // One server starts, and lacks the others. Its words count more than their closed ports.
    cluster.spawn(0, &[]);
    let all = [0, 1, 2].map(|at| cluster.grpc(at).to_string()).join(",");
    let mut error = String::new();
    let is_advised = wait::until_true(PATIENCE, || {
        let output = spine(&directory).args(["doctor", "--addr", &all]).output().unwrap();
        error = String::from_utf8_lossy(&output.stderr).into_owned();
        error.contains("waiting to be recognized") && error.contains("spine recover")
    });
    assert!(is_advised, "{error}");
}

#[test]
fn a_cluster_from_init_is_healthy_with_certificates_of_an_hour() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = NAMES.map(|name| (name, own_host().to_string()));
    let all = hosts.each_ref().map(|(_, host)| host.as_str()).join(",");
    let _servers = hosts.map(|(name, host)| {
        let mut server = Process::new(name, directory.path().join(format!("{name}.log")));
        let line = format!(
            "init --name {name} --data-dir {name} --advertise {host} --servers {all} --expect 3 \
             --certificate-lifetime 1h"
        );
        let mut command = spine(directory.path());
        server.start(command.args(line.split(' ')).env("SPINE_FOUNDING_SECRET", TOKEN)).unwrap();
        server
    });
    let mut doctor = spine(directory.path());
    doctor.args(["doctor", "--context", "a/identity/context.env"]);
    // A plain word as the founding secret brings no recovery key.
    await_verdict(doctor, &["warn cluster CA"]).has("peer TLS", "ok", "only each other's certificates").has(
        "certificates",
        "ok",
        "they renew themselves",
    );
}

/// Number of the services of a host. Those of two hosts are enough for a mass failure.
const SERVICES: usize = 12;

/// Starts the agent of a host with a short lease and [`SERVICES`] services.
fn start_agent(directory: &Path, name: &str, server: SocketAddr) -> Process {
    let service = |n| json!({ "name": format!("{name}-app{n}"), "port": 80 });
    let services = json!({ "services": (0..SERVICES).map(service).collect::<Vec<_>>() });
    let definitions = directory.join(format!("{name}.d"));
    fs::create_dir(&definitions).unwrap();
    fs::write(definitions.join("apps.json"), services.to_string()).unwrap();
    let mut agent = Process::new(name, directory.join(format!("{name}.log")));
    let host = own_host();
    let line = format!(
        "agent --name {name} --join {server} --data-dir {name} --config-dir {name}.d --lease 10s \
         --advertise-addr {host} --http-addr {host}:8500 --dns-addr off --grpc-addr off"
    );
    agent.start(spine(directory).args(line.split(' '))).unwrap();
    agent
}
