//! Sidecars return with their ports and upstreams, whatever the catalog loses.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::collections::BTreeMap;

use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::{body::Bytes, client::conn::http1};
use hyper_util::rt::TokioIo;
use serde_json::json;
use spine_client::{Proxy, Registration, proto as v1};
use spine_fixtures::{registrations::write_back, wait};
use tokio::net::TcpStream;

use crate::{
    ownership::define,
    site::{Site, code},
    support::{PATIENCE, REGISTER, ask, http, put, server},
};

/// Port of each sidecar, and the ports of its upstreams, by the id of its instance.
type Ports = BTreeMap<String, (u64, Vec<u64>)>;

fn ports<const N: usize>(sidecars: [(&str, u64, &[u64]); N]) -> Ports {
    sidecars.into_iter().map(|(id, port, upstreams)| (id.to_owned(), (port, upstreams.to_vec()))).collect()
}

/// Waits until the host has exactly these sidecars.
async fn await_sidecars(site: &Site, expected: &Ports) {
    let mut last = Ports::new();
    let found = wait::until(PATIENCE, async || {
        let node = ask(http(&site.server), "GET /v1/catalog/node/web7", "").await;
        let node = (node.status == 200).then(|| node.json())?;
        let sidecars = node["Services"].as_object()?.values().filter_map(|row| {
            let upstreams = row["Proxy"]["Upstreams"].as_array().into_iter().flatten();
            let upstreams = upstreams.filter_map(|upstream| upstream["LocalBindPort"].as_u64()).collect();
            Some((
                row["Proxy"]["DestinationServiceID"].as_str()?.to_owned(),
                (row["Port"].as_u64()?, upstreams),
            ))
        });
        last = sidecars.collect();
        (last == *expected).then_some(())
    });
    assert!(found.await.is_some(), "{last:?} instead of {expected:?}");
}

/// Waits until the agent has noticed something, and has written it to its disk.
async fn await_stored(site: &Site, is_stored: impl Fn(&str) -> bool) {
    let file = site.data.path().join("web7/offers.json");
    wait::until_true("the store has it", PATIENCE, async || {
        is_stored(&std::fs::read_to_string(&file).unwrap())
    })
    .await;
}

/// Saves a snapshot, or restores this one.
async fn snapshot(site: &Site, restored: Option<Bytes>) -> Bytes {
    let stream = TcpStream::connect(http(&site.server)).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request =
        Request::builder().method(if restored.is_some() { "PUT" } else { "GET" }).uri("/v1/snapshot");
    let request = request.header("host", "spine").body(Full::new(restored.unwrap_or_default())).unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.status(), 200);
    response.into_body().collect().await.unwrap().to_bytes()
}

/// Request of `spine connect envoy --sidecar-for`.
fn sidecar_for(id: &str, upstream_ports: &[u32]) -> v1::RegisterSidecarRequest {
    let upstream = |port: &u32| v1::Upstream { service: "db".into(), bind_port: *port, ..Default::default() };
    let upstreams = upstream_ports.iter().map(upstream).collect();
    v1::RegisterSidecarRequest { instance_id: id.into(), upstreams, ..Default::default() }
}

/// Loses the host's rows in each way, and waits for the sidecars after each.
async fn survives_each_loss(site: Site, earlier: Bytes, expected: &Ports) -> Site {
    await_sidecars(&site, expected).await;
    snapshot(&site, Some(earlier)).await;
    await_sidecars(&site, expected).await;
    site.remove_node().await;
    await_sidecars(&site, expected).await;
    let site = site.restart_agent().await.wipe().await;
    await_sidecars(&site, expected).await;
    site
}

