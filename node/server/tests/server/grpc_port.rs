//! gRPC port, with clients that keep connections or calls open and send nothing more.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "strangers are part of the world outside; a test that can't go on fails"
)]

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::stream;
use http::Request;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use spine_fixtures::clock::ManualClock;
use spine_replica::{World, limits};
use spine_server::{
    config::{Config, HostPort, Mode, Options, OrOff},
    server::Server,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

async fn server() -> Server {
    let options = Options {
        name: Some("n1".into()),
        http_addr: Some(OrOff::Off),
        grpc_addr: Some(OrOff::On(HostPort::new("127.0.0.1", 0))),
        etcd_addr: Some(OrOff::On(HostPort::new("127.0.0.1", 0))),
        ..Options::default()
    };
    let config = Config::resolve(Mode::Dev, options, None).unwrap();
    Server::start(config, World::real().on_callers_runtime()).await.unwrap()
}

async fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.locations().grpc.unwrap()).await.unwrap();
    // The kernel delays small packets by its own clock, which isn't stopped.
    stream.set_nodelay(true).unwrap();
    stream
}

/// Checks that an operation took as long as its limit allows. The server's clock may have begun a moment
/// earlier, and the end may be noticed a moment later.
fn as_long(took: Duration, bound: Duration) {
    const MOMENT: Duration = Duration::from_secs(1);
    assert!(took + MOMENT >= bound && took <= bound + MOMENT, "{took:?} of {bound:?}");
}

/// Reads until the connection ends in any way.
async fn ended(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let _ = stream.read_to_end(&mut rest).await;
}

#[tokio::test]
async fn who_does_not_begin_to_speak_is_given_up() {
    let server = server().await;
    for begins_with in [&PREFACE[..0], &PREFACE[..PREFACE.len() - 1]] {
        let mut stream = connect(&server).await;
        stream.write_all(begins_with).await.unwrap();
        let (took, ()) = ManualClock::start().took(ended(&mut stream)).await;
        as_long(took, limits::PREFACE_TIME_MAX);
    }
    server.stop().await.unwrap();
}

/// An HTTP/2 frame.
struct Frame {
    kind: u8,
    flags: u8,
    payload: Vec<u8>,
}

const SETTINGS: u8 = 4;
const PING: u8 = 6;
const ACK: u8 = 1;

/// Next frame of this kind that has the flag ACK or not; `None` if the connection has ended.
async fn next(stream: &mut TcpStream, kind: u8, acknowledges: bool) -> Option<Frame> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.ok()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; length as usize];
        stream.read_exact(&mut payload).await.ok()?;
        let frame = Frame { kind: head[3], flags: head[4], payload };
        if frame.kind == kind && (frame.flags & ACK != 0) == acknowledges {
            return Some(frame);
        }
    }
}

#[tokio::test]
async fn who_gives_no_sign_of_life_is_given_up() {
    let server = server().await;
    let mut stream = connect(&server).await;
    stream.write_all(PREFACE).await.unwrap();
    // An empty settings frame, which the server acknowledges.
    stream.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await.unwrap();
    next(&mut stream, SETTINGS, true).await.unwrap();
    let clock = ManualClock::start();
    // As long as each ping is answered, the server sends another one.
    for _ in 0..3 {
        let (took, ping) = clock.took(next(&mut stream, PING, false)).await;
        as_long(took, limits::PING_EVERY);
        let ping = ping.unwrap();
        let head = [0, 0, 8, PING, ACK, 0, 0, 0, 0];
        stream.write_all(&[&head[..], &ping.payload].concat()).await.unwrap();
    }
    let (_, asked) = clock.took(next(&mut stream, PING, false)).await;
    assert!(asked.is_some());
    let (took, asked) = clock.took(next(&mut stream, PING, false)).await;
    assert!(asked.is_none(), "it has ended");
    as_long(took, spine_server::limits::PING_ANSWER_TIME_MAX);
    drop(clock);
    server.stop().await.unwrap();
}

/// The client is alive and answers pings, but its message never ends.
#[tokio::test]
async fn a_call_whose_message_does_not_come_is_given_up() {
    let server = server().await;
    let (mut client, connection) = http2::Builder::new(TokioExecutor::new())
        .handshake(TokioIo::new(connect(&server).await))
        .await
        .unwrap();
    tokio::spawn(connection);
    let clock = ManualClock::start();
    for method in ["spine.v1.KV/Put", "spine.v1.Watch/Watch"] {
        let request = Request::post(format!("http://spine/{method}"))
            .header("content-type", "application/grpc")
            .body(Body::from_stream(stream::pending::<Result<Bytes, Infallible>>()))
            .unwrap();
        let (took, answer) = clock.took(client.send_request(request)).await;
        as_long(took, spine_registry::limits::BODY_TIME_MAX);
        let answer = answer.unwrap();
        let said = |key: &str| answer.headers()[key].to_str().unwrap().to_owned();
        assert_eq!(said("spine-code"), "message_too_slow", "{method}");
        assert_eq!(said("spine-outcome"), "not-applied", "{method}");
    }
    drop((clock, client));
    server.stop().await.unwrap();
}

#[tokio::test]
async fn etcds_port_limits_its_streams_and_gives_a_silent_client_up() {
    const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
    let server = server().await;
    let address = server.locations().etcd.unwrap();
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(PREFACE).await.unwrap();
    let settings = next(&mut stream, SETTINGS, false).await.unwrap().payload;
    let limit = settings.chunks(6).find_map(|setting| setting.strip_prefix(&MAX_CONCURRENT_STREAMS));
    assert_eq!(limit.unwrap(), spine_server::limits::ETCD_STREAMS_MAX.to_be_bytes());
    stream = TcpStream::connect(address).await.unwrap();
    let (took, ()) = ManualClock::start().took(ended(&mut stream)).await;
    as_long(took, limits::PREFACE_TIME_MAX);
    server.stop().await.unwrap();
}
