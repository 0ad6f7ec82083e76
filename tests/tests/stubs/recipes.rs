//! Runs the recipes in Go and in Python at the same time, against real servers.
//!
//! Each program registers a service with its name, follows the keys below `data/`, and drops some responses
//! as if a connection broke. It also does the work of a scenario:
//! - `work`: increments `counter`, writes keys below `data/`, and takes turns with a lock, which it notes in
//!   a journal.
//! - `hold`: deletes the key of a lock that it holds, and waits until it notices that. Then it holds another
//!   lock for as long as it can, and prints `holding` once renewals must have kept it.
//!
//! The key `data/quiet` ends the work. After `data/end`, a program prints its copy, deregisters and exits.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;
use spine_testbed::process::{Process, Signal};
use spine_tests::{
    compat, http,
    server::{self, Server},
    spine_process, wait,
};

use crate::generate;

/// Time limit for each step on a loaded machine.
const WITHIN: Duration = Duration::from_mins(1);
const TOKEN: &str = "11111111-2222-4333-8444-555555555555";
const LANGUAGES: [&str; 2] = ["go", "python"];

#[test]
fn the_recipes_hold_while_leaders_are_killed() {
    let commands = [generate::go(), generate::python()];
    let place = tempfile::tempdir().unwrap();
    let file = |name| place.path().join(name).to_str().unwrap().to_owned();
    compat::must(Command::new(spine_process::binary()).args(["tls", "init", "--dir", &file("tls")]));
    fs::write(file("token"), TOKEN).unwrap();
    fs::set_permissions(file("token"), Permissions::from_mode(0o600)).unwrap();
    let (mut servers, founders) = server::three(place.path(), ["n1", "n2", "n3"]);
    let arguments = [
        "serve".to_owned(),
        "--grpc-tls=require".to_owned(),
        format!("--initial-cluster={founders}"),
        format!("--tls-cert={}", file("tls/server.pem")),
        format!("--tls-key={}", file("tls/server.key")),
        format!("--initial-management-token-file={}", file("token")),
    ];
    let arguments = arguments.each_ref().map(String::as_str);
    for server in &mut servers {
        server.governance = "writes";
        server.start(&arguments);
    }
    for server in &mut servers {
        server.await_ready();
    }
    let addresses = servers.each_ref().map(|server| server.grpc.to_string()).join(",");
    let journal = || fs::read_to_string(file("journal")).unwrap_or_default();
    let mut programs = Programs::start(
        commands,
        place.path(),
        &["work", &addresses, &file("journal"), &file("tls/ca.pem"), TOKEN],
    );
    let await_progress = |programs: &mut Programs| {
        let (increments, turns) = (programs.count("incremented"), journal().len());
        programs.until("increments and turns", |name, output| {
            output.matches("incremented").count() > increments[name] + 2
                && journal()[turns..].matches(name).count() >= 2
        });
    };

    for _ in 0..2 {
        await_progress(&mut programs);
        let at = leader(&servers);
        servers[at].kill();
        await_progress(&mut programs);
        servers[at].start(&arguments);
        servers[at].await_ready();
    }

    programs.finish(&servers[0]);
    let increments: usize = programs.count("incremented").values().sum();
    assert_eq!(read(&servers[0], "kv/counter?raw"), increments);
    check_turns(&journal());
}

#[test]
fn holders_stop_without_renewals_and_the_others_continue_with_a_new_cluster() {
    let commands = [generate::go(), generate::python()];
    let place = tempfile::tempdir().unwrap();
    let mut server = Server::new(place.path(), "n1");
    server.start(&["serve"]);
    server.await_ready();
    put(&server, "data/old");
    // Without TLS, Python sends a list as the authority of its calls.
    let addresses = format!("{0},{0}", server.grpc);
    let mut programs = Programs::start(commands, place.path(), &["hold", &addresses, "unused"]);
    programs
        .until("a lock and a copy", |_, output| output.contains("holding") && output.contains("following 1"));
    programs.until("a registration", |name, _| instances(&server, name) == ["passing"]);
    assert!(programs.count("stopped").values().all(|count| *count == 0));

    // No call fails by itself, and nobody tells the holders.
    server.signal(Signal::STOP);
    programs.until("the holder stops", |_, output| output.contains("stopped"));

    // The new cluster passes the index of the copies before the programs can reach it.
    server.kill();
    server.wipe();
    let address = std::mem::replace(&mut server.grpc, spine_process::free_address());
    server.start(&["serve"]);
    server.await_ready();
    for number in 0..200 {
        put(&server, &format!("data/new/{number}"));
    }
    server.stop();
    server.grpc = address;
    server.start(&["serve"]);
    server.await_ready();
    programs.finish(&server);
}

