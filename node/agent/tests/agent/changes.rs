//! A host's rows on their way to its agent: only those that have changed.

use serde_json::{Value, json};
use spine_server::config::Options;

use crate::support::{REGISTER, agent, ask_with, dev_server, http, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_one_check_sends_no_other_row_and_a_removal_changes_the_digest() {
    let place = tempfile::tempdir().unwrap();
    let server = dev_server(Options::default()).await;
    let agent = agent(place.path(), "web7", http(&server), &[]).await;
    let host = agent.http.unwrap();
    for name in ["a", "b", "c"] {
        put(host, REGISTER, &json!({ "Name": name, "Check": { "TTL": "1h" } }).to_string()).await;
    }
    let state = async |query: &str| {
        let line = format!("GET /v1/spine/host/state{query}");
        ask_with(http(&server), &line, "x-spine-host: web7\r\n", "").await
    };
    let rows = |state: &Value| ["Instances", "Checks"].map(|kind| state[kind].as_array().unwrap().len());
    let before = state("").await;
    assert_eq!(rows(&before.json()), [3, 4]);
    let index = before.header("x-consul-index").unwrap();

    put(host, "/v1/agent/check/pass/service:b", "").await;
    let changes = state(&format!("?index={index}&changes")).await;
    assert_eq!(rows(&changes.json()), [0, 1]);
    assert!(changes.body.contains("service:b"), "{}", changes.body);
    assert_eq!(rows(&state(&format!("?index={index}")).await.json()), [3, 4]);

    let after = changes.header("x-consul-index").unwrap();
    put(http(&server), "/v1/catalog/deregister", r#"{"Node": "web7", "ServiceID": "c"}"#).await;
    let removal = state(&format!("?index={after}&changes")).await.json();
    assert_eq!(rows(&removal), [0, 0]);
    assert_ne!(removal["Digest"], changes.json()["Digest"]);
}
