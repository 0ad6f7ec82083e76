//! The agent owns what its host offers, through restarts of either side.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{fs, net::SocketAddr, path::Path};

use serde_json::{Value, json};
use spine_agent::Agent;
use spine_fixtures::wait;
use spine_server::server::Server;
use tokio::{
    net::{TcpSocket, UdpSocket},
    time::timeout,
};

use crate::support::{
    PASSING, PATIENCE, REGISTER, agent, ask, governed_server, http, nodes, put, read_until, server, web_token,
};

const SERVICES: &str = "/v1/catalog/node/web7";
const CHECKS: &str = "/v1/health/node/web7";

/// Waits until the catalog has these services on the host.
async fn await_services(server: SocketAddr, token: &str, expected: &[&str]) {
    read_until(server, &format!("{SERVICES}?token={token}"), |answer| {
        answer.status == 200
            && answer.json()["Services"].as_object().is_some_and(|all| all.keys().eq(expected))
    })
    .await;
}

/// Waits until a check of the host has this status, and returns its row.
async fn await_status(server: SocketAddr, token: &str, check: &str, status: &str) -> Value {
    let find = |rows: Value| rows.as_array()?.iter().find(|row| row["CheckID"] == check).cloned();
    let path = format!("{CHECKS}?token={token}");
    let found =
        read_until(server, &path, |answer| find(answer.json()).is_some_and(|row| row["Status"] == status));
    find(found.await.json()).unwrap()
}

/// Writes the only definition file, and returns its directory.
pub(crate) fn define(data: &Path, text: &str) -> String {
    let directory = data.join("definitions");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("a.hcl"), text).unwrap();
    directory.display().to_string()
}

/// Starts an empty cluster at the address of an earlier one.
pub(crate) async fn replace(old: Server, data: &Path) -> Server {
    let port = http(&old).port();
    old.stop().await.unwrap();
    server(&data.join("new"), port).await
}

