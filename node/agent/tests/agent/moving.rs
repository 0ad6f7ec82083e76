//! An instance that an earlier agent has left on a server's node moves to its host.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::time::Duration;

use spine_client::{Client, Registration, proto as v1};
use spine_fixtures::wait;
use spine_server::config::{HostPort, Options, OrOff};
use tokio::net::{TcpListener, TcpSocket};

use crate::{
    log::Warnings,
    site::{HOST_ADDRESS, Site, client},
    support::{PATIENCE, dev_server, http, put, server},
};

fn instance(id: &str, address: &str, port: u16) -> Registration {
    Registration::new(id, address, port).id(id).ttl_check(Duration::from_hours(1))
}

/// Port of the server's machine that refuses connections while the socket lives.
fn closed_port() -> (TcpSocket, u16) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

#[tokio::test]
async fn an_instance_moves_with_its_status_unless_it_may_be_another_machines() {
    let log = Warnings::capture();
    let site = Site::start().await;
    let (_socket, closed) = closed_port();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let open = listener.local_addr().unwrap().port();
    for (id, before, now, nodes) in [
        ("own-address", (HOST_ADDRESS, 80), (HOST_ADDRESS, 80), &["web7"][..]),
        ("new-port", (HOST_ADDRESS, 80), ("", 81), &["web7"]),
        ("no-address", ("", closed), ("", closed), &["web7"]),
        ("other-host", ("192.0.2.1", 80), ("", 80), &["s1", "web7"]),
        ("runs-on-server", ("", open), ("", open), &["s1", "web7"]),
        ("other-port", ("", closed), ("", 80), &["s1", "web7"]),
        ("loopback", ("127.0.0.1", closed), ("127.0.0.1", closed), &["s1", "web7"]),
    ] {
        // An earlier agent has passed these calls on unchanged.
        site.direct.catalog.register(instance(id, before.0, before.1)).await.unwrap();
        site.direct.health.report(&format!("service:{id}"), v1::Status::Passing, "").await.unwrap();
        site.local.catalog.register(instance(id, now.0, now.1)).await.unwrap();
        assert_eq!(site.nodes(id).await, nodes, "{id}");
        let targets = site.direct.catalog.resolve(id).await.unwrap().targets;
        assert_eq!(targets.iter().map(|target| &*target.node).collect::<Vec<_>>(), nodes[..1], "{id}");
    }
    assert_eq!(log.count("may be another machine's"), 3);
}

#[tokio::test]
async fn an_instance_moves_with_its_maintenance() {
    let site = Site::start().await;
    let web = || Registration::new("web", HOST_ADDRESS, 80).id("web");
    site.direct.catalog.register(web()).await.unwrap();
    site.direct.catalog.maintenance(None, "web").begin("patching").await.unwrap();
    site.local.catalog.register(web()).await.unwrap();
    await_move_with_maintenance(&site, "web").await;
    assert!(site.local.catalog.maintenance(None, "web").end().await.unwrap().changed);
}

#[tokio::test]
async fn an_instance_stays_with_the_sidecar_that_a_server_has() {
    let log = Warnings::capture();
    let site = Site::start().await;
    let (_socket, closed) = closed_port();
    for (id, address) in [("web", HOST_ADDRESS), ("no-address", "")] {
        let web = || instance(id, address, closed);
        site.direct.catalog.register(web()).await.unwrap();
        let sidecar = v1::RegisterSidecarRequest { instance_id: id.into(), ..Default::default() };
        site.direct.mesh.register_sidecar(sidecar).await.unwrap();
        assert_eq!(site.local.catalog.register(web()).await.unwrap().node, "s1", "{id}");
        assert!(site.local.catalog.deregister(None, &format!("{id}-sidecar-proxy")).await.unwrap());
        site.local.catalog.register(web()).await.unwrap();
        assert_eq!(site.nodes(id).await, ["web7"], "{id}");
    }
    assert_eq!(log.count("because its sidecar is there"), 2);
}

#[tokio::test]
async fn an_instance_that_registers_without_a_server_moves_when_one_returns() {
    let site = Site::start().await;
    site.direct.catalog.register(instance("web", HOST_ADDRESS, 80)).await.unwrap();
    site.direct.catalog.maintenance(None, "web").begin("patching").await.unwrap();
    let site = restart_server(site, None, async |local| {
        local.catalog.register(instance("web", HOST_ADDRESS, 80)).await.unwrap();
    })
    .await;
    await_move_with_maintenance(&site, "web").await;
}

/// Restarts the server, which then advertises this port for gRPC in place of its own. `meanwhile` runs while it
/// is down.
async fn restart_server(site: Site, grpc_port: Option<u16>, meanwhile: impl AsyncFnOnce(&Client)) -> Site {
    let options = Options {
        data_dir: Some(site.data.path().join("server")),
        http_addr: Some(OrOff::On(HostPort::new("127.0.0.1", http(&site.server).port()))),
        advertise_grpc_addr: grpc_port.map(|port| HostPort::new("127.0.0.1", port)),
        ..Options::default()
    };
    site.server.stop().await.unwrap();
    meanwhile(&site.local).await;
    let server = dev_server(options).await;
    Site { direct: client(server.locations().grpc.unwrap()), server, ..site }
}

