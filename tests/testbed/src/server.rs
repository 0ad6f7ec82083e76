//! A `spine` server as a process: its command line, its start, and its readiness.

use std::{
    ffi::OsString,
    fmt::Display,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use crate::{http, process::Process};

/// A server, running or not. Dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    /// Its process, for signals and output.
    pub process: Process,
    /// Settings for its next start.
    pub settings: ServerSettings,
}

/// Settings that the test bed puts on a server's command line.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// Name of the server.
    pub name: String,
    /// Data directory.
    pub data: PathBuf,
    /// Address of Consul's HTTP API.
    pub http: SocketAddr,
    /// Address of the native API.
    pub grpc: SocketAddr,
    /// Address of etcd's API, if the server has one.
    pub etcd: Option<SocketAddr>,
    /// Address for the other servers. It is on the command line unless `peers` is [`Peers::Unset`].
    pub peer: SocketAddr,
    /// The other servers.
    pub peers: Peers,
    /// Value of `--governance`.
    pub governance: &'static str,
}

/// Options that tell a server about the other servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peers {
    /// No option: the server has no peer port, or the test passes these options itself.
    Unset,
    /// Only `--peer-addr`: the server begins alone, and others can join it.
    Alone,
    /// `--initial-cluster`, with the list from [`founders`].
    Founders(String),
    /// `--join`, with these peer addresses.
    Seeds(Vec<SocketAddr>),
}

impl Server {
    /// Creates a server without starting it. The output of all its runs goes to the file `log`.
    pub fn new(settings: ServerSettings, log: PathBuf) -> Self {
        Self { process: Process::new(&settings.name, log), settings }
    }

    /// Adds the settings to a command such as `spine serve`, and starts it.
    ///
    /// # Errors
    /// The errors of [`Process::start`].
    pub fn start(&mut self, command: &mut Command) -> io::Result<()> {
        self.process.start(command.args(self.settings.arguments()))
    }

    /// Waits until `/readyz` succeeds, with `timeout` for each request. Returns the time that it took.
    ///
    /// # Errors
    /// The errors of [`Process::await_ready`].
    pub fn await_ready(&mut self, within: Duration, timeout: Duration) -> io::Result<Duration> {
        let address = self.settings.http;
        self.process.await_ready(within, || is_ready(address, timeout))
    }

    /// Removes the data of a stopped server.
    ///
    /// # Errors
    /// The server runs, or its directory can't be removed.
    pub fn wipe(&self) -> io::Result<()> {
        if self.process.id().is_some() {
            return Err(io::Error::other(format!("{} runs", self.settings.name)));
        }
        fs::remove_dir_all(&self.settings.data)
    }
}

impl ServerSettings {
    /// Settings of a server that needs no credentials, and has neither peers nor etcd's API.
    pub fn new(name: &str, data: &Path, http: SocketAddr, grpc: SocketAddr) -> Self {
        Self {
            name: name.to_owned(),
            data: data.to_owned(),
            http,
            grpc,
            etcd: None,
            peer: SocketAddr::new(http.ip(), 8300),
            peers: Peers::Unset,
            governance: "open",
        }
    }

    /// Command-line options for these settings.
    pub fn arguments(&self) -> Vec<OsString> {
        let mut options: Vec<(&str, OsString)> = vec![
            ("--governance", self.governance.into()),
            ("--name", self.name.clone().into()),
            ("--data-dir", self.data.clone().into()),
            ("--http-addr", self.http.to_string().into()),
            ("--grpc-addr", self.grpc.to_string().into()),
        ];
        options.extend(self.etcd.map(|etcd| ("--etcd-addr", etcd.to_string().into())));
        if self.peers != Peers::Unset {
            options.push(("--peer-addr", self.peer.to_string().into()));
        }
        match &self.peers {
            Peers::Unset | Peers::Alone => {}
            Peers::Founders(list) => options.push(("--initial-cluster", list.into())),
            Peers::Seeds(seeds) => {
                let seeds: Vec<_> = seeds.iter().map(SocketAddr::to_string).collect();
                options.push(("--join", seeds.join(",").into()));
            }
        }
        options.into_iter().flat_map(|(flag, value)| [flag.into(), value]).collect()
    }
}

/// Returns whether `/readyz` of the server at `address` succeeds within `timeout`.
pub fn is_ready(address: SocketAddr, timeout: Duration) -> bool {
    http::get(address, "/readyz", timeout).is_ok_and(|answer| answer.is_success())
}

/// List for `--initial-cluster`, from the name and the peer address of each server.
pub fn founders(servers: impl IntoIterator<Item = (impl Display, impl Display)>) -> String {
    let founders: Vec<_> = servers.into_iter().map(|(name, peer)| format!("{name}={peer}")).collect();
    founders.join(",")
}
