//! Clusters that serve etcd's API.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use spine_testbed::process::Process;
use spine_tests::{cluster::Cluster, wait};
use tempfile::TempDir;

use crate::tools::Etcdctl;

/// Time limit for anything that a test waits for, on a loaded machine.
pub(crate) const SOON: Duration = Duration::from_mins(1);

/// Options of every server. With the default round trip, elections time out while compilers keep the machine
/// busy.
const FLAGS: [&str; 2] = ["--peer-round-trip=300ms", "--etcd-progress-interval=1s"];

/// A running cluster and its temporary directory.
pub(crate) struct Servers {
    pub(crate) cluster: Cluster,
    directory: TempDir,
}

impl Servers {
    pub(crate) fn one() -> Self {
        Self::one_with(&[])
    }

    pub(crate) fn one_with(flags: &[&str]) -> Self {
        Self::one_prepared(flags, |_| {})
    }

    /// One server, whose data directory is passed to `prepare` before its first start.
    pub(crate) fn one_prepared(flags: &[&str], prepare: impl FnOnce(&Path)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::single(directory.path());
        prepare(&cluster.data(0));
        Self::start(cluster, directory, flags)
    }

    pub(crate) fn three() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data = ["n1", "n2", "n3"].map(|name| directory.path().join(name));
        Self::start(Cluster::new(data, directory.path()), directory, &[])
    }

    fn start(mut cluster: Cluster, directory: TempDir, flags: &[&str]) -> Self {
        cluster.serve_etcd(&[&FLAGS, flags].concat());
        cluster.start_all();
        Self { cluster, directory }
    }

    /// Path in the temporary directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// URL of `path` on a server's port for etcd's API.
    pub(crate) fn url(&self, at: usize, path: &str) -> String {
        format!("http://{}{path}", self.cluster.etcd(at))
    }

    /// `HOST:PORT` of each running server.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let running = self.cluster.running();
        running.map(|at| self.cluster.etcd(at).to_string()).collect()
    }

    /// etcdctl for all running servers.
    pub(crate) fn etcdctl(&self) -> Etcdctl {
        Etcdctl::new(&self.endpoints().join(","))
    }

    /// etcdctl for one server.
    pub(crate) fn at(&self, at: usize) -> Etcdctl {
        Etcdctl::new(&self.cluster.etcd(at).to_string())
    }

    /// Member id of a server, as etcdctl writes it.
    pub(crate) fn id(&self, at: usize) -> String {
        format!("{:x}", self.at(at).status()["header"]["member_id"].as_u64().unwrap())
    }

    /// Index of the leader, once all running servers name the same one.
    pub(crate) fn leader(&self) -> usize {
        wait::until("all servers name one leader", SOON, || {
            let all: Vec<_> = self.cluster.running().map(|at| (at, self.at(at).status())).collect();
            let leader = all
                .iter()
                .find(|(_, one)| all.iter().all(|(_, other)| other["leader"] == one["header"]["member_id"]));
            leader.map(|(at, _)| *at)
        })
    }

    /// Transfers leadership to a server, unless it leads already.
    pub(crate) fn make_leader(&self, at: usize) {
        let leader = self.leader();
        if leader != at {
            self.at(leader).run(&format!("move-leader {}", self.id(at)));
            assert_eq!(self.leader(), at);
        }
    }

    /// Kills the leader, and starts it again once another server leads.
    pub(crate) fn restart_leader(&mut self) {
        self.cluster.kill(self.leader());
        self.leader();
        self.cluster.start_all();
    }

    /// Starts a client that runs until it is dropped.
    pub(crate) fn background(&self, name: &str, mut command: Command) -> Process {
        let mut process = Process::new(name, self.path(&format!("{name}.log")));
        process.start(&mut command).unwrap();
        process
    }
}
