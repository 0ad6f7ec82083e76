//! Definition files of a server: reloads, restarts and upgrades.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{fs, time::Duration};

use serde_json::{Map, Value};
use spine_fixtures::wait::until;
use spine_replica::World;
use spine_server::{
    config::{Config, HostPort, Mode, Options, OrOff},
    server::Server,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

fn directories(text: &str) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("conf")).unwrap();
    write(&root, text);
    root
}

fn write(root: &TempDir, text: &str) {
    fs::write(root.path().join("conf/a.hcl"), text).unwrap();
}

async fn start(root: &TempDir, options: Options) -> Server {
    let free = || Some(OrOff::On(HostPort::new("127.0.0.1", 0)));
    let options = Options {
        name: Some("n1".into()),
        http_addr: free(),
        grpc_addr: free(),
        data_dir: Some(root.path().join("data")),
        config_dir: Some(root.path().join("conf")),
        ..options
    };
    Server::start(Config::resolve(Mode::Dev, options, None).unwrap(), World::real()).await.unwrap()
}

/// Sends a request that must succeed, and returns the body of the response.
async fn send(server: &Server, line: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(server.locations().http.unwrap()).await.unwrap();
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nhost: spine\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{line}: {answer}");
    answer.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Services with their ports, then checks.
async fn rows(server: &Server) -> String {
    let read =
        async |line| serde_json::from_str::<Map<String, Value>>(&send(server, line, "").await).unwrap();
    let (services, checks) = (read("GET /v1/agent/services").await, read("GET /v1/agent/checks").await);
    let services = services.iter().map(|(id, service)| format!("{id}={}", service["Port"]));
    services.chain(checks.keys().cloned()).collect::<Vec<_>>().join(" ")
}

async fn until_rows(server: &Server, expected: &str) {
    until(Duration::from_secs(30), async || (rows(server).await == expected).then_some(())).await;
    assert_eq!(rows(server).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_has_acted_when_it_returns_and_is_all_or_nothing() {
    let root = directories(r#"service { name = "old" }"#);
    let server = start(&root, Options::default()).await;
    for port in 1..10 {
        write(
            &root,
            &format!(
                r#"service {{ name = "s{port}" port = {port} }} service {{ name = "t" port = {port} }}"#
            ),
        );
        server.apply_definitions().await.unwrap();
        assert_eq!(rows(&server).await, format!("s{port}={port} t={port}"));
    }
    send(&server, "PUT /v1/agent/service/register", r#"{"Name": "api", "Port": 5}"#).await;

    write(&root, r#"service { name = "new" check { tcp = "127.0.0.1:1" interval = "15" } }"#);
    assert!(server.apply_definitions().await.unwrap_err().contains("a.hcl: line 1: interval"));
    assert_eq!(rows(&server).await, "api=5 s9=9 t=9");

    // Only the catalog knows that the service of the check is missing, after the others are registered.
    write(
        &root,
        r#"service { name = "new" } service { name = "api" port = 5 } service { name = "t" check { ttl = "1h" } }
           check { name = "c" service_id = "missing" ttl = "1h" }"#,
    );
    let error = server.apply_definitions().await.unwrap_err();
    assert!(error.contains("a.hcl: a definition was refused") && !error.contains("missing"), "{error}");
    assert_eq!(rows(&server).await, "api=5 s9=9 t=9");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_and_checks_of_clients_outlast_reloads_and_restarts() {
    const FOREIGN: &str = "_service_maintenance:web added";
    let root =
        directories(r#"service { name = "web" port = 1 check { ttl = "1h" } } service { name = "gone" }"#);
    let server = start(&root, Options::default()).await;
    until_rows(&server, "gone=0 web=1 service:web").await;
    send(&server, "PUT /v1/agent/service/maintenance/web?enable=true", "").await;
    send(&server, "PUT /v1/agent/check/register", r#"{"Name": "added", "ServiceID": "web", "TTL": "1h"}"#)
        .await;

    write(
        &root,
        r#"service { name = "web" port = 2 check { id = "own" ttl = "1h" } } service { name = "gone" }"#,
    );
    server.apply_definitions().await.unwrap();
    assert_eq!(rows(&server).await, format!("gone=0 web=2 {FOREIGN} own"));
    server.stop().await.unwrap();

    // A wrong file neither stops the server nor removes anything.
    write(&root, "service {");
    fs::write(root.path().join("conf/b.hcl"), r#"service { name = "zone" }"#).unwrap();
    let server = start(&root, Options::default()).await;
    until_rows(&server, &format!("gone=0 web=2 zone=0 {FOREIGN} own")).await;
    server.stop().await.unwrap();

    write(&root, r#"service { name = "web" port = 3 }"#);
    let server = start(&root, Options::default()).await;
    until_rows(&server, &format!("web=3 zone=0 {FOREIGN}")).await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrected_file_loses_its_placeholder_while_another_file_is_wrong() {
    let root = directories(r#"service { name = "a" chekc { ttl = "1h" } }"#);
    fs::write(root.path().join("conf/b.hcl"), r#"service { name = "b" }"#).unwrap();
    let server = start(&root, Options::default()).await;
    until_rows(&server, "a=0 b=0 service:a:definition").await;
    server.stop().await.unwrap();

    // The wrong file has no good form, and may be the new place of `b`.
    write(&root, r#"service { name = "a" check { ttl = "1h" } }"#);
    fs::remove_file(root.path().join("conf/b.hcl")).unwrap();
    fs::write(root.path().join("conf/c.hcl"), "service {").unwrap();
    let server = start(&root, Options::default()).await;
    until_rows(&server, "a=0 b=0 service:a").await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_goes_with_its_definition() {
    let root = directories(r#"service { name = "web" port = 1 connect { sidecar_service { port = 2 } } }"#);
    let server = start(&root, Options::default()).await;
    server.apply_definitions().await.unwrap();
    assert!(rows(&server).await.starts_with("web=1 web-sidecar-proxy=2"));
    write(&root, r#"service { name = "web" port = 1 }"#);
    server.apply_definitions().await.unwrap();
    assert_eq!(rows(&server).await, "web=1");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_server_replaces_the_checks_that_release_0_4_0_has_numbered() {
    let root = directories(r#"service { name = "db" check { ttl = "1h" } }"#);
    // Release 0.4.0 left the same catalog, and neither of these files.
    let forget = || {
        for name in ["definition-files.json", "definition-rows.json"] {
            fs::remove_file(root.path().join("data").join(name)).unwrap();
        }
    };
    let server = start(&root, Options::default()).await;
    server.apply_definitions().await.unwrap();
    server.stop().await.unwrap();
    forget();

    write(
        &root,
        r#"service { name = "db" port = 1 check { args = ["x"] interval = "5s" } check { ttl = "1h" } }"#,
    );
    let server = start(&root, Options::default()).await;
    until_rows(&server, "db=1 service:db:1 service:db:2").await;
    let critical = send(&server, "GET /v1/health/state/critical", "").await;
    assert!(critical.contains("--enable-local-script-checks"), "{critical}");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_is_refused_while_a_file_defines_the_instance() {
    let root = directories(r#"service { name = "web" port = 1 }"#);
    let server = start(&root, Options::default()).await;
    server.apply_definitions().await.unwrap();
    let client = spine_client::Client::connect(&server.locations().grpc.unwrap().to_string()).unwrap();
    let update = || client.catalog.update(spine_client::InstanceUpdate::new("web").weight(5));
    let refusal = update().await.unwrap_err().to_string();
    assert!(refusal.contains(r#"a file of a server defines "web" on n1"#), "{refusal}");
    write(&root, "");
    server.apply_definitions().await.unwrap();
    send(&server, "PUT /v1/agent/service/register", r#"{"Name": "web"}"#).await;
    assert!(update().await.unwrap().changed);
    server.stop().await.unwrap();
}
