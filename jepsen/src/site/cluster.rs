//! Cluster of `spine init`: its servers, the manual's tasks on them, and requests to them.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use serde_json::Value;
use spine_testbed::{
    http::{self, Request, Response},
    wait,
};

use super::{PATIENCE, Place, SHARED, Site, home};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Cluster {
    name: &'static str,
    /// Its servers, which have the names of their machines.
    pub(crate) servers: Vec<String>,
    /// Number of servers that it has had.
    made: usize,
    pub(crate) token: String,
}

/// Reason for which a run ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Violation(String),
    #[error(transparent)]
    Harness(#[from] io::Error),
}

impl From<String> for Failure {
    fn from(evidence: String) -> Self {
        Self::Violation(evidence)
    }
}

impl Cluster {
    pub(crate) fn found(site: &mut Site, name: &'static str) -> Result<Self, Failure> {
        let mut cluster = Self { name, servers: Vec::new(), made: 0, token: String::new() };
        let first = cluster.add_machine(site)?;
        must(
            site,
            &first,
            &format!("spine init --name {first} --setup-only --recovery-file {SHARED}/{name}.recovery"),
        )?;
        cluster.serve(site, &first)?;
        cluster.add_server(site)?;
        cluster.add_server(site)?;
        must(site, &first, "spine token write --policy global-management --out token")?;
        fs::read_to_string(home(&first).join("token"))?.trim().clone_into(&mut cluster.token);
        Ok(cluster)
    }

    fn add_machine(&mut self, site: &mut Site) -> io::Result<String> {
        self.made += 1;
        let name = format!("{}{}", &self.name[..1], self.made);
        site.add(&name).map(|()| name)
    }

    pub(crate) fn add_server(&mut self, site: &mut Site) -> Result<(), Failure> {
        let name = self.add_machine(site)?;
        self.join(site, &name)
    }

    fn join(&mut self, site: &mut Site, name: &str) -> Result<(), Failure> {
        let invitation = self.must(site, &format!("spine invite server --name {name}"))?;
        must(site, name, &format!("spine join {invitation} --setup-only"))?;
        self.serve(site, name)
    }

    fn serve(&mut self, site: &mut Site, name: &str) -> Result<(), Failure> {
        site.start(
            name,
            &format!("spine serve --dns-addr 127.0.0.1:8600 --backup-to {SHARED}/{}-backups", self.name),
        )?;
        self.servers.push(name.to_owned());
        self.await_voters(site)
    }

    /// Waits until each of its servers knows that all are alive and vote.
    pub(crate) fn await_voters(&self, site: &Site) -> Result<(), Failure> {
        for name in &self.servers {
            wait::until_ok(PATIENCE, || {
                let output = site.ask(name, "spine members -o json").map_err(|error| error.to_string())?;
                let members: Vec<Value> = serde_json::from_str(&output.stdout).unwrap_or_default();
                let voters =
                    members.iter().filter(|member| member["votes"] == true && member["status"] == "alive");
                if voters.count() == self.servers.len() { Ok(()) } else { Err(output.to_string()) }
            })?;
        }
        Ok(())
    }

    /// Lets the oldest server leave.
    pub(crate) fn remove_server(&mut self, site: &mut Site) -> Result<(), Failure> {
        let name = self.servers.remove(0);
        site.kill(&name)?;
        wait::until_ok(PATIENCE, || self.must(site, &format!("spine members remove {name}")))?;
        site.remove(&name)?;
        self.await_voters(site)
    }

    pub(crate) fn back_up(&self, site: &mut Site) -> Result<(), Failure> {
        let file = format!("{SHARED}/{}.snapshot", self.name);
        let _ = fs::remove_file(&file);
        self.must(site, &format!("spine snapshot save {file}")).map(drop)
    }

    /// Loses all servers with their disks, and restores the last backup at the same addresses.
    pub(crate) fn restore(&mut self, site: &mut Site) -> Result<(), Failure> {
        let servers = std::mem::take(&mut self.servers);
        for name in &servers {
            site.kill(name)?;
            site.wipe(name)?;
        }
        let files = format!("{SHARED}/{0}.snapshot --recovery-file {SHARED}/{0}.recovery", self.name);
        must(site, &servers[0], &format!("spine restore {files} --name {} --setup-only", servers[0]))?;
        self.serve(site, &servers[0])?;
        servers[1..].iter().try_for_each(|name| self.join(site, name))
    }

    /// Types a command on its first server, and returns the output.
    pub(crate) fn must(&self, site: &mut Site, line: &str) -> Result<String, Failure> {
        must(site, &self.servers[0], line)
    }

    pub(crate) fn places(&self, site: &Site) -> Vec<Place> {
        self.servers.iter().map(|name| site.place(name)).collect()
    }

    pub(crate) fn put(&self, site: &Site, path: &str, body: &Value) -> Result<(), Failure> {
        self.send(site, "PUT", path, body).map(drop)
    }

    /// Sends a request to one server after the other, until it succeeds.
    pub(crate) fn send(&self, site: &Site, method: &str, path: &str, body: &Value) -> Result<Value, Failure> {
        let mut places = self.places(site).into_iter().cycle();
        Ok(wait::until_ok(PATIENCE, || {
            let place = places.next().expect("a cluster has servers");
            request(&place, Some(&self.token), method, path, body).map(|response| json_of(&response))
        })?)
    }
}

/// Types a command on a machine, and returns the output.
pub(crate) fn must(site: &mut Site, machine: &str, line: &str) -> Result<String, Failure> {
    let output = site.run(machine, line, PATIENCE)?;
    if output.is_success() { Ok(output.stdout.trim().to_owned()) } else { Err(output.to_string().into()) }
}

/// Sends a request to the server on a machine. A status other than success is an error.
pub(crate) fn request(
    place: &Place,
    token: Option<&str>,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Response, String> {
    place.inside(|| request_here(token, method, path, body)).map_err(|error| error.to_string())?
}

/// The same, on the machine of this thread.
pub(crate) fn request_here(
    token: Option<&str>,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Response, String> {
    let server = SocketAddr::from((Ipv4Addr::LOCALHOST, 8500));
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let stream = http::connect(server, RESPONSE_TIMEOUT);
    match stream.and_then(|stream| Request { server, method, path, token, body: &body }.send(stream)) {
        Ok(response) if response.is_success() => Ok(response),
        Ok(response) => Err(format!("{method} {path}: {} {}", response.status, response.text())),
        Err(error) => Err(format!("{method} {path}: {error}")),
    }
}

pub(crate) fn json_of(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}
