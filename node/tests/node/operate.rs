//! Operators' endpoints of Consul's API on real servers.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use serde_json::Value;
use spine_node::World;
use spine_server::{
    backup,
    config::{Config, HostPort, Mode, Options, OrOff},
    server::Server,
};
use spine_testbed::wait;

use crate::support::process::{NAMES, ServerProcess, start_three};

/// Time limit for a condition.
const PATIENCE: Duration = Duration::from_secs(30);

/// Sends a request, and returns the status and the JSON body.
fn ask(server: &ServerProcess, line: &str, body: &str) -> (u16, Value) {
    let (status, answer) = server.http(line, "", body);
    let json = serde_json::from_str(&answer).unwrap_or(Value::String(answer));
    (status, json)
}

/// Repeats a request until its answer is as wanted.
fn ask_until(server: &ServerProcess, line: &str, wanted: impl Fn(u16, &Value) -> bool) -> Value {
    let mut last = String::new();
    let answer = wait::until(PATIENCE, || {
        let (status, answer) = ask(server, line, "");
        last = format!("{status} {answer}");
        wanted(status, &answer).then_some(answer)
    });
    answer.unwrap_or_else(|| panic!("{line}: {last}"))
}

const CONFIGURATION: &str = "GET /v1/operator/raft/configuration";

/// Number of the leader among [`NAMES`], as a server reports it.
fn leader(server: &ServerProcess) -> usize {
    let leads = |server: &Value| server["Leader"] == true;
    let has_leader =
        |_, answer: &Value| answer["Servers"].as_array().is_some_and(|all| all.iter().any(leads));
    let answer = ask_until(server, CONFIGURATION, has_leader);
    let leader = answer["Servers"].as_array().unwrap().iter().find(|server| leads(server));
    let name = leader.unwrap()["Node"].as_str().unwrap();
    NAMES.iter().position(|known| *known == name).unwrap()
}

#[test]
fn any_server_answers_operators() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("data")).unwrap();
    let mut servers: Vec<_> = start_three(directory.path(), "open", [&[]; 3], &[]).into();

    // Every server knows the logs of all, because it asks the leader.
    let first = leader(&servers[0]);
    let follower = (first + 1) % 3;
    let is_complete = |status, answer: &Value| {
        let servers = answer["Servers"].as_array();
        let complete = |server: &Value| server["Voter"] == true && server["LastIndex"].as_u64() > Some(0);
        status == 200 && servers.is_some_and(|all| all.len() == 3 && all.iter().all(complete))
    };
    ask_until(&servers[follower], CONFIGURATION, is_complete);
    let is_healthy = |status, answer: &Value| status == 200 && answer["Healthy"] == true;
    let health = ask_until(&servers[follower], "GET /v1/operator/autopilot/health", is_healthy);
    assert_eq!(health["FailureTolerance"], 1, "{health}");

    // A follower passes a transfer on to the leader.
    let transfer = "POST /v1/operator/raft/transfer-leader";
    let (status, answer) = ask(&servers[follower], transfer, "");
    assert_eq!((status, &answer["Success"]), (200, &Value::Bool(true)), "{answer}");
    assert_ne!(leader(&servers[follower]), first);

    // The settings of the autopilot are the same on all servers.
    let settings = r#"{"CleanupDeadServers":true,"LastContactThreshold":"2s"}"#;
    let (status, answer) = ask(&servers[0], "PUT /v1/operator/autopilot/configuration", settings);
    assert_eq!((status, answer), (200, Value::Bool(true)));
    for server in &servers {
        let stored = ask(server, "GET /v1/operator/autopilot/configuration", "").1;
        assert_eq!(stored["LastContactThreshold"], "2s", "{stored}");
        assert_eq!(stored["CleanupDeadServers"], true, "{stored}");
    }

    // A lost server makes the cluster unhealthy, until it is removed.
    let leads = leader(&servers[0]);
    let lost = (leads + 1) % 3;
    drop(servers.remove(lost));
    let server = &servers[0];
    let is_unhealthy = |status, answer: &Value| status == 429 && answer["FailureTolerance"] == 0;
    let health = ask_until(server, "GET /v1/operator/autopilot/health", is_unhealthy);
    let is_lost = |server: &&Value| server["Name"] == NAMES[lost];
    let gone = health["Servers"].as_array().unwrap().iter().find(is_lost).unwrap();
    assert_eq!(gone["Healthy"], false, "{gone}");
    let remove = format!("DELETE /v1/operator/raft/peer?id={}", gone["ID"].as_str().unwrap());
    assert_eq!(ask(server, &remove, "").0, 200);
    let (status, answer) = ask(server, &remove, "");
    assert!(
        status == 400 && answer.to_string().contains("was not found in the Raft configuration"),
        "{answer}"
    );
    let health = ask_until(server, "GET /v1/operator/autopilot/health", is_healthy);

    let is_follower = |server: &&Value| server["Leader"] == false;
    let follower = health["Servers"].as_array().unwrap().iter().find(is_follower).unwrap();
    let mut rest = NAMES.iter().filter(|name| **name != NAMES[lost]);
    let number = rest.position(|name| follower["Name"] == *name);
    follow_until_it_leaves(&servers[number.unwrap()], follower["Address"].as_str().unwrap());
}

