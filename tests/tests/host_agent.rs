//! Host agents as processes, in front of a cluster of three servers: as many as a large machine has
//! containers, with all servers killed, and with both tutorials as their clients.
//!
//! Run by `cargo x compat`, because the tutorials need root and programs of others.

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt, path::Path, process::Command, time::Duration};

use rustix::mount::{MountFlags, mount};
use serde_json::Value;
use spine_testbed::process::Process;
use spine_tests::{
    cargo,
    cluster::Cluster,
    http, namespace,
    spine_process::{self, free_address},
    wait,
};

/// Agents on one machine.
const AGENTS: usize = 50;
/// Private memory that each of them may use, in KiB.
const AGENT_KIB_MAX: u64 = 20 << 10;
/// Time limit for a start, or for a change to arrive, on a loaded machine.
const SOON: Duration = Duration::from_mins(2);

/// An agent as a process. Dropping it kills the process.
struct AgentProcess {
    process: Process,
    command: Vec<String>,
    http: SocketAddr,
}

impl AgentProcess {
    fn start(place: &Path, name: &str, servers: &str) -> Self {
        let http = free_address();
        let data = place.join(name).display().to_string();
        let address = http.to_string();
        let command = [
            "agent",
            "--name",
            name,
            "--join",
            servers,
            "--data-dir",
            &data,
            "--http-addr",
            &address,
            "--dns-addr",
            "off",
        ];
        let mut agent = Self {
            process: Process::new(name, place.join(format!("{name}.log"))),
            command: command.map(str::to_owned).to_vec(),
            http,
        };
        agent.start_again();
        agent
    }

    fn start_again(&mut self) {
        let mut command = Command::new(spine_process::binary());
        let started = self.process.start(command.args(&self.command));
        started.expect("the binary under test starts");
        let alive = format!("http://{}/livez", self.http);
        if let Err(error) = self.process.await_ready(SOON, || http::is_ok(&alive)) {
            panic!("{error}");
        }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.http)
    }

    fn register(&self, body: &str) {
        let answer = http::put(&self.url("/v1/agent/service/register"), body).expect("the agent answers");
        assert!(answer.status().is_success(), "{answer:?}");
    }

    /// Memory that no other process shares, in KiB.
    fn private_kib(&self) -> u64 {
        let id = self.process.id().expect("it runs");
        let rollup = fs::read_to_string(format!("/proc/{id}/smaps_rollup")).expect("the owner may read it");
        let private = rollup.lines().filter(|line| line.starts_with("Private_"));
        let numbers = private.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
        numbers.sum()
    }
}

/// Number of passing instances of `web`.
fn passing(url: &str) -> Option<usize> {
    let rows = http::get_json(&format!("{url}/v1/health/service/web?passing"))?;
    rows.as_array().map(Vec::len)
}

