//! Through an agent, a native call means what Consul's means.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::time::Duration;

use serde_json::{Value, json};
use spine_client::{CatalogOp, Client, Error, Proxy, Registration, proto as v1};
use spine_core::{
    Dialect, WallTime,
    access::{Access, NamePattern, Resource, Rule, RuleSet},
};
use spine_fixtures::{registrations::write_back, wait};
use spine_grant::{Caveats, NewGrant, Restrictions, SigningKey, issue};
use spine_server::config::Options;
use tokio::net::TcpListener;

use crate::{
    log::Warnings,
    ownership::{define, node_token},
    site::{HOST_ADDRESS, Site, code},
    support::{
        PATIENCE, REGISTER, ask, dev_server, governed_server, http, put, read_until, server, web_token,
    },
};

const HOUR: Duration = Duration::from_hours(1);

fn web(address: &str) -> Registration {
    Registration::new("web", address, 80).id("web")
}

fn update() -> v1::UpdateInstanceRequest {
    v1::UpdateInstanceRequest { instance: "web".into(), ..v1::UpdateInstanceRequest::default() }
}

/// Ids of the checks of an instance.
fn check_ids(endpoint: &v1::Endpoint) -> Vec<String> {
    let definitions = endpoint.checks.iter().map(|check| check.definition.clone().unwrap());
    definitions.filter(|check| !check.instance.is_empty()).map(|check| check.id).collect()
}

fn without_indexes(mut row: Value) -> Value {
    row.as_object_mut().unwrap().retain(|name, _| !name.ends_with("Index"));
    row
}

#[tokio::test]
async fn a_registration_belongs_to_the_host_which_probes_it_and_brings_it_back() {
    let site = Site::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap().to_string();
    let registration = web("").tag("blue").weight(3).tcp_check(&target, Duration::from_secs(1));
    let first = site.local.catalog.register(registration.clone()).await.unwrap();
    let listed = site.direct.catalog.instances("web").await.unwrap().remove(0);
    assert_eq!((&*first.node, first.changed), ("web7", true));
    assert!(first.index >= listed.instance.unwrap().modify_index && listed.checks[0].runs_on_host);
    assert!(!site.local.catalog.register(registration).await.unwrap().changed);

    let same = json!({"Name": "web", "ID": "http", "Port": 80, "Tags": ["blue"], "Weights": {"Passing": 3}});
    put(site.agent.http.unwrap(), REGISTER, &same.to_string()).await;
    let mut of_http = without_indexes(site.service("http").await);
    of_http["ID"] = "web".into();
    assert_eq!(without_indexes(site.service("web").await), of_http);
    assert!(site.local.catalog.deregister(None, "http").await.unwrap());

    let site = site.restart_agent().await.wipe().await;
    let resolved =
        wait::until(PATIENCE, async || site.direct.catalog.resolve("web").await.ok()?.targets.pop());
    let target = resolved.await.unwrap();
    assert_eq!((&*target.node, &*target.address, target.weight), ("web7", HOST_ADDRESS, 3));
}

#[tokio::test]
async fn only_a_registration_without_node_lease_or_foreign_address_belongs_to_the_host() {
    let log = Warnings::capture();
    let site = Site::start().await;
    let named = |id: &str, address| Registration::new(id, address, 80).id(id);
    let external = v1::CheckDefinition { id: "monitored".into(), ..v1::CheckDefinition::default() };
    for (registration, node) in [
        (named("own", HOST_ADDRESS), "web7"),
        (named("loopback", "localhost"), "web7"),
        (named("lasting", "").heartbeat(Duration::ZERO), "web7"),
        (named("foreign", "192.0.2.1"), "s1"),
        (named("leased", "").heartbeat(HOUR), "s1"),
        (named("named", "").node("s1"), "s1"),
        (named("external", "").check(external), "s1"),
        // The program has moved its instance.
        (named("own", "192.0.2.2"), "web7"),
    ] {
        let request = v1::RegisterRequest::from(registration);
        let id = request.service.clone().unwrap().id;
        assert_eq!(site.local.catalog.register(request).await.unwrap().node, node, "{id}");
        assert_eq!(site.nodes(&id).await, [node], "{id}");
    }
    assert_eq!(["it has a lease", "a part that no agent keeps"].map(|text| log.count(text)), [1, 1]);
}

