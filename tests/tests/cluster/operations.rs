//! Tools for operators, against real servers: `spine doctor`, `spine debug`, `spine lock`.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use serde_json::Value;
use spine_client::{Client, Registration};
use spine_tests::{cluster::Cluster, server::Server, spine_process, wait};

const PATIENCE: Duration = Duration::from_mins(1);

/// Strings that must not be in any bundle.
const SECRETS: [&str; 7] =
    ["token-4d1f", "key-8a22", "value-77c0", "seal-19bb", "service-5e3a", "tag-aa01", "path-c9d4"];

fn spine(arguments: &[&str]) -> Command {
    let mut spine = spine_process::client_command();
    spine.args(arguments).stdin(Stdio::null());
    spine
}

fn run(arguments: &[&str]) -> Output {
    spine(arguments).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Exit code of `spine doctor`, its findings (check, server and result), and its output.
fn doctor(cluster: &Cluster, at: usize) -> (Option<i32>, Vec<[String; 3]>, String) {
    let address = cluster.grpc(at).to_string();
    let output = run(&["doctor", "--addr", &address, "-o", "json"]);
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}{}", text(&output.stdout), text(&output.stderr)));
    let found = findings.iter().map(|finding| {
        ["check", "server", "result"].map(|field| finding[field].as_str().unwrap().to_owned())
    });
    (output.status.code(), found.collect(), text(&output.stdout))
}

fn has(found: &[[String; 3]], check: &str, server: &str, result: &str) -> bool {
    found.iter().any(|finding| finding == &[check, server, result].map(str::to_owned))
}

#[test]
fn the_doctor_finds_a_healthy_cluster_well_and_names_the_server_that_is_down() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(place.path());
    // Members report their state and ask each other only a moment after they are ready. Checks of the machine
    // are ignored: its disk may be busy, and the temporary directory may be in memory.
    let of_the_machine = ["log", "disk space", "file system", "open files"];
    let mut last = String::new();
    wait::until_true("the doctor finds the cluster well", PATIENCE, || {
        let (_, found, said) = doctor(&cluster, 0);
        last = said;
        let mut clusters = found.iter().filter(|[check, _, _]| !of_the_machine.contains(&check.as_str()));
        clusters.clone().count() == 16
            && clusters.all(|[check, _, result]| result == if check == "backups" { "warn" } else { "ok" })
    });
    let table = run(&["doctor", "--addr", &cluster.grpc(1).to_string()]);
    assert!(text(&table.stdout).contains("3 of 3 voters"), "{}", text(&table.stdout));

    let down = (cluster.leader() + 1) % 3;
    let name = format!("n{}", down + 1);
    cluster.kill(down);
    let asked = cluster.leader();
    let others: Vec<String> = (0..3).filter(|at| *at != down).map(|at| format!("n{}", at + 1)).collect();
    wait::until_true("the doctor sees that a server is down", PATIENCE, || {
        let (code, found, _) = doctor(&cluster, asked);
        code == Some(1)
            && has(&found, "members", &name, "fail")
            && has(&found, "quorum", "", "warn")
            && has(&found, "ports", "", "unknown")
            && others.iter().all(|other| has(&found, "peers", other, "fail"))
    });
}

#[test]
fn without_a_quorum_the_commands_say_what_is_known_and_what_to_do() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(place.path());
    let address = cluster.grpc(0).to_string();
    let said = |command: &[&str]| {
        let output = run(&[command, &["--addr", &address, "--timeout", "2s"]].concat());
        text(&[output.stdout, output.stderr].concat())
    };
    // Servers are ready a moment before the state has all members and their votes.
    wait::until_true("all members vote", PATIENCE, || said(&["members"]).matches(" votes ").count() == 3);
    cluster.kill(1);
    cluster.kill(2);
    let names_the_way_out = |said: &str| said.contains("spine recover") && said.contains("lost-quorum.md");
    wait::until_true("no member is called alive", PATIENCE, || {
        said(&["members", "--stale"]).matches(" unknown ").count() == 3
    });
    wait::until_true("the doctor names the runbook", PATIENCE, || names_the_way_out(&said(&["doctor"])));

    // After a restart the server isn't ready, and can't even list the members.
    cluster.kill(0);
    cluster.spawn(0);
    let advice = wait::until("the server waits for the others", PATIENCE, || {
        Some(said(&["doctor"])).filter(|said| said.contains("missing n2"))
    });
    assert!(names_the_way_out(&advice), "{advice}");
    assert!(!advice.contains("spine doctor"), "{advice}");
}

#[test]
fn the_doctor_looks_at_a_directory_without_a_server() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().to_str().unwrap();
    let output = run(&["doctor", "--data-dir", directory, "-o", "json"]);
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let checks: Vec<_> = findings.iter().map(|finding| finding["check"].as_str().unwrap()).collect();
    assert_eq!(
        checks,
        ["owner", "lock", "disk space", "file system", "flushes", "open files", "swap", "ports"]
    );
    assert_eq!(fs::read_dir(place.path()).unwrap().count(), 0, "nothing is left behind");
    let absent = run(&["doctor", "--data-dir", &format!("{directory}/absent")]);
    assert_eq!(absent.status.code(), Some(1), "{}", text(&absent.stdout));
    assert!(text(&absent.stdout).contains("FAIL"));
}

