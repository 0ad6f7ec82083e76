//! Servers and agents whose clients would take all their open files.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpStream},
};

use spine_fixtures::cluster::own_host;
use spine_testbed::{process::Process, wait};

use crate::support::user::{PATIENCE, SPINE, User};

/// Limit of the processes under test. It is so low that the test itself needs no more than the usual 1,024.
const OPEN_FILES: usize = 256;

/// Connection of HTTP/1.1 that stays open between its requests.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(host: Ipv4Addr) -> Option<Self> {
        let stream = TcpStream::connect((host, 8500)).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).ok()?;
        Some(Self(BufReader::new(stream)))
    }

    /// Status and body of the response. `None` if the connection was closed.
    fn ask(&mut self, request: &str, body: &str) -> Option<(u16, String)> {
        let head = format!("{request} HTTP/1.1\r\nhost: spine\r\ncontent-length: {}\r\n\r\n", body.len());
        self.0.get_mut().write_all((head + body).as_bytes()).ok()?;
        let head: Vec<_> =
            (&mut self.0).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: "))?;
        let mut text = vec![0; length.parse().ok()?];
        self.0.read_exact(&mut text).ok()?;
        Some((head[0].split(' ').nth(1)?.parse().ok()?, String::from_utf8(text).ok()?))
    }
}

fn status(host: Ipv4Addr, request: &str, body: &str) -> Option<u16> {
    Connection::open(host)?.ask(request, body).map(|(status, _)| status)
}

fn start(user: &User, name: &'static str, host: Ipv4Addr, line: &str) -> Process {
    let script =
        format!("ulimit -n {OPEN_FILES} && exec \"$0\" {line} --http-addr {host}:8500 --dns-addr off");
    let mut process = Process::new(name, user.file(&format!("{name}.log")));
    process.start(user.command("sh").args(["-c", &script, SPINE])).unwrap();
    let registration = r#"{"Name": "web", "Check": {"CheckID": "web", "TTL": "1h"}}"#;
    let is_registered = || status(host, "PUT /v1/agent/service/register", registration) == Some(200);
    assert!(wait::until_true(PATIENCE, is_registered), "{}", process.output());
    process
}

fn start_server(user: &User, host: Ipv4Addr) -> Process {
    start(user, "server", host, &format!("dev --grpc-addr {host}:8502 --etcd-addr off"))
}

/// Opens connections until one is refused, and then as many silent ones as the process has files.
fn flood(host: Ipv4Addr) -> Vec<Connection> {
    let mut open = Vec::new();
    loop {
        let mut connection = Connection::open(host).unwrap();
        let (status, text) = connection.ask("GET /v1/kv/none", "").unwrap();
        if status != 404 {
            assert!(status == 429 && text.contains("limit of open files"), "{status} {text}");
            break;
        }
        open.push(connection);
    }
    assert!(open.len() > OPEN_FILES / 16, "only {} were served", open.len());
    open.extend((0..OPEN_FILES).filter_map(|_| Connection::open(host)));
    open
}

/// Checks that renewals pass the flood, and everything else once it has ended.
fn outlasts(host: Ipv4Addr, flood: Vec<Connection>) {
    assert!(wait::until_true(PATIENCE, || status(host, "PUT /v1/agent/check/pass/web", "") == Some(200)));
    drop(flood);
    assert!(wait::until_true(PATIENCE, || status(host, "GET /v1/kv/none", "") == Some(404)));
}

#[test]
fn a_server_refuses_clients_before_its_log_lacks_a_file() {
    let (user, host) = (User::new(), own_host());
    let server = start_server(&user, host);
    let mut open = flood(host);
    // The log begins a new file after 64 MiB.
    let value = "x".repeat(512 << 10);
    for _ in 0..136 {
        assert_eq!(open[0].ask("PUT /v1/kv/a", &value), Some((200, "true".into())), "{}", server.output());
    }
    outlasts(host, open);
}

#[test]
fn an_agent_refuses_clients_before_it_lacks_a_file_for_its_store() {
    let (user, server, host) = (User::new(), own_host(), own_host());
    let _server = start_server(&user, server);
    let line =
        format!("agent --name web7 --join {server} --data-dir web7 --advertise-addr {host} --grpc-addr off");
    let agent = start(&user, "agent", host, &line);
    let mut open = flood(host);
    let registered = open[0].ask("PUT /v1/agent/service/register", r#"{"Name": "db"}"#);
    assert_eq!(registered, Some((200, String::new())), "{}", agent.output());
    assert!(std::fs::read_to_string(user.file("web7/offers.json")).unwrap().contains(r#""db""#));
    outlasts(host, open);
}
