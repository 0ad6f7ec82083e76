//! One server as a process, with a directory and addresses that stay the same over its restarts. The test
//! chooses its arguments. [`crate::cluster`] runs the servers of a cluster with the usual arguments.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    net::SocketAddr,
    ops::{Deref, DerefMut},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};

use spine_testbed::{
    process::Signal,
    server::{self, ServerSettings},
};

use crate::{http, spine_process};

/// Time limit for a start with an election, on a loaded machine.
const READY_WITHIN: Duration = Duration::from_mins(2);
/// Time limit for the end of a process. A refusal takes a round trip or two, and an orderly stop may write a
/// checkpoint.
const ENDED_WITHIN: Duration = Duration::from_mins(1);

/// Exit code of a command or a server that is refused.
pub const REFUSED: i32 = 4;
/// Option with which a server writes its last checkpoint on a busy machine, too. Releases before 0.6.0 always do.
pub const PATIENT_STOP: &str = "--stop-within=1m";
/// Secret of the first management token in tests of upgrades.
pub const ROOT: &str = "5ec2e700-0000-4000-8000-000000000001";

/// A server of the test bed on free ports, whose methods panic on errors. It dereferences to its settings.
#[derive(Debug)]
pub struct Server {
    inner: server::Server,
    /// Binary that it runs from its next start on.
    binary: PathBuf,
}

impl Deref for Server {
    type Target = ServerSettings;

    fn deref(&self) -> &ServerSettings {
        &self.inner.settings
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut ServerSettings {
        &mut self.inner.settings
    }
}

impl Server {
    /// Creates a server without starting it. Its data and its output are in the directory `place`.
    pub fn new(place: &Path, name: &str) -> Self {
        fs::create_dir_all(place).expect("a directory for the server");
        let [http, grpc, peer] = std::array::from_fn(|_| spine_process::free_address());
        let settings = ServerSettings { peer, ..ServerSettings::new(name, &place.join(name), http, grpc) };
        Self {
            inner: server::Server::new(settings, place.join(format!("{name}.log"))),
            binary: spine_process::binary().to_owned(),
        }
    }

    /// Sets the binary that it runs from its next start on.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Data directory.
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }

    /// Sets the data directory, for example to one on a disk of its own.
    pub fn set_data_dir(&mut self, directory: &Path) {
        directory.clone_into(&mut self.data);
    }

    /// Starts it with these arguments, to which its settings are added.
    pub fn start(&mut self, arguments: &[&str]) {
        let started = self.inner.start(Command::new(&self.binary).args(arguments));
        started.expect("the binary under test starts");
    }

    /// Starts `spine serve` with these options, and waits until it serves.
    pub fn serve(&mut self, options: &[&str]) {
        self.start(&[&["serve"], options].concat());
        self.await_ready();
    }

    /// Starts it as one of the servers that found a cluster.
    pub fn found(&mut self, founders: &str) {
        self.start(&["serve", "--initial-cluster", founders]);
    }

    /// Starts it so that it joins the cluster of the server at `seed`, or returns to it.
    pub fn join(&mut self, seed: SocketAddr, arguments: &[&str]) {
        let (seed, own) = (seed.to_string(), self.peer.to_string());
        self.start(&[&["join", &seed, "--peer-addr", &own], arguments].concat());
    }

    /// Waits until it serves. Returns the time that it took.
    pub fn await_ready(&mut self) -> Duration {
        self.ready().unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until it serves. Returns the time that it took.
    ///
    /// # Errors
    /// It has ended instead, or doesn't serve in time. The error has the end of its output.
    pub fn ready(&mut self) -> io::Result<Duration> {
        self.inner.await_ready(READY_WITHIN, http::TIMEOUT)
    }

    /// Process id, if it runs.
    pub fn process_id(&self) -> Option<u32> {
        self.inner.process.id()
    }

    /// Kills it, if it runs.
    pub fn kill(&mut self) {
        self.inner.process.kill().expect("a child may be killed");
    }

    /// Deletes the data of a stopped server.
    pub fn wipe(&self) {
        self.inner.wipe().expect("the directory of a server that ran");
    }

    /// Sends a signal, without waiting for its effect.
    pub fn signal(&self, signal: Signal) {
        self.inner.process.signal(signal).expect("a child may be signalled");
    }

    /// Sends SIGTERM, and waits until it has stopped in order.
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        let ended = self.ended();
        assert!(ended.success(), "{} ends in order: {ended}", self.name);
    }

    /// Waits until it has ended.
    pub fn ended(&mut self) -> ExitStatus {
        let ended = self.inner.process.await_end(ENDED_WITHIN);
        let ended = ended.expect("a child can be waited for");
        ended.unwrap_or_else(|| panic!("{} doesn't end within {ENDED_WITHIN:?}", self.name))
    }

    /// Waits until it has ended because it was refused, and returns its last error message.
    pub fn refused(&mut self) -> String {
        let status = self.ended();
        let said = self.output();
        assert_eq!(status.code(), Some(REFUSED), "{said}");
        // Another thread may have logged something after the error.
        let error = said.lines().rfind(|line| line.starts_with("error: "));
        error.unwrap_or_default().to_owned()
    }

    /// Output in all its runs.
    pub fn output(&self) -> String {
        self.inner.process.output()
    }

    /// Puts a key, and returns whether that succeeded.
    pub fn put(&self, key: &str, value: &str) -> bool {
        http::put_key(self.http, key, value)
    }

    /// Value of a key, as the leader has it.
    pub fn get(&self, key: &str) -> Option<String> {
        self.read(&format!("{key}?raw"))
    }

    /// Value of a key, as this server has it.
    pub fn get_stale(&self, key: &str) -> Option<String> {
        self.read(&format!("{key}?raw&stale"))
    }

    /// Value of one of its metrics.
    pub fn metric(&self, name: &str) -> Option<f64> {
        http::metric(self.http, name)
    }

    fn read(&self, path: &str) -> Option<String> {
        let answer = http::get(&format!("http://{}/v1/kv/{path}", self.http))?;
        answer.status().is_success().then(|| answer.text().ok())?
    }
}

/// Creates three servers that don't run, and their list for `--initial-cluster`.
pub fn three(place: &Path, names: [&str; 3]) -> ([Server; 3], String) {
    let servers = names.map(|name| Server::new(place, name));
    let founders = founders(&servers);
    (servers, founders)
}

/// List of these servers for `--initial-cluster`.
pub fn founders<'a>(servers: impl IntoIterator<Item = &'a Server>) -> String {
    server::founders(servers.into_iter().map(|server| (&server.name, server.peer)))
}

/// Starts three servers that found a cluster, and waits until they serve.
pub fn found(servers: &mut [Server; 3], founders: &str) {
    for server in servers.iter_mut() {
        server.found(founders);
    }
    for server in servers {
        server.await_ready();
    }
}

/// Writes the files of the first management token and of the sealing key. Returns the options that name them.
///
/// The archived data of earlier releases was written with these values.
pub fn key_options(place: &Path) -> [String; 2] {
    [("initial-management-token-file", ROOT.as_bytes()), ("seal-key", &[7; 32])].map(|(option, content)| {
        let path = place.join(option);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(content)).expect("a new file in the test's directory");
        format!("--{option}={}", path.display())
    })
}
