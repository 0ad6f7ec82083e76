//! The same calls go directly, through two sidecars and through a gateway. `tests/compat/envoy/traffic.py` compares
//! what service and caller see.

use std::{net::SocketAddr, process::Command};

use serde_json::json;
use spine_tests::spine_process::free_address;
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    application::Application,
    mesh::Mesh,
    wire::{self, WebSocket, await_stat},
};

#[test]
fn a_call_that_works_directly_works_through_the_proxies() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_intention("*", "*", "allow");
    let (grpc, sockets) = (Application::grpc(), Application::web_sockets());
    let services = [
        ("api", "http", free_address()),
        ("db", "tcp", free_address()),
        ("rpc", "grpc", grpc.address),
        ("ws", "http", sockets.address),
    ];
    // The service's own address, that of the caller's sidecar, and that of the gateway.
    let ways = services.map(|(.., own)| [own, free_address(), free_address()]);
    let (mut upstreams, mut listeners) = (Vec::new(), Vec::new());
    let mut proxies = Vec::new();
    for ((name, protocol, own), [_, sidecar, gateway]) in services.into_iter().zip(ways) {
        mesh.set_protocol(name, protocol);
        mesh.register(name, name, own.port());
        proxies.push(mesh.sidecar(name, ""));
        upstreams.push(format!("--upstream {name}={}", sidecar.port()));
        let hosts = Vec::from_iter((protocol != "tcp").then_some("*"));
        listeners.push(json!({"Port": gateway.port(), "Protocol": protocol, "Services": [{"Name": name, "Hosts": hosts}]}));
    }
    mesh.configure(&json!({"Kind": "ingress-gateway", "Name": "gateway", "Listeners": listeners}));
    mesh.register("web", "web", 0);
    let admins = [(); 2].map(|()| free_address());
    proxies.push(mesh.sidecar("web", &format!("{} --admin-bind {}", upstreams.join(" "), admins[0])));
    proxies
        .push(mesh.envoy("gateway", &format!("gateway --listen {} --admin-bind {}", ways[0][2], admins[1])));
    for admin in admins {
        await_stat(admin, "listener_manager.workers_started", 1);
        for (name, ..) in services {
            await_stat(admin, &format!("cluster.{name}.membership_healthy"), 1);
        }
    }

    let [http, database, grpc, sockets] = ways;
    assert_eq!(grpc.map(grpc_outcomes), [(Code::Ok, Code::NotFound); 3]);
    assert_eq!(sockets.map(|address| WebSocket::open(address).is_open()), [true; 3]);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/envoy/traffic.py");
    let ports = http.into_iter().chain(database).map(|address| address.port().to_string());
    let ran = Command::new("python3").args(["-B", script]).args(ports).output().unwrap();
    println!("{}", String::from_utf8_lossy(&ran.stdout));
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}

fn grpc_outcomes(address: SocketAddr) -> (Code, Code) {
    let (channel, runtime) = wire::channel(address);
    let check = |service: &str| {
        let (mut client, request) =
            (HealthClient::new(channel.clone()), HealthCheckRequest { service: service.into() });
        runtime.block_on(client.check(request)).map_or_else(|status| status.code(), |_| Code::Ok)
    };
    (check(""), check("unknown"))
}
