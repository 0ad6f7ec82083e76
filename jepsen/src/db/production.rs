//! Setup of a cluster as `docs/cluster.md` describes it: `spine init`, and invitations.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;
use spine_testbed::{process, wait};

use super::{Cluster, READY_WITHIN};
use crate::{
    access::Access,
    governance::{self, AUTHORITY_KEY, ROOT_SECRET},
    net::Node,
};

/// Folder of a data directory with the files of the identity.
pub const IDENTITY: &str = "identity";
/// Shorter than any run, so the final reads, on new connections, prove that the certificates were renewed.
pub(super) const CERTIFICATE_LIFETIME: &str = "--certificate-lifetime=30s";
/// Copy of the cluster's CA, in the directory of the run.
const CA_FILE: &str = "ca.pem";

/// Rights of the clients. They are spelled out, because a management token would skip the rules.
const RULES: &str = r#"
key_prefix "" { policy = "write" }
service_prefix "" { policy = "write" intentions = "write" }
node_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
agent_prefix "" { policy = "write" }
query_prefix "" { policy = "write" }
event_prefix "" { policy = "write" }
secret_prefix "" { policy = "write" }
acl = "write"
operator = "write"
"#;

/// Returns the recovery file of a run. It signs grants too.
pub fn recovery_file(directory: &Path) -> PathBuf {
    directory.join(AUTHORITY_KEY)
}

impl Cluster {
    /// Founds the cluster on its first server, and creates the token of the clients.
    pub(super) fn found(&mut self) -> io::Result<()> {
        let recovery = recovery_file(&self.spec.directory);
        fs::create_dir_all(recovery.parent().expect("it is in a folder"))?;
        let first = &mut self.servers[0];
        first.start_with(&self.network, &["init".as_ref(), "--recovery-file".as_ref(), recovery.as_ref()])?;
        let identity = first.data().join(IDENTITY);
        first.process_mut().await_ready(READY_WITHIN, || identity.join("certificate.pem").exists())?;

        let ca_file = self.spec.directory.join(CA_FILE);
        fs::copy(identity.join("ca.pem"), &ca_file)?;
        let access = Access::trusting(&ca_file)?.with_secret(ROOT_SECRET);
        for server in self.servers.iter_mut().chain(&mut self.guest) {
            server.set_access(access.clone());
        }
        self.await_ready(Node(1), READY_WITHIN)?;

        // The server's own token ends when that server is replaced.
        let own = fs::read_to_string(identity.join("token"))?;
        let first = self.servers[0].endpoint().with_secret(own.trim());
        governance::put(&first, "/v1/acl/policy", &json!({ "Name": "clients", "Rules": RULES }))?;
        let token = json!({ "SecretID": ROOT_SECRET, "Policies": [{ "Name": "clients" }] });
        governance::put(&first, "/v1/acl/token", &token)
    }

    /// Waits until the servers that were invited vote. Before that, the cluster survives no fault.
    pub(super) fn await_voters(&self) -> io::Result<()> {
        let all_vote = wait::until_true(READY_WITHIN, || {
            let members = self.servers[0].endpoint().get("/v1/operator/raft/configuration", READY_WITHIN);
            members
                .is_ok_and(|members| members.text().matches("\"Voter\":true").count() == self.servers.len())
        });
        all_vote.then_some(()).ok_or_else(|| io::Error::other("not all invited servers have got a vote"))
    }

    /// Writes an invitation for a `server` or a `host` to a file, which it returns. Waits for a quorum.
    pub(super) fn invite(&self, role: &str, name: &str) -> io::Result<PathBuf> {
        let file = self.spec.directory.join(format!("{name}.invitation"));
        wait::until_ok(READY_WITHIN, || {
            let _ = fs::remove_file(&file);
            process::run(self.command(&["invite", role, "--name", name, "--replace", "--out"]).arg(&file))
        })?;
        Ok(file)
    }

    /// Returns a command of the binary under test, with the clients' rights, for the servers that run.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let running = self.servers.iter().filter(|server| server.process().id().is_some());
        let addresses: Vec<_> = running.map(|server| server.endpoint().grpc.to_string()).collect();
        let mut command = Command::new(&self.spec.binary);
        let access = &self.servers[0].endpoint().access;
        command.args(arguments).env("SPINE_ADDR", access.with_scheme(&addresses.join(",")));
        access.apply_to(&mut command);
        command
    }
}
