//! The headers, the body and the URL's password of a check reach only those who may write it, on every way to
//! read it.

use axum::body::Body;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use serde_json::json;
use spine_core::{
    GovernanceChange, Index, NewestEvents,
    access::{Access, AccessSettings, Mode, Resource},
};
use spine_native::{Settings, services};
use spine_proto::v1::{self, health_client::HealthClient};
use spine_registry::Read;
use tower::ServiceExt;

use super::{Governed, client};

const SECRETS: [&str; 3] = ["header-secret", "body-secret", "url-secret"];

async fn send(governed: &Governed, method: &str, path: &str, body: String, token: &str) -> String {
    let request = Request::builder().method(method).uri(path);
    let request = request.header("x-spine-host", "web7").header("x-spine-agent-token", "agent");
    let request = request.header("x-consul-token", token).body(Body::from(body));
    let response = governed.router.clone().oneshot(request.unwrap()).await.unwrap();
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let body = String::from_utf8(body.to_vec()).unwrap();
    assert_eq!(status, StatusCode::OK, "{path} as {token}: {body}");
    body
}

/// Answers of all reads that contain the check `c`, each with its name.
async fn answers(governed: &Governed, token: &str) -> Vec<(&'static str, String)> {
    let mut answers = Vec::new();
    for path in [
        "/v1/health/service/b",
        // A blocking query gets a shared response.
        "/v1/health/service/b?index=1",
        "/v1/health/node/web7?index=1",
        "/v1/health/checks/b",
        "/v1/health/state/any",
        "/v1/agent/checks",
        "/v1/agent/health/service/id/b",
        "/v1/agent/health/service/name/b",
        "/v1/query/q/execute",
    ] {
        answers.push((path, send(governed, "GET", path, String::new(), token).await));
    }
    let get = json!({"Check": {"Verb": "get", "Check": {"Node": "web7", "CheckID": "c"}}});
    let set = json!({"KV": {"Verb": "set", "Key": "k"}});
    for (name, ops) in [("reading txn", json!([get])), ("writing txn", json!([get, set]))] {
        answers.push((name, send(governed, "PUT", "/v1/txn", ops.to_string(), token).await));
    }
    let mut request = tonic::Request::new(v1::ListChecksRequest::default());
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    let mut health = HealthClient::new(services(governed.local.clone(), Settings::default()));
    answers.push(("native", format!("{:?}", health.list_checks(request).await.unwrap())));
    let mut cursor = governed.local.events(&client(token), vec![spine_core::Topic::Checks], Index(1));
    answers.push(("watch", format!("{:?}", cursor.next(None).await.unwrap())));
    let newest = governed.local.newest_view(&client(token)).ask(&NewestEvents { before: None });
    answers.push(("newest events", format!("{:?}", newest.unwrap().value)));
    answers
}

/// Registry with the check `c` of the service `b`: one that the agent of `web7` runs, or one of an external
/// monitor.
async fn with_check(is_external: bool) -> Governed {
    let governed = Governed::start(Mode::Open, false).await;
    let key = (Access::Write, Resource::Key, "k");
    for (token, resource, name) in [
        ("owner", Resource::Service, "b"),
        ("agent", Resource::Node, "web7"),
        ("other", Resource::Service, "a"),
    ] {
        governed.catalog_token(token, &[key, (Access::Write, resource, name)]).await;
    }
    let mut check = json!({
        "HTTP": "http://user:url-secret@b.example/", "Header": {"Authorization": ["header-secret"]},
        "Body": "body-secret", "Interval": "10s",
    });
    let registration = if is_external {
        let check = json!({"CheckID": "c", "ServiceID": "b", "Status": "passing", "Definition": check});
        let body = json!({"Node": "web7", "SkipNodeUpdate": true, "Address": "10.0.0.7", "Service": {"Service": "b"}, "Check": check});
        ("/v1/catalog/register", body)
    } else {
        (check["CheckID"], check["Status"]) = ("c".into(), "passing".into());
        ("/v1/agent/service/register", json!({"Name": "b", "Check": check}))
    };
    let host = ("/v1/spine/host", json!({"Address": "10.0.0.7", "Lease": "30s"}));
    let query = json!({"Name": "q", "Service": {"Service": "b"}});
    for (path, body) in [host, registration] {
        send(&governed, "PUT", path, body.to_string(), "").await;
    }
    send(&governed, "POST", "/v1/query", query.to_string(), "").await;
    governed
}

#[tokio::test]
async fn only_who_may_write_a_check_or_runs_it_reads_its_secrets() {
    for is_external in [false, true] {
        let governed = with_check(is_external).await;
        for mode in Mode::ALL {
            let mut settings = AccessSettings::default();
            settings.mode = mode;
            governed.change(GovernanceChange::SetSettings(settings)).await;
            for token in ["other", "owner", "agent", "other"] {
                let may_see = mode == Mode::Open || token == "owner" || token == "agent" && !is_external;
                for (read, answer) in answers(&governed, token).await {
                    let shown = SECRETS.map(|secret| answer.contains(secret));
                    assert_eq!(shown, [may_see; 3], "{read} as {token} in {mode:?}: {answer}");
                }
            }
            for token in [None, Some("unknown")].into_iter().filter(|_| mode == Mode::Writes) {
                let (_, _, answer, _) = governed.get("/v1/health/service/b?index=1", token).await;
                assert!(
                    answer.contains("http://user:...@b.example/") && !answer.contains("-secret"),
                    "{answer}"
                );
            }
        }
    }
}
