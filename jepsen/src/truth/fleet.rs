//! Machines of a trial: three servers and up to seven hosts with agents, of Spine or of Consul.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
    time::Duration,
};

use rustix::process::Signal;
use serde_json::Value;
use spine_testbed::{process::Process, wait};
use tokio::runtime::{self, Runtime};

use super::record::{Registry, Trial};
use crate::{
    access::Access,
    db,
    net::{Direction, Link},
    site::{
        PATIENCE, SERVER_DATA, SHARED, Site,
        cluster::{self, Cluster, Failure},
        home,
    },
};

pub(super) const SERVERS: [&str; 3] = ["s1", "s2", "s3"];
/// Host of the callers. It has no instances, and never goes down.
pub(super) const CALLING_HOST: &str = "h0";
const HOSTS: [&str; 6] = ["h1", "h2", "h3", "h4", "h5", "h6"];

/// Servers and agents. Dropping it kills them.
pub(super) struct Fleet {
    /// For each machine, a runtime whose tasks use that machine's network.
    pub(super) runtimes: BTreeMap<&'static str, Runtime>,
    pub(super) site: Site,
    /// Hosts with instances. Each half is a zone.
    pub(super) hosts: &'static [&'static str],
    /// `None` for Consul, which runs without access control.
    cluster: Option<Cluster>,
}

impl Fleet {
    pub(super) fn start(trial: Trial, directory: &Path) -> Result<Self, Failure> {
        let binary = match trial.target {
            Registry::Previous => db::old_binary(),
            Registry::Spine => db::binary(),
            Registry::Consul => db::program("consul"),
        };
        let mut site = Site::build(directory, &binary?, trial.seed)?;
        let hosts = &HOSTS[..trial.hosts()];
        let cluster = match trial.target {
            Registry::Previous | Registry::Spine => Some(start_spine(&mut site, hosts)?),
            Registry::Consul => start_consul(&mut site, hosts).map(|()| None)?,
        };
        let mut fleet = Self { runtimes: BTreeMap::new(), site, hosts, cluster };
        for name in machines(hosts) {
            // A thread has the network of the thread that starts it.
            let build = || runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
            fleet.runtimes.insert(name, fleet.site.inside(name, build)??);
            fleet.await_listed(name)?;
        }
        Ok(fleet)
    }

    pub(super) fn is_spine(&self) -> bool {
        self.cluster.is_some()
    }

    /// Waits until a server or an agent answers that its own node is healthy.
    pub(super) fn await_listed(&self, name: &str) -> Result<(), Failure> {
        Ok(wait::until_ok(PATIENCE, || {
            let checks = self.request(name, "GET", &format!("/v1/health/node/{name}"), &Value::Null)?;
            let mut all = checks.as_array().into_iter().flatten();
            let is_listed = all.any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing");
            is_listed.then_some(()).ok_or_else(|| format!("{name} isn't healthy: {checks}"))
        })?)
    }

    /// Waits until all servers vote, so that the cluster can lose one.
    pub(super) fn await_voters(&self) -> Result<(), Failure> {
        if let Some(cluster) = &self.cluster {
            return cluster.await_voters(&self.site);
        }
        Ok(wait::until_ok(PATIENCE, || {
            let health = self.request(SERVERS[0], "GET", "/v1/operator/autopilot/health", &Value::Null)?;
            (health["FailureTolerance"] == 1)
                .then_some(())
                .ok_or_else(|| format!("a server lacks its vote: {health}"))
        })?)
    }

    /// Waits until a service has this many healthy sidecars.
    pub(super) fn await_sidecars(&self, service: &str, count: usize) -> Result<(), Failure> {
        Ok(wait::until_ok(PATIENCE, || {
            let rows = self.request(
                CALLING_HOST,
                "GET",
                &format!("/v1/health/connect/{service}?passing"),
                &Value::Null,
            )?;
            let is_complete = rows.as_array().is_some_and(|rows| rows.len() >= count);
            is_complete.then_some(()).ok_or_else(|| format!("{service} lacks healthy sidecars: {rows}"))
        })?)
    }

    /// Sends a request to the agent of a host, until it succeeds.
    pub(super) fn put(&self, host: &str, path: &str, body: &Value) -> Result<(), Failure> {
        Ok(wait::until_ok(PATIENCE, || self.request(host, "PUT", path, body).map(drop))?)
    }

    /// Deregisters an instance, unless the registry has removed it already.
    pub(super) fn deregister(&self, host: &str, id: &str) -> Result<(), Failure> {
        Ok(wait::until_ok(PATIENCE, || {
            let removed =
                self.request(host, "PUT", &format!("/v1/agent/service/deregister/{id}"), &Value::Null);
            removed.map(drop).or_else(|error| if error.contains(": 404 ") { Ok(()) } else { Err(error) })
        })?)
    }

    fn request(&self, name: &str, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let token = self.cluster.as_ref().map(|cluster| cluster.token.as_str());
        let response = cluster::request(&self.site.place(name), token, method, path, body)?;
        Ok(cluster::json_of(&response))
    }

    /// Types a command on a server.
    pub(super) fn must(&mut self, line: &str) -> Result<(), Failure> {
        cluster::must(&mut self.site, SERVERS[0], line).map(drop)
    }