#[test]
fn a_bundle_holds_what_a_report_needs_and_no_secret() {
    let place = tempfile::tempdir().unwrap();
    // The path of the data directory is a secret, too, because it may contain the name of a user.
    let data = place.path().join("path-c9d4");
    fs::create_dir(&data).unwrap();
    let seal = data.join("seal");
    fs::write(&seal, "seal-19bb-0123456789-0123456789!").unwrap();
    fs::set_permissions(&seal, fs::Permissions::from_mode(0o600)).unwrap();
    let mut server = Server::new(&data, "n1");
    let peer = server.peer;
    server.start(&["serve", "--peer-addr", &peer.to_string(), "--ca-seal-key", seal.to_str().unwrap()]);
    server.await_ready();
    // The log of a server that joins is in the bundle as well.
    let mut other = Server::new(&data, "n2");
    other.join(peer, &[]);
    other.await_ready();
    let address = server.grpc.to_string();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = Client::builder(&address).token("token-4d1f").build().unwrap();
        client.kv.put("key-8a22", "value-77c0").await.unwrap();
        let service = Registration::new("service-5e3a", "127.0.0.1", 1).tag("tag-aa01");
        client.catalog.register(service).await.unwrap();
    });

    let bundle = place.path().join("bundle.tar.gz");
    let file = bundle.to_str().unwrap();
    let made =
        spine(&["debug", "--addr", &address, "-f", file]).env("SPINE_TOKEN", "token-4d1f").output().unwrap();
    assert!(made.status.success(), "{}", text(&made.stderr));
    assert!(!text(&made.stderr).contains("left out"), "{}", text(&made.stderr));
    let again = run(&["debug", "--addr", &address, "-f", file]);
    assert_eq!(again.status.code(), Some(1), "what is there is not written over");

    let unpacked = place.path().join("unpacked");
    fs::create_dir(&unpacked).unwrap();
    let tar = Command::new("tar").args(["-xzf", file, "-C"]).arg(&unpacked).status().unwrap();
    assert!(tar.success());
    let root = unpacked.join("spine-debug");
    for (part, holds) in [
        ("about.json", "made_by"),
        ("members.json", "\"n1\""),
        ("doctor.json", "\"quorum\""),
        ("n1/diagnosis.txt", "committed"),
        ("n1/metrics.txt", "spine_raft_term"),
        ("n1/config.json", "\"seal-key\": \"(set)\""),
        ("n1/log.txt", "storage opened"),
        ("n1/summary.json", "\"keys\": 1"),
        ("n2/log.txt", "this server is a member"),
    ] {
        let text = fs::read_to_string(root.join(part)).unwrap_or_else(|error| panic!("{part}: {error}"));
        assert!(text.contains(holds), "{part} has no {holds}:\n{text}");
    }
    let files = files(&root);
    assert_eq!(files.len(), 13, "{files:#?}");
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        for secret in SECRETS {
            assert!(!text.contains(secret), "{file:?} has {secret}:\n{text}");
        }
    }
}

#[test]
fn a_bundle_without_the_log_says_so_on_standard_error() {
    let place = tempfile::tempdir().unwrap();
    let server = spine_process::SpineProcess::dev_with(&["--name", "n1", "--governance", "writes"]);
    let bundle = place.path().join("bundle.tar.gz");
    let made = run(&["debug", "--addr", &server.grpc_addr().to_string(), "-f", bundle.to_str().unwrap()]);
    let said = text(&made.stderr);
    assert!(made.status.success(), "{said}");
    assert!(said.contains("warning: the log of n1 is left out") && said.contains("`operator`"), "{said}");
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn a_command_under_a_lock_gets_signals_and_is_ended_when_the_lock_is_lost() {
    let place = tempfile::tempdir().unwrap();
    let registry = spine_process::SpineProcess::dev_with(&[]);
    let address = registry.grpc_addr().to_string();

    // The script logs the signals that it gets, and ends with an exit code of its own. It also starts a
    // child, which must end with it.
    let log = place.path().join("log");
    let script = format!(
        "trap 'echo hup >> {log}' HUP; trap 'echo term >> {log}; exit 3' TERM; sleep 600 & echo child $! >> {log}; \
         echo begins $SPINE_FENCE >> {log}; while :; do wait; done",
        log = log.display()
    );
    let lock = |script: &str| -> Child {
        // The tests may run under `nohup`, and `spine lock` passes on no signal that it is told to ignore.
        spine_process::without_contexts(Command::new("env"))
            .arg("--default-signal=HUP")
            .arg(spine_process::binary())
            .args([
                "lock", "--addr", &address, "--ttl", "2s", "--grace", "2s", "jobs", "--", "sh", "-c", script,
            ])
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let said = || fs::read_to_string(&log).unwrap_or_default();
    let signal = |child: &Child, signal| {
        let id = rustix::process::Pid::from_child(child);
        rustix::process::kill_process(id, signal).unwrap();
    };

    let mut first = lock(&script);
    wait::until_true("the command runs", PATIENCE, || said().contains("begins"));
    signal(&first, rustix::process::Signal::HUP);
    wait::until_true("the command gets the signal", PATIENCE, || said().contains("hup"));
    signal(&first, rustix::process::Signal::TERM);
    let status = wait::until("the command ends", PATIENCE, || first.try_wait().unwrap());
    assert_eq!(status.code(), Some(3), "{}", said());

    // The lock was released, so the next command gets it at once. Then the registry stops, and the lock can't
    // be renewed.
    fs::remove_file(&log).unwrap();
    let mut second = lock(&script);
    wait::until_true("the next command runs", PATIENCE, || said().contains("begins"));
    drop(registry);
    let status = wait::until("the lock is lost", PATIENCE, || second.try_wait().unwrap());
    assert_eq!(status.code(), Some(7), "{}", said());
    assert!(said().contains("term"), "{}", said());
    let child = said().lines().find_map(|line| line.strip_prefix("child ").map(str::to_owned)).unwrap();
    wait::until_true("what it had started ends with it", PATIENCE, || {
        let stat = fs::read_to_string(format!("/proc/{child}/stat")).unwrap_or_default();
        stat.is_empty() || stat.contains(") Z ")
    });
}
