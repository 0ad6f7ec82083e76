//! The binary as a service manager starts, signals and stops it.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a service manager is part of the world outside; a test that can't go on fails"
)]

use std::{
    fs,
    io::Write,
    net::TcpStream,
    os::{fd::AsRawFd, unix::net::UnixDatagram},
    path::Path,
    process::Command,
    time::Duration,
};

use spine_fixtures::cluster::own_host;
use spine_testbed::{
    process::{Process, Signal},
    wait,
};

use crate::support::user::User;

/// Time limit for a line of output or an orderly stop, on a loaded machine.
const PATIENCE: Duration = Duration::from_mins(2);

/// Server with the command line of the test, on ports that the system chooses. Its output is read in order.
struct Server {
    process: Process,
    /// Number of lines of the standard output that were read.
    out_read: usize,
    /// The same for the standard error.
    err_read: usize,
}

impl Server {
    fn start(directory: &Path, words: &[&str], variables: &[(&str, &str)]) -> Self {
        let mut process = Process::new("a", directory.join("out.log"));
        process.keep_errors_apart(directory.join("err.log"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_spine"));
        command
            .args(words)
            .args(["--name", "a", "--http-addr", "127.0.0.1:0", "--grpc-addr", "127.0.0.1:0"])
            .current_dir(directory)
            .envs(variables.iter().copied());
        process.start(&mut command).unwrap();
        Self { process, out_read: 0, err_read: 0 }
    }

    fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Waits for the next line of the standard output that contains `wanted`.
    fn out_line(&mut self, wanted: &str) -> String {
        next_line(|| self.process.output(), &mut self.out_read, wanted)
    }

    /// The same for the standard error.
    fn err_line(&mut self, wanted: &str) -> String {
        next_line(|| self.process.error_output(), &mut self.err_read, wanted)
    }
}

fn next_line(output: impl Fn() -> String, read: &mut usize, wanted: &str) -> String {
    let found = wait::until(PATIENCE, || {
        let output = output();
        let mut lines = output.split_inclusive('\n').enumerate().skip(*read);
        let (at, line) = lines.find(|(_, line)| line.ends_with('\n') && line.contains(wanted))?;
        *read = at + 1;
        Some(line.to_owned())
    });
    found.unwrap_or_else(|| panic!("{wanted:?} is not said"))
}

#[test]
fn an_empty_server_keeps_little_memory() {
    let directory = tempfile::tempdir().unwrap();
    // Each worker has pages of its own, and their number follows the machine.
    let mut server = Server::start(directory.path(), &["dev"], &[("TOKIO_WORKER_THREADS", "2")]);
    server.out_line("Consul HTTP API");
    let anonymous_kib = || -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", server.process.id().unwrap())).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    // Without optimization, sled's tables of metrics take 20 MiB of this.
    let is_small = wait::until(PATIENCE, || (anonymous_kib() < (48 << 10)).then_some(()));
    assert!(is_small.is_some(), "{} KiB", anonymous_kib());
}

#[test]
fn a_server_has_no_huge_pages_and_a_users_program_keeps_them() {
    let flag =
        |status: &str| status.lines().find(|line| line.starts_with("THP_enabled:")).unwrap().to_owned();
    let flag_of = |process: &str| flag(&fs::read_to_string(format!("/proc/{process}/status")).unwrap());
    let user = User::new();
    let server = user.founds();
    assert_eq!(flag_of(&server.process.id().unwrap().to_string()), "THP_enabled:\t0");
    assert_eq!(flag(&user.in_shell(r#""$0" lock job -- cat /proc/self/status"#)), flag_of("self"));
}

#[test]
fn consuls_command_line_starts_a_server_that_fills_no_files_in_advance() {
    let directory = tempfile::tempdir().unwrap();
    let words = ["agent", "-dev", "-ui", "-dns-port", "-1", "--etcd-addr=off"];
    let mut server = Server::start(directory.path(), &words, &[]);
    let line = server.out_line("temporary");
    let data = &line[line.find('/').unwrap()..line.find(" (temporary").unwrap()];
    server.out_line("agent: Consul agent running!");
    let advice = "cargo install --locked --path node";
    assert_eq!(server.process.output().contains(advice), env!("BUILD_OPT_LEVEL") == "0");
    // Only root may read a server's `/proc/PID/io`.
    let usage = Command::new("du").args(["-sk", data]).output().unwrap();
    let kib: u64 = String::from_utf8_lossy(&usage.stdout).split('\t').next().unwrap().parse().unwrap();
    assert!(kib < 1_024, "{kib} KiB");
}

#[test]
fn a_hangup_reads_the_settings_again_and_ends_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("spine.toml");
    fs::write(&file, "log-level = \"info\"\n").unwrap();
    let mut server = Server::start(
        directory.path(),
        &["dev", "--config", "spine.toml"],
        // Compose files pass variables that aren't set as empty ones.
        &[("SPINE_JOIN", ""), ("SPINE_REPLACE", " "), ("RUST_LOG", "")],
    );
    let http = server.out_line("Consul HTTP API");
    let address = http.split("http://").nth(1).unwrap().split('/').next().unwrap();

    fs::write(&file, "log-level = \"debug\"\n").unwrap();
    server.signal(Signal::HUP);
    server.err_line("were read again");
    let mut stranger = TcpStream::connect(address).unwrap();
    stranger.write_all(b"no request\r\n\r\n").unwrap();
    server.err_line("a connection ended");

    fs::write(&file, "log-level = \"loud\"\n").unwrap();
    server.signal(Signal::HUP);
    assert!(server.err_line("what was there stays").contains("spine.toml"));
    server.signal(Signal::TERM);
    server.err_line("stopping");
    assert!(server.process.await_end(PATIENCE).unwrap().unwrap().success());
}

#[test]
fn settings_from_a_pipe_hold_at_the_start_and_after_a_hangup() {
    let directory = tempfile::tempdir().unwrap();
    let (pipe, mut writer) = std::io::pipe().unwrap();
    writer.write_all(b"governance = 'open'\ndata-dir = 'data'").unwrap();
    drop(writer);
    let path = format!("/proc/{}/fd/{}", std::process::id(), pipe.as_raw_fd());
    let mut server = Server::start(directory.path(), &["serve", "--config", &path], &[]);
    server.out_line("ready");
    assert!(directory.path().join("data/checkpoint").exists());
    server.signal(Signal::HUP);
    server.err_line("were read again");
}

#[test]
fn a_server_that_waits_at_its_start_reads_a_hangup() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("spine.toml");
    fs::write(&file, "governance = \"open\"\n").unwrap();
    let [a, b] = [own_host(), own_host()];
    let line = format!(
        "serve --config spine.toml --data-dir data --peer-addr {a}:8300 --initial-cluster a={a}:8300,b={b}:8300"
    );
    let mut server = Server::start(directory.path(), &line.split(' ').collect::<Vec<_>>(), &[]);
    server.err_line("missing b");
    server.signal(Signal::HUP);
    server.err_line("were read again");
    fs::write(&file, "log-level = \"loud\"\n").unwrap();
    server.signal(Signal::HUP);
    assert!(server.err_line("what was there stays").contains("spine.toml"));
    server.signal(Signal::TERM);
    assert!(server.process.await_end(PATIENCE).unwrap().unwrap().success());
}

#[test]
fn the_ca_of_a_development_server_works_without_options() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start(directory.path(), &["dev"], &[]);
    let grpc = server.out_line("gRPC");
    let address = grpc.split_whitespace().find(|word| word.contains("127.0.0.1:")).unwrap();
    let ca = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_spine"));
        command.env("XDG_CONFIG_HOME", directory.path()).env_remove("SPINE_CONTEXT");
        let output = command.args(["ca", "--addr", address]).args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let first = ca(&["roots"]);
    assert!(ca(&["set", "--leaf-ttl", "1h"]).contains("leaf lifetime  1h\nsigning        works"));
    assert!(ca(&["rotate"]).contains("retired within"));
    let both = ca(&["roots"]);
    assert!(!ca(&["retire"]).contains("old root"));
    assert_eq!(both, ca(&["roots"]) + &first);
}

/// `systemctl enable --now` on the first of three hosts must return. Otherwise the second one is never
/// started.
#[test]
fn a_server_that_waits_for_others_counts_as_started_and_names_them() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let server = Server::start(
        directory.path(),
        &[
            "serve",
            "--governance",
            "open",
            "--data-dir",
            "data",
            "--peer-addr",
            "127.0.0.1:0",
            "--initial-cluster",
            "a=127.0.0.1:2, b=127.0.0.1:1",
        ],
        &[("NOTIFY_SOCKET", path.to_str().unwrap())],
    );
    let mut message = [0; 4096];
    let mut before = 0;
    let started = loop {
        let length = socket.recv(&mut message).unwrap();
        let said = String::from_utf8_lossy(&message[..length]).into_owned();
        if said.contains("READY=1") {
            break said;
        }
        assert!(said.contains("STATUS="), "{said}");
        before += 1;
    };
    assert!(started.contains("missing b"), "{started}");
    assert!(before > 1, "an election takes a moment");
    server.signal(Signal::TERM);
}

/// Release 0.3.0 took `~` for the name of a directory.
#[test]
fn data_in_a_directory_named_tilde_is_gone_on_with() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir_all(directory.path().join("~/data")).unwrap();
    let words = ["serve", "--governance", "open", "--data-dir", "~/data"];
    let mut server = Server::start(directory.path(), &words, &[]);
    assert!(server.err_line("--data-dir").contains("home directory"));
    server.out_line("ready");
    assert!(directory.path().join("~/data/checkpoint").exists());
}

