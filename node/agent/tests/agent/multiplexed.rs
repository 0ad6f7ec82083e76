//! The one connection of an agent that uses TLS.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use async_trait::async_trait;
use futures::future::join_all;
use http::Request;
use http_body_util::BodyExt;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::json;
use spine_agent::{
    Agent,
    limits::{AGENT_SHARED_REQUEST_BYTES_MAX, AGENT_SHARED_REQUESTS_MAX},
};
use spine_fixtures::{certificates::Certificates, wait};
use spine_proto::v1;
use spine_replica::{
    World,
    tls::PemFile,
    world::net::{Listener, Net, OsNet, Stream},
};
use spine_server::{
    config::{ClientAuth, HostPort, Options, OrOff},
    server::Server,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    sync::Notify,
    time::timeout,
};

use crate::relay::{call, framed};
use crate::support::{PATIENCE, REGISTER, ask, dev_server, http, put, read_until, settings_joining};

/// Network of an agent, which counts its connections and can let the open ones lead nowhere.
#[derive(Debug, Default)]
struct Wires {
    made: AtomicUsize,
    cut: Arc<Notify>,
}

#[async_trait]
impl Net for Wires {
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        OsNet.listen(address).await
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let mut server = OsNet.connect(address).await?;
        self.made.fetch_add(1, Ordering::Relaxed);
        let (near, mut far) = tokio::io::duplex(64 << 10);
        let cut = self.cut.clone().notified_owned();
        tokio::spawn(async move {
            tokio::select! {
                _ = copy_bidirectional(&mut far, &mut server) => {}
                () = cut => std::future::pending().await,
            }
        });
        Ok(Box::new(near))
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        OsNet.resolve(host, port).await
    }
}

/// Agent that reaches its server with TLS.
struct TlsAgent {
    agent: Agent,
    wires: Arc<Wires>,
    _place: TempDir,
}

impl TlsAgent {
    async fn start(certificates: &Certificates, https: SocketAddr) -> Self {
        let (place, wires) = (tempfile::tempdir().unwrap(), Arc::<Wires>::default());
        let ca = certificates.ca();
        let more = ["--tls-ca", ca.to_str().unwrap()];
        let settings = settings_joining(place.path(), "web7", &format!("https://{https}"), &more);
        let agent = Agent::start(settings, World { net: wires.clone(), ..World::real() }).await.unwrap();
        Self { agent, wires, _place: place }
    }

    fn http(&self) -> SocketAddr {
        self.agent.http.unwrap()
    }

    fn connections_made(&self) -> usize {
        self.wires.made.load(Ordering::Relaxed)
    }
}

fn with_https(certificates: &Certificates) -> Options {
    let files = certificates.server();
    Options {
        https_addr: Some(OrOff::On(HostPort::new("127.0.0.1", 0))),
        tls_cert: Some(files.certificate),
        tls_key: Some(files.key),
        ..Options::default()
    }
}

async fn server_and_agent() -> (Server, TlsAgent, Certificates) {
    let certificates = Certificates::new();
    let server = dev_server(with_https(&certificates)).await;
    let agent = TlsAgent::start(&certificates, server.locations().https.unwrap()).await;
    (server, agent, certificates)
}

/// Server, and a connection to it on which the protocol of agents is chosen.
async fn server_and_connection() -> (Server, Box<dyn Stream>) {
    let certificates = Certificates::new();
    let server = dev_server(with_https(&certificates)).await;
    let authorities = PemFile::new("CA", &certificates.ca()).authorities().unwrap();
    let mut config = spine_net::ClientTls::trusting(Arc::unwrap_or_clone(authorities).into()).offering(&[]);
    config.alpn_protocols = vec![spine_consul::host::MULTIPLEXED.into()];
    let stream = OsNet.connect(server.locations().https.unwrap()).await.unwrap();
    (server, spine_net::secure(stream, "localhost".try_into().unwrap(), Arc::new(config)).await.unwrap())
}

/// Line of a request that waits for the next change of a path's result.
async fn blocking(address: SocketAddr, path: &str) -> String {
    let first = ask(address, &format!("GET {path}"), "").await;
    format!("GET {path}?index={}", first.header("x-consul-index").unwrap())
}

async fn await_waiters(server: &Server, count: usize) {
    let registry = server.registry();
    let reached = wait::until(PATIENCE, async || (registry.hub().waiting() >= count).then_some(()));
    reached.await.unwrap_or_else(|| panic!("only {} requests wait", registry.hub().waiting()));
}

