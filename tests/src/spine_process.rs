//! The binary `spine` as a process under test. It uses free ports, and is stopped by its process id.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, OnceLock},
    time::Duration,
};

use spine_testbed::{process::Process, server};
use tempfile::TempDir;

use crate::http;

/// Time limit for a start on a loaded machine.
const READY_WITHIN: Duration = Duration::from_secs(30);

/// A running `spine dev`. Dropping it kills the process.
///
/// Unlike a [`crate::server::Server`], it gets no name, data directory or governance unless the test passes
/// them, so that clients meet the defaults of a development server.
#[derive(Debug)]
pub struct SpineProcess {
    process: Process,
    http: SocketAddr,
    grpc: SocketAddr,
    _place: TempDir,
}

impl SpineProcess {
    /// Starts `spine dev` with its listeners on free ports of the loopback interface, and waits until it is
    /// ready.
    pub fn dev() -> Self {
        Self::dev_with(&["--governance", "open"])
    }

    /// The same, with a server that requires a credential for every read and write.
    pub fn governed() -> Self {
        Self::dev_with(&["--governance", "all"])
    }

    /// The same, with further command-line options.
    pub fn dev_with(options: &[&str]) -> Self {
        Self::dev_in(&[], options)
    }

    /// The same, with additional environment variables.
    pub fn dev_in(environment: &[(&str, String)], options: &[&str]) -> Self {
        let [http, grpc] = [free_address(), free_address()];
        let mut command = Command::new(binary());
        command.args(["dev", "--http-addr", &http.to_string(), "--grpc-addr", &grpc.to_string()]);
        Self::start(command.args(options).envs(environment.iter().cloned()), http, grpc)
    }

    /// Starts `spine dev` without any option. It takes the default ports, so the test needs a network
    /// namespace of its own.
    pub fn dev_on_default_ports() -> Self {
        let [http, grpc] = [8500, 8502].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        Self::start(Command::new(binary()).arg("dev"), http, grpc)
    }

    fn start(command: &mut Command, http: SocketAddr, grpc: SocketAddr) -> Self {
        let place = tempfile::tempdir().expect("a temporary directory for a process under test");
        let mut process = Process::new("spine", place.path().join("spine.log"));
        process.start(command.current_dir(place.path())).expect("the binary under test starts");
        if let Err(error) = process.await_ready(READY_WITHIN, || server::is_ready(http, http::TIMEOUT)) {
            panic!("{error}");
        }
        Self { process, http, grpc, _place: place }
    }

    /// Its log so far.
    pub fn output(&self) -> String {
        self.process.output()
    }

    /// Address of the native API.
    pub fn grpc_addr(&self) -> SocketAddr {
        self.grpc
    }

    /// Address of Consul's HTTP API.
    pub fn http_addr(&self) -> SocketAddr {
        self.http
    }

    /// Sends a `PUT` that must succeed to Consul's HTTP API.
    pub fn put(&self, path: &str, body: &str) {
        let answer = http::put(&self.url(path), body).expect("the server answers");
        assert!(answer.status().is_success(), "{path}: {:?}", answer.text());
    }

    /// Creates the first management token, and returns its secret.
    pub fn bootstrap(&self) -> &'static str {
        const SECRET: &str = "11111111-2222-4333-8444-555555555555";
        self.put("/v1/acl/bootstrap", &format!(r#"{{"BootstrapSecret":"{SECRET}"}}"#));
        SECRET
    }

    /// URL of `path` in Consul's HTTP API.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.http)
    }
}

/// Path of the binary under test: `SPINE_BIN`, or the binary that cargo builds from this workspace in the
/// profile of the test.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("SPINE_BIN") {
        Some(path) => PathBuf::from(path),
        None => build(&["--bin", "spine"]).join("spine"),
    })
}

/// Client command that uses none of the contexts of the user who runs the tests.
pub fn client_command() -> Command {
    without_contexts(Command::new(binary()))
}

/// The same for a program that starts that command.
pub fn without_contexts(mut command: Command) -> Command {
    command.env("XDG_CONFIG_HOME", "/nonexistent").env_remove("SPINE_CONTEXT");
    command
}

/// Path of an example of this workspace. Cargo builds it in the profile of the test.
pub fn example(name: &str) -> PathBuf {
    build(&["--example", name]).join("examples").join(name)
}

/// Builds these targets in the profile of the test, and returns the directory of that profile.
fn build(targets: &[&str]) -> PathBuf {
    let profile = crate::cargo::profile().expect("cargo has built this test");
    let mut cargo = crate::cargo::cargo();
    cargo.args(["build", "--workspace"]).args(targets);
    // Each other profile has a directory of its own name.
    if let Some(name) = profile.file_name().filter(|name| *name != "debug") {
        cargo.arg("--profile").arg(name);
    }
    let built = cargo.status().expect("cargo starts");
    assert!(built.success(), "cargo build {targets:?} has failed: {built}");
    profile
}

/// Ports for servers under test. They are below those that the system gives to outgoing connections, and to
/// listeners that name none. Another process could take one of those before the server listens.
const PORTS: Range<u16> = 10_000..30_000;
/// Number of ports that a process claims at once.
const BLOCK: u16 = 200;

/// Address of the loopback interface on which no process listens now. No other call returns it, also not in a
/// test program that runs at the same time.
pub fn free_address() -> SocketAddr {
    static CLAIMED: Mutex<ClaimedPorts> = Mutex::new(ClaimedPorts::NONE);
    CLAIMED.lock().expect("no test has run out of ports").take()
}

/// Blocks of ports that belong to one process. It claims a block by listening on its first port until it
/// ends.
struct ClaimedPorts {
    claims: Vec<TcpListener>,
    unused: Range<u16>,
}

impl ClaimedPorts {
    const NONE: Self = Self { claims: Vec::new(), unused: 0..0 };

    fn take(&mut self) -> SocketAddr {
        let listen = |port| Some((port, TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?));
        loop {
            if let Some((port, _)) = self.unused.find_map(listen) {
                return (Ipv4Addr::LOCALHOST, port).into();
            }
            let mut blocks = PORTS.step_by(BLOCK.into());
            let (first, claim) = blocks.find_map(listen).expect("the loopback has free ports");
            self.claims.push(claim);
            self.unused = first + 1..first + BLOCK;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{BLOCK, ClaimedPorts};

    #[test]
    fn two_owners_never_get_the_same_port() {
        let (mut one, mut other) = (ClaimedPorts::NONE, ClaimedPorts::NONE);
        let taken = (0..2 * BLOCK).flat_map(|_| [one.take(), other.take()]);
        assert_eq!(taken.collect::<BTreeSet<_>>().len(), 4 * usize::from(BLOCK));
    }
}