/// The running programs, by their language.
struct Programs(BTreeMap<&'static str, Process>);

impl Programs {
    fn start(commands: [Command; 2], place: &Path, arguments: &[&str]) -> Self {
        let start = |(name, mut command): (&'static str, Command)| {
            let mut process = Process::new(name, place.join(format!("{name}.log")));
            process.start(command.args(arguments)).unwrap();
            (name, process)
        };
        Self(LANGUAGES.into_iter().zip(commands).map(start).collect())
    }

    /// Counts a text in the output of each program.
    fn count(&self, text: &str) -> BTreeMap<&'static str, usize> {
        self.0.iter().map(|(name, process)| (*name, process.output().matches(text).count())).collect()
    }

    /// Waits until a condition holds for the name and the output of each program. None may end meanwhile.
    fn until(&mut self, what: &str, condition: impl Fn(&str, &str) -> bool) {
        for (name, process) in &mut self.0 {
            let holds = wait_while_running(process, |output| condition(name, output));
            assert!(holds, "{name}: {what} is missing:\n{}", process.last_output());
        }
    }

    /// Ends the programs, and checks their instances and their copies.
    fn finish(&mut self, server: &Server) {
        put(server, "data/quiet");
        self.until("the end of the work", |_, output| output.contains("quiet"));
        self.until("a passing instance", |name, _| {
            instances(server, name).iter().any(|one| one == "passing")
        });
        for name in LANGUAGES {
            assert_eq!(instances(server, name), ["passing"], "{name}");
        }
        put(server, "data/end");
        let rows = read(server, "kv/data/?recurse");
        let line = |row: &Value| {
            let value = BASE64_STANDARD.decode(row["Value"].as_str().unwrap()).unwrap();
            format!("{} {}", row["Key"].as_str().unwrap(), String::from_utf8(value).unwrap())
        };
        let mut state: Vec<_> = rows.as_array().unwrap().iter().map(line).collect();
        state.sort();
        for (name, process) in &mut self.0 {
            let status = process.await_end(WITHIN).unwrap();
            assert!(status.is_some_and(|status| status.success()), "{name}:\n{}", process.last_output());
            let output = process.output();
            let mut copy: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("copy ")).collect();
            copy.sort_unstable();
            assert_eq!(copy, state, "{name}");
            assert_eq!(instances(server, name), [""; 0], "{name}");
        }
    }
}

/// Returns whether the condition came to hold for the output, in time and before the process ended.
fn wait_while_running(process: &mut Process, condition: impl Fn(&str) -> bool) -> bool {
    let result = spine_testbed::wait::until(WITHIN, || {
        let has_ended = process.await_end(Duration::ZERO).unwrap().is_some();
        if has_ended { Some(false) } else { condition(&process.output()).then_some(true) }
    });
    result == Some(true)
}

/// Checks that each holder left before the next one entered, and that the next one had a greater fence.
fn check_turns(journal: &str) {
    let lines: Vec<_> = journal.lines().collect();
    let mut last_fence = 0;
    for turn in lines.chunks(2) {
        let holder = turn[0].strip_prefix("enter ").unwrap();
        assert_eq!(turn[1], format!("leave {holder}"), "two holders at once");
        let fence: u64 = holder.split(' ').next().unwrap().parse().unwrap();
        assert!(fence > last_fence, "{holder} follows the fence {last_fence}");
        last_fence = fence;
    }
}

fn leader(servers: &[Server]) -> usize {
    wait::until("a server leads", WITHIN, || {
        servers.iter().position(|server| read(server, "status/leader") == server.peer.to_string())
    })
}

/// Status of each instance of a service. They must be on the node that the program has named.
fn instances(server: &Server, service: &str) -> Vec<String> {
    let checks = read(server, &format!("health/checks/{service}"));
    let status = |check: &Value| {
        assert_eq!(check["Node"], format!("{service}-host"));
        check["Status"].as_str().unwrap().to_owned()
    };
    checks.as_array().unwrap().iter().map(status).collect()
}

/// Reads through Consul's API, which shares no code with the recipes.
fn read(server: &Server, path: &str) -> Value {
    wait::until(path, WITHIN, || http::get_json(&format!("http://{}/v1/{path}", server.http)))
}

fn put(server: &Server, key: &str) {
    let token = if server.governance == "open" { "" } else { TOKEN };
    wait::until_true(key, WITHIN, || server.put(&format!("{key}?token={token}"), "1"));
}
