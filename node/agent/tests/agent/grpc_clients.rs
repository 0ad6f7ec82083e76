//! Habits of gRPC's own libraries, at the native port, at etcd's and at an agent's.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::net::SocketAddr;

use spine_server::{
    config::{HostPort, Options, OrOff},
    limits,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{
    relay::{call, exchange, framed},
    site::Site,
    support::{PATIENCE, dev_server},
};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const GO_AWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: [u8; 4] = [0, 0, 0, 8];
/// `POST`, `http` and `/`, from the static table.
const REQUEST_LINE: &[u8] = b"\x83\x86\x84";

async fn site() -> (Site, [SocketAddr; 3]) {
    let etcd_addr = Some(OrOff::On(HostPort::new("127.0.0.1", 0)));
    let server = dev_server(Options { etcd_addr, ..Options::default() }).await;
    let site = Site::around(server, tempfile::tempdir().unwrap(), &[]).await;
    let ports = [site.server.locations().grpc, site.server.locations().etcd, site.agent.grpc];
    (site, ports.map(Option::unwrap))
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Connection that is written frame by frame.
struct Connection {
    socket: TcpStream,
    next_stream: u32,
}

impl Connection {
    async fn open(port: SocketAddr) -> Self {
        let mut socket = TcpStream::connect(port).await.unwrap();
        let opening = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
        socket.write_all(&opening).await.unwrap();
        Self { socket, next_stream: 1 }
    }

    fn stream(&mut self) -> u32 {
        self.next_stream += 2;
        self.next_stream - 2
    }

    /// Sends cancelled calls in one piece, as a server finds them after a pause.
    async fn cancel(&mut self, count: usize) {
        let mut bytes = Vec::new();
        for _ in 0..count {
            let stream = self.stream();
            bytes.extend(frame(HEADERS, END_HEADERS, stream, &[REQUEST_LINE, b"\x01\x01a"].concat()));
            bytes.extend(frame(RESET, 0, stream, &CANCEL));
        }
        // The next call shows whether the connection has ended.
        let _ = self.socket.write_all(&bytes).await;
    }

    /// True if a call with this field before its others gets a response.
    async fn is_answered(&mut self, authority: &[u8]) -> bool {
        let stream = self.stream();
        let request = frame(HEADERS, END_HEADERS | END_STREAM, stream, &[authority, REQUEST_LINE].concat());
        let answered = async {
            self.socket.write_all(&request).await.ok()?;
            loop {
                let mut head = [0; 9];
                self.socket.read_exact(&mut head).await.ok()?;
                let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
                self.socket.read_exact(&mut payload).await.ok()?;
                if head[3] == GO_AWAY || head[5..] == stream.to_be_bytes() {
                    return Some(head[3]);
                }
            }
        };
        timeout(PATIENCE, answered).await.unwrap() == Some(HEADERS)
    }
}

#[tokio::test]
async fn a_target_may_list_several_servers() {
    let (_site, ports) = site().await;
    let lists =
        ["10.0.0.1:1,10.0.0.2:1", "[::1]:1,[::2]:1", "10.0.0.1:1%2C10.0.0.2:1", "%5B::1%5D:1,%5B::2%5D:1"];
    for port in ports {
        let mut connection = Connection::open(port).await;
        for list in lists {
            let field =
                [b"\x40\x0a:authority", &[list.len().try_into().unwrap()][..], list.as_bytes()].concat();
            assert!(connection.is_answered(&field).await, "{list} at {port}");
            // The newest entry of the table.
            assert!(connection.is_answered(b"\xbe").await, "{list} again at {port}");
        }
    }
}

#[tokio::test]
async fn cancelled_calls_end_a_connection_only_as_a_flood() {
    let (_site, ports) = site().await;
    let bounds =
        [limits::CANCELLED_CALLS_MAX, limits::ETCD_STREAMS_MAX as usize, limits::CANCELLED_CALLS_MAX];
    for (port, bound) in ports.into_iter().zip(bounds) {
        let mut connection = Connection::open(port).await;
        for count in [30, 1_000, bound] {
            connection.cancel(count).await;
            assert!(connection.is_answered(b"\x01\x01a").await, "{count} at {port}");
        }
        // A server that runs may begin some calls before it has read the others.
        let flood = async {
            while connection.is_answered(b"\x01\x01a").await {
                connection.cancel(5 * bound).await;
            }
        };
        timeout(PATIENCE, flood).await.unwrap();
    }
}

#[tokio::test]
async fn late_bodies_end_a_connection_only_as_a_flood() {
    const TOGETHER: u32 = 500;
    let (_site, [native, ..]) = site().await;
    let mut connection = Connection::open(native).await;
    // All streams before the first call count as closed.
    connection.next_stream = 1_000_001;
    let (mut sent, bound) = (0, u32::try_from(limits::STREAM_ERRORS_MAX).unwrap());
    while connection.is_answered(b"\x01\x01a").await {
        assert!(sent <= bound, "the connection is still open");
        let bodies = (sent..sent + TOGETHER).flat_map(|call| frame(DATA, END_STREAM, 2 * call + 1, b"x"));
        connection.socket.write_all(&bodies.collect::<Vec<_>>()).await.unwrap();
        sent += TOGETHER;
    }
    assert_eq!(sent, bound + TOGETHER);
}

#[tokio::test]
async fn the_health_service_knows_xds() {
    const SERVICE: &str = "envoy.service.discovery.v3.AggregatedDiscoveryService";
    let (_site, [native, _, agent]) = site().await;
    let (headers, ..) =
        exchange(native, call(&format!("{SERVICE}/StreamAggregatedResources"), &[], ().into())).await;
    assert!(headers.get("grpc-status").is_none_or(|status| status != "12"), "it is served");
    let message = [&[0x0a, SERVICE.len().try_into().unwrap()], SERVICE.as_bytes()].concat();
    for port in [native, agent] {
        let request = call("grpc.health.v1.Health/Check", &[], framed(0, &message).into());
        assert_eq!(exchange(port, request).await.1, framed(0, b"\x08\x01"), "serving");
    }
}
