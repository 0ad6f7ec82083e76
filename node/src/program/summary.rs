//! Lines that a server prints when it is ready.

use spine_core::access::{self, AccessSettings};
use spine_server::{
    config::{Config, Mode},
    server::Server,
};

/// Prints the server's addresses and the settings that a developer must know.
pub(super) fn print(config: &Config, server: &Server) {
    let (Config { name, .. }, locations) = (config, server.locations());
    println!("spine {} · server {name} · ready", env!("CARGO_PKG_VERSION"));
    if let Some(http) = locations.http {
        println!("  Consul HTTP API  http://{http}/v1/");
        println!("  web UI           http://{http}/ui/");
        println!("  metrics, health  http://{http}/metrics  /readyz  /livez");
    }
    if let Some(https) = locations.https {
        println!("  HTTPS            https://{https}/v1/  /ui/  /metrics  /readyz  /livez");
    }
    if let Some(socket) = &locations.http_socket {
        println!("  Unix socket      unix://{}", socket.display());
    }
    if let Some(metrics) = locations.metrics {
        println!("  metrics alone    http://{metrics}/metrics  /health  /readyz  /livez");
    }
    if let Some(grpc) = locations.grpc {
        println!("  gRPC API         {grpc}");
    }
    if let Some(etcd) = locations.etcd {
        println!("  etcd's API       {etcd}");
    }
    if let Some(dns) = locations.dns {
        println!("  DNS              {dns}, for names such as web.service.consul");
    }
    for (option, address) in &locations.further {
        println!("  also             {address} ({option})");
    }
    if let Some(peer) = locations.peer {
        println!("  other servers    {peer}");
    }
    let kept = if config.data_dir.is_some() { "kept" } else { "temporary, removed at the end" };
    println!("  data             {} ({kept})", locations.data_dir.display());
    print_settings(config, server);
}

/// Prints only the settings, which the servers of a development cluster share.
pub(super) fn print_settings(config: &Config, server: &Server) {
    let governed = server.governance();
    println!("  access mode      {}", described(&governed));
    let https = config.https.as_ref().map(|https| &https.endpoint);
    let outside = [
        config.http.as_ref(),
        https,
        config.grpc.as_ref(),
        config.etcd.endpoint.as_ref(),
        config.peer.as_ref(),
        config.dns.endpoint.as_ref(),
    ]
    .into_iter()
    .flatten()
    .any(|endpoint| !endpoint.is_loopback());
    match (outside, config.mode) {
        (true, _) if governed.mode != access::Mode::Open => {
            println!("  listening        beyond this machine");
        }
        (true, _) => {
            println!(
                "  listening        BEYOND THIS MACHINE: every client that reaches a port may change everything"
            );
        }
        (false, Mode::Dev) => println!("  listening        on this machine only"),
        (false, Mode::Serve) => {}
    }
    let plain = config.plain_ports().join(", ");
    if !plain.is_empty() {
        println!("  without TLS      {plain}: the network in between can read and change the traffic");
    }
    if env!("BUILD_OPT_LEVEL") == "0" {
        println!(
            "  build            not optimized, and so slow; for speed: cargo install --locked --path node"
        );
    }
}

/// Describes the requests that need a credential in the cluster.
fn described(governed: &AccessSettings) -> &'static str {
    match governed.mode {
        access::Mode::Open => "open: everybody who reaches a port may do everything",
        _ if governed.dry_run => "dry run: refusals are only counted and logged",
        access::Mode::Writes => "writes: every write needs a credential",
        access::Mode::All if governed.public_discovery => {
            "all --keep-discovery: everybody finds services, and all else needs a credential"
        }
        access::Mode::All => "all: every request needs a credential",
    }
}
