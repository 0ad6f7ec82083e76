//! Snapshots through the commands that operators use, and servers that start with a snapshot.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process,
    time::Duration,
};

use serde::Deserialize;
use spine_testbed::server::{Server, ServerSettings};
use tokio::process::Command;

use super::{Failure, Native};
use crate::{
    access::Access,
    db::{self, production::recovery_file},
    endpoint::Endpoint,
    history::Response,
};

/// Ports of the restored server. No other server uses them.
const HTTP: u16 = 9_500;
const HTTPS: u16 = 9_501;
const GRPC: u16 = 9_502;

/// Output of `spine snapshot save`.
#[derive(Deserialize)]
struct SavedSnapshot {
    index: u64,
    revision: u64,
}

impl Native {
    pub(super) async fn save(&self, file: &Path, stale: bool) -> Result<Response, Failure> {
        let address = self.access.url(self.address());
        let mut arguments = vec!["snapshot", "save", "--addr", &address, "-o", "json"];
        if stale {
            arguments.push("--stale");
        }
        let said = spine(&self.access, &arguments, &[file]).await.map_err(Failure::Fail)?;
        let saved: Result<SavedSnapshot, _> = serde_json::from_str(&said);
        let SavedSnapshot { index, revision } =
            saved.map_err(|error| Failure::Fail(format!("{error} in {said:?}")))?;
        Ok(Response::Saved { index, revision })
    }
}

/// Runs a command of the binary under test. Returns its output, or the reason for its failure.
pub(super) async fn spine(access: &Access, arguments: &[&str], paths: &[&Path]) -> Result<String, String> {
    let said = |error: io::Error| error.to_string();
    let mut command = Command::new(db::binary().map_err(said)?);
    access.apply_to(command.as_std_mut());
    command.args(arguments).args(paths).kill_on_drop(true);
    let output = command.output().await.map_err(said)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{}: {}", output.status, text(&output.stderr)))
    }
}

/// Server that started with a snapshot.
#[derive(Debug)]
pub(crate) struct RestoredServer {
    server: Server,
    /// Addresses of the server.
    pub(crate) endpoint: Endpoint,
}

impl RestoredServer {
    /// Restores a snapshot into a directory beside the file, and starts a server there. `access` is that of
    /// the cluster, and `directory` that of the run.
    pub(crate) async fn start(file: &Path, access: &Access, directory: &Path) -> Result<Self, String> {
        let said = |error: io::Error| error.to_string();
        let data = file.with_extension("data");
        spine(access, &["snapshot", "restore", "--data-dir"], &[&data, file]).await?;
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let name = "restored".to_owned();
        let settings = ServerSettings::new(&name, &data, address(HTTP), address(GRPC));
        let mut command = process::Command::new(db::binary().map_err(said)?);
        let http = if access.ca_file().is_some() {
            command.args(["init", "--advertise=127.0.0.1", "--founding-secret-file"]);
            command.arg(recovery_file(directory)).arg(format!("--https-addr={}", address(HTTPS)));
            address(HTTPS)
        } else {
            command.arg("serve");
            settings.http
        };
        let endpoint = Endpoint { name, http, grpc: settings.grpc, etcd: None, access: access.clone() };
        let mut server = Server::new(settings, file.with_extension("log"));
        server.start(&mut command).map_err(said)?;
        Ok(Self { server, endpoint })
    }

    /// Returns whether the process has ended by itself.
    pub(crate) fn has_ended(&mut self) -> bool {
        !matches!(self.server.process.await_end(Duration::ZERO), Ok(None))
    }

    /// Kills the process, and removes its data.
    pub(crate) fn end(mut self) -> io::Result<()> {
        self.server.process.kill()?;
        self.server.wipe()
    }
}

/// Time limit for a restored server to become ready.
pub(crate) const RESTORED_WITHIN: Duration = Duration::from_mins(1);
