//! Calls of several writes that fail after the first. None may say that nothing was written.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use spine_core::NodeName;
use spine_fixtures::consul::settings;
use spine_registry::{Registry, local::Local};
use tower::ServiceExt;

use super::bounds::{Fault, Faulty};

async fn send(
    registry: Arc<dyn Registry>,
    method: &str,
    path: &str,
    body: impl Into<Body>,
) -> Response<Bytes> {
    let request = Request::builder().method(method).uri(path).body(body.into()).unwrap();
    let (head, body) =
        spine_consul::router(registry, settings()).oneshot(request).await.unwrap().into_parts();
    Response::from_parts(head, body.collect().await.unwrap().to_bytes())
}

async fn server() -> Arc<Local> {
    let local = Arc::new(Local::new(NodeName::parse("n1").unwrap()));
    let node = r#"{"Node": "n1", "Address": "10.0.0.1"}"#;
    assert!(send(local.clone(), "PUT", "/v1/catalog/register", node).await.status().is_success());
    local
}

fn assert_unknown(response: &Response<Bytes>) {
    assert!(response.headers().get("x-spine-outcome").is_some_and(|said| said == "unknown"), "{response:?}");
}

#[tokio::test]
async fn a_service_is_registered_and_its_sidecar_finds_no_leader() {
    let registry = Arc::new(Faulty(server().await, Fault::LosesLeader));
    let service = r#"{"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}"#;
    assert_unknown(&send(registry, "PUT", "/v1/agent/service/register", service).await);
}

#[tokio::test(start_paused = true)]
async fn a_restore_finds_no_leader_after_its_first_command() {
    // After a lost answer, the only command is repeated.
    for (fault, has_service) in [(Fault::LosesLeader, true), (Fault::LosesAnswer, false)] {
        let local = server().await;
        let snapshot = send(local.clone(), "GET", "/v1/snapshot", "").await.into_body();
        send(local.clone(), "PUT", "/v1/kv/later", "x").await;
        if has_service {
            send(local.clone(), "PUT", "/v1/agent/service/register", r#"{"Name": "web"}"#).await;
        }
        assert_unknown(&send(Arc::new(Faulty(local, fault)), "PUT", "/v1/snapshot", snapshot).await);
    }
}
