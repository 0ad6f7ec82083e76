//! Long lists, long bodies and waiting requests at a server with little memory.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use std::{io::Read, sync::Arc};

use axum::{Router, body::Body, response::Response};
use http::{Request, StatusCode, header};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use spine_consul::limits;
use spine_core::NodeName;
use spine_registry::{
    Registry,
    local::Local,
    memory::{Budget, MemoryLimit, Reservation, Use},
};
use tower::ServiceExt;

const VALUE_BYTES: usize = 400_000;
/// Number of values whose list is too long for one body.
const VALUES: usize = limits::WHOLE_LIST_BYTES_MAX / VALUE_BYTES;

struct Served {
    router: Router,
    memory: Budget,
}

impl Served {
    fn new() -> Self {
        let local = Arc::new(Local::new(NodeName::parse("s1").unwrap()));
        let memory = local.hub().memory().clone();
        memory.set_limit(MemoryLimit::LEAST);
        Self { router: spine_consul::router(local, spine_fixtures::consul::settings()), memory }
    }

    async fn filled() -> Self {
        let served = Self::new();
        for number in 0..VALUES {
            assert_eq!(
                served.put(&format!("/v1/kv/{number:03}"), vec![b'v'; VALUE_BYTES]).await,
                StatusCode::OK
            );
        }
        served
    }

    async fn put(&self, path: &str, body: Vec<u8>) -> StatusCode {
        let request = Request::put(path).header(header::CONTENT_LENGTH, body.len()).body(Body::from(body));
        self.router.clone().oneshot(request.unwrap()).await.unwrap().status()
    }

    async fn get(&self, path: &str, encoding: &str) -> Response {
        let request = Request::get(path).header(header::ACCEPT_ENCODING, encoding).body(Body::empty());
        self.router.clone().oneshot(request.unwrap()).await.unwrap()
    }

    /// Leaves no room for a use.
    fn fill(&self, by: Use) -> Reservation {
        self.memory.count(by, self.memory.allowance(by) - self.memory.used(by))
    }
}

async fn text(response: Response) -> String {
    let is_packed = response.headers().contains_key(header::CONTENT_ENCODING);
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let mut text = String::new();
    let mut reader: Box<dyn Read> =
        if is_packed { Box::new(flate2::read::GzDecoder::new(&bytes[..])) } else { Box::new(&bytes[..]) };
    reader.read_to_string(&mut text).unwrap();
    text
}

#[tokio::test]
async fn a_long_list_is_sent_from_one_state_and_equals_its_rows() {
    let served = Served::filled().await;
    let mut rows = Vec::new();
    for number in 0..VALUES {
        let row = text(served.get(&format!("/v1/kv/{number:03}?pretty"), "").await).await;
        rows.push(row.strip_prefix("[\n").unwrap().strip_suffix("\n]\n").unwrap().to_owned());
    }
    let expected = format!("[\n{}\n]\n", rows.join(",\n"));
    let mut responses = Vec::new();
    for encoding in ["", "", "gzip"] {
        responses.push(served.get("/v1/kv/?recurse&pretty", encoding).await);
    }
    let has_length = |response: &Response| response.headers().contains_key(header::CONTENT_LENGTH);
    assert_eq!(responses.iter().map(has_length).collect::<Vec<_>>(), [false, false, true]);
    served.put(&format!("/v1/kv/{:03}", VALUES - 1), b"newer".into()).await;
    for response in responses {
        assert!(response.headers().contains_key("x-consul-index"));
        assert!(text(response).await == expected, "the response differs");
    }
    assert_eq!(served.memory.used(Use::Responses), 0);
}

#[tokio::test]
async fn watchers_of_a_long_list_share_its_encoding() {
    let served = Served::filled().await;
    drop(served.get("/v1/kv/?recurse", "").await);
    let first_byte = async || {
        let mut body = served.get("/v1/kv/?recurse&index=1", "").await.into_body();
        body.frame().await.unwrap().unwrap().into_data().unwrap()
    };
    let (one, other) = tokio::join!(first_byte(), first_byte());
    assert_eq!(one.as_ptr(), other.as_ptr());
}

#[tokio::test]
async fn a_list_whose_state_must_go_ends_with_an_error() {
    let served = Served::filled().await;
    let mut body = served.get("/v1/kv/?recurse", "").await.into_body();
    body.frame().await.unwrap().unwrap();
    served.memory.evict_readers();
    let error = body.collect().await.unwrap_err().to_string();
    assert!(error.contains("--memory-limit"), "{error}");
}

#[tokio::test]
async fn without_memory_a_long_response_is_refused_and_a_short_one_is_sent() {
    let served = Served::filled().await;
    let tags: Vec<_> = (0..60).map(|tag| format!("{tag:0200}")).collect();
    for id in 0..=limits::UNCOUNTED_RESPONSE_BYTES_MAX / 12_000 {
        let service = json!({"Service": "web", "ID": id.to_string(), "Tags": tags});
        let body = json!({"Node": "n", "Address": "10.0.0.1", "Service": service});
        assert_eq!(served.put("/v1/catalog/register", body.to_string().into()).await, StatusCode::OK);
    }
    let taken = served.fill(Use::Responses);
    for path in ["/v1/kv/?recurse", "/v1/catalog/node/n", "/v1/health/service/web"] {
        let response = served.get(path, "").await;
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS, "{path}");
        assert!(text(response).await.contains("--memory-limit"), "{path}");
    }
    assert_eq!(served.get("/v1/kv/?keys", "").await.status(), StatusCode::OK);
    drop(taken);
    for path in ["/v1/kv/?recurse", "/v1/catalog/node/n", "/v1/health/service/web"] {
        let value: Value = serde_json::from_str(&text(served.get(path, "").await).await).unwrap();
        assert!(!value.is_null(), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_body_waits_for_memory_and_a_short_one_does_not() {
    let served = Served::new();
    let taken = served.fill(Use::Bodies);
    assert_eq!(served.put("/v1/kv/short", vec![0; 10_000]).await, StatusCode::OK);
    assert_eq!(served.put("/v1/kv/long", vec![0; VALUE_BYTES]).await, StatusCode::TOO_MANY_REQUESTS);
    let (status, ()) = tokio::join!(served.put("/v1/kv/long", vec![0; VALUE_BYTES]), async { drop(taken) });
    assert_eq!((status, served.memory.used(Use::Bodies)), (StatusCode::OK, 0));
}

#[tokio::test]
async fn a_query_that_would_wait_is_refused_without_memory() {
    let served = Served::new();
    served.put("/v1/kv/a", Vec::new()).await;
    let _taken = served.fill(Use::Watches);
    let index = served.get("/v1/kv/a", "").await.headers()["x-consul-index"].to_str().unwrap().to_owned();
    assert_eq!(
        served.get(&format!("/v1/kv/a?index={index}"), "").await.status(),
        StatusCode::TOO_MANY_REQUESTS
    );
}
