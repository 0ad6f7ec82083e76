//! Context with which the command line on a server's own machine reaches that server.

use std::net::SocketAddr;

use spine_client::Context;
use spine_identity::{Error, update_private};
use spine_replica::tls::server_name;

use super::ServerIdentity;
use crate::{
    config::{Config, Endpoint, HostPort},
    server::ServerLocations,
};

/// Writes the context. Before the server runs there are no `locations`, and the configured ports are used.
pub(crate) fn write(
    identity: &ServerIdentity,
    config: &Config,
    locations: Option<&ServerLocations>,
) -> Result<(), Error> {
    let url =
        |is_secure: bool, endpoint: Option<&Endpoint>, bound: fn(&ServerLocations) -> Option<SocketAddr>| {
            let bind = &endpoint?.bind;
            let port = locations.and_then(bound).map_or(bind.port, |address| address.port());
            let address = HostPort::new(if bind.is_unspecified() { "127.0.0.1" } else { &bind.host }, port);
            Some(format!("{}://{address}", if is_secure { "https" } else { "http" }))
        };
    // The CA of a certificate that the operator has configured is unknown.
    let is_own = config
        .grpc_tls
        .as_ref()
        .is_some_and(|grpc| grpc.tls.certificate == identity.directory.certificate_file());
    let https = url(true, config.https.as_ref().map(|https| &https.endpoint), |bound| bound.https);
    let values = [
        ("SPINE_ADDR", url(config.grpc_tls.is_some(), config.grpc.as_ref(), |bound| bound.grpc)),
        ("SPINE_URL", url(false, config.http.as_ref(), |bound| bound.http).or(https)),
        ("SPINE_ETCD_URL", url(config.etcd.tls.is_some(), config.etcd.endpoint.as_ref(), |bound| bound.etcd)),
        ("SPINE_TOKEN_FILE", Some("token".to_owned())),
        ("SPINE_CA_FILE", is_own.then(|| "ca.pem".to_owned())),
        ("SPINE_TLS_SERVER_NAME", is_own.then(|| server_name(&config.datacenter))),
    ];
    let text: String =
        values.into_iter().filter_map(|(key, value)| Some(format!("{key}={}\n", value?))).collect();
    identity.directory.token()?;
    update_private(&identity.directory.path().join(Context::FILE), &text).map(drop)
}
