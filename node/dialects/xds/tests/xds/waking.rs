//! A config entry wakes only the streams that depend on it.

use serde_json::json;
use spine_registry::Registry;
use spine_xds::{Identity, limits};

use crate::{
    client::{ClientSettings, FakeClient},
    server::{TestServer, gateway, sidecar_of},
};

fn connect(server: &TestServer, identity: Identity, targets: impl IntoIterator<Item = String>) -> FakeClient {
    let settings =
        ClientSettings { targets: targets.into_iter().collect(), ..ClientSettings::new(identity, true) };
    let mut client = FakeClient::connect(server, settings);
    client.catch_up(server);
    client
}

/// Lets the streams run. Returns for each if it has seen the newest state.
fn are_current(server: &TestServer, clients: &mut [FakeClient]) -> Vec<bool> {
    for client in clients {
        client.catch_up(server);
    }
    let newest = server.local.hub().newest().index().0;
    let listed = server.proxies(0, "").unwrap().proxies;
    listed.iter().map(|proxy| proxy.acknowledged_index == newest).collect()
}

#[test]
fn other_entries_wake_no_stream_until_it_is_listed() {
    let server = TestServer::new();
    server.register("web-1", &["api"]);
    // A sidecar for TCP also waits for resolvers and gateways, which may bring it callers.
    server.configure(&json!({"Kind": "service-defaults", "Name": "web", "Protocol": "http"})).unwrap();
    let front = json!({"Kind": "ingress-gateway", "Name": "front", "Listeners": [{"Port": 80, "Services": [{"Name": "api"}]}]});
    server.configure(&front).unwrap();
    let mut clients = [sidecar_of("web-1"), gateway("front"), Identity::Proxyless("grpc".into())]
        .map(|identity| connect(&server, identity, ["api".into()]));
    server.take_builds();
    for (entry, woken) in [
        (json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"}), [false; 3]),
        (json!({"Kind": "service-resolver", "Name": "db", "ConnectTimeout": "1s"}), [false; 3]),
        (json!({"Kind": "ingress-gateway", "Name": "back", "Listeners": []}), [false; 3]),
        (
            json!({"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Action": "deny"}]}),
            [false; 3],
        ),
        (
            json!({"Kind": "service-intentions", "Name": "*", "Sources": [{"Name": "db", "Action": "deny"}]}),
            [true, false, false],
        ),
    ] {
        server.configure(&entry).unwrap();
        assert_eq!(are_current(&server, &mut clients), woken, "{entry}");
        // `spine split --wait` relies on this.
        assert_eq!(are_current(&server, &mut clients), [true; 3], "{entry}");
    }
    assert_eq!(server.take_builds(), 0);
}

#[test]
fn a_stream_with_many_upstreams_waits_for_any_entry() {
    let server = TestServer::new();
    let targets = (0..limits::PROXYLESS_SERVICES_MAX).map(|number| format!("api{number}"));
    let mut clients = [connect(&server, Identity::Proxyless("grpc".into()), targets)];
    server.configure(&json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"})).unwrap();
    assert_eq!(are_current(&server, &mut clients), [true]);
}
