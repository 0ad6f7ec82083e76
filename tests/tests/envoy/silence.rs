//! Silent requests, web sockets and gRPC streams end only at a configured idle timeout. A gateway has one for
//! requests.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use serde_json::json;
use spine_tests::{http, spine_process::free_address, wait::until};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    application::Application,
    mesh::{Mesh, WITHIN},
    wire::{self, WebSocket, arrival},
};

const IDLE: Duration = Duration::from_millis(700);

#[test]
fn silence_has_no_limit_but_the_configured_ones() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_protocol("rpc", "grpc");
    mesh.set_intention("*", "*", "allow");
    let [api, rpc, front] = [(); 3].map(|()| free_address());
    let admins = [(); 4].map(|()| free_address());
    let applications = [Application::web_sockets(), Application::grpc()];
    mesh.register("api", "api", applications[0].address.port());
    mesh.register("rpc", "rpc", applications[1].address.port());
    mesh.register("web", "web", 0);
    let upstreams = format!("--upstream api={} --upstream rpc={}", api.port(), rpc.port());
    let _proxies = [
        mesh.sidecar("api", &format!("--admin-bind {}", admins[0])),
        mesh.sidecar("rpc", &format!("--admin-bind {}", admins[1])),
        mesh.sidecar("web", &format!("--admin-bind {} {upstreams}", admins[2])),
        mesh.envoy("gateway", &format!("gateway --listen {front} --route /=api --admin-bind {}", admins[3])),
    ];

    // A route's 0 takes the place of the 5 minutes of its listener.
    for admin in admins {
        let dump = http::get(&format!("http://{admin}/config_dump?resource=dynamic_route_configs"));
        let dump = dump.unwrap().text().unwrap();
        let routes = dump.matches(r#""route": {"#).count();
        let count = |time: &str| dump.matches(&format!(r#""idle_timeout": "{time}""#)).count();
        let limited = usize::from(admin == admins[3]);
        assert!(routes > limited && (count("0s"), count("300s")) == (routes - limited, limited), "{dump}");
    }

    let set_local = |millis| {
        mesh.configure(
            &json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"local_idle_timeout_ms": millis}}),
        );
    };
    set_local(IDLE.as_millis());
    assert_cut(&[api], rpc);
    set_local(0);
    for service in ["api", "rpc"] {
        let route = json!({"Destination": {"IdleTimeout": format!("{}ms", IDLE.as_millis())}});
        mesh.configure(&json!({"Kind": "service-router", "Name": service, "Routes": [route]}));
    }
    assert_cut(&[api, front], rpc);
}

fn assert_cut(for_http: &[SocketAddr], for_grpc: SocketAddr) {
    let takes_its_time = |wait: &mut dyn FnMut()| {
        let started = Instant::now();
        wait();
        // Envoy's timers follow a coarse clock, so they may end a few milliseconds early.
        let took = started.elapsed();
        assert!(took >= IDLE * 9 / 10, "{took:?}");
    };
    for &address in for_http {
        takes_its_time(&mut || WebSocket::open(address).await_end());
        takes_its_time(&mut || assert_eq!(arrival(address, "GET /"), "504"));
    }
    let (channel, runtime) = wire::channel(for_grpc);
    let mut client = HealthClient::new(channel);
    takes_its_time(&mut || {
        let stream =
            until("a stream", WITHIN, || runtime.block_on(client.watch(HealthCheckRequest::default())).ok());
        let mut stream = stream.into_inner();
        runtime.block_on(async {
            assert!(stream.message().await.unwrap().is_some());
            tokio::time::timeout(WITHIN, stream.message()).await.unwrap().unwrap_err();
        });
    });
}