#[tokio::test]
async fn a_sidecar_that_registers_itself_returns_until_it_is_removed() {
    let site = Site::start().await;
    let earlier = snapshot(&site, None).await;
    // Not in the order of their ids, in which the agent sends them again.
    for (id, upstream) in [("web", 9001), ("job", 9002), ("api", 9003)] {
        put(site.agent.http.unwrap(), REGISTER, &format!(r#"{{"Name": "{id}", "Port": 80}}"#)).await;
        assert_eq!(
            site.local.mesh.register_sidecar(sidecar_for(id, &[upstream])).await.unwrap().node,
            "web7"
        );
    }
    // Envoy starts again without options, and so does an instance.
    site.local.mesh.register_sidecar(sidecar_for("job", &[])).await.unwrap();
    assert!(site.local.catalog.deregister(None, "job").await.unwrap());
    site.local.catalog.register(Registration::new("job", "", 80).id("job")).await.unwrap();
    let all = ports([("web", 21000, &[9001]), ("job", 21001, &[9002]), ("api", 21002, &[9003])]);
    let site = Box::pin(survives_each_loss(site, earlier, &all)).await;

    assert!(site.local.catalog.deregister(None, "web-sidecar-proxy").await.unwrap());
    assert!(site.direct.catalog.deregister(Some("web7"), "api-sidecar-proxy").await.unwrap());
    await_stored(&site, |store| !store.contains("21002")).await;
    site.remove_node().await;
    await_sidecars(&site, &ports([("job", 21001, &[9002])])).await;
}

#[tokio::test]
async fn the_sidecar_of_a_file_keeps_its_port() {
    let service = |name: &str, upstream: u16| {
        let proxy = format!(
            r#"proxy {{ upstreams = [{{ destination_name = "db", local_bind_port = {upstream} }}] }}"#
        );
        format!(
            "service {{\n name = \"{name}\"\n port = 80\n connect {{ sidecar_service {{ {proxy} }} }}\n}}\n"
        )
    };
    let data = tempfile::tempdir().unwrap();
    let site = Site::around(server(data.path(), 0).await, data, &[]).await;
    let earlier = snapshot(&site, None).await;
    let reload = |site: &Site, text: String| {
        define(site.data.path(), &text);
        site.agent.reload().unwrap();
    };
    reload(&site, service("web", 9001));
    await_sidecars(&site, &ports([("web", 21000, &[9001])])).await;
    reload(&site, service("web", 9001) + &service("api", 9002));
    await_stored(&site, |store| store.contains("21001")).await;
    let site = Box::pin(survives_each_loss(
        site,
        earlier,
        &ports([("web", 21000, &[9001]), ("api", 21001, &[9002])]),
    ))
    .await;

    // The command's upstreams hold until the definition changes.
    site.local.mesh.register_sidecar(sidecar_for("web", &[9003])).await.unwrap();
    site.remove_node().await;
    await_sidecars(&site, &ports([("web", 21000, &[9003]), ("api", 21001, &[9002])])).await;
    reload(&site, service("web", 9004) + &service("api", 9002));
    await_sidecars(&site, &ports([("web", 21000, &[9004]), ("api", 21001, &[9002])])).await;
}

#[tokio::test]
async fn a_change_of_a_defined_sidecar_through_the_catalog_is_undone() {
    let data = tempfile::tempdir().unwrap();
    let site = Site::around(server(data.path(), 0).await, data, &[]).await;
    define(site.data.path(), "service {\n name = \"web\"\n port = 80\n connect { sidecar_service {} }\n}\n");
    site.agent.reload().unwrap();
    await_sidecars(&site, &ports([("web", 21000, &[])])).await;
    await_stored(&site, |store| store.contains("21000")).await;

    let proxy = json!({"DestinationServiceName": "web", "DestinationServiceID": "web"});
    let service = json!({"Service": "web-sidecar-proxy", "Kind": "connect-proxy", "Port": 9, "Proxy": proxy});
    let body = json!({"Node": "web7", "SkipNodeUpdate": true, "Service": service});
    put(http(&site.server), "/v1/catalog/register", &body.to_string()).await;
    await_sidecars(&site, &ports([("web", 21000, &[])])).await;
}

#[tokio::test]
async fn a_new_sidecar_takes_no_port_of_one_that_returns() {
    let site = Site::start().await;
    site.local.catalog.register(Registration::new("web", "", 80).id("web")).await.unwrap();
    site.local.mesh.register_sidecar(sidecar_for("web", &[])).await.unwrap();
    let Site { server, agent, data, .. } = site;
    agent.stop().await;
    put(http(&server), "/v1/catalog/deregister", r#"{"Node": "web7"}"#).await;
    define(data.path(), "service {\n name = \"api\"\n connect { sidecar_service {} }\n}");
    let site = Site::around(server, data, &[]).await;
    await_sidecars(&site, &ports([("web", 21000, &[]), ("api", 21001, &[])])).await;
}

#[tokio::test]
async fn a_native_registration_brings_its_sidecar_and_that_can_be_written_back() {
    let site = Site::start().await;
    let web = || Registration::new("web", "", 80).id("web");
    let registered =
        site.local.catalog.register(web().sidecar(Proxy::new().upstream("db", 9001))).await.unwrap();
    assert_eq!(registered.sidecar.unwrap().port, 21000);
    site.local.catalog.register(web().tag("without-its-sidecar")).await.unwrap();

    let read = write_back(&site.await_on("web-sidecar-proxy", &["web7"]).await[0]);
    let mut request = read.clone();
    request.service.as_mut().unwrap().proxy.as_mut().unwrap().upstreams[0].bind_port = 9002;
    // The agent compares it with the catalog, which it follows.
    assert!(
        wait::until(PATIENCE, async || site.local.catalog.register(request.clone()).await.ok())
            .await
            .is_some()
    );
    request.service.as_mut().unwrap().tags.clear();
    assert_eq!(code(site.local.catalog.register(request).await), "invalid");
    site.remove_node().await;
    await_sidecars(&site, &ports([("web", 21000, &[9002])])).await;
}

#[tokio::test]
async fn a_registration_keeps_the_maintenance_of_its_sidecar() {
    let site = Site::start().await;
    let web = |port| Registration::new("web", "", port).id("web").sidecar_with(v1::Sidecar::default());
    site.local.catalog.register(web(80)).await.unwrap();
    for (client, port) in [(&site.direct, 81), (&site.local, 82)] {
        let maintenance = client.catalog.maintenance(Some("web7"), "web-sidecar-proxy");
        maintenance.begin("").await.unwrap();
        site.local.catalog.register(web(port)).await.unwrap();
        let checks = ask(http(&site.server), "GET /v1/health/checks/web-sidecar-proxy", "").await.json();
        assert_eq!(checks.as_array().unwrap().len(), 3, "{checks}");
        assert!(maintenance.end().await.unwrap().changed);
    }
}
