//! Filter chains of the callers of a service for TCP. Envoy closes the connections of a chain that changes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use spine_xds::{ResourceType, limits};

use crate::{
    client::{ClientSettings, FakeClient},
    json::{find, texts},
    server::{TestServer, sidecar_of},
};

/// Server with the sidecar of `db`.
fn start() -> (TestServer, FakeClient) {
    let server = TestServer::new();
    server.register("db-1", &[]);
    let client = FakeClient::connect(&server, ClientSettings::new(sidecar_of("db-1"), true));
    (server, client)
}

/// Chains that admit somebody, by their callers.
fn chains(server: &TestServer, db: &mut FakeClient) -> BTreeMap<String, Value> {
    db.catch_up(server);
    let listeners = db.resources(ResourceType::Listener);
    let all = listeners["10.0.0.1:21000"]["filter_chains"].as_array().unwrap();
    let named = all.iter().filter(|chain| !find(chain, &["policies"]).is_empty()).filter_map(|chain| {
        let name = chain["filter_chain_match"]["server_names"][0].as_str()?.strip_suffix(".caller.spine")?;
        Some((name.to_owned(), chain.clone()))
    });
    named.collect()
}

fn set_sources(server: &TestServer, sources: &Value) {
    server.configure(&json!({"Kind": "service-intentions", "Name": "db", "Sources": sources})).unwrap();
}

#[test]
fn a_chain_admits_its_caller_alone_and_changes_only_with_its_denial() {
    let (server, mut db) = start();
    assert!(chains(&server, &mut db).is_empty());
    server.register("Web-2", &["DB"]);
    server.register("batch-3", &["db"]);
    server.register("other-4", &["cache"]);
    let mut expected = chains(&server, &mut db);
    assert!(expected.keys().eq(["batch", "web"]));
    let admitted = texts(&expected["web"], &[&["principal_name", "exact"]]);
    assert_eq!(admitted, BTreeSet::from(["spiffe://test.consul/ns/default/dc/dc1/svc/web".into()]));
    assert_eq!(texts(&expected["web"], &[&["match_typed_subject_alt_names", "exact"]]), admitted);

    expected.remove("batch");
    set_sources(&server, &json!([{"Name": "batch", "Action": "deny"}]));
    assert_eq!(chains(&server, &mut db), expected);
    set_sources(&server, &json!([{"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"}]));
    assert_eq!(chains(&server, &mut db), expected);
    set_sources(&server, &json!([{"Name": "*", "Action": "deny"}]));
    assert!(chains(&server, &mut db).is_empty());
}

#[test]
fn a_registered_proxy_that_adds_the_upstream_gets_a_chain() {
    let (server, mut db) = start();
    server.register("web-2", &["cache"]);
    assert!(chains(&server, &mut db).is_empty());
    server.register("web-2", &["cache", "db"]);
    assert!(chains(&server, &mut db).keys().eq(["web"]));
}

#[test]
fn callers_come_through_resolvers_and_gateways() {
    let (server, mut db) = start();
    server.register("web-2", &["old"]);
    let listener = json!({"Port": 80, "Services": [{"Name": "older"}]});
    for (entry, callers) in [
        (json!({"Kind": "service-resolver", "Name": "older", "Redirect": {"Service": "old"}}), &[][..]),
        (json!({"Kind": "service-resolver", "Name": "old", "Failover": {"*": {"Service": "db"}}}), &["web"]),
        (json!({"Kind": "ingress-gateway", "Name": "Front", "Listeners": [listener]}), &["front", "web"]),
    ] {
        server.configure(&entry).unwrap();
        assert!(chains(&server, &mut db).keys().eq(callers), "{entry}");
    }
}

#[test]
fn a_caller_that_has_left_keeps_its_chain_for_a_time() {
    let (server, mut db) = start();
    server.register("web-2", &["db"]);
    let before = chains(&server, &mut db);
    server.http("PUT", "/v1/agent/service/deregister/web-2", "").unwrap();
    assert_eq!((chains(&server, &mut db), 1), (before.clone(), before.len()));
    server.advance(limits::DEPARTED_CALLER_TIME_MAX);
    assert!(chains(&server, &mut db).is_empty());
}

#[test]
fn a_caller_beyond_the_limit_displaces_none() {
    let (server, mut db) = start();
    for number in 0..limits::CALLER_CHAINS_MAX {
        server.register(&format!("web{number}-{}", 2 + number % 200), &["db"]);
    }
    let before = chains(&server, &mut db);
    assert_eq!(before.len(), limits::CALLER_CHAINS_MAX);
    assert!(server.proxies(0, "").unwrap().proxies[0].warnings.is_empty());
    server.register("api-2", &["db"]);
    assert_eq!(chains(&server, &mut db), before);
    assert!(server.proxies(0, "").unwrap().proxies[0].warnings[0].contains("more than 256 callers"));
}
