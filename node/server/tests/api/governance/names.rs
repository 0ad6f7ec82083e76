//! Names of keys: the name that is authorized is the name that is stored, whatever a path contains.

use std::fmt::Write;

use axum::body::Body;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::json;
use spine_core::{
    GetKey, Query,
    access::{Access, Mode, NamePattern},
};
use spine_registry::Registry;
use tower::ServiceExt;

use super::Governed;

/// Parts of keys that a path could be read in two ways with.
const PARTS: &[&str] =
    &["a", "app", "..", ".", "/", "//", "%2f", "%2F", "%", "%00", "+", " ", "?", "#", "é", "\\", ";"];

/// A path with this key. Characters that a URI allows are encoded now and then, and all others always.
fn path(key: &str, encoded: &[bool]) -> String {
    let mut path = String::from("/v1/kv/");
    for (at, byte) in key.bytes().enumerate() {
        let may_stay = byte.is_ascii_alphanumeric() || b"/.+;".contains(&byte);
        if may_stay && !encoded[at % encoded.len()] {
            path.push(byte.into());
        } else {
            write!(path, "%{byte:02x}").unwrap();
        }
    }
    path
}

async fn send(governed: &Governed, method: &str, path: &str, body: String) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path);
    let request = request.header("x-consul-token", "writer").body(Body::from(body)).unwrap();
    let response = governed.router.clone().oneshot(request).await.unwrap();
    let status = response.status();
    let text = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&text).into_owned())
}

/// Other names that a path with this key could be taken for.
fn confusions(key: &str) -> Vec<String> {
    let decoded = percent_encoding::percent_decode_str(key).decode_utf8_lossy().into_owned();
    let mut folders = Vec::new();
    for part in key.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(folders.pop()),
            part => folders.push(part),
        }
    }
    let trimmed = key.trim_start_matches('/').to_owned();
    let mut others = vec![decoded, folders.join("/"), trimmed, key.replace('+', " ")];
    others.retain(|other| other != key && !other.is_empty());
    others
}

#[test]
fn the_authorized_name_of_a_key_is_the_stored_one() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let governed = runtime.block_on(Governed::start(Mode::Writes, false));
    let may_write = async |name: &str| {
        let names = NamePattern::Exact(name.to_owned().into());
        governed.key_policy("writer", names, Access::Write).await;
    };
    runtime.block_on(async {
        may_write("").await;
        governed.link_token("writer").await;
    });
    let stored = |key: &str| {
        let state = governed.local.hub().newest();
        GetKey(key.to_owned().into()).ask(&state).value.map(|row| row.value.clone())
    };
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(parts in vec(select(PARTS), 1..6), encoded in vec(any::<bool>(), 1..8), value in "[a-z]{8}")| {
        let key = parts.concat();
        let path = path(&key, &encoded);
        let txn = json!([{ "KV": { "Verb": "set", "Key": key, "Value": "dHhu" } }]).to_string();
        runtime.block_on(async {
            for other in confusions(&key) {
                may_write(&other).await;
                let before = (stored(&key), stored(&other));
                for (path, body) in [(&*path, &value), ("/v1/txn", &txn)] {
                    let (status, text) = send(&governed, "PUT", path, body.clone()).await;
                    prop_assert_eq!(status, StatusCode::FORBIDDEN, "{} with the right to {}: {}", path, other, text);
                }
                prop_assert_eq!(before, (stored(&key), stored(&other)));
            }
            may_write(&key).await;
            let (status, text) = send(&governed, "PUT", &path, value.clone()).await;
            prop_assert_eq!(status, StatusCode::OK, "{}: {}", path, text);
            let found = stored(&key);
            prop_assert_eq!(found.as_deref(), Some(value.as_bytes()));
            let (status, text) = send(&governed, "PUT", "/v1/txn", txn).await;
            prop_assert_eq!(status, StatusCode::OK, "{}: {}", key, text);
            let found = stored(&key);
            prop_assert_eq!(found.as_deref(), Some(&b"txn"[..]));
            Ok(())
        })?;
    });
}
