//! Clients that send exactly what they are given, and keep one connection.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use spine_tests::{
    http,
    wait::{until, until_true},
};
use tokio::runtime::{self, Runtime};
use tonic::transport::{Channel, Endpoint};

use crate::mesh::WITHIN;

fn send(to: SocketAddr, request: &str) -> Option<TcpStream> {
    let mut connection = TcpStream::connect(to).ok()?;
    connection.set_read_timeout(Some(WITHIN)).unwrap();
    connection.write_all(request.as_bytes()).ok()?;
    Some(connection)
}

/// Sends `METHOD PATH [NAME:VALUE]…`, and returns the whole response.
pub(crate) fn exchange(to: SocketAddr, host: &str, request: &str) -> String {
    let host = format!("host:{host}");
    let words: Vec<_> = request.split(' ').chain([&host, "connection:close", ""]).collect();
    let request = format!("{} {} HTTP/1.1\r\n{}\r\n", words[0], words[1], words[2..].join("\r\n"));
    let (mut connection, mut response) = (BufReader::new(send(to, &request).unwrap()), String::new());
    while !response.ends_with("\r\n\r\n") && connection.read_line(&mut response).unwrap() > 0 {}
    // After an answer of its own, Envoy waits a second before it closes the connection.
    let length =
        response.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    connection.take(length.unwrap_or(u64::MAX)).read_to_string(&mut response).unwrap();
    response
}

/// Sends such a request to an echo. Returns the path that arrived, or else the status.
pub(crate) fn arrival(to: SocketAddr, request: &str) -> String {
    let response = exchange(to, "api", request);
    let path = response.split_once(r#""path":""#).and_then(|(_, rest)| rest.split('"').next());
    path.or_else(|| response.split(' ').nth(1)).unwrap().into()
}

/// Text that a service sends unasked.
pub(crate) fn greeting(from: SocketAddr) -> String {
    let mut text = String::new();
    let _ = send(from, "").map(|mut connection| connection.read_to_string(&mut text));
    text
}

/// Open WebSocket, also through proxies for TCP.
pub(crate) struct WebSocket(TcpStream);

impl WebSocket {
    pub(crate) fn try_open(to: SocketAddr) -> Option<Self> {
        let request = "GET / HTTP/1.1\r\nhost: api\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        let (mut connection, mut head, mut byte) = (send(to, request)?, Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            connection.read_exact(&mut byte).ok()?;
            head.extend(byte);
        }
        head.starts_with(b"HTTP/1.1 101").then_some(Self(connection))
    }

    pub(crate) fn open(to: SocketAddr) -> Self {
        until("a WebSocket", WITHIN, || Self::try_open(to))
    }

    pub(crate) fn is_open(&mut self) -> bool {
        self.0.write_all(b"x").and_then(|()| self.0.read_exact(&mut [0])).is_ok()
    }

    /// Asks the service to close the connection.
    pub(crate) fn quit(&mut self) {
        self.0.write_all(b"q").unwrap();
    }

    /// Waits silently until the other side closes it.
    pub(crate) fn await_end(&mut self) {
        let ended = self.0.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(ended, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{ended:?}");
    }
}

/// Channel for gRPC, and the runtime on which its calls must run.
pub(crate) fn channel(to: SocketAddr) -> (Channel, Runtime) {
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{to}")).unwrap();
    (runtime.block_on(async { endpoint.connect_lazy() }), runtime)
}

/// Value of a metric in Envoy's admin interface.
pub(crate) fn stat(admin: SocketAddr, name: &str) -> Option<u64> {
    let text = http::get(&format!("http://{admin}/stats?filter=^{name}$"))?.text().ok()?;
    text.trim().rsplit(' ').next()?.parse().ok()
}

pub(crate) fn await_stat(admin: SocketAddr, name: &str, value: u64) {
    until_true(&format!("{name} = {value}"), WITHIN, || stat(admin, name) == Some(value));
}
