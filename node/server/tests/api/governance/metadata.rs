//! Random metadata of nodes and instances in registrations: it is refused, or read as it was sent.
//!
//! `PROPTEST_CASES=1000000` runs a million cases.

use axum::body::Body;
use http::{Request, StatusCode};
use proptest::{collection::vec, prelude::*, sample::Index};
use serde_json::{Value, json};
use spine_core::access::Mode;
use tower::ServiceExt;

use super::Governed;

/// Metadata, most of which is valid.
fn metadata() -> impl Strategy<Value = Value> {
    let key = prop_oneof![8 => "[A-Za-z0-9_-]{1,8}", 1 => any::<String>(), 1 => "[a-z]{120,140}"];
    let value = prop_oneof![
        8 => any::<String>().prop_map(Value::from),
        1 => "[ -~]{500,520}".prop_map(Value::from),
        1 => prop_oneof![Just(Value::Null), any::<i64>().prop_map(Value::from), Just(json!({})), Just(json!(["a"]))],
    ];
    prop_oneof![
        20 => vec((key, value), 0..6).prop_map(|pairs| Value::Object(pairs.into_iter().collect())),
        1 => prop_oneof![Just(Value::Null), Just(json!([])), Just(json!("a"))],
    ]
}

async fn register(governed: &Governed, body: Vec<u8>) -> StatusCode {
    let request = Request::put("/v1/catalog/register").body(Body::from(body)).unwrap();
    governed.router.clone().oneshot(request).await.unwrap().status()
}

/// Metadata as it is read. `null` means none.
fn read(metadata: &Value) -> Value {
    Value::Object(metadata.as_object().cloned().unwrap_or_default())
}

#[test]
fn metadata_is_refused_or_stored() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let start = || runtime.block_on(Governed::start(Mode::Open, false));
    // A damaged registration may be that of another node or instance, so it gets a registry of its own.
    let (governed, other) = (start(), start());
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let damage = vec((any::<Index>(), any::<u8>()), 0..3);
    proptest!(config, |(node in metadata(), instance in metadata(), damage in damage, is_damaged: bool)| {
        let service = json!({ "Service": "web", "Meta": instance });
        let body = json!({ "Node": "n2", "Address": "10.0.0.1", "NodeMeta": node, "Service": service });
        let mut body = body.to_string().into_bytes();
        if is_damaged {
            for (at, byte) in damage {
                let at = at.index(body.len());
                body[at] = byte;
            }
            let status = runtime.block_on(register(&other, body));
            prop_assert!(!status.is_server_error(), "{}", status);
            return Ok(());
        }
        let status = runtime.block_on(register(&governed, body));
        let is_valid = |metadata: &Value| {
            let is_pair = |(key, value): (&String, &Value)| {
                let is_name = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
                (1..=128).contains(&key.len()) && key.chars().all(is_name) && value.as_str().is_some_and(|value| value.len() <= 512)
            };
            metadata.is_null() || metadata.as_object().is_some_and(|pairs| pairs.iter().all(is_pair))
        };
        if !(is_valid(&node) && is_valid(&instance)) {
            prop_assert!(status.is_client_error(), "{}", status);
            return Ok(());
        }
        prop_assert_eq!(status, StatusCode::OK);
        let (_, _, rows, _) = runtime.block_on(governed.get("/v1/catalog/service/web", None));
        let rows: Value = serde_json::from_str(&rows).unwrap();
        prop_assert_eq!(&rows[0]["NodeMeta"], &read(&node));
        prop_assert_eq!(&rows[0]["ServiceMeta"], &read(&instance));
    });
}
