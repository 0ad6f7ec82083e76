//! Secrets in config entries reach only those who may write them, and events name only what the reader may
//! list.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use spine_core::{Change, EventsFrom, NewestEvents};
use spine_native::{Settings, services};
use spine_proto::v1::{self, mesh_client::MeshClient};

use super::*;
use crate::without_credential::send;

/// Entries with the text that is their secret.
fn entries() -> Vec<(Value, String)> {
    let provider = |name, keys| json!({"Kind": "jwt-provider", "Name": name, "JSONWebKeySet": keys});
    let local = |name, key: Value| {
        let keys = BASE64_STANDARD.encode(json!({"keys": [{"kty": "RSA", "n": "n"}, key]}).to_string());
        (provider(name, json!({"Local": {"JWKS": keys}})), keys)
    };
    let bundle = "BEGIN CERTIFICATE BEGIN EC PRIVATE KEY in-bundle";
    vec![
        (json!({"Kind": "inline-certificate", "Name": "a", "private_key": "own-key"}), "own-key".into()),
        (json!({"Kind": "inline-certificate", "Name": "b", "Certificate": bundle}), "in-bundle".into()),
        local("shared", json!({"kty": "oct", "k": "c2VjcmV0"})),
        local("private", json!({"kty": "EC", "d": "c2VjcmV0"})),
        (provider("url", json!({"Remote": {"URI": "https://u:in-url@id.example/"}})), "in-url".into()),
    ]
}

async fn with_entries(mode: Mode, dry_run: bool) -> Governed {
    let governed = Governed::start(mode, dry_run).await;
    governed.catalog_token("writer", &[(Access::Write, Resource::Mesh, "")]).await;
    governed.catalog_token("reader", &[(Access::Read, Resource::Mesh, "")]).await;
    for (entry, _) in entries() {
        assert_eq!(write(&governed, &entry.to_string()).await.0, StatusCode::OK, "{entry}");
    }
    governed
}

async fn write(governed: &Governed, entry: &str) -> (StatusCode, String) {
    send(governed, "PUT", "/v1/config?token=writer", entry).await
}

fn path_of(entry: &Value) -> String {
    format!("/v1/config/{}/{}", entry["Kind"].as_str().unwrap(), entry["Name"].as_str().unwrap())
}

/// Answers of all reads that contain an entry.
async fn answers(governed: &Governed, entry: &Value, token: &str) -> Vec<String> {
    fn with_token<T>(message: T, token: &str) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        request
    }
    let [kind, name] = ["Kind", "Name"].map(|field| entry[field].as_str().unwrap().to_owned());
    let mut answers = Vec::new();
    for path in [path_of(entry), format!("/v1/config/{kind}")] {
        // Blocking queries share their responses, and cached ones are kept.
        for query in ["", "?index=1", "?cached", "?stale"] {
            let (status, _, text, _) = governed.get(&format!("{path}{query}"), Some(token)).await;
            assert_eq!(status, StatusCode::OK, "{path}{query} as {token}: {text}");
            answers.push(text);
        }
    }
    let mut mesh = MeshClient::new(services(governed.local.clone(), Settings::default()));
    let one = v1::GetConfigEntryRequest { kind: kind.clone(), name, ..Default::default() };
    answers.push(format!("{:?}", mesh.get_config_entry(with_token(one, token)).await.unwrap()));
    let all = v1::ListConfigEntriesRequest { kind, ..Default::default() };
    answers.push(format!("{:?}", mesh.list_config_entries(with_token(all, token)).await.unwrap()));
    answers
}

#[tokio::test]
async fn only_a_writer_of_an_entry_reads_its_secret() {
    let in_writes = [("writer", true), ("", false), ("forged", false), ("reader", false), ("writer", true)];
    for (mode, dry_run, readers) in [
        (Mode::Writes, false, &in_writes[..]),
        (Mode::All, false, &[("writer", true), ("reader", false)]),
        (Mode::All, true, &[("", true)]),
        (Mode::Open, false, &[("", true)]),
    ] {
        let governed = with_entries(mode, dry_run).await;
        for (entry, secret) in entries() {
            for (token, is_shown) in readers {
                for answer in answers(&governed, &entry, token).await {
                    assert_eq!(answer.contains(&secret), *is_shown, "{mode:?} as {token:?}: {answer}");
                }
            }
        }
    }
}

#[tokio::test]
async fn an_entry_with_a_hidden_secret_cannot_be_written_back_and_public_keys_are_shown() {
    let governed = with_entries(Mode::Writes, false).await;
    for (entry, secret) in entries() {
        let (_, _, hidden, _) = governed.get(&path_of(&entry), None).await;
        let (status, text) = write(&governed, &hidden).await;
        assert!(status == StatusCode::BAD_REQUEST && text.contains("that may write it"), "{hidden}: {text}");
        let (_, _, whole, _) = governed.get(&path_of(&entry), Some("writer")).await;
        assert!(whole.contains(&secret), "{whole}");
        assert_eq!(write(&governed, &whole).await.0, StatusCode::OK);
    }
    let keys = BASE64_STANDARD.encode(r#"{"keys": [{"kty": "RSA", "n": "n", "e": "AQAB"}]}"#);
    let public =
        json!({"Kind": "jwt-provider", "Name": "public", "JSONWebKeySet": {"Local": {"JWKS": keys}}});
    write(&governed, &public.to_string()).await;
    assert!(governed.get(&path_of(&public), None).await.2.contains(&keys));
}

#[tokio::test]
async fn events_name_secrets_and_credentials_only_to_those_who_may_list_them() {
    let governed = Governed::start(Mode::Writes, false).await;
    governed.catalog_token("auditor", &[(Access::Read, Resource::Governance, "")]).await;
    governed.catalog_token("keeper", &[(Access::Write, Resource::Secret, "payroll")]).await;
    let (status, text) = send(&governed, "PUT", "/v1/spine/secret/payroll?token=keeper", "x").await;
    assert_eq!(status, StatusCode::OK, "{text}");
    for (token, expected) in [
        ("", (false, false)),
        ("forged", (false, false)),
        ("auditor", (true, false)),
        ("keeper", (false, true)),
    ] {
        let view = governed.local.newest_view(&client(token));
        let watch = EventsFrom { from: view.oldest_event(), interest: vec![Topic::All], limit: 1_000 };
        let newest = view.ask(&NewestEvents { before: None }).unwrap().value.rows;
        for events in [newest, view.ask(&watch).unwrap().value.unwrap().events] {
            let has = |is_wanted: fn(&Change) -> bool| events.iter().any(|event| is_wanted(&event.change));
            let governance = has(|change| matches!(change, Change::Governance(_)));
            assert_eq!((governance, has(|change| matches!(change, Change::Secret(_)))), expected, "{token}");
            assert!(has(|change| matches!(change, Change::Key(..))));
        }
    }
    let page = Request::get("/ui/dc1/events").body(Body::empty()).unwrap();
    let page = spine_ui::router(governed.local.clone()).oneshot(page).await.unwrap();
    let page = String::from_utf8(page.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap();
    assert!(page.contains("app/web/a") && !page.contains("payroll") && !page.contains("auditor"), "{page}");
}
