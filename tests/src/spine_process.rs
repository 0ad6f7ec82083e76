//! The binary `spine` as a process under test. It uses free ports, and is stopped by its process id.

use std::ffi::OsStr;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use spine_testbed::process::Process;
use tempfile::TempDir;

use crate::http;

/// Time limit for a start on a loaded machine.
const READY_WITHIN: Duration = Duration::from_secs(30);

/// A running `spine`. Dropping it kills the process.
#[derive(Debug)]
pub struct SpineProcess {
    _process: Process,
    http: SocketAddr,
    _place: TempDir,
}

impl SpineProcess {
    /// Starts `spine dev` with its listeners on free ports of the loopback interface, and waits until it is ready.
    pub fn dev() -> Self {
        Self::dev_with(&["--governance", "open"])
    }

    /// The same, with a server that requires a credential for every read and write.
    pub fn governed() -> Self {
        Self::dev_with(&["--governance", "all"])
    }

    /// The same, with further command-line options.
    pub fn dev_with(options: &[&str]) -> Self {
        let http = free_address();
        let (http_address, grpc) = (http.to_string(), free_address().to_string());
        let listeners = ["--http-addr", &http_address, "--grpc-addr", &grpc];
        let arguments = ["dev"].iter().chain(&listeners).chain(options);
        Self::start(arguments, http)
    }

    /// Starts `spine` with any arguments that make it serve Consul's HTTP API on `http`, and waits until it is ready.
    pub fn start<A: AsRef<OsStr>>(arguments: impl IntoIterator<Item = A>, http: SocketAddr) -> Self {
        Self::start_in([], arguments, http)
    }

    /// The same, with additional environment variables.
    pub fn start_in<A: AsRef<OsStr>>(
        environment: impl IntoIterator<Item = (&'static str, String)>,
        arguments: impl IntoIterator<Item = A>,
        http: SocketAddr,
    ) -> Self {
        let place = tempfile::tempdir().expect("a temporary directory for a process under test");
        let mut process = Process::new("spine", place.path().join("spine.log"));
        let mut command = Command::new(binary());
        command
            .args(arguments)
            .envs(environment)
            .current_dir(place.path());
        process.start(&mut command).expect("the binary under test starts");
        let leader = format!("http://{http}/v1/status/leader");
        let has_leader = || {
            http::get_json(&leader).is_some_and(|leader| leader.as_str().is_some_and(|name| !name.is_empty()))
        };
        if let Err(error) = process.await_ready(READY_WITHIN, has_leader) {
            panic!("{error}");
        }
        Self {
            _process: process,
            http,
            _place: place,
        }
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
        self.put(
            "/v1/acl/bootstrap",
            &format!(r#"{{"BootstrapSecret":"{SECRET}"}}"#),
        );
        SECRET
    }

    /// URL of `path` in Consul's HTTP API.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.http)
    }
}

/// Path of the binary under test: `SPINE_BIN`, or the binary that cargo builds from this workspace in the profile of the
/// test.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("SPINE_BIN") {
        Some(path) => PathBuf::from(path),
        None => build(),
    })
}

fn build() -> PathBuf {
    let test = std::env::current_exe().expect("a test knows its own path");
    let profile = test
        .ancestors()
        .find(|directory| directory.join("deps").is_dir())
        .expect("cargo puts tests below PROFILE/deps");
    let mut cargo = crate::cargo::cargo();
    cargo.args(["build", "--workspace", "--bin", "spine"]);
    if profile.ends_with("release") {
        cargo.arg("--release");
    }
    let built = cargo.status().expect("cargo starts");
    assert!(built.success(), "the binary under test does not build: {built}");
    profile.join("spine")
}

/// Address of the loopback interface on which no process listens now. Each address is returned only once in this process.
///
/// Its port is below those that the system gives to outgoing connections, and to listeners that name none. Another process
/// could take one of those before the server under test listens.
pub fn free_address() -> SocketAddr {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 20_000;
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // Processes that run at the same time begin with different ports.
    let begin = std::process::id().wrapping_mul(97);
    let addresses = std::iter::repeat_with(|| {
        let at = begin.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % COUNT;
        let port = u16::try_from(FIRST + at).expect("below 32,768");
        SocketAddr::from((Ipv4Addr::LOCALHOST, port))
    });
    let mut tried = addresses.take(COUNT as usize);
    tried
        .find(|address| TcpListener::bind(address).is_ok())
        .expect("the loopback has a free port")
}