    pub(super) fn back_up(&mut self) -> Result<(), Failure> {
        match &self.cluster {
            Some(cluster) => cluster.back_up(&mut self.site),
            None => self.must(&format!("consul snapshot save {SHARED}/snapshot")),
        }
    }

    /// Loses all servers with their disks, and restores the last backup at the same addresses.
    pub(super) fn restore(&mut self) -> Result<(), Failure> {
        if let Some(cluster) = &mut self.cluster {
            return cluster.restore(&mut self.site);
        }
        for name in SERVERS {
            self.site.kill(name)?;
            self.site.wipe(name)?;
        }
        SERVERS.into_iter().try_for_each(|name| self.site.start_again(name))?;
        wait::until_ok(PATIENCE, || self.must(&format!("consul snapshot restore {SHARED}/snapshot")))
    }

    pub(super) fn leader(&self) -> Result<&'static str, Failure> {
        Ok(wait::until_ok(PATIENCE, || {
            let leader = self.request(SERVERS[0], "GET", "/v1/status/leader", &Value::Null)?;
            let is_leader = |name: &&str| leader == format!("{}:8300", self.site.address(name));
            SERVERS.into_iter().find(is_leader).ok_or_else(|| format!("the leader is {leader}"))
        })?)
    }

    /// Returns what a client of a server's gRPC port needs.
    pub(super) fn access_to_servers() -> io::Result<Access> {
        Access::trusting(&home(SERVERS[0]).join(SERVER_DATA).join("identity/ca.pem"))
    }

    /// Starts Envoy as the sidecar of an instance. `options` are those of `spine connect envoy`.
    pub(super) fn start_sidecar(&mut self, host: &str, id: &str, options: &str) -> io::Result<Process> {
        let envoy = db::program("envoy")?;
        let line = format!(
            "spine connect envoy --sidecar-for {id} {options} --token-file {SHARED}/token --envoy-binary {} -- --concurrency 1",
            envoy.display()
        );
        self.site.start_beside(host, &format!("{id}-sidecar"), &line)
    }

    /// Drops all packets between two groups of machines.
    pub(super) fn cut(&self, these: &[&str], those: &[&str]) {
        self.cut_one_way(these, those);
        self.cut_one_way(those, these);
    }

    pub(super) fn cut_one_way(&self, senders: &[&str], receivers: &[&str]) {
        self.site.matrix().cut(self.directions(senders, receivers));
    }

    /// Delays each packet between two servers.
    pub(super) fn delay_servers(&self, delay: Duration) {
        self.site.matrix().set_links(self.directions(&SERVERS, &SERVERS), Link { delay, ..Link::default() });
    }

    fn directions(&self, senders: &[&str], receivers: &[&str]) -> BTreeSet<Direction> {
        let host = |name: &&str| self.site.place(name).host;
        senders
            .iter()
            .map(host)
            .flat_map(|from| receivers.iter().map(host).map(move |to| (from, to)))
            .collect()
    }

    /// Sends a signal to the servers or agents of these machines.
    pub(super) fn signal(&self, names: &[&str], signal: Signal) -> io::Result<()> {
        names.iter().try_for_each(|name| self.site.process(name).signal(signal))
    }

    /// Drops all packets from and to these machines.
    pub(super) fn isolate(&self, names: &[&str]) {
        self.cut(names, &self.machines());
    }

    pub(super) fn machines(&self) -> Vec<&'static str> {
        machines(self.hosts).collect()
    }

    /// Ends all machines, and keeps only the logs.
    pub(super) fn end(self) -> io::Result<()> {
        self.runtimes.into_values().for_each(|runtime| runtime.shutdown_timeout(Duration::ZERO));
        self.site.remove_data()
    }
}

fn machines(hosts: &[&'static str]) -> impl Iterator<Item = &'static str> {
    SERVERS.into_iter().chain([CALLING_HOST]).chain(hosts.iter().copied())
}

/// Sets Spine up as the manual does.
fn start_spine(site: &mut Site, hosts: &[&'static str]) -> Result<Cluster, Failure> {
    let cluster = Cluster::found(site, "servers")?;
    fs::write(Path::new(SHARED).join("token"), &cluster.token)?;
    for name in machines(hosts).skip(SERVERS.len()) {
        site.add(name)?;
        let invitation = cluster.must(site, &format!("spine invite host --name {name}"))?;
        cluster::must(site, name, &format!("spine agent --join {invitation} --setup-only"))?;
        site.start(name, "spine agent")?;
    }
    Ok(cluster)
}

fn start_consul(site: &mut Site, hosts: &[&'static str]) -> io::Result<()> {
    machines(hosts).try_for_each(|name| site.add(name))?;
    let joins = SERVERS.map(|server| format!("-retry-join={}", site.address(server))).join(" ");
    // With the default multiplier Consul would elect five times slower, and be an easier control.
    let settings = "-hcl performance{raft_multiplier=1} -hcl disable_update_check=true -retry-interval=1s";
    for name in machines(hosts) {
        let role = if SERVERS.contains(&name) { "-server -bootstrap-expect=3" } else { "" };
        site.start(name, &format!("consul agent -node {name} -data-dir data {settings} {joins} {role}"))?;
    }
    Ok(())
}