#[test]
fn bash_completes_commands_and_the_names_of_the_running_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start(directory.path(), &["dev"], &[]);
    let grpc = server.out_line("gRPC API");
    let address = grpc.split_whitespace().last().unwrap();
    let script = r#"
        source <(spine completion bash)
        tab() {
            COMP_WORDS=(spine "$@") COMP_CWORD=$#
            _spine spine "${!#}"
            echo "${COMPREPLY[*]}"
        }
        {
            spine kv import "[$(printf '{"key": "app/many/%s"},' {1..1100}) {\"key\": \"app/title\"}]"
            spine kv put 'app/$(reboot)' 1
            spine service register photo --address 10.0.0.1 --port 80
        } >/dev/null
        tab service reg
        tab service resolve ph
        tab watch --service = ph
        tab kv get a
        tab kv put app/
        port=${SPINE_ADDR#*:} SPINE_ADDR=127.0.0.1:1
        tab kv get a
        tab kv get --addr 127.0.0.1 : "$port" a
    "#;
    let output = Command::new("/bin/bash")
        .args(["-c", script])
        .env("PATH", Path::new(env!("CARGO_BIN_EXE_spine")).parent().unwrap())
        .env("XDG_CACHE_HOME", directory.path())
        .env("SPINE_CONTEXT", "none")
        .env("SPINE_ADDR", address)
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "register\nphoto\nphoto\napp/\napp/many/ app/title\n\napp/\n"
    );
}
