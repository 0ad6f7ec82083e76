//! Three servers from `spine init` and `spine join`, each on a loopback address of its own.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use spine_testbed::{
    process::{Process, keep_from_user},
    server::is_ready,
};
use spine_tests::{spine_process::binary, wait};

use crate::{routes::Port, site::SERVER_NAMES};

/// Time limit for a start, or for the loss of a leader, on a loaded machine.
const SOON: Duration = Duration::from_mins(2);

pub(crate) struct Founded {
    servers: Vec<Process>,
    place: PathBuf,
}

impl Founded {
    /// Starts the servers in a mode, with further options, and waits until all of them vote.
    pub(crate) fn start(place: &Path, mode: &str, options: &[&str]) -> Self {
        let mut cluster = Self { servers: Vec::new(), place: place.to_owned() };
        for (at, name) in SERVER_NAMES.into_iter().enumerate() {
            let mut command = cluster.command(at);
            match at {
                0 => command.args(["init", "--governance", mode]),
                _ => command.args(["join", &cluster.invite("server")]),
            };
            // The requests of the test have no TLS. The agent and the servers use it.
            command.args(["--name", name, "--data-dir=data", "--grpc-tls=prefer"]).args(options);
            command.arg(format!("--advertise={}", Self::address(at, Port::Http).ip()));
            command.arg(format!("--etcd-addr={}", Self::address(at, Port::Etcd)));
            command.arg(format!("--dns-addr={}", Self::address(at, Port::Dns)));
            let mut server = Process::new(name, place.join(format!("{name}.log")));
            server.start(&mut command).unwrap();
            server.await_ready(SOON, || is_ready(Self::address(at, Port::Http), SOON)).unwrap();
            cluster.servers.push(server);
            let all_vote =
                || cluster.operate(&["members"]).is_some_and(|it| it.matches("votes").count() > at);
            wait::until_true("the new server votes", SOON, all_vote);
        }
        cluster
    }

    pub(crate) fn address(at: usize, port: Port) -> SocketAddr {
        let port = match port {
            Port::Http => 8500,
            Port::Grpc => 8502,
            Port::Etcd => 2379,
            Port::Dns => 8600,
        };
        (Ipv4Addr::new(127, 0, 1, u8::try_from(at).unwrap() + 1), port).into()
    }

    /// Command of the user who has set a server up.
    fn command(&self, at: usize) -> Command {
        let home = self.place.join(SERVER_NAMES[at]);
        fs::create_dir_all(&home).unwrap();
        let mut command = Command::new(binary());
        keep_from_user(command.env("HOME", &home).current_dir(&home), &home);
        command
    }

    /// Output of a command of the founder. `None` if it fails.
    fn operate(&self, arguments: &[&str]) -> Option<String> {
        let output = self.command(0).args(arguments).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    pub(crate) fn invite(&self, role: &str) -> String {
        let output = self.operate(&["invite", role]).expect("the founder may invite");
        output.split_whitespace().find(|word| word.starts_with("spine1-")).unwrap().to_owned()
    }

    /// File that can sign grants.
    pub(crate) fn recovery_file(&self) -> PathBuf {
        self.place.join(SERVER_NAMES[0]).join("spine-recovery.txt")
    }

    /// Management token of the first server.
    pub(crate) fn token(&self) -> String {
        let file = self.place.join(SERVER_NAMES[0]).join("data/identity/token");
        fs::read_to_string(file).unwrap().trim().to_owned()
    }

    /// Kills all but the first `left` servers, and waits until the first one has no leader.
    pub(crate) fn kill_all_but(&mut self, left: usize) {
        for server in self.servers.iter_mut().skip(left) {
            server.kill().unwrap();
        }
        wait::until_true("no server is ready", SOON, || !is_ready(Self::address(0, Port::Http), SOON));
    }

    pub(crate) fn output(&self) -> String {
        self.servers.iter().map(Process::output).collect()
    }
}