/// Creates a token that may write the node `web7` and nothing else.
pub(crate) async fn node_token(server: &Server, root: &str) -> String {
    let policy = json!({"Name": "node", "Rules": r#"node "web7" { policy = "write" }"#}).to_string();
    put(http(server), &format!("/v1/acl/policy?token={root}"), &policy).await;
    let line = format!("PUT /v1/acl/token?token={root}");
    let token = ask(http(server), &line, r#"{"Policies": [{"Name": "node"}]}"#).await.json();
    token["SecretID"].as_str().unwrap().to_owned()
}

/// Addresses of the service `web` over DNS. `None` for an error.
async fn resolve(agent: &Agent) -> Option<u8> {
    let question =
        [&[0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0], &b"\x03web\x07service\x06consul\0\0\x01\0\x01"[..]].concat();
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(&question, agent.dns.unwrap()).await.unwrap();
    let mut response = [0; 512];
    timeout(PATIENCE, client.recv(&mut response)).await.unwrap().unwrap();
    (response[3].trailing_zeros() >= 4).then_some(response[7])
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_returns_to_an_empty_cluster_except_what_was_removed_on_purpose() {
    let data = tempfile::tempdir().unwrap();
    let first = server(data.path(), 0).await;
    let files = define(data.path(), "service { name = \"file\" }\nservice { name = \"deleted\" }");
    let start = async || agent(data.path(), "web7", http(&first), &["--config-dir", &files]).await;
    let before = start().await;
    let local = before.http.unwrap();
    for name in ["web", "removed"] {
        put(local, REGISTER, &json!({"Name": name, "Check": {"TTL": "1h"}}).to_string()).await;
    }
    put(local, "/v1/agent/service/maintenance/file?enable=true", "").await;
    put(local, "/v1/agent/check/pass/service:web", "").await;
    drop(before);
    put(http(&first), "/v1/catalog/deregister", r#"{"Node": "web7", "ServiceID": "removed"}"#).await;
    define(data.path(), "service { name = \"file\" port = 81 }");

    let after = start().await;
    await_services(http(&first), "", &["file", "web"]).await;
    await_status(http(&first), "", "_service_maintenance:file", "critical").await;
    // The agent has read the catalog once it notices a change there.
    put(
        http(&first),
        "/v1/catalog/register",
        r#"{"Node": "web7", "SkipNodeUpdate": true, "Service": {"Service": "file"}}"#,
    )
    .await;
    read_until(http(&first), SERVICES, |answer| answer.json()["Services"]["file"]["Port"] == 81).await;

    let second = replace(first, data.path()).await;
    await_services(http(&second), "", &["file", "web"]).await;
    await_status(http(&second), "", "_service_maintenance:file", "critical").await;
    await_status(http(&second), "", "service:web", "passing").await;

    put(http(&second), "/v1/catalog/deregister", r#"{"Node": "web7"}"#).await;
    await_services(http(&second), "", &["file", "web"]).await;
    put(after.http.unwrap(), "/v1/agent/leave", "").await;
    assert!(!fs::read_to_string(data.path().join("web7/offers.json")).unwrap().contains("web"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_server_changes_are_kept_and_names_resolve_also_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let first = server(data.path(), 0).await;
    let address = http(&first);
    let before = agent(data.path(), "web7", address, &[]).await;
    let local = before.http.unwrap();
    for name in ["web", "old"] {
        put(local, REGISTER, &json!({"Name": name}).to_string()).await;
    }
    put(local, "/v1/kv/color", "ultramarine").await;
    for path in [PASSING, "/v1/kv/color?raw"] {
        assert_eq!(ask(local, &format!("GET {path}"), "").await.status, 200);
    }
    assert_eq!(resolve(&before).await, Some(1));
    first.stop().await.unwrap();

    for (path, body) in [
        (REGISTER, r#"{"Name": "new", "Check": {"TTL": "1h", "Method": "GET"}}"#),
        ("/v1/agent/service/deregister/old", ""),
        ("/v1/agent/maintenance?enable=true", ""),
    ] {
        let kept = ask(local, &format!("PUT {path}"), body).await;
        assert_eq!((kept.status, kept.header("x-spine-deferred")), (200, Some("true")), "{}", kept.body);
        assert_eq!(kept.header("x-spine-ignored-fields"), (path == REGISTER).then_some("Check.Method"));
    }
    before.stop().await;
    assert!(!fs::read_to_string(data.path().join("web7/answers.json")).unwrap().contains("color"));

    let after = agent(data.path(), "web7", address, &[]).await;
    let local = after.http.unwrap();
    assert_eq!(resolve(&after).await, Some(1));
    assert_eq!(nodes(&ask(local, &format!("GET {PASSING}"), "").await), ["web7"]);
    for wrong in [r#"{"Port": 1}"#, r#"{"Name": "typo", "HealthCheck": {"TTL": "1h"}}"#] {
        assert_eq!(ask(local, &format!("PUT {REGISTER}"), wrong).await.status, 400);
    }
    put(local, "/v1/agent/check/warn/service:new?note=slow", "").await;
    assert_eq!(ask(local, "GET /v1/agent/self", "").await.json()["Config"]["NodeName"], "web7");
    let services = ask(local, "GET /v1/agent/services?filter=Service!%3Dweb", "").await.json();
    assert!(services.as_object().unwrap().keys().eq(["new"]), "{services}");
    assert_eq!(ask(local, "GET /v1/agent/checks", "").await.json()["service:new"]["Output"], "slow");

    let _second = server(data.path(), address.port()).await;
    await_services(address, "", &["new", "web"]).await;
    await_status(address, "", "service:new", "warning").await;
    await_status(address, "", "_node_maintenance", "critical").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_server_a_token_may_do_and_see_only_what_it_was_allowed_before() {
    let data = tempfile::tempdir().unwrap();
    let (server, root) = governed_server().await;
    let agent = agent(data.path(), "web7", http(&server), &["--token", &root]).await;
    let (local, token) = (agent.http.unwrap(), web_token(&server, &root).await);
    let token = token["SecretID"].as_str().unwrap();
    put(local, &format!("{REGISTER}?token={token}"), r#"{"Name": "web"}"#).await;
    put(local, &format!("{REGISTER}?token={root}"), r#"{"Name": "db"}"#).await;
    server.stop().await.unwrap();
    for (token, call, body, status) in [
        (token, "service/register", r#"{"Name": "web", "ID": "web2"}"#, 200),
        (token, "service/register", r#"{"Name": "web", "ID": "db"}"#, 500),
        (token, "service/register", r#"{"Name": "other"}"#, 500),
        (token, "service/deregister/db", "", 500),
        (token, "check/register", r#"{"Name": "of the node", "TTL": "1s"}"#, 500),
        (token, "reload", "", 500),
        ("", "service/deregister/web", "", 500),
    ] {
        let answer = ask(local, &format!("PUT /v1/agent/{call}?token={token}"), body).await;
        assert_eq!(answer.status, status, "{call} {body}: {}", answer.body);
    }
    let services = ask(local, &format!("GET /v1/agent/services?token={token}"), "").await.json();
    assert!(services.as_object().unwrap().keys().eq(["web", "web2"]), "{services}");
    assert_eq!(ask(local, "GET /v1/agent/services", "").await.status, 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_narrow_token_runs_checks_and_an_ended_one_is_shown_until_the_operator_gives_another() {
    let data = tempfile::tempdir().unwrap();
    let (server, root) = governed_server().await;
    let (address, narrow) = (http(&server), node_token(&server, &root).await);
    let agent = agent(data.path(), "web7", address, &["--token", &narrow, "--lease", "3s"]).await;
    let (local, token) = (agent.http.unwrap(), web_token(&server, &root).await);
    let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| token[field].as_str().unwrap());
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let check = json!({"TCP": closed.local_addr().unwrap(), "Interval": "1s", "Status": "passing"});
    let dead = &json!({"Name": "web", "Check": check}).to_string();
    put(local, &format!("{REGISTER}?token={secret}"), dead).await;
    await_status(address, &root, "service:web", "critical").await;

    ask(address, &format!("DELETE /v1/acl/token/{accessor}?token={root}"), "").await;
    put(address, &format!("/v1/catalog/deregister?token={root}"), r#"{"Node": "web7"}"#).await;
    read_until(address, &format!("{CHECKS}?token={root}"), |answer| answer.body.contains("refuses 1 of its"))
        .await;
    let replacement = json!({"Token": root}).to_string();
    put(local, &format!("/v1/agent/token/config_file_service_registration?token={root}"), &replacement).await;
    await_services(address, &root, &["web"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_withdraws_its_service_while_the_catalog_lacks_it() {
    let data = tempfile::tempdir().unwrap();
    let (server, root) = governed_server().await;
    let (address, narrow) = (http(&server), node_token(&server, &root).await);
    let agent = agent(data.path(), "web7", address, &["--token", &narrow, "--lease", "3s"]).await;
    let (local, token) = (agent.http.unwrap(), web_token(&server, &root).await);
    let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| token[field].as_str().unwrap());
    let register = format!("{REGISTER}?token={secret}");
    put(local, &register, r#"{"Name": "web"}"#).await;

    // As after a wipe: the token and the service are gone, and a refusal makes the agent forget the token's rights.
    ask(address, &format!("DELETE /v1/acl/token/{accessor}?token={root}"), "").await;
    assert_eq!(ask(local, &format!("PUT {register}"), r#"{"Name": "web"}"#).await.status, 403);
    put(address, &format!("/v1/catalog/deregister?token={root}"), r#"{"Node": "web7"}"#).await;
    read_until(address, &format!("{CHECKS}?token={root}"), |answer| answer.body.contains("refuses 1 of its"))
        .await;
    put(address, &format!("/v1/acl/token?token={root}"), &json!({"SecretID": secret}).to_string()).await;

    let deregister = async |token: &str| {
        ask(local, &format!("PUT /v1/agent/service/deregister/web?token={token}"), "").await.status
    };
    assert_eq!([deregister("").await, deregister(secret).await], [403, 200]);
    let offered = ask(local, &format!("GET /v1/agent/services?token={root}"), "").await.json();
    assert_eq!(offered, json!({}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_has_acted_when_it_answers_and_a_refused_one_changes_nothing() {
    let data = tempfile::tempdir().unwrap();
    let (server, root) = governed_server().await;
    let (address, narrow) = (http(&server), node_token(&server, &root).await);
    let service = |name: &str, token: &str| format!("service {{ name = \"{name}\" token = \"{token}\" }}\n");
    let files = define(data.path(), &service("a", &root));
    let agent = agent(data.path(), "web7", address, &["--token", &narrow, "--config-dir", &files]).await;
    for (text, status, expected) in [
        (service("b", &root), 200, "b"),
        (service("c", &root) + &service("d", &narrow), 500, "b"),
        (service("e", &root).replace("name", "port = 1 nmae"), 500, "b"),
        (service("f", &root) + r#"check { name = "c" service_id = "typo" ttl = "1s" }"#, 500, "b"),
    ] {
        define(data.path(), &text);
        let reloaded = ask(agent.http.unwrap(), &format!("PUT /v1/agent/reload?token={root}"), "").await;
        assert_eq!(reloaded.status, status, "{}", reloaded.body);
        let listed = ask(address, &format!("GET {SERVICES}?token={root}"), "").await.json();
        assert!(listed["Services"].as_object().unwrap().keys().eq([expected]), "{text}: {listed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_runs_only_with_its_option_and_only_from_a_file() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let text = r#"service { name = "web" check { args = ["/bin/echo", "fine"] interval = "1s" } }"#;
    let files = define(data.path(), text);
    let options = ["--config-dir", &files, "--enable-local-script-checks"];
    let running = agent(data.path(), "web7", http(&server), &options).await;
    assert_eq!(await_status(http(&server), "", "service:web", "passing").await["Output"], "fine\n");
    let script = r#"{"Name": "api", "Check": {"Args": ["/bin/true"], "Interval": "1s"}}"#;
    for (path, body) in [(REGISTER, script), ("/v1/agent/check/pass/web", "")] {
        assert_ne!(ask(running.http.unwrap(), &format!("PUT {path}"), body).await.status, 200, "{path}");
    }
    drop(running);
    let without = agent(data.path(), "web7", http(&server), &options[..2]).await;
    assert_eq!(ask(without.http.unwrap(), "PUT /v1/agent/check/pass/service:web", "").await.status, 400);
    let row = await_status(http(&server), "", "service:web", "critical").await;
    assert!(row["Notes"].as_str().unwrap().contains("--enable-local-script-checks"), "{row}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_takes_nothing_and_a_renamed_host_keeps_its_services() {
    let data = tempfile::tempdir().unwrap();
    let server = server(data.path(), 0).await;
    let original = agent(data.path(), "web7", http(&server), &[]).await;
    put(original.http.unwrap(), REGISTER, r#"{"Name": "web"}"#).await;
    let copy = |to: &Path| {
        fs::create_dir_all(to).unwrap();
        for file in fs::read_dir(data.path().join("web7")).unwrap().flatten() {
            let _ = fs::copy(file.path(), to.join(file.file_name()));
        }
    };
    copy(&data.path().join("clone/web7"));
    let options = ["--advertise-addr", "127.0.5.2", "--leave-on-stop"];
    let clone = agent(&data.path().join("clone"), "web7", http(&server), &options).await;
    assert!(!clone.is_registered);
    assert_eq!(ask(clone.http.unwrap(), "PUT /v1/agent/leave", "").await.status, 500);
    clone.stop().await;
    let found = ask(http(&server), &format!("GET {PASSING}"), "").await;
    assert_eq!(found.json()[0]["Node"]["Address"], "127.0.0.1");

    drop(original);
    copy(&data.path().join("web8"));
    let renamed = agent(data.path(), "web8", http(&server), &["--leave-on-stop"]).await;
    read_until(http(&server), PASSING, |answer| nodes(answer) == ["web8"]).await;
    renamed.stop().await;
    assert_eq!(ask(http(&server), "GET /v1/catalog/node/web8", "").await.body, "null");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_without_a_readable_store_takes_over_and_removes_nothing() {
    let data = tempfile::tempdir().unwrap();
    let first = server(data.path(), 0).await;
    let before = agent(data.path(), "web7", http(&first), &[]).await;
    put(before.http.unwrap(), REGISTER, r#"{"Name": "web"}"#).await;
    before.stop().await;
    let store = data.path().join("web7/offers.json");
    fs::write(&store, "{").unwrap();
    let _after = agent(data.path(), "web7", http(&first), &[]).await;
    let has_adopted = async || fs::read_to_string(&store).is_ok_and(|text| text.contains("\"adopted\""));
    wait::until_true("the service is adopted", PATIENCE, has_adopted).await;
    let second = replace(first, data.path()).await;
    await_services(http(&second), "", &["web"]).await;
}
