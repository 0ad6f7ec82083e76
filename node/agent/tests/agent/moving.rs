//! An instance that an earlier agent has left on a server's node moves to its host.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::time::Duration;

use spine_client::{Registration, proto as v1};
use tokio::net::{TcpListener, TcpSocket};

use crate::{
    log::Warnings,
    site::{HOST_ADDRESS, Site, client},
    support::{http, server},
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
    let moved = site.await_on("web", &["web7"]).await.remove(0);
    assert!(moved.checks.iter().any(|check| check.definition.as_ref().unwrap().notes == "patching"));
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
    let port = http(&site.server).port();
    site.server.stop().await.unwrap();
    site.local.catalog.register(instance("web", HOST_ADDRESS, 80)).await.unwrap();
    let server = server(site.data.path(), port).await;
    let site = Site { direct: client(server.locations().grpc.unwrap()), server, ..site };
    let moved = site.await_on("web", &["web7"]).await.remove(0);
    assert!(moved.checks.iter().any(|check| check.definition.as_ref().unwrap().notes == "patching"));
}
