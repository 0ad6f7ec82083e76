//! Servers, agents and requests for the tests.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{net::SocketAddr, path::Path, time::Duration};

use clap::{Args, Command, FromArgMatches};
use serde_json::Value;
use spine_agent::Agent;
use spine_fixtures::wait;
use spine_replica::World;
use spine_server::{
    config::{Config, HostPort, Mode, Options, OrOff},
    server::Server,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Starts a server whose data stays. Port 0 selects a free one.
pub(crate) async fn server(data: &Path, port: u16) -> Server {
    dev_server(Options {
        data_dir: Some(data.join("server")),
        http_addr: Some(OrOff::On(HostPort::new("127.0.0.1", port))),
        ..Options::default()
    })
    .await
}

/// Starts a server on free ports, unless the options name one for HTTP.
pub(crate) async fn dev_server(options: Options) -> Server {
    let free = || Some(OrOff::On(HostPort::new("127.0.0.1", 0)));
    let options = Options {
        name: Some("s1".into()),
        http_addr: options.http_addr.or_else(free),
        grpc_addr: free(),
        ..options
    };
    let config = Config::resolve(Mode::Dev, options, None).unwrap();
    Server::start(config, World::real()).await.unwrap()
}

pub(crate) fn http(server: &Server) -> SocketAddr {
    server.locations().http.unwrap()
}

/// Settings of an agent on free ports, with more options.
pub(crate) fn settings(data: &Path, name: &str, server: SocketAddr, more: &[&str]) -> spine_agent::Settings {
    settings_joining(data, name, &server.to_string(), more)
}

/// The same with any value of `--join`.
pub(crate) fn settings_joining(data: &Path, name: &str, join: &str, more: &[&str]) -> spine_agent::Settings {
    let data = data.join(name).display().to_string();
    let fixed = ["agent", "--name", name, "--data-dir", &data, "--join", join];
    let ports = ["--http-addr", "127.0.0.1:0", "--dns-addr", "127.0.0.1:0"];
    let line = fixed.iter().chain(&ports).chain(more);
    let matches = spine_agent::Options::augment_args(Command::new("agent")).get_matches_from(line);
    let options = spine_agent::Options::from_arg_matches(&matches).unwrap();
    options.resolve().unwrap()
}

pub(crate) async fn agent(data: &Path, name: &str, server: SocketAddr, more: &[&str]) -> Agent {
    let settings = settings(data, name, server, more);
    Agent::start(settings, World::real()).await.unwrap()
}

pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Response {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{}", self.body))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.map(str::trim)
    }
}

/// Sends one request on a connection of its own.
pub(crate) async fn ask(address: SocketAddr, line: &str, body: &str) -> Response {
    ask_with(address, line, "", body).await
}

/// Does the same with further lines of headers.
pub(crate) async fn ask_with(address: SocketAddr, line: &str, headers: &str, body: &str) -> Response {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nhost: spine\r\n{headers}connection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    timeout(PATIENCE, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    Response {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        head: head.to_owned(),
        body: body.to_owned(),
    }
}

pub(crate) async fn put(address: SocketAddr, path: &str, body: &str) {
    let answer = ask(address, &format!("PUT {path}"), body).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
}

/// Repeats a read until its response is as expected.
pub(crate) async fn read_until(
    address: SocketAddr,
    path: &str,
    is_expected: impl Fn(&Response) -> bool,
) -> Response {
    let mut last = String::new();
    let answer = wait::until(PATIENCE, async || {
        let answer = ask(address, &format!("GET {path}"), "").await;
        last.clone_from(&answer.body);
        is_expected(&answer).then_some(answer)
    });
    answer.await.unwrap_or_else(|| panic!("{path} stays {last}"))
}

/// Nodes of a service's passing instances.
pub(crate) fn nodes(answer: &Response) -> Vec<String> {
    let rows = answer.json();
    let rows = rows.as_array().unwrap().iter();
    let mut nodes: Vec<_> = rows.map(|row| row["Node"]["Node"].as_str().unwrap().to_owned()).collect();
    nodes.sort();
    nodes
}

pub(crate) const REGISTER: &str = "/v1/agent/service/register";
pub(crate) const PASSING: &str = "/v1/health/service/web?passing";

/// Starts a server in the mode `all`. Returns the secret of its management token, too.
pub(crate) async fn governed_server() -> (Server, String) {
    let line = Options::augment_args(Command::new("dev")).get_matches_from(["dev", "--governance", "all"]);
    let server = dev_server(Options::from_arg_matches(&line).unwrap()).await;
    let created = ask(http(&server), "PUT /v1/acl/bootstrap", "").await.json();
    (server, created["SecretID"].as_str().unwrap().to_owned())
}

/// Creates a token that may write the service `web`.
pub(crate) async fn web_token(server: &Server, root: &str) -> Value {
    let body = r#"{"ServiceIdentities": [{"ServiceName": "web"}]}"#;
    let line = format!("PUT /v1/acl/token?token={root}");
    ask(http(server), &line, body).await.json()
}
