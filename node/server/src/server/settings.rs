//! Settings of a server's node, with the addresses that it advertises.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use spine_consul::StartingServer;
use spine_core::{Liveness, Member, MemberView, RULES_KNOWN};
use spine_replica::{
    NodeSettings,
    leader::ConfiguredGovernance,
    node::{PeerPort, PeerSettings},
    world::net::Listener,
};
use spine_storage::log::LogOptions;

use super::ServerLocations;
use crate::{
    config::{Config, Endpoint, HostPort, Mode, defaults},
    own_address,
};

/// Ports that Consul's API names when the server describes itself.
pub(super) fn listeners(config: &Config, locations: &ServerLocations) -> spine_consul::Listeners {
    let tls = config.grpc_tls.as_ref().map(|tls| tls.mode);
    spine_consul::Listeners {
        dns: locations.dns,
        grpc: locations.grpc.filter(|_| tls != Some(spine_replica::tls::TlsMode::Require)),
        grpc_tls: locations.grpc.filter(|_| tls.is_some()),
    }
}

/// Description that Consul's API gives of the server until it is ready.
pub(super) fn starting(config: &Config, locations: &ServerLocations, node: &NodeSettings) -> StartingServer {
    let member = Member {
        name: node.name.clone(),
        id: 0,
        node_uuid: "".into(),
        host: node.host.clone(),
        peer_address: node.peer_address.clone(),
        http_address: node.http_address.clone(),
        grpc_address: node.grpc_address.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        rules: RULES_KNOWN,
    };
    let addresses = node.addresses.clone();
    StartingServer {
        own: MemberView { member: member.into(), liveness: Liveness::default(), addresses },
        datacenter: node.datacenter.clone(),
        listeners: listeners(config, locations),
        mode: config.governance.founding_mode(),
    }
}

/// Settings of the node, once the server's ports are bound.
pub(super) fn of_node(
    config: &Config,
    locations: &ServerLocations,
    peer_port: Option<Arc<dyn Listener>>,
    governance: ConfiguredGovernance,
) -> NodeSettings {
    let advertised = |endpoint: Option<&Endpoint>, bound: Option<SocketAddr>| match (endpoint, bound) {
        (Some(endpoint), Some(bound)) => Some(
            endpoint
                .advertise
                .clone()
                .unwrap_or_else(|| HostPort::new(advertised_host(config, bound.ip()), bound.port())),
        ),
        (_, _) => None,
    };
    let http = advertised(config.http.as_ref(), locations.http);
    let grpc = advertised(config.grpc.as_ref(), locations.grpc);
    let text = |address: Option<&HostPort>| address.map_or_default(ToString::to_string).into();
    let https = config.https.as_ref().map(|https| &https.endpoint);
    let https = advertised(https, locations.https);
    let dns = advertised(config.dns.endpoint.as_ref(), locations.dns);
    let scheme = if config.etcd.tls.is_some() { "https" } else { "http" };
    let etcd = advertised(config.etcd.endpoint.as_ref(), locations.etcd);
    let etcd = etcd.map(|address| (spine_etcd::ADDRESS_NAME.into(), format!("{scheme}://{address}").into()));
    let peer = advertised(config.peer.as_ref(), locations.peer);
    let for_clients = || [&http, &https, &grpc].into_iter().flatten();
    let reachable = for_clients().chain(&peer).find(|address| !address.is_loopback());
    let host = reachable.or(for_clients().next()).map_or("127.0.0.1", |address| &address.host);
    NodeSettings {
        datacenter: config.datacenter.as_str().into(),
        host: host.into(),
        // Other machines would look for a loopback port on their own.
        http_address: text(http.as_ref().filter(|http| reachable.is_none() || !http.is_loopback())),
        grpc_address: text(grpc.as_ref()),
        addresses: [("https", &https), ("dns", &dns)]
            .into_iter()
            .filter_map(|(name, address)| Some((name.into(), address.as_ref()?.to_string().into())))
            .chain(etcd)
            .collect(),
        // A single server has no port for peers. Clients still tell servers apart by the address that it
        // would have.
        peer_address: match (config.founders.address(config.name.as_str()), &peer) {
            (Some(listed), _) => listed.into(),
            (None, Some(advertised)) => advertised.to_string().into(),
            (None, None) => HostPort::new(host, defaults::PEER_PORT).to_string().into(),
        },
        peers: peer_port.map(|listener| PeerSettings {
            port: PeerPort::Bound(listener),
            founders: config.founders.peers().collect(),
            join: config.join.iter().map(ToString::to_string).collect(),
            replace: config.replace.as_ref().map(ToString::to_string),
        }),
        peer_tls: config.peer_tls.clone(),
        history: config.history,
        rules_hold: config.rules_hold,
        quota: config.quota,
        governance,
        timing: config.timing,
        log: log_options(config),
        ..NodeSettings::new(config.name.clone(), locations.data_dir.clone())
    }
}

fn log_options(config: &Config) -> LogOptions {
    let options = LogOptions { engine: config.log_engine, ..LogOptions::default() };
    // Files that are filled in advance make flushes faster, and cost 128 MiB of writes at the start. A
    // temporary server may live for one test, so its segments are sparse files. So are those of `spine dev --servers`.
    let is_temporary = config.data_dir.is_none() || config.mode == Mode::Dev && config.founders.len() > 1;
    if is_temporary { LogOptions { spares: 0, ..options } } else { options }
}

/// Host that other machines can use to reach the address `bound`, which may be unspecified, such as 0.0.0.0.
fn advertised_host(config: &Config, bound: IpAddr) -> String {
    if !bound.is_unspecified() {
        return bound.to_string();
    }
    let stored = config.identity.as_ref().map(|identity| identity.settings.advertise.clone());
    let for_peers = || config.peer.as_ref().and_then(|peer| peer.reachable_host()).map(str::to_owned);
    let found = stored.or_else(|| Some(own_address::by_default_route(bound)?.to_string())).or_else(for_peers);
    found.unwrap_or_else(|| own_address::only_one().unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string())
}