#[tokio::test(flavor = "multi_thread")]
async fn all_requests_share_one_connection_except_large_ones() {
    let (server, agent, _certificates) = server_and_agent().await;
    let host = agent.http();
    let mut lines = Vec::new();
    for service in ["a", "b", "c"] {
        // The agent's copy would answer without a request.
        lines.push(blocking(host, &format!("/v1/health/service/{service}")).await + "&consistent");
    }
    // Long enough for the server to compress it.
    let tag = "x".repeat(200);
    let changes = async {
        // The agent itself waits for its rows and for beats.
        await_waiters(&server, lines.len() + 2).await;
        for service in ["a", "b", "c"] {
            put(host, REGISTER, &json!({ "Name": service, "Tags": [tag] }).to_string()).await;
        }
    };
    let (answers, ()) = tokio::join!(join_all(lines.iter().map(|line| ask(host, line, ""))), changes);
    for answer in answers {
        assert!(answer.body.len() > spine_consul::limits::GZIP_BYTES_MIN);
        assert_eq!(answer.json()[0]["Service"]["Tags"][0], tag);
        assert_eq!(answer.header("content-encoding"), None);
    }
    assert_eq!(agent.connections_made(), 1);
    put(host, "/v1/kv/large", &"v".repeat(AGENT_SHARED_REQUEST_BYTES_MAX)).await;
    assert_eq!(agent.connections_made(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_leads_nowhere_is_replaced_while_a_query_waits() {
    let (server, agent, _certificates) = server_and_agent().await;
    put(http(&server), "/v1/kv/a", "old").await;
    let line = blocking(agent.http(), "/v1/kv/a").await + "&stale";
    let change = async {
        await_waiters(&server, 3).await;
        agent.wires.cut.notify_waiters();
        put(http(&server), "/v1/kv/a", "new").await;
    };
    let (answer, ()) = tokio::join!(ask(agent.http(), &line, ""), change);
    assert_eq!(answer.json()[0]["Value"], "bmV3");
    assert_eq!(agent.connections_made(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_reads_no_large_body_from_the_shared_connection() {
    let (server, stream) = server_and_connection().await;
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let most = spine_consul::limits::MULTIPLEXED_BODY_BYTES_MAX;
    for (bytes, status) in [(most, 200), (most + 1, 400)] {
        let request = Request::put("https://localhost/v1/kv/a").body("v".repeat(bytes)).unwrap();
        assert_eq!(sender.send_request(request).await.unwrap().status(), status);
    }
    assert_eq!(ask(http(&server), "GET /v1/kv/a?raw", "").await.body.len(), most);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_feed_takes_any_number_of_requests_on_the_shared_connection() {
    let (_server, stream) = server_and_connection().await;
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let nothing =
        framed(0, &v1::FollowRequest { drop: vec![1; 1_000], ..Default::default() }.encode_to_vec());
    let mut requests = nothing.repeat(spine_consul::limits::MULTIPLEXED_BODY_BYTES_MAX / 500);
    requests.extend(framed(0, &v1::FollowRequest { sync: 7, ..Default::default() }.encode_to_vec()));
    let response = sender.send_request(call("spine.v1.Feed/Follow", &[], requests.into())).await.unwrap();
    let (mut body, mut received) = (response.into_body(), Vec::new());
    loop {
        let frame = timeout(PATIENCE, body.frame()).await.unwrap().unwrap().unwrap();
        received.extend(frame.into_data().expect("the stream goes on"));
        // A beat is shorter than 256 bytes.
        while let Some(message) = received.get(4).and_then(|length| received.get(5..5 + usize::from(*length)))
        {
            let (response, length) = (v1::FollowResponse::decode(message).unwrap(), message.len());
            if matches!(response.kind, Some(v1::follow_response::Kind::Beat(beat)) if beat.sync == 7) {
                return;
            }
            received.drain(..5 + length);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_may_give_up_all_its_requests_before_the_server_has_read_them() {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    // A client library would send nothing of a request that is given up so early.
    let frame = |kind: u8, flags: u8, stream: usize, payload: &[u8]| {
        let [length, stream] = [payload.len(), stream].map(|it| u32::try_from(it).unwrap().to_be_bytes());
        [&length[1..], &[kind, flags], &stream, payload].concat()
    };
    let mut frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    frames.extend(frame(SETTINGS, 0, 0, &[]));
    for stream in (1..).step_by(2).take(AGENT_SHARED_REQUESTS_MAX) {
        // A complete `GET /` with https, and its cancellation.
        frames.extend(frame(HEADERS, 5, stream, &[0x82, 0x87, 0x84]));
        frames.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    frames.extend(frame(PING, 0, 0, &[0; 8]));
    let (_server, mut stream) = server_and_connection().await;
    stream.write_all(&frames).await.unwrap();
    stream.flush().await.unwrap();
    loop {
        let mut head = [0; 9];
        timeout(PATIENCE, stream.read_exact(&mut head)).await.unwrap().unwrap();
        assert_ne!(head[3], GOAWAY);
        if head[3] == PING {
            break;
        }
        stream.read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_without_the_certificate_that_a_server_demands_says_so() {
    let certificates = Certificates::new();
    let options = Options {
        tls_client_ca: Some(certificates.ca()),
        tls_client_auth: Some(ClientAuth::Require),
        ..with_https(&certificates)
    };
    let server = dev_server(options).await;
    let agent = TlsAgent::start(&certificates, server.locations().https.unwrap()).await;
    read_until(agent.http(), "/v1/kv/a", |answer| answer.body.contains("give --client-cert")).await;
}