#[tokio::test]
async fn reports_and_removals_go_where_their_instance_is() {
    let site = Site::start().await;
    let report = async |check| site.local.health.report(check, v1::Status::Warning, "busy").await;
    site.local.catalog.register(web("").ttl_check(HOUR)).await.unwrap();
    site.local
        .catalog
        .register(Registration::new("db", "192.0.2.1", 1).id("db").ttl_check(HOUR))
        .await
        .unwrap();
    for (service, check) in [("web", "service:web"), ("db", "service:db")] {
        let index = report(check).await.unwrap().index;
        let row = site.direct.catalog.instances(service).await.unwrap().remove(0).checks.remove(0);
        assert_eq!((row.status(), &*row.output), (v1::Status::Warning, "busy"));
        assert!(index >= row.modify_index);
    }
    assert_eq!(code(report("none").await), "unknown_check");

    // Another machine has the same id on the server's node.
    site.direct.catalog.register(web("192.0.2.9")).await.unwrap();
    assert!(site.local.catalog.deregister(None, "web").await.unwrap());
    assert!(!site.local.catalog.deregister(None, "web").await.unwrap());
    assert_eq!(site.nodes("web").await, ["s1"]);
    assert!(site.local.catalog.deregister(None, "db").await.unwrap());

    // The id no longer means the host's instance once it is registered for another address.
    site.local.catalog.register(web("192.0.2.9")).await.unwrap();
    assert!(site.local.catalog.deregister(None, "web").await.unwrap());

    site.local.catalog.register(web("").tcp_check("127.0.0.1:1", HOUR)).await.unwrap();
    assert_eq!(code(report("service:web").await), "not_ttl");
}

#[tokio::test]
async fn a_registration_replaces_the_checks_and_keeps_a_maintenance() {
    let site = Site::start().await;
    let ttl = |id: &str| v1::CheckDefinition {
        id: id.into(),
        kind: Some(v1::check_definition::Kind::TtlMs(3_600_000)),
        status: v1::Status::Passing.into(),
        output: "starting".into(),
        ..v1::CheckDefinition::default()
    };
    let of_node = v1::CheckDefinition { judges_node: true, ..ttl("disk") };
    site.local.catalog.register(web("").check(ttl("a")).check(ttl("b")).check(of_node)).await.unwrap();
    assert_eq!(site.await_on("web", &["web7"]).await[0].checks[0].output, "starting");
    let maintenance = site.local.catalog.maintenance(None, "web");
    let begun = maintenance.begin("patching").await.unwrap();
    assert_eq!((&*begun.node, begun.changed), ("web7", true));
    assert!(site.local.catalog.register(web("").check(ttl("a"))).await.unwrap().changed);
    site.local.catalog.node_maintenance(None).begin("").await.unwrap();

    site.remove_node().await;
    let expected = json!(["_node_maintenance", "_service_maintenance:web", "a", "disk", "serfHealth"]);
    let ids =
        |rows: Value| rows.as_array().unwrap().iter().map(|row| row["CheckID"].clone()).collect::<Value>();
    read_until(http(&site.server), "/v1/health/node/web7", |answer| ids(answer.json()) == expected).await;
    assert!(maintenance.end().await.unwrap().changed);
    assert!(site.local.catalog.node_maintenance(Some("web7")).end().await.unwrap().changed);
    assert_eq!(site.direct.catalog.resolve("web").await.unwrap().targets.len(), 1);
}

