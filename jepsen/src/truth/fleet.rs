//! Machines of a trial: three servers and seven hosts with agents, of Spine or of Consul.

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
/// Hosts with instances. Each half is a zone.
pub(super) const HOSTS: [&str; 6] = ["h1", "h2", "h3", "h4", "h5", "h6"];

/// Servers and agents. Dropping it kills them.
pub(super) struct Fleet {
    /// For each machine, a runtime whose tasks use that machine's network.
    pub(super) runtimes: BTreeMap<&'static str, Runtime>,
    pub(super) site: Site,
    /// Token with all rights. Consul runs without access control.
    token: Option<String>,
}

impl Fleet {
    pub(super) fn start(trial: Trial, directory: &Path) -> Result<Self, Failure> {
        let binary = match trial.target {
            Registry::Previous => db::old_binary(),
            Registry::Spine => db::binary(),
            Registry::Consul => db::program("consul"),
        };
        let mut site = Site::build(directory, &binary?, trial.seed)?;
        let token = match trial.target {
            Registry::Previous | Registry::Spine => Some(start_spine(&mut site)?),
            Registry::Consul => start_consul(&mut site).map(|()| None)?,
        };
        let mut fleet = Self { runtimes: BTreeMap::new(), site, token };
        for name in machines() {
            // A thread has the network of the thread that starts it.
            let build = || runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
            fleet.runtimes.insert(name, fleet.site.inside(name, build)??);
            fleet.await_listed(name)?;
        }
        Ok(fleet)
    }

    pub(super) fn is_spine(&self) -> bool {
        self.token.is_some()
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

    fn request(&self, name: &str, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let response = cluster::request(&self.site.place(name), self.token.as_deref(), method, path, body)?;
        Ok(cluster::json_of(&response))
    }

    /// Types a command of `spine` on a server.
    pub(super) fn must(&mut self, line: &str) -> Result<(), Failure> {
        cluster::must(&mut self.site, SERVERS[0], line).map(drop)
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
        self.site.matrix().cut(self.directions(these, those));
    }

    /// Delays each packet between two servers.
    pub(super) fn delay_servers(&self, delay: Duration) {
        self.site.matrix().set_links(self.directions(&SERVERS, &SERVERS), Link { delay, ..Link::default() });
    }

    fn directions(&self, these: &[&str], those: &[&str]) -> BTreeSet<Direction> {
        let host = |name: &&str| self.site.place(name).host;
        let pairs =
            these.iter().map(host).flat_map(|one| those.iter().map(host).map(move |other| (one, other)));
        pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect()
    }

    /// Sends a signal to the servers or agents of these machines.
    pub(super) fn signal(&self, names: &[&str], signal: Signal) -> io::Result<()> {
        names.iter().try_for_each(|name| self.site.process(name).signal(signal))
    }

    /// Drops all packets from and to these machines.
    pub(super) fn isolate(&self, names: &[&str]) {
        self.cut(names, &machines().collect::<Vec<_>>());
    }

    /// Ends all machines, and keeps only the logs.
    pub(super) fn end(self) -> io::Result<()> {
        self.runtimes.into_values().for_each(|runtime| runtime.shutdown_timeout(Duration::ZERO));
        self.site.remove_data()
    }
}

fn machines() -> impl Iterator<Item = &'static str> {
    SERVERS.into_iter().chain([CALLING_HOST]).chain(HOSTS)
}

/// Sets Spine up as the manual does. Returns a token with all rights.
fn start_spine(site: &mut Site) -> Result<String, Failure> {
    let cluster = Cluster::found(site, "servers")?;
    fs::write(Path::new(SHARED).join("token"), &cluster.token)?;
    for name in machines().skip(SERVERS.len()) {
        site.add(name)?;
        let invitation = cluster.must(site, &format!("spine invite host --name {name}"))?;
        cluster::must(site, name, &format!("spine agent --join {invitation} --setup-only"))?;
        site.start(name, "spine agent")?;
    }
    Ok(cluster.token)
}

fn start_consul(site: &mut Site) -> io::Result<()> {
    machines().try_for_each(|name| site.add(name))?;
    let joins = SERVERS.map(|server| format!("-retry-join={}", site.address(server))).join(" ");
    // With the default multiplier Consul would elect five times slower, and be an easier control.
    let settings = "-hcl performance{raft_multiplier=1} -hcl disable_update_check=true -retry-interval=1s";
    for name in machines() {
        let role = if SERVERS.contains(&name) { "-server -bootstrap-expect=3" } else { "" };
        let address = site.address(name);
        site.start(
            name,
            &format!("consul agent -node {name} -bind {address} -data-dir data {settings} {joins} {role}"),
        )?;
    }
    Ok(())
}