/// Follows the log of a server, which reads its settings again, and then leaves.
fn follow_until_it_leaves(server: &ServerProcess, peer_address: &str) {
    let (host, _) = peer_address.rsplit_once(':').unwrap();
    let address = SocketAddr::new(host.parse().unwrap(), 8500);
    let mut log = BufReader::new(begin(address, "GET /v1/agent/monitor?loglevel=debug", b""));
    let mut until_line = |wanted: &str| {
        let mut line = String::new();
        while !line.contains(wanted) {
            line.clear();
            assert!(log.read_line(&mut line).unwrap() > 0, "{wanted:?} is missing");
        }
    };
    until_line("content-type: text/plain");
    assert_eq!(ask(server, "PUT /v1/agent/reload", "").0, 200);
    until_line("were read again");
    assert_eq!(ask(server, "PUT /v1/agent/leave", "").0, 200);
    let mut rest = String::new();
    log.read_to_string(&mut rest).unwrap();
}

/// Starts a server for development.
async fn start() -> Server {
    let free = || Some(OrOff::On(HostPort::new("127.0.0.1", 0)));
    let options =
        Options { name: Some("n1".into()), http_addr: free(), grpc_addr: free(), ..Options::default() };
    let config = Config::resolve(Mode::Dev, options, None).unwrap();
    Server::start(config, World::real()).await.unwrap()
}

/// Begins a request. HTTP/1.0 has no chunks, so the body ends with the connection.
fn begin(address: SocketAddr, line: &str, body: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "{line} HTTP/1.0\r\ncontent-length: {}\r\n\r\n", body.len()).unwrap();
    stream.write_all(body).unwrap();
    stream
}

/// Sends a request. Returns the head and the body of the response.
async fn send(address: SocketAddr, line: &str, body: &[u8]) -> (String, Vec<u8>) {
    let (line, body) = (line.to_owned(), body.to_owned());
    let sent = tokio::task::spawn_blocking(move || {
        let mut answer = Vec::new();
        begin(address, &line, &body).read_to_end(&mut answer).unwrap();
        let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap();
        let head = String::from_utf8(answer[..end].to_vec()).unwrap();
        (head, answer.split_off(end + 4))
    });
    sent.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_over_http_brings_back_keys_and_services() {
    let server = start().await;
    let address = server.locations().http.unwrap();
    let ok = async |line: &str, body: &[u8]| {
        let (head, body) = send(address, line, body).await;
        assert!(head.contains(" 200 "), "{line}: {head} {}", String::from_utf8_lossy(&body));
        (head, body)
    };
    ok("PUT /v1/kv/a", b"1").await;
    // The file is longer than any other body may be.
    for key in ["large/1", "large/2"] {
        ok(&format!("PUT /v1/kv/{key}"), &vec![b'x'; 400 << 10]).await;
    }
    ok("PUT /v1/agent/service/register", br#"{"Name":"web","Check":{"TTL":"1h"}}"#).await;
    let (head, file) = ok("GET /v1/snapshot", b"").await;
    // It is the file of `spine snapshot save`, and the header names its index.
    let saved = backup::read(&file[..], &mut |_| {}).unwrap();
    assert!(head.contains(&format!("x-consul-index: {}", saved.header.index)), "{head}");

    ok("PUT /v1/kv/a", b"2").await;
    ok("PUT /v1/kv/b", b"2").await;
    ok("PUT /v1/agent/service/deregister/web", b"").await;
    let (head, why) = send(address, "PUT /v1/snapshot", &file[..file.len() - 1]).await;
    let why = String::from_utf8(why).unwrap();
    assert!(head.contains(" 400 ") && why.contains("cut off"), "{head} {why}");
    assert_eq!(ok("GET /v1/kv/b?raw", b"").await.1, b"2", "nothing was changed");

    ok("PUT /v1/snapshot", &file).await;
    assert_eq!(ok("GET /v1/kv/a?raw", b"").await.1, b"1");
    assert!(send(address, "GET /v1/kv/b", b"").await.0.contains(" 404 "));
    let services = String::from_utf8(ok("GET /v1/agent/services", b"").await.1).unwrap();
    assert!(services.contains("\"web\""), "{services}");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_learns_what_is_wrong_with_new_settings() {
    let server = start().await;
    let address = server.locations().http.unwrap();
    let refused = send(address, "PUT /v1/agent/reload", b"").await;
    assert!(refused.0.contains(" 501 "), "the program doesn't read them again: {}", refused.0);
    let mut reload_requests = server.reload_requests();
    let reload = tokio::spawn(async move { send(address, "PUT /v1/agent/reload", b"").await });
    let request = reload_requests.recv().await.unwrap();
    request.answer(Err("the key is missing".to_owned()));
    let (head, why) = reload.await.unwrap();
    assert!(head.contains(" 500 "), "{head}");
    assert_eq!(why, b"the key is missing");
    let unknown = send(address, "GET /v1/agent/monitor?loglevel=loud", b"").await;
    assert_eq!(unknown.1, b"Unknown log level: loud");
    let host: Value = serde_json::from_slice(&send(address, "GET /v1/agent/host", b"").await.1).unwrap();
    assert!(host["Memory"]["total"].as_u64() > Some(0), "{host}");
    server.stop().await.unwrap();
}
