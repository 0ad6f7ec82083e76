//! Port with TLS for agents, on servers whose other clients use plain text. Only over TLS does an agent have a
//! copy of the services.

use std::{io, path::Path, process::Command};

use spine_testbed::process;

use crate::net::Host;

/// Port of the servers.
pub(crate) const PORT: u16 = 8501;
/// Folder of a run with the certificates.
const FOLDER: &str = "tls";

/// Creates a CA, and a certificate for each server.
pub(crate) fn create_files(
    directory: &Path,
    binary: &Path,
    servers: impl Iterator<Item = Host>,
) -> io::Result<()> {
    let addresses: Vec<_> = servers.map(|server| server.address().to_string()).collect();
    let mut command = Command::new(binary);
    process::run(
        command.args(["tls", "init", "--server", &addresses.join(","), "--dir"]).arg(directory.join(FOLDER)),
    )
}

pub(crate) fn server_arguments(directory: &Path, server: Host) -> [String; 5] {
    let (folder, address) = (directory.join(FOLDER), server.address());
    [
        format!("--https-addr={address}:{PORT}"),
        // An agent that uses TLS passes gRPC on with TLS.
        "--grpc-tls=prefer".to_owned(),
        // Patroni and the harness call etcd's API in plain text.
        "--etcd-tls=prefer".to_owned(),
        format!("--tls-cert={}/{address}.pem", folder.display()),
        format!("--tls-key={}/{address}.key", folder.display()),
    ]
}

pub(crate) fn agent_arguments(directory: &Path, servers: impl Iterator<Item = Host>) -> Vec<String> {
    let join: Vec<_> = servers.map(|server| format!("https://{}:{PORT}", server.address())).collect();
    vec![
        format!("--join={}", join.join(",")),
        format!("--tls-ca={}/ca.pem", directory.join(FOLDER).display()),
    ]
}
