//! The binary as a service manager starts, signals and stops it.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a service manager is part of the world outside; a test that can't go on fails"
)]

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    os::unix::net::UnixDatagram,
    path::Path,
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

/// Server process, which is killed if the test ends first.
struct Server(Child);

impl Server {
    fn start(directory: &Path, words: &[&str], variables: &[(&str, &str)]) -> Self {
        let child = Command::new(env!("CARGO_BIN_EXE_spine"))
            .args(words)
            .args(["--name", "a", "--http-addr", "127.0.0.1:0", "--grpc-addr", "127.0.0.1:0"])
            .current_dir(directory)
            .envs(variables.iter().copied())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        Self(child.unwrap())
    }

    fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.0.id()).unwrap();
        kill_process(Pid::from_raw(id).unwrap(), signal).unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Reads until a line contains `wanted`, and returns it. Panics if the stream ends before.
fn line_with(stream: &mut impl BufRead, wanted: &str) -> String {
    let mut line = String::new();
    while !line.contains(wanted) {
        line.clear();
        assert!(stream.read_line(&mut line).unwrap() > 0, "{wanted:?} is not said");
    }
    line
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
    let mut out = BufReader::new(server.0.stdout.take().unwrap());
    let mut err = BufReader::new(server.0.stderr.take().unwrap());
    let http = line_with(&mut out, "Consul HTTP API");
    let address = http.split("http://").nth(1).unwrap().split('/').next().unwrap();

    fs::write(&file, "log-level = \"debug\"\n").unwrap();
    server.signal(Signal::HUP);
    line_with(&mut err, "were read again");
    let mut stranger = TcpStream::connect(address).unwrap();
    stranger.write_all(b"no request\r\n\r\n").unwrap();
    line_with(&mut err, "a connection ended");

    fs::write(&file, "log-level = \"loud\"\n").unwrap();
    server.signal(Signal::HUP);
    assert!(line_with(&mut err, "what was there stays").contains("spine.toml"));
    server.signal(Signal::TERM);
    let mut rest = String::new();
    err.read_to_string(&mut rest).unwrap();
    assert!(rest.contains("stopping"), "{rest}");
    assert!(server.0.wait().unwrap().success());
}

#[test]
fn the_ca_of_a_development_server_works_without_options() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start(directory.path(), &["dev"], &[]);
    let mut out = BufReader::new(server.0.stdout.take().unwrap());
    let grpc = line_with(&mut out, "gRPC");
    let address = grpc.split_whitespace().find(|word| word.contains("127.0.0.1:")).unwrap();
    let ca = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_spine"));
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
    let mut err = BufReader::new(server.0.stderr.take().unwrap());
    assert!(line_with(&mut err, "--data-dir").contains("home directory"));
    let mut out = BufReader::new(server.0.stdout.take().unwrap());
    line_with(&mut out, "ready");
    assert!(directory.path().join("~/data/checkpoint").exists());
}

#[test]
fn bash_completes_commands_and_the_names_of_the_running_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start(directory.path(), &["dev"], &[]);
    let mut out = BufReader::new(server.0.stdout.take().unwrap());
    let grpc = line_with(&mut out, "native gRPC");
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
        .env("SPINE_ADDR", address)
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "register\nphoto\nphoto\napp/\napp/many/ app/title\n\napp/\n"
    );
}