#[tokio::test]
async fn what_is_written_back_or_updated_stays_and_loses_nothing() {
    let data = tempfile::tempdir().unwrap();
    let text = r#"service {
        name = "web"
        port = 80
        enable_tag_override = true
        connect { sidecar_service {} }
        check { id = "http", http = "http://127.0.0.1:1/", interval = "1h", header { Authorization = ["secret"] } }
    }"#;
    define(data.path(), text);
    let site = Site::around(server(data.path(), 0).await, data, &[]).await;
    let monitor = json!({"Node": "web7", "SkipNodeUpdate": true, "Check": {"CheckID": "monitor", "Name": "m", "ServiceID": "web"}});
    site.await_on("web-sidecar-proxy", &["web7"]).await;
    put(http(&site.server), "/v1/catalog/register", &monitor.to_string()).await;
    put(
        site.agent.http.unwrap(),
        "/v1/agent/check/register",
        r#"{"Name": "extra", "ServiceID": "web", "TTL": "1h"}"#,
    )
    .await;
    let before = site.await_on("web", &["web7"]).await.remove(0);

    // A client of 0.5.0 knows neither the override nor the headers' flag.
    let mut request = write_back(&before);
    let service = request.service.as_mut().unwrap();
    (service.enable_tag_override, service.is_mesh_native) = (None, None);
    service.meta.insert("written".into(), "back".into());
    request.checks.retain(|check| check.id != "extra");
    // The agent learns of the monitor's check from the catalog.
    let written = wait::until(PATIENCE, async || site.local.catalog.register(request.clone()).await.ok());
    assert!(written.await.unwrap().changed);
    assert_eq!(check_ids(&site.await_on("web", &["web7"]).await[0]), ["http", "monitor"]);

    let change =
        v1::UpdateInstanceRequest { passing_weight: Some(9), add_tags: vec!["new".into()], ..update() };
    assert!(site.local.catalog.update(change.clone()).await.unwrap().changed);
    assert!(!site.local.catalog.update(change).await.unwrap().changed);

    site.remove_node().await;
    site.await_on("web-sidecar-proxy", &["web7"]).await;
    let after = site.await_on("web", &["web7"]).await.remove(0);
    assert_eq!(after.checks[0].definition, before.checks[1].definition);
    let service = after.instance.unwrap().service.unwrap();
    assert_eq!(service.enable_tag_override, Some(true));
    assert_eq!(
        (&*service.meta["written"], service.weights.unwrap().passing, &*service.tags),
        ("back", 9, &["new".to_owned()][..])
    );

    // Its file is still its owner.
    define(site.data.path(), "");
    site.agent.reload().unwrap();
    site.await_on("web", &[]).await;
}

#[tokio::test]
async fn a_change_that_the_agent_would_undo_is_refused() {
    let site = Site::start().await;
    site.local.catalog.register(web("")).await.unwrap();
    let read = write_back(&site.await_on("web", &["web7"]).await[0]);
    let mut with_other_node = read.clone();
    with_other_node.node_definition.as_mut().unwrap().address = "192.0.2.1".into();
    for request in [v1::RegisterRequest { heartbeat_ms: Some(9_000), ..read }, with_other_node] {
        assert_eq!(code(site.local.catalog.register(request).await), "invalid");
    }
}

#[tokio::test]
async fn concurrent_updates_lose_nothing_of_each_other() {
    let site = Site::start().await;
    site.local.catalog.register(web("")).await.unwrap();
    let add = |tag: u8| {
        site.local.catalog.update(v1::UpdateInstanceRequest { add_tags: vec![tag.to_string()], ..update() })
    };
    futures::future::try_join_all((0..8).map(add)).await.unwrap();
    assert_eq!(site.service("web").await["Tags"].as_array().unwrap().len(), 8);
}

#[tokio::test]
async fn without_a_server_the_hosts_changes_wait_and_others_fail() {
    let site = Site::start().await;
    site.local.catalog.register(Registration::new("old", "", 1).id("old")).await.unwrap();
    let Site { server: first, agent, local, data, .. } = site;
    let port = http(&first).port();
    first.stop().await.unwrap();

    let deferred = local.catalog.register(web("").ttl_check(HOUR)).await.unwrap();
    assert_eq!((&*deferred.node, deferred.index), ("web7", 0));
    local.health.report("service:web", v1::Status::Passing, "").await.unwrap();
    assert!(local.catalog.deregister(None, "old").await.unwrap());
    let impatient = Client::builder(&agent.grpc.unwrap().to_string()).wait_for_server(false).build().unwrap();
    assert!(matches!(impatient.kv.put("a", "b").await, Err(Error::Unreachable(_))));

    let second = server(data.path(), port).await;
    read_until(http(&second), "/v1/health/service/web?passing", |answer| answer.body.contains("web7")).await;
    read_until(http(&second), "/v1/catalog/service/old", |answer| answer.body == "[]").await;
}

