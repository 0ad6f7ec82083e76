//! Access control of a cluster of the plain shape.
//!
//! A governed cluster asks for a credential for each write. Its anonymous token may do everything, so the
//! workloads that know no credentials run on it as well. A credential that a client sends counts instead of
//! the anonymous token.

use std::{fs, io, os::unix::fs::OpenOptionsExt, path::Path, process::Command, time::Duration};

use serde_json::{Value, json};

use crate::endpoint::Endpoint;

/// Signing key of the authority whose grants the cluster accepts, in the directory of the run.
pub const AUTHORITY_KEY: &str = "governance/root.key";
const AUTHORITY: &str = "governance/root.pub";
const ROOT_TOKEN: &str = "governance/root.token";
/// Secret of the token that may do everything. It protects nothing.
pub(crate) const ROOT_SECRET: &str = "5ec2e700-0000-4000-8000-000000000001";
pub(crate) const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";
const GLOBAL_MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(6);

/// Creates the files that the servers of a governed cluster need.
///
/// # Errors
/// A file can't be written, or the binary can't create a key pair.
pub(crate) fn create_files(directory: &Path, binary: &Path) -> io::Result<()> {
    let keys = directory.join("governance");
    let mut command = Command::new(binary);
    let output = command.args(["governance", "init", "--out"]).arg(&keys).output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("spine governance init: {said}")));
    }
    write_secret(&directory.join(ROOT_TOKEN), ROOT_SECRET.as_bytes())
}

/// Writes a new file that only its owner may read.
pub(crate) fn write_secret(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(path)?;
    io::Write::write_all(&mut file, content)
}

/// Returns the arguments for a server of a governed cluster, without the mode.
pub(crate) fn server_arguments(directory: &Path) -> [String; 5] {
    let path = |name| directory.join(name).to_string_lossy().into_owned();
    [
        "--governance-without-tls".to_owned(),
        "--initial-management-token-file".to_owned(),
        path(ROOT_TOKEN),
        "--governance-root".to_owned(),
        path(AUTHORITY),
    ]
}

/// Allows everything to clients without a credential.
///
/// # Errors
/// The server doesn't accept the change.
pub(crate) fn allow_anonymous(server: &Endpoint) -> io::Result<()> {
    let token = json!({ "AccessorID": ANONYMOUS, "Policies": [{ "ID": GLOBAL_MANAGEMENT }] });
    put(&server.with_secret(ROOT_SECRET), &format!("/v1/acl/token/{ANONYMOUS}"), &token)
}

/// Stores an item through Consul's API.
///
/// # Errors
/// The server doesn't accept it.
pub(crate) fn put(server: &Endpoint, path: &str, item: &Value) -> io::Result<()> {
    let response = server.put(path, item.to_string().as_bytes(), RESPONSE_TIMEOUT)?;
    if response.is_success() {
        return Ok(());
    }
    Err(io::Error::other(format!("PUT {path}: {} {}", response.status, response.text())))
}
