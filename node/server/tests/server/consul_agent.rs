//! A server as Consul's agent: its description before it has a leader, and its own tokens.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{fs, net::SocketAddr, time::Duration};

use http::Method;
use serde_json::{Value, json};
use spine_fixtures::{
    cluster::own_host,
    wait::{until, until_true},
};
use spine_replica::World;
use spine_server::{
    config::{Config, Mode, Options},
    server::Server,
};
use tokio::net::UdpSocket;

/// Time limit for anything, on a loaded machine. It is shorter than the interval at which refused definitions
/// are sent again.
const PATIENCE: Duration = Duration::from_secs(40);
const ROOT: &str = "7d4b0f5c-0a35-4a0b-9c52-0c1f5a5e9a11";

/// Configuration with these lines of a file. Ports that they don't name are off.
fn config(mode: Mode, file: &str) -> Config {
    let closed = "name = 'n1'\ngrpc-addr = 'off'\netcd-addr = 'off'\ndns-addr = 'off'";
    let options = toml::from_str::<Options>(file).unwrap().or(toml::from_str(closed).unwrap());
    Config::resolve(mode, options, None).unwrap()
}

fn request(method: Method, address: SocketAddr, path: &str) -> reqwest::RequestBuilder {
    let _ = spine_net::crypto_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(PATIENCE).build();
    client.unwrap().request(method, format!("http://{address}/v1/{path}"))
}

/// Status and body. A body that isn't JSON is a text.
async fn send(request: reqwest::RequestBuilder) -> Option<(u16, Value)> {
    let response = request.send().await.ok()?;
    let (status, text) = (response.status().as_u16(), response.text().await.ok()?);
    Some((status, serde_json::from_str(&text).unwrap_or(Value::String(text))))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_leader_describes_itself() {
    for mode in ["open", "all"] {
        let (host, directory) = (own_host(), tempfile::tempdir().unwrap());
        let founders: Vec<_> = (1..=3).map(|n| format!("n{n}={host}:1830{n}")).collect();
        let file = format!(
            "http-addr = '{host}:18500'\ngrpc-addr = '{host}:18502'\npeer-addr = '{host}:18301'\n\
             initial-cluster = {founders:?}\ndata-dir = {:?}\ngovernance = '{mode}'\nnode-meta = ['rack=r1']",
            directory.path().to_str().unwrap()
        );
        let starting = tokio::spawn(Server::start(config(Mode::Serve, &file), World::real()));
        let get = |path| request(Method::GET, SocketAddr::from((host, 18_500)), path);
        let leader = until(PATIENCE, async || send(get("status/leader")).await).await;
        assert_eq!(leader, Some((200, json!(""))));
        assert_eq!(send(get("status/peers")).await, Some((200, json!([]))));
        let (_, members) = send(get("agent/members")).await.unwrap();
        assert_eq!((members.as_array().unwrap().len(), &members[0]["Port"]), (1, &json!(18_301)));

        let no_leader = Some((500, json!("No cluster leader")));
        assert_eq!(send(get("kv/a?stale")).await, no_leader);
        assert_eq!(send(get("status/leader").header("x-spine-host", "web7")).await, no_leader);
        let described = send(get("agent/self")).await;
        if mode == "all" {
            assert_eq!(described, no_leader);
        } else {
            let (_, itself) = described.unwrap();
            assert_eq!((&itself["Config"]["NodeName"], &itself["Member"]), (&json!("n1"), &members[0]));
            assert_eq!((&itself["DebugConfig"]["GRPCPort"], &itself["Meta"]), (&json!(18_502), &json!({})));
        }
        assert!(!starting.is_finished());
        starting.abort();
    }
}

/// Number of records in the answer to a question for the addresses of `web.service.consul`.
async fn addresses_of_web(dns: SocketAddr) -> u8 {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let question = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
    socket.send_to(question, dns).await.unwrap();
    let mut answer = [0; 512];
    tokio::time::timeout(PATIENCE, socket.recv(&mut answer)).await.unwrap().unwrap();
    answer[7]
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_a_server_serve_dns_and_definitions() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("web.json"), r#"{"service":{"name":"web","address":"192.0.2.1"}}"#)
        .unwrap();
    let file = format!(
        "http-addr = '127.0.0.1:0'\ndns-addr = '127.0.0.1:0'\ngovernance = 'all'\nconfig-dir = {:?}",
        directory.path().to_str().unwrap()
    );
    let server = Server::start(config(Mode::Dev, &file), World::real()).await.unwrap();
    let (http, dns) = (server.locations().http.unwrap(), server.locations().dns.unwrap());
    let put = async |path: &str, body: Value| {
        let request = request(Method::PUT, http, path).header("x-consul-token", ROOT);
        send(request.body(body.to_string())).await.unwrap().0 == 200
    };
    until_true("the first token exists", PATIENCE, async || {
        let body = json!({"BootstrapSecret": ROOT}).to_string();
        send(request(Method::PUT, http, "acl/bootstrap").body(body)).await.unwrap().0 == 200
    })
    .await;
    let set = async |kind: &str, token: &str| {
        assert!(put(&format!("agent/token/{kind}"), json!({"Token": token})).await, "{kind}");
    };
    let is_registered = async || {
        let request = request(Method::GET, http, "agent/service/web").header("x-consul-token", ROOT);
        send(request).await.unwrap().0 == 200
    };
    assert!(!is_registered().await);
    set("config_file_service_registration", ROOT).await;
    until_true("the file's service is registered", PATIENCE, is_registered).await;

    assert_eq!(addresses_of_web(dns).await, 0);
    set("default", ROOT).await;
    assert_eq!(addresses_of_web(dns).await, 1);
    set("dns", "a token that doesn't exist").await;
    assert_eq!(addresses_of_web(dns).await, 0, "it takes precedence");
    set("default", "").await;
    set("dns", ROOT).await;
    assert_eq!(addresses_of_web(dns).await, 1);
    set("dns", "").await;
    assert_eq!(addresses_of_web(dns).await, 0);
    server.stop().await.unwrap();
}
