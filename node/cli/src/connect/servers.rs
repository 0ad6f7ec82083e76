//! Servers in a bootstrap: a proxy connects as the command does, and also knows the other members.

use std::path::{self, PathBuf};

use spine_client::Client;
use spine_server::config::HostPort;
use spine_xds::bootstrap::{ServerAddress, ServerTls, Servers};

use crate::{Connection, exit::Failure};

/// Returns the given servers, and then the other members of their cluster.
pub(super) async fn find(connection: &Connection, client: &Client) -> Result<Servers, Failure> {
    // The given ones suffice: a proxy also starts while no server answers, or without the right to list them.
    let members = client.stale().members.list().await.unwrap_or_default();
    let learned = members.iter().map(|member| member.grpc_address.as_str()).filter(|it| client.may_use(it));
    let mut addresses = Vec::new();
    let given = client.servers();
    for text in given.iter().map(String::as_str).chain(learned).filter(|text| !text.is_empty()) {
        let HostPort { host, port } =
            text.parse().map_err(|error| Failure::Usage(format!("--addr: {error}")))?;
        let address = ServerAddress { host, port };
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(Servers { addresses, tls: tls(connection)? })
}

fn tls(connection: &Connection) -> Result<Option<ServerTls>, Failure> {
    let files = connection.tls.clone();
    let is_used = match connection.addr.split_once("://") {
        Some((scheme, _)) => scheme.ends_with("https") || scheme.ends_with("grpcs"),
        None => files.ca.is_some() || files.certificate.is_some(),
    };
    let absolute = |file: Option<PathBuf>| file.map(path::absolute).transpose();
    Ok(is_used.then_some(ServerTls {
        ca: absolute(files.ca)?,
        certificate: absolute(files.certificate)?,
        key: absolute(files.key)?,
        server_name: files.server_name,
    }))
}
