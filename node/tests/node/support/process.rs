//! Three servers as processes on loopback addresses of their own, and clients that speak to them.

#![expect(clippy::disallowed_methods, reason = "clients are part of the world outside")]

use std::{
    collections::BTreeMap,
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use spine_fixtures::cluster::own_host;
use spine_testbed::server::{Peers, Server, ServerSettings, founders};

/// Time limit for an answer while a leader is elected.
const PATIENCE: Duration = Duration::from_secs(30);
/// Time limit for a start or an orderly stop, on a loaded machine.
const START_OR_STOP: Duration = Duration::from_mins(2);
/// Names of the servers.
pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// Loopback address for each server.
pub fn hosts() -> BTreeMap<&'static str, Ipv4Addr> {
    NAMES.map(|name| (name, own_host())).into()
}

/// Starts three servers that found a cluster, each with its options, and waits until they serve.
pub fn start_three(
    directory: &Path,
    governance: &'static str,
    options: [&[&str]; 3],
    variables: &[(&str, &str)],
) -> [ServerProcess; 3] {
    let hosts = hosts();
    let mut named = NAMES.into_iter().zip(options);
    let mut servers = [(); 3].map(|()| {
        let (name, options) = named.next().unwrap();
        ServerProcess::start(directory, &hosts, name, governance, options, variables)
    });
    servers.iter_mut().for_each(ServerProcess::until_ready);
    servers
}

/// Writes a sealing key that only its owner may read.
pub fn write_key(path: &Path, key: [u8; 32]) {
    fs::write(path, key).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// Server process, which is killed if the test ends first.
pub struct ServerProcess {
    server: Server,
}

impl ServerProcess {
    /// Starts a server. Its log is added to `data/NAME.log`. It isn't ready yet.
    pub fn start(
        directory: &Path,
        hosts: &BTreeMap<&'static str, Ipv4Addr>,
        name: &'static str,
        governance: &'static str,
        options: &[&str],
        variables: &[(&str, &str)],
    ) -> Self {
        let address = |port| (hosts[name], port).into();
        let settings = ServerSettings {
            peer: address(8300),
            peers: Peers::Founders(founders(hosts.iter().map(|(name, host)| (name, format!("{host}:8300"))))),
            governance,
            ..ServerSettings::new(name, &Path::new("data").join(name), address(8500), address(8502))
        };
        let mut server = Server::new(settings, directory.join(format!("data/{name}.log")));
        let mut command = Command::new(env!("CARGO_BIN_EXE_spine"));
        command.arg("serve").args(options).envs(variables.iter().copied()).current_dir(directory);
        server.start(&mut command).unwrap();
        Self { server }
    }

    /// Stops the server in order.
    pub fn stop(mut self) {
        assert!(self.server.process.stop(START_OR_STOP).unwrap().unwrap().success());
    }

    /// Waits until the server serves.
    pub fn until_ready(&mut self) {
        self.server.await_ready(START_OR_STOP, PATIENCE).unwrap();
    }

    /// Sends a request over HTTP, again while there is no leader. Returns the status and the body.
    pub fn http(&self, line: &str, header: &str, body: &str) -> (u16, String) {
        let until = Instant::now() + PATIENCE;
        loop {
            let answer = self.http_once(line, header, body);
            if answer.1 != "No cluster leader" || Instant::now() > until {
                return answer;
            }
        }
    }

    fn http_once(&self, line: &str, header: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.server.settings.http).unwrap();
        let length = body.len();
        let header = if header.is_empty() { "accept: */*" } else { header };
        let request = format!(
            "{line} HTTP/1.1\r\nhost: spine\r\nconnection: close\r\ncontent-length: {length}\r\n{header}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
        (status, answer.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    /// Address of its native API.
    pub fn grpc(&self) -> String {
        self.server.settings.grpc.to_string()
    }

    /// Lets the process hang.
    pub fn suspend(&self) {
        self.server.process.signal(spine_testbed::process::Signal::STOP).unwrap();
    }

    /// Runs a client command. Returns whether it succeeded, and what it printed.
    pub fn spine(&self, directory: &Path, token: &str, line: &str, input: &str) -> (bool, String) {
        // Issuing a grant asks no server.
        let asks_server = !line.starts_with("grant issue");
        let wait: &[&str] = if asks_server { &["--timeout", "30s"] } else { &[] };
        let mut child = Command::new(env!("CARGO_BIN_EXE_spine"))
            .args(line.split(' '))
            .args(wait)
            .env("SPINE_ADDR", self.server.settings.grpc.to_string())
            .env("SPINE_TOKEN", token)
            .env("SPINE_CONTEXT", "none")
            .env("XDG_CACHE_HOME", directory.join("data/cache"))
            .current_dir(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // A command that doesn't read its input may have ended.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
    }
}