#[tokio::test]
async fn a_native_call_needs_its_own_token() {
    let (server, root) = governed_server().await;
    let (of_node, of_web) = (node_token(&server, &root).await, web_token(&server, &root).await);
    let site = Site::around(server, tempfile::tempdir().unwrap(), &["--token", &of_node]).await;
    let default = json!({"Token": root}).to_string();
    put(site.agent.http.unwrap(), &format!("/v1/agent/token/default?token={root}"), &default).await;
    let with =
        |token: &str| Client::builder(&site.agent.grpc.unwrap().to_string()).token(token).build().unwrap();
    let owner = with(of_web["SecretID"].as_str().unwrap());

    for (client, service, expected) in [
        (&site.local, "web", "no_credential"),
        (&owner, "db", "denied"),
        (&with("unknown"), "web", "unknown_credential"),
    ] {
        assert_eq!(code(client.catalog.register(Registration::new(service, "", 80)).await), expected);
    }
    assert_eq!(owner.catalog.register(web("").ttl_check(HOUR)).await.unwrap().node, "web7");
    assert!(site.local.catalog.deregister(None, "web").await.is_err());
    assert!(site.local.catalog.update(update()).await.is_err());
    assert!(site.local.health.report("service:web", v1::Status::Passing, "").await.is_err());
    let listed = ask(http(&site.server), &format!("GET /v1/catalog/node/web7?token={root}"), "").await.json();
    assert!(listed["Services"].as_object().unwrap().keys().eq(["web"]));

    // Without a server, only the right that one has stated counts.
    site.server.stop().await.unwrap();
    assert_eq!(owner.catalog.register(web("").tag("later")).await.unwrap().index, 0);
    let soon = owner.within(Duration::from_millis(300));
    assert!(soon.catalog.register(Registration::new("db", "", 80)).await.is_err());
}

#[tokio::test]
async fn a_prepared_query_is_near_the_host() {
    let site = Site::start().await;
    site.local.catalog.register(web("")).await.unwrap();
    site.direct.catalog.register(web("192.0.2.1")).await.unwrap();
    let query = r#"{"Name": "nearest", "Service": {"Service": "web", "Near": "_agent"}}"#;
    assert_eq!(ask(http(&site.server), "POST /v1/query", query).await.status, 200);
    for (client, first) in [(&site.local, "web7"), (&site.direct, "s1")] {
        let found = client.queries().execute("nearest").await.unwrap().unwrap();
        assert_eq!(found.endpoints[0].node.as_ref().unwrap().name, first);
    }
}