/// Has `deferred` and `accepted` on both nodes, because the agent reaches only the server's port for HTTP.
async fn site_with_failed_moves(closed: u16) -> Site {
    let log = Warnings::capture();
    let site = Site::start().await;
    for id in ["deferred", "accepted"] {
        site.direct.catalog.register(instance(id, HOST_ADDRESS, 80)).await.unwrap();
        site.direct.health.report(&format!("service:{id}"), v1::Status::Passing, "").await.unwrap();
        site.direct.catalog.maintenance(None, id).begin("patching").await.unwrap();
    }
    let site = restart_server(site, Some(closed), async |local| {
        local.catalog.register(instance("deferred", HOST_ADDRESS, 80)).await.unwrap();
    })
    .await;
    let failures = || log.count("may still have an earlier registration");
    wait::until_true("the search fails", PATIENCE, async || failures() == 1).await;
    site.local.catalog.register(instance("accepted", HOST_ADDRESS, 80)).await.unwrap();
    wait::until_true("the second search fails", PATIENCE, async || failures() == 2).await;
    site
}

async fn await_move_with_maintenance(site: &Site, id: &str) {
    let moved = site.await_on(id, &["web7"]).await.remove(0);
    assert!(moved.checks.iter().any(|check| check.definition.as_ref().unwrap().notes == "patching"), "{id}");
}

#[tokio::test]
async fn a_failed_move_is_tried_again() {
    let (_socket, closed) = closed_port();
    let site = restart_server(Box::pin(site_with_failed_moves(closed)).await, None, async |_| {}).await;
    await_move_with_maintenance(&site, "deferred").await;
    await_move_with_maintenance(&site, "accepted").await;
}

#[tokio::test]
async fn a_failed_move_is_tried_again_after_a_restart_of_the_agent() {
    let (_socket, closed) = closed_port();
    let site = Box::pin(site_with_failed_moves(closed)).await;
    for status in [v1::Status::Passing, v1::Status::Critical] {
        site.local.health.report("service:accepted", status, "").await.unwrap();
    }
    let port = http(&site.server).port();
    site.agent.stop().await;
    site.server.stop().await.unwrap();
    let site = Site::around(server(site.data.path(), port).await, site.data, &[]).await;
    await_move_with_maintenance(&site, "deferred").await;
    await_move_with_maintenance(&site, "accepted").await;
    // The reported failure is newer than the status of the old row.
    site.local.catalog.maintenance(None, "accepted").end().await.unwrap();
    assert_eq!(site.direct.catalog.resolve("accepted").await.unwrap().targets, []);
}

#[tokio::test]
async fn a_late_move_brings_the_status_and_no_maintenance_that_has_ended() {
    let (_socket, closed) = closed_port();
    let site = Box::pin(site_with_failed_moves(closed)).await;
    let ended = site.local.catalog.maintenance(None, "accepted").end().await.unwrap();
    let site = restart_server(site, None, async |_| {}).await;
    let moved = site.await_on("accepted", &["web7"]).await.remove(0);
    let checks = moved.checks.iter().map(|check| (&*check.definition.as_ref().unwrap().id, check.status()));
    let own: Vec<_> = checks.filter(|(id, _)| id.ends_with("accepted")).collect();
    assert_eq!(own, [("service:accepted", v1::Status::Passing)]);
    assert!(ended.changed);
}

#[tokio::test]
async fn a_removal_or_another_token_ends_a_failed_move_with_a_warning() {
    let (_socket, closed) = closed_port();
    let site = Box::pin(site_with_failed_moves(closed)).await;
    let log = Warnings::capture();
    assert!(site.local.catalog.deregister(None, "accepted").await.unwrap());
    assert_eq!(log.count("was removed or replaced"), 1);
    put(site.agent.http.unwrap(), "/v1/agent/service/register?token=another", r#"{"Name": "deferred"}"#)
        .await;
    assert_eq!(log.count("was removed or replaced"), 2);
}

#[tokio::test]
async fn an_instance_on_both_nodes_keeps_the_sidecar_that_a_server_has() {
    let site = Site::start().await;
    let web = || instance("web", HOST_ADDRESS, 80);
    site.direct.catalog.register(web()).await.unwrap();
    let sidecar = v1::RegisterSidecarRequest { instance_id: "web".into(), ..Default::default() };
    site.direct.mesh.register_sidecar(sidecar).await.unwrap();
    let site =
        restart_server(site, None, async |local| drop(local.catalog.register(web()).await.unwrap())).await;
    site.await_on("web", &["s1", "web7"]).await;
    // The agent has learned the server's new port for gRPC.
    site.local.members.server_status().await.unwrap();
    site.local.catalog.register(web()).await.unwrap();
    assert_eq!(site.nodes("web").await, ["s1", "web7"]);
    assert_eq!(site.nodes("web-sidecar-proxy").await, ["s1"]);

    assert!(site.direct.catalog.deregister(None, "web-sidecar-proxy").await.unwrap());
    put(http(&site.server), "/v1/agent/check/pass/service:web", "").await;
    site.local.catalog.register(web()).await.unwrap();
    site.await_on("web", &["web7"]).await;
    assert_eq!(site.direct.catalog.resolve("web").await.unwrap().targets.len(), 1);
}
