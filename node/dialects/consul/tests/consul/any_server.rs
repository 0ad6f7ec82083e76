//! An instance that is registered through two servers is one, and its client finds it on both.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::sync::Arc;

use axum::{Router, body::Body};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use spine_consul::{Settings, router};
use spine_core::{Command, Dialect, Member, NodeName, RULES_KNOWN};
use spine_fixtures::consul::settings;
use spine_registry::{Context, Registry, local::Local};
use tower::ServiceExt;

/// Routers of three servers with one state.
async fn servers() -> [Router; 3] {
    let name = |id: u64| NodeName::parse(&format!("n{id}")).unwrap();
    let local = Arc::new(Local::new(name(1)));
    let member = |id| Member {
        name: name(id),
        id,
        node_uuid: format!("uuid-{id}").into(),
        host: format!("192.0.2.{id}").into(),
        peer_address: format!("192.0.2.{id}:8300").into(),
        http_address: "".into(),
        grpc_address: "".into(),
        version: "0.5.0".into(),
        rules: RULES_KNOWN,
    };
    let members = [1, 2, 3].map(|id| Command::MemberUp(member(id)));
    for command in members {
        local.propose(&Context::new(Dialect::Internal), command).await.unwrap().result.unwrap();
    }
    [1, 2, 3].map(|id| router(local.clone(), Settings { node: name(id), ..settings() }))
}

async fn send(server: &Router, method: &str, path: &str, body: String) -> Value {
    let request = Request::builder().method(method).uri(format!("/v1/{path}"));
    let response = server.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(status, StatusCode::OK, "{path}: {body:?}");
    serde_json::from_slice(&body).unwrap_or_default()
}

async fn put(server: &Router, path: &str, body: &Value) -> Value {
    send(server, "PUT", path, body.to_string()).await
}

async fn get(server: &Router, path: &str) -> Value {
    send(server, "GET", path, String::new()).await
}

async fn keys(server: &Router, path: &str) -> Vec<String> {
    get(server, path).await.as_object().unwrap().keys().cloned().collect()
}

#[tokio::test]
async fn each_server_lists_what_was_registered_through_it_and_takes_calls_by_id() {
    let [n1, n2, n3] = servers().await;
    let mut web = json!({
        "Name": "web", "Address": "192.0.2.9", "Port": 80,
        "Check": {"TTL": "1m"}, "Connect": {"SidecarService": {}},
    });
    put(&n1, "agent/service/register", &web).await;
    put(&n3, "agent/check/pass/service:web", &Value::Null).await;
    web["Tags"] = json!(["later"]);
    put(&n2, "agent/service/register", &web).await;
    for service in ["web", "web-sidecar-proxy"] {
        let rows = get(&n3, &format!("catalog/service/{service}")).await;
        assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
        assert_eq!((&rows[0]["Node"], &rows[0]["ServiceTags"]), (&json!("n1"), &web["Tags"]));
    }

    for server in [&n1, &n2] {
        assert_eq!(keys(server, "agent/services").await, ["web", "web-sidecar-proxy"]);
        assert_eq!(get(server, "agent/checks").await["service:web"]["Status"], "passing");
        assert_eq!(get(server, "agent/health/service/name/web").await[0]["AggregatedStatus"], "passing");
        let session = put(server, "session/create", &json!({"ServiceChecks": [{"ID": "service:web"}]})).await;
        let info = get(server, &format!("session/info/{}", session["ID"].as_str().unwrap())).await;
        assert_eq!(info[0]["Node"], "n1");
    }
    assert_eq!(keys(&n3, "agent/services").await, [""; 0]);

    for server in [&n2, &n3] {
        assert_eq!(get(server, "agent/service/web").await["Port"], 80);
        assert_eq!(get(server, "agent/health/service/id/web").await["AggregatedStatus"], "passing");
    }
    put(&n3, "agent/check/register", &json!({"Name": "more", "ServiceID": "web", "TTL": "1m"})).await;
    assert_eq!(get(&n2, "agent/checks").await["more"]["Node"], "n1");
    put(&n3, "agent/service/deregister/web", &Value::Null).await;
    assert_eq!(keys(&n2, "agent/services").await, [""; 0]);
}