#[tokio::test]
async fn a_report_for_an_instance_never_reaches_the_numbered_check_of_another() {
    let site = Site::start().await;
    let agent = site.agent.http.unwrap();
    let checks = json!([{"TTL": "1h", "Status": "passing"}, {"TTL": "1h", "Status": "passing"}]);
    put(agent, REGISTER, &json!({"Name": "web", "Checks": checks}).to_string()).await;
    put(agent, REGISTER, r#"{"Name": "other", "ID": "web:1"}"#).await;
    assert_eq!(ask(agent, "PUT /v1/agent/check/fail/web:1", "").await.status, 404);
}

#[tokio::test]
async fn a_maintenance_from_a_server_stays_after_the_agent_has_ended_an_earlier_one() {
    let site = Site::start().await;
    site.local.catalog.register(web("")).await.unwrap();
    site.local.catalog.register(Registration::new("db", "", 81).id("db")).await.unwrap();
    site.local.catalog.maintenance(None, "web").begin("").await.unwrap();
    site.local.catalog.maintenance(None, "web").end().await.unwrap();
    site.local.catalog.deregister(None, "db").await.unwrap();

    site.direct.catalog.maintenance(Some("web7"), "web").begin("").await.unwrap();
    // The agent removes `db` again. When it has done so twice, a whole round has seen the maintenance.
    for _ in 0..2 {
        let body = r#"{"Node": "web7", "SkipNodeUpdate": true, "Service": {"Service": "db"}}"#;
        put(http(&site.server), "/v1/catalog/register", body).await;
        site.await_on("db", &[]).await;
    }
    assert_eq!(check_ids(&site.await_on("web", &["web7"]).await[0]), ["_service_maintenance:web"]);
}

#[tokio::test]
async fn a_registration_keeps_a_maintenance_that_was_begun_at_a_server() {
    let site = Site::start().await;
    site.local.catalog.register(web("").ttl_check(HOUR)).await.unwrap();
    let maintenance = site.direct.catalog.maintenance(Some("web7"), "web");
    maintenance.begin("patching").await.unwrap();
    site.local.catalog.register(web("")).await.unwrap();
    assert_eq!(check_ids(&site.await_on("web", &["web7"]).await[0]), ["_service_maintenance:web"]);
    assert!(maintenance.end().await.unwrap().changed);
    site.local.catalog.register(web("")).await.unwrap();
    assert_eq!(site.direct.catalog.resolve("web").await.unwrap().targets.len(), 1);
}

#[tokio::test]
async fn a_registration_with_a_forbidden_part_changes_nothing() {
    let (server, root) = governed_server().await;
    let policy = json!({"Name": "web", "Rules": r#"service "web" { policy = "write" }"#}).to_string();
    put(http(&server), &format!("/v1/acl/policy?token={root}"), &policy).await;
    let line = format!("PUT /v1/acl/token?token={root}");
    let token = ask(http(&server), &line, r#"{"Policies": [{"Name": "web"}]}"#).await.json();
    let of_node = node_token(&server, &root).await;
    let site = Site::around(server, tempfile::tempdir().unwrap(), &["--token", &of_node]).await;
    let with =
        |token: &str| Client::builder(&site.agent.grpc.unwrap().to_string()).token(token).build().unwrap();
    let (owner, operator) = (with(token["SecretID"].as_str().unwrap()), with(&root));
    let disk = v1::CheckDefinition {
        id: "disk".into(),
        kind: Some(v1::check_definition::Kind::TtlMs(3_600_000)),
        judges_node: true,
        ..v1::CheckDefinition::default()
    };
    let registrations = [web("").sidecar(Proxy::default()), web("").check(disk.clone())];
    for registration in registrations.clone() {
        assert_eq!(code(owner.catalog.register(registration).await), "no_rule");
        assert!(operator.catalog.instances("web").await.unwrap().is_empty());
    }
    for registration in registrations {
        assert_eq!(operator.catalog.register(registration).await.unwrap().node, "web7");
    }

    // Without a server, the part for which the right is known isn't kept either.
    owner.catalog.register(web("")).await.unwrap();
    site.server.stop().await.unwrap();
    let with_check = web("").check(v1::CheckDefinition { id: "memory".into(), ..disk });
    assert!(owner.within(Duration::from_secs(1)).catalog.register(with_check.tag("refused")).await.is_err());
    let store = std::fs::read_to_string(site.data.path().join("web7/offers.json")).unwrap();
    assert!(!store.contains("refused"), "{store}");
}

#[tokio::test]
async fn a_transaction_makes_no_change_that_the_agent_would_undo() {
    let site = Site::start().await;
    site.local.catalog.register(web("")).await.unwrap();
    let read = site.await_on("web", &["web7"]).await.remove(0).instance.unwrap().service.unwrap();
    let commit = async |service: v1::Service| {
        site.direct.transaction().then(CatalogOp::put_instance("web7", service, None)).commit().await
    };
    assert_eq!(code(commit(v1::Service { port: 81, ..read.clone() }).await), "invalid");
    for service in [v1::Service { id: "other".into(), ..read.clone() }, read] {
        assert!(matches!(commit(service).await, Ok(spine_client::TransactionOutcome::Applied { .. })));
    }
}

#[tokio::test]
async fn a_grant_for_one_api_makes_no_change_of_the_host() {
    let log = Warnings::capture();
    let (server, root) = governed_server().await;
    let of_node = node_token(&server, &root).await;
    let site = Site::around(server, tempfile::tempdir().unwrap(), &["--token", &of_node]).await;
    let with =
        |token: &str| Client::builder(&site.agent.grpc.unwrap().to_string()).token(token).build().unwrap();
    let key = SigningKey::generate();
    let authority = v1::SetAuthorityRequest {
        name: "root".into(),
        public_key: key.public().to_bytes().to_vec().into(),
        ceiling: vec![v1::AccessRule {
            access: "write".into(),
            resource: "service".into(),
            is_prefix: true,
            ..v1::AccessRule::default()
        }],
        replace: true,
        ..v1::SetAuthorityRequest::default()
    };
    assert!(with(&root).governance.set_authority(authority).await.unwrap());
    let holder = |dialects: &[Dialect]| {
        let rule = Rule { resource: Resource::Service, names: NamePattern::ALL, access: Access::Write };
        let restrictions = Restrictions {
            rules: Some(RuleSet::new([rule]).unwrap()),
            expires: Some(WallTime(1 << 50)),
            caveats: Caveats { dialects: Some(dialects.iter().copied().collect()), ..Caveats::default() },
            ..Restrictions::default()
        };
        let grant = NewGrant { subject: "web".into(), issued: WallTime(0), restrictions };
        with(issue(&grant, &key).unwrap().as_str())
    };
    let (of_both, of_consul) = (holder(&[Dialect::Consul, Dialect::Native]), holder(&[Dialect::Consul]));
    assert_eq!(of_both.catalog.register(web("")).await.unwrap().node, "web7");
    assert_eq!(code(of_consul.catalog.register(web("").tag("new")).await), "wrong_dialect");
    assert_eq!(code(of_consul.catalog.deregister(Some("web7"), "web").await), "wrong_dialect");
    assert_eq!(code(of_consul.catalog.maintenance(Some("web7"), "web").begin("").await), "wrong_dialect");

    let of_native = holder(&[Dialect::Native]);
    let db = |address| Registration::new("db", address, 80).id("db").ttl_check(HOUR);
    of_both.catalog.register(web("").ttl_check(HOUR)).await.unwrap();
    for refused in [
        of_native.catalog.register(db("")).await.map(drop),
        of_native.catalog.register(web(HOST_ADDRESS)).await.map(drop),
        of_native.catalog.register(web(HOST_ADDRESS).node("web7")).await.map(drop),
        of_native.catalog.update(update()).await.map(drop),
        of_native.catalog.deregister(None, "web").await.map(drop),
        of_native.health.report("service:web", v1::Status::Passing, "").await.map(drop),
        of_native.catalog.maintenance(None, "web").begin("").await.map(drop),
        of_native.catalog.node_maintenance(None).begin("").await.map(drop),
    ] {
        assert!(format!("{refused:?}").contains("allows both APIs"), "{refused:?}");
        assert_eq!(code(refused), "wrong_dialect");
    }
    assert_eq!(of_native.catalog.register(db(HOST_ADDRESS)).await.unwrap().node, "s1");
    assert_eq!(log.count("its grant allows only the gRPC API"), 1);
    of_native.health.report("service:db", v1::Status::Passing, "").await.unwrap();
    assert!(of_native.catalog.deregister(None, "db").await.unwrap());
    assert!(of_native.catalog.deregister(Some("web7"), "web").await.unwrap());
}

/// The agent pauses between its blocking queries, so most of these calls come before it has seen the change.
#[tokio::test]
async fn a_call_right_after_a_change_through_the_agent_goes_where_its_row_is() {
    let site = Site::start().await;
    let catalog = &site.local.catalog;
    for round in 0..12 {
        catalog.register(web("").ttl_check(HOUR)).await.unwrap();
        if round % 2 == 0 {
            assert!(catalog.deregister(None, "web").await.unwrap());
        } else {
            put(site.agent.http.unwrap(), "/v1/agent/service/deregister/web", "").await;
        }
        catalog.register(web("192.0.2.9").ttl_check(HOUR)).await.unwrap();
        match round / 2 % 3 {
            0 => _ = site.local.health.report("service:web", v1::Status::Passing, "").await.unwrap(),
            1 => assert_eq!(catalog.update(update()).await.unwrap().node, "s1"),
            _ => assert_eq!(catalog.maintenance(None, "web").begin("").await.unwrap().node, "s1"),
        }
        assert!(catalog.deregister(None, "web").await.unwrap());

        // The agent passes this on, and doesn't own the row.
        catalog.register(Registration::new("db", "192.0.2.1", 1).id("db").node("web7")).await.unwrap();
        assert!(catalog.deregister(None, "db").await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cluster_has_the_same_code_through_an_agent() {
    let options =
        Options { state_quota_bytes: Some(spine_core::limits::STATE_QUOTA_MIN), ..Options::default() };
    let site = Site::around(dev_server(options).await, tempfile::tempdir().unwrap(), &[]).await;
    let large = "x".repeat(512 << 10);
    for number in 0.. {
        if ask(http(&site.server), &format!("PUT /v1/kv/{number}"), &large).await.status == 429 {
            break;
        }
    }
    // Registrations have a reserve beyond the quota.
    let filling = (0..60).fold(web("10.0.0.1"), |it, key| it.meta(&format!("k{key}"), &large[..512]));
    for number in 0.. {
        if site.direct.catalog.register(filling.clone().id(&format!("web{number}"))).await.is_err() {
            break;
        }
    }
    for client in [&site.direct, &site.local] {
        assert_eq!(code(client.catalog.register(web("")).await), "quota_exceeded");
    }
    let response = ask(site.agent.http.unwrap(), &format!("PUT {REGISTER}"), r#"{"Name": "db"}"#).await;
    assert_eq!((response.status, response.header("x-spine-error-code")), (429, None));
}
