//! A native registration takes effect whole or not at all, and loses no field on its way.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use serde_json::json;
use spine_client::{Client, Proxy, Registration, proto as v1};
use spine_consul::{host::HostState, offer::ServiceOffer};
use spine_core::{Check, CheckDefinition, Index, Instance, NodeName, Service, limits::SIDECAR_PORTS_MAX};
use spine_model::wire::AgentServiceWire;

use crate::{
    ownership::node_token,
    site::{HOST_ADDRESS, Site, code},
    support::{ask, ask_with, governed_server, http, put},
};

const HOUR: Duration = Duration::from_hours(1);

fn instance(id: &str) -> Registration {
    Registration::new(id, "", 80).id(id)
}

fn ttl(id: &str, ttl_ms: u64) -> v1::CheckDefinition {
    let kind = Some(v1::check_definition::Kind::TtlMs(ttl_ms));
    v1::CheckDefinition { id: id.into(), kind, ..v1::CheckDefinition::default() }
}

/// Instances and checks of the host in the catalog, without their indexes and statuses.
async fn rows(site: &Site, token: &str) -> (Vec<Service>, Vec<CheckDefinition>) {
    let line = format!("GET /v1/spine/host/state?token={token}");
    let state = ask_with(http(&site.server), &line, "x-spine-host: web7\r\n", "").await.json();
    let HostState::<Instance, Check> { instances, checks, .. } = serde_json::from_value(state).unwrap();
    let services = instances.into_iter().map(|row| row.service).collect();
    (services, checks.into_iter().map(|row| row.definition).collect())
}

#[tokio::test]
async fn a_refused_check_takes_the_rest_of_its_registration_along() {
    let (server, root) = governed_server().await;
    let rules = r#"service "web" { policy = "write" } node "web7" { policy = "write" }"#;
    let policy = json!({"Name": "web", "Rules": rules}).to_string();
    put(http(&server), &format!("/v1/acl/policy?token={root}"), &policy).await;
    let line = format!("PUT /v1/acl/token?token={root}");
    let token = ask(http(&server), &line, r#"{"Policies": [{"Name": "web"}]}"#).await.json();
    let of_node = node_token(&server, &root).await;
    let site = Site::around(server, tempfile::tempdir().unwrap(), &["--token", &of_node]).await;
    let owner = Client::builder(&site.agent.grpc.unwrap().to_string());
    let owner = owner.token(token["SecretID"].as_str().unwrap()).build().unwrap();
    let of_host = |check| v1::CheckDefinition { judges_node: true, ..check };
    owner.catalog.register(instance("web").check(of_host(ttl("disk", 60_000)))).await.unwrap();
    let before = rows(&site, &root).await;

    // Only a server finds that the token may not read the other node.
    let alias = v1::AliasCheck { node: "s1".into(), ..v1::AliasCheck::default() };
    let alias =
        v1::CheckDefinition { kind: Some(v1::check_definition::Kind::Alias(alias)), ..ttl("other", 0) };
    let checks = [ttl("disk", 90_000), ttl("memory", 60_000), alias].map(of_host);
    let refused = checks.into_iter().fold(instance("web").tag("new"), Registration::check);
    assert_eq!(code(owner.catalog.register(refused).await), "no_rule");
    assert_eq!(rows(&site, &root).await, before);
    let store = std::fs::read_to_string(site.data.path().join("web7/offers.json")).unwrap();
    assert!(!store.contains(r#""new""#) && !store.contains("memory"), "{store}");
}

#[tokio::test]
async fn a_refused_sidecar_takes_its_instance_along() {
    let site = Site::start().await;
    site.local.catalog.register(instance("web").check(ttl("old", 60_000))).await.unwrap();
    put(
        site.agent.http.unwrap(),
        "/v1/agent/service/register",
        r#"{"Name": "tagged", "EnableTagOverride": true}"#,
    )
    .await;
    let before = rows(&site, "").await;
    let without_port = instance("api").sidecar(Proxy::new().upstream("db", 0));
    assert_eq!(code(site.local.catalog.register(without_port).await), "invalid");
    assert_eq!(rows(&site, "").await, before);

    // A server finds that no port is free only after it has written the instance.
    for port in (21_000..).take(SIDECAR_PORTS_MAX) {
        site.direct.catalog.register(Registration::new("taken", HOST_ADDRESS, port)).await.unwrap();
    }
    for id in ["api", "web", "web", "tagged"] {
        let refused = instance(id).tag("new").ttl_check(HOUR).sidecar(Proxy::new());
        assert_eq!(code(site.local.catalog.register(refused).await), "invalid", "{id}");
        assert_eq!(rows(&site, "").await, before, "{id}");
    }
}

#[test]
fn the_offer_of_an_instance_equals_that_of_its_json_form() {
    let proxy = json!({
        "Name": "proxy", "ID": "p1", "Kind": "connect-proxy", "Tags": ["a"], "Address": "10.0.0.1", "Port": 80,
        "TaggedAddresses": {"wan": {"Address": "b", "Port": 81}}, "Meta": {"A_b": "c"}, "EnableTagOverride": true,
        "Weights": {"Passing": 3, "Warning": 0}, "Locality": {"Region": "r", "Zone": "z"},
        "Proxy": {
            "DestinationServiceName": "web", "DestinationServiceID": "web1", "LocalServiceAddress": "127.0.0.2",
            "LocalServicePort": 82, "Config": {"envoy_prometheus_bind_addr": "[::]:9102", "Other": [1.5]},
            "Upstreams": [{
                "DestinationName": "db", "DestinationPort": "sql", "Datacenter": "dc1",
                "LocalBindAddress": "127.0.0.3", "LocalBindPort": 83, "Config": {"connect_timeout_ms": 9}
            }]
        }
    });
    let ports = json!([{"Name": "http", "Port": 80, "Default": true}, {"Name": "admin", "Port": 81}]);
    let native = json!({"Name": "web", "Ports": ports, "Connect": {"Native": true}});
    for body in [proxy, native, json!({"Name": "local", "SocketPath": "/run/a"})] {
        let ServiceOffer { service, details, .. } =
            ServiceOffer::decode(body.to_string().as_bytes()).unwrap().0;
        let offer = ServiceOffer::of_service(&service, &details).unwrap();
        assert_eq!((&offer.service, &offer.details), (&service, &details));

        // Stores have offers in this form, and an equal registration must not count as a change.
        let node = NodeName::parse("web7").unwrap();
        let row =
            Instance { node, service, details, content: 0, create_index: Index(0), modify_index: Index(0) };
        let mut shown = serde_json::to_value(AgentServiceWire::of(&row, "")).unwrap();
        shown["Name"] = shown.as_object_mut().unwrap().remove("Service").unwrap();
        assert_eq!(serde_json::from_value::<ServiceOffer>(shown).unwrap(), offer);
    }
}