#[test]
fn fifty_agents_on_one_machine_outlive_their_servers() {
    let place = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(place.path());
    let servers: Vec<_> = (0..3).map(|at| cluster.http(at).to_string()).collect();
    let servers = servers.join(",");
    let mut agents: Vec<_> =
        (0..AGENTS).map(|at| AgentProcess::start(place.path(), &format!("web{at}"), &servers)).collect();
    for agent in &agents {
        agent.register(r#"{"Name":"web","Port":80}"#);
    }
    for agent in &agents {
        wait::until_true("each agent shows all instances", SOON, || passing(&agent.url("")) == Some(AGENTS));
    }
    let memory: Vec<_> = agents.iter().map(AgentProcess::private_kib).collect();
    let most = memory.iter().max().expect("there are agents");
    eprintln!("an agent has up to {most} KiB of private memory");
    assert!(*most <= AGENT_KIB_MAX, "{memory:?}");

    // An agent is killed and started again while its lease runs: nobody notices.
    agents[0].process.kill().expect("it runs");
    assert_eq!(passing(&agents[1].url("")), Some(AGENTS));
    agents[0].start_again();
    for agent in &agents[..2] {
        assert_eq!(passing(&agent.url("")), Some(AGENTS));
    }

    for at in 0..3 {
        cluster.kill(at);
    }
    for agent in &agents {
        assert_eq!(passing(&agent.url("")), Some(AGENTS));
    }
    cluster.start_all();
    agents[0].register(r#"{"Name":"web","Port":81}"#);
    wait::until_true("a change arrives after the failure", SOON, || {
        let rows = http::get_json(&agents[1].url("/v1/catalog/service/web"));
        let rows = rows.as_ref().and_then(Value::as_array);
        rows.is_some_and(|rows| rows.iter().any(|row| row["ServicePort"] == 81))
    });
}

/// Stands in for `spine dev`: a server on another port, and an agent where the programs of the tutorials
/// look.
const DEV_WITH_AGENT: &str = r#"#!/bin/sh
if [ "$*" != dev ]; then
  exec "$SPINE_BEHIND_AGENT" "$@"
fi
"$SPINE_BEHIND_AGENT" dev --http-addr 127.0.0.1:18500 --dns-addr 127.0.0.1:18600 &
exec "$SPINE_BEHIND_AGENT" agent --join 127.0.0.1:18500 --dns-servers 127.0.0.1:18600 --name kiosk --data-dir "$PWD/agent"
"#;

#[test]
fn both_tutorials_run_through_an_agent() {
    let place = tempfile::tempdir().expect("a directory");
    let program = place.path().join("spine");
    fs::write(&program, DEV_WITH_AGENT).expect("the directory is writable");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("its owner may change its mode");
    let mut tutorials = cargo::cargo();
    tutorials
        .args(["test", "--workspace", "--test", "tutorial"])
        // These have servers of their own.
        .args(["--", "--skip", "with_governance"])
        .env("SPINE_BIN", &program)
        .env("SPINE_BEHIND_AGENT", spine_process::binary());
    assert!(tutorials.status().expect("cargo starts").success());
}

#[test]
fn a_deregistration_survives_a_full_disk() {
    namespace::sealed("a_deregistration_survives_a_full_disk", || {
        let place = tempfile::tempdir().expect("there is a directory for temporary files");
        let disk = place.path().join("web7");
        fs::create_dir(&disk).expect("the directory can be written");
        mount("tmpfs", &disk, "tmpfs", MountFlags::empty(), c"size=1m,mode=700")
            .expect("root may mount inside its own namespace");
        let cluster = Cluster::alone(place.path());
        let server = format!("http://{}", cluster.http(0));
        let mut agent = AgentProcess::start(place.path(), "web7", &cluster.http(0).to_string());
        let register = |agent: &AgentProcess, id: &str, count| {
            agent.register(&format!(
                r#"{{"ID":"{id}","Name":"web","Check":{{"TTL":"1h","Status":"passing"}}}}"#
            ));
            wait::until_true("the instance is listed", SOON, || passing(&server) == Some(count));
        };
        register(&agent, "kept", 1);
        register(&agent, "removed", 2);

        fs::write(disk.join("filling"), vec![0; 1 << 20]).expect_err("it doesn't fit");
        let removal = http::put(&agent.url("/v1/agent/service/deregister/removed"), "");
        assert_eq!(removal.map(|response| response.status().as_u16()), Some(200));
        agent.process.kill().expect("it runs");
        fs::remove_file(disk.join("filling")).expect("it was begun");
        agent.start_again();

        // The agent would register a stored instance again before it passes a new one on.
        register(&agent, "new", 2);
        let services = http::get_json(&agent.url("/v1/agent/services")).expect("the agent answers");
        let ids: Vec<_> = services.as_object().expect("services by id").keys().collect();
        assert_eq!(ids, ["kept", "new"]);
    });
}

#[test]
fn a_script_and_its_children_end_with_a_killed_agent() {
    let place = tempfile::tempdir().expect("there is a directory for temporary files");
    let cluster = Cluster::alone(place.path());
    let (files, ids) = (place.path().join("definitions"), place.path().join("ids"));
    // More output than a pipe holds. The agent reads it only after the script has its guard.
    let script = format!("head -c 2000000 /dev/zero; sleep 300 & echo $$ $! > {}; wait", ids.display());
    let check = serde_json::json!({"name": "c", "args": ["/bin/sh", "-c", script], "interval": "1s", "timeout": "1h"});
    fs::create_dir(&files).expect("the directory can be written");
    fs::write(files.join("c.json"), serde_json::json!({ "check": check }).to_string())
        .expect("so can this one");
    let mut agent = AgentProcess::start(place.path(), "web7", &cluster.http(0).to_string());
    agent.process.kill().expect("it runs");
    agent
        .command
        .extend(["--enable-local-script-checks".into(), format!("--config-dir={}", files.display())]);
    agent.start_again();

    let read_ids = || fs::read_to_string(&ids).unwrap_or_default();
    let running = || {
        let state = |id: &str| fs::read_to_string(format!("/proc/{id}/stat")).ok();
        read_ids().split_whitespace().filter_map(state).filter(|state| !state.contains(") Z ")).count()
    };
    wait::until_true("the script and its child run", SOON, || running() == 2);
    agent.process.kill().expect("it runs");
    wait::until_true("both have ended", SOON, || running() == 0);
}
