//! A restart of the agent keeps sessions and timers as they are. A reboot of its machine ends the sessions.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{fs, net::SocketAddr};

use serde_json::Value;
use spine_fixtures::wait;

use crate::support::{PATIENCE, agent, ask, http, put, read_until, server};

/// Creates a session, and locks the key of its name.
async fn lock(agent: SocketAddr, name: &str, body: &str) {
    let session = ask(agent, "PUT /v1/session/create", body).await.json();
    let line = format!("PUT /v1/kv/{name}?acquire={}", session["ID"].as_str().unwrap());
    assert_eq!(ask(agent, &line, "").await.json(), true);
}

/// True if the session that holds a key can still be renewed.
async fn is_held(server: SocketAddr, name: &str) -> bool {
    let rows = ask(server, &format!("GET /v1/kv/{name}"), "").await.json();
    let Some(session) = rows[0]["Session"].as_str() else { return false };
    ask(server, &format!("PUT /v1/session/renew/{session}"), "").await.status == 200
}

#[tokio::test]
async fn only_a_reboot_ends_the_sessions_of_the_hosts_lease() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let start = async || agent(data.path(), "db1", http(&server), &["--lease", "10m"]).await;
    let first = start().await;
    lock(first.http.unwrap(), "leader", "").await;
    lock(first.http.unwrap(), "unchecked", r#"{"Checks": [], "TTL": "10m"}"#).await;
    first.stop().await;
    start().await.stop().await;
    assert!(is_held(http(&server), "leader").await, "a restart of the agent keeps it");

    // An agent of release 0.5.0 has left no such file.
    let file = data.path().join("db1/boot-id");
    fs::remove_file(&file).unwrap();
    start().await.stop().await;
    assert!(is_held(http(&server), "leader").await, "an upgrade of the agent keeps it");

    fs::write(&file, "an earlier boot\n").unwrap();
    let rebooted = start().await;
    assert!(!is_held(http(&server), "leader").await);
    assert!(is_held(http(&server), "unchecked").await);
    read_until(http(&server), "/v1/health/node/db1", |answer| answer.json()[0]["Status"] == "passing").await;

    lock(rebooted.http.unwrap(), "next", "").await;
    rebooted.stop().await;
    start().await.stop().await;
    assert!(is_held(http(&server), "next").await, "the reboot counts once");
}

#[tokio::test]
async fn an_agent_that_keeps_comparing_its_files_does_not_postpone_a_removal() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let files = data.path().join("definitions");
    fs::create_dir(&files).unwrap();
    let check = r#"{"ttl": "1h", "status": "passing", "deregister_critical_service_after": "2s"}"#;
    fs::write(files.join("web.json"), format!(r#"{{"service": {{"name": "web", "check": {check}}}}}"#))
        .unwrap();
    let agent = agent(data.path(), "web7", http(&server), &["--config-dir", files.to_str().unwrap()]).await;
    let listed = read_until(http(&server), "/v1/catalog/service/web", |answer| answer.body != "[]").await;
    let created = |rows: Value| rows[0]["CreateIndex"].as_u64();
    put(agent.http.unwrap(), "/v1/agent/check/fail/service:web", "").await;
    // The reload after the removal brings it back as a new row.
    let removed = wait::until(PATIENCE, async || {
        agent.reload().unwrap();
        let now = ask(http(&server), "GET /v1/catalog/service/web", "").await;
        (created(now.json()) != created(listed.json())).then_some(())
    });
    assert!(removed.await.is_some());
}
