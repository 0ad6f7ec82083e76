//! Agent of a host in a cluster of the production shape. No fault aims at it: it must outlast those of the
//! servers. [`crate::hosts`] has the faults of agents.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime},
};

use spine_testbed::{process::Process, wait};

use super::{ClusterSpec, READY_WITHIN, production::IDENTITY};
use crate::{
    access::Access,
    endpoint::Endpoint,
    governance::ROOT_SECRET,
    net::{Host, Network},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// An agent also renews its certificate when it starts. Only a renewal after this time is a regular one.
const STARTED_WITHIN: Duration = Duration::from_secs(10);

/// Running agent.
#[derive(Debug)]
pub struct Agent {
    /// Its process.
    pub process: Process,
    /// Its addresses. They speak plain text, as to the programs of a host.
    pub endpoint: Endpoint,
    /// Its data directory.
    pub data: PathBuf,
    /// Time at which it became ready.
    joined: SystemTime,
}

impl Agent {
    /// Lets a host join with an invitation, and waits until its agent is ready.
    pub(super) fn join(
        name: &str,
        host: Host,
        invitation: &Path,
        spec: &ClusterSpec,
        network: &Network,
    ) -> io::Result<Self> {
        let address = |port| SocketAddr::from((host.address(), port));
        let endpoint = Endpoint {
            name: name.to_owned(),
            http: address(8500),
            grpc: address(8502),
            etcd: None,
            access: Access::default().with_secret(ROOT_SECRET),
        };
        let data = spec.directory.join(name);
        let mut command = Command::new(super::agent_binary(&spec.binary)?);
        command.args(["agent", "--name", name, "--dns-addr", &address(8600).to_string()]);
        command.args(["--http-addr", &endpoint.http.to_string(), "--grpc-addr", &endpoint.grpc.to_string()]);
        command.arg("--invitation-file").arg(invitation).arg("--data-dir").arg(&data);
        let mut process = Process::new(name, spec.directory.join(format!("{name}.log")));
        network.inside(host, || process.start(command.process_group(0)))??;
        process.await_ready(READY_WITHIN, || endpoint.is_ready(RESPONSE_TIMEOUT))?;
        Ok(Self { process, endpoint, data, joined: SystemTime::now() })
    }

    /// Returns what is wrong with the agent of a cluster that has recovered from all faults.
    pub(super) fn problem(&self) -> Option<String> {
        let name = &self.endpoint.name;
        let is_listed = || {
            let checks = self.endpoint.get(&format!("/v1/health/node/{name}?consistent"), RESPONSE_TIMEOUT);
            checks.is_ok_and(|checks| checks.is_success() && checks.text().contains("\"passing\""))
        };
        if !wait::until_true(READY_WITHIN, is_listed) {
            return Some(format!("the host {name} isn't passing {READY_WITHIN:?} after the run"));
        }
        let certificate = self.data.join(IDENTITY).join("certificate.pem");
        let written = || fs::metadata(&certificate).and_then(|file| file.modified());
        let is_renewed = || written().is_ok_and(|written| written > self.joined + STARTED_WITHIN);
        (!wait::until_true(READY_WITHIN, is_renewed)).then(|| format!("{name} never renewed its certificate"))
    }
}
