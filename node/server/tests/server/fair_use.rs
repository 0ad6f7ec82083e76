//! Limits for each client: one that is too greedy is refused, and another one is served.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{net::SocketAddr, time::Duration};

use spine_fixtures::wait::{until, until_true};
use spine_proto::v1::{
    self, catalog_client::CatalogClient, health_client::HealthClient, kv_client::KvClient,
    lease_client::LeaseClient, watch_client::WatchClient,
};
use spine_replica::World;
use spine_server::{
    config::{Config, HostPort, Mode, Options, OrOff},
    limits::{HOST_QUERIES_MAX, RESERVE_CONNECTIONS_MAX, RESERVE_SILENCE_MAX},
    server::Server,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::timeout,
};
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint},
};

const PATIENCE: Duration = Duration::from_secs(30);
/// Addresses of two clients on this machine.
const GREEDY: &str = "127.0.0.1:0";
const MODEST: &str = "127.0.0.2:0";
const SERVERS: &str = "GET /v1/spine/host/servers";

async fn start(options: Options) -> Server {
    let free = || Some(OrOff::On(HostPort::new("127.0.0.1", 0)));
    let options = Options { name: Some("n1".into()), http_addr: free(), grpc_addr: free(), ..options };
    let config = Config::resolve(Mode::Dev, options, None).unwrap();
    Server::start(config, World::real()).await.unwrap()
}

async fn connect(from: &str, server: &Server) -> TcpStream {
    let from: SocketAddr = from.parse().unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(from).unwrap();
    socket.connect(server.locations().http.unwrap()).await.unwrap()
}

/// Sends a request from an address. Returns the whole response; it is empty if the connection was refused.
async fn ask(from: &str, server: &Server, request: &str) -> String {
    let mut stream = connect(from, server).await;
    let request = format!("{request} HTTP/1.1\r\nhost: spine\r\nconnection: close\r\n\r\n");
    let _ = stream.write_all(request.as_bytes()).await;
    let mut answer = Vec::new();
    let _ = timeout(PATIENCE, stream.read_to_end(&mut answer)).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

/// Repeats a request until its response begins with a status line.
async fn until_status(from: &str, server: &Server, request: &str, status: &str) -> String {
    let answer = until(PATIENCE, async || {
        let answer = ask(from, server, request).await;
        answer.starts_with(&format!("HTTP/1.1 {status}")).then_some(answer)
    });
    answer.await.expect(status)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_greedy_client_of_the_http_api_gets_429_and_another_one_is_served() {
    let server = start(Options { client_rate: Some(2), ..Options::default() }).await;
    let list = "GET /v1/catalog/services";
    let mut refused = String::new();
    while !refused.starts_with("HTTP/1.1 429") {
        refused = ask(GREEDY, &server, list).await;
    }
    assert!(refused.contains("retry-after: 1\r\n"), "{refused}");
    assert!(refused.ends_with("limit of 2 requests a second: try again in 1 s"), "{refused}");
    assert!(ask(MODEST, &server, list).await.starts_with("HTTP/1.1 200"));

    // Without heartbeats a healthy service would be removed.
    for heartbeat in ["/v1/agent/check/pass/web", "/v1/session/renew/7"] {
        for _ in 0..5 {
            let answer = ask(GREEDY, &server, &format!("PUT {heartbeat}")).await;
            assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
        }
    }
    let metrics = ask(GREEDY, &server, "GET /metrics").await;
    assert!(metrics.contains("spine_client_refusals_total{limit=\"rate\"}"), "{metrics}");
    until_status(GREEDY, &server, list, "200").await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_query_counts_until_it_ends() {
    let server = start(Options { client_requests_max: Some(1), ..Options::default() }).await;
    let read = "GET /v1/kv/missing";
    let answer = ask(GREEDY, &server, read).await;
    let index = answer.split("x-consul-index: ").nth(1).unwrap().lines().next().unwrap();
    let blocking = format!("{read}?index={index}&wait=5m HTTP/1.1\r\nhost: spine\r\n\r\n");
    let mut waiting = [connect(GREEDY, &server).await, connect(GREEDY, &server).await];
    for connection in &mut waiting {
        connection.write_all(blocking.as_bytes()).await.unwrap();
    }
    // Once either is refused, the other one has the only place.
    let [first, second] = &mut waiting;
    tokio::select! {
        _ = first.read_u8() => {}
        _ = second.read_u8() => {}
    }
    until_status(GREEDY, &server, read, "429").await;
    assert!(ask(MODEST, &server, read).await.starts_with("HTTP/1.1 404"));
    drop(waiting);
    until_status(GREEDY, &server, read, "404").await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_has_a_limited_number_of_connections() {
    let server = start(Options { client_connections_max: Some(1), ..Options::default() }).await;
    let held = connect(GREEDY, &server).await;
    let mut reserve = Vec::new();
    for _ in 0..RESERVE_CONNECTIONS_MAX {
        let mut agent = connect(GREEDY, &server).await;
        assert!(ask_as_host(&mut agent, SERVERS, "").await.starts_with("HTTP/1.1 200"));
        reserve.push(agent);
    }
    assert_eq!(ask(GREEDY, &server, "GET /livez").await, "", "closed without an answer");
    assert!(ask(MODEST, &server, "GET /livez").await.starts_with("HTTP/1.1 200"));
    drop(held);
    until_status(GREEDY, &server, "GET /v1/catalog/services", "200").await;
    drop(reserve);
    server.stop().await.unwrap();
}

/// Sends a request of the host `web1` on an open connection. Returns the head of the response.
async fn ask_as_host(stream: &mut TcpStream, request: &str, body: &str) -> String {
    let length = body.len();
    let headers = format!("host: spine\r\nx-spine-host: web1\r\ncontent-length: {length}");
    stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(timeout(PATIENCE, stream.read_u8()).await.unwrap().unwrap().into());
    }
    let length = head.split("content-length: ").nth(1).unwrap().lines().next().unwrap();
    stream.read_exact(&mut vec![0; length.parse().unwrap()]).await.unwrap();
    head
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_at_all_its_limits_renews_its_lease() {
    let options = Options { client_rate: Some(1), client_connections_max: Some(1), ..Options::default() };
    let server = start(options).await;
    let mut held = connect(GREEDY, &server).await;
    while !ask_as_host(&mut held, "GET /v1/kv/a", "").await.starts_with("HTTP/1.1 429") {}

    let mut agent = connect(GREEDY, &server).await;
    let registration = ("PUT /v1/spine/host", r#"{"Address":"127.0.0.1","Lease":"1h"}"#);
    for (request, body) in [registration].into_iter().chain([("PUT /v1/spine/host/lease", ""); 5]) {
        let head = ask_as_host(&mut agent, request, body).await;
        assert!(head.starts_with("HTTP/1.1 200") && !head.contains("connection: close"), "{head}");
    }

    for (request, status) in [
        ("PUT /v1/agent/check/pass/web", 404),
        ("GET /v1/catalog/services", 429),
        ("POST /v1/spine/host/dns", 429),
        ("PUT /v1/spine/host", 400),
    ] {
        let mut program = connect(GREEDY, &server).await;
        let head = ask_as_host(&mut program, request, "").await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{head}");
        assert!(timeout(PATIENCE, program.read_u8()).await.unwrap().is_err(), "it can't hold the reserve");
    }
    drop((held, agent));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_loses_the_reserve_and_an_idle_agent_keeps_it() {
    let server = start(Options { client_connections_max: Some(1), ..Options::default() }).await;
    let held = connect(GREEDY, &server).await;
    let mut agent = connect(GREEDY, &server).await;
    assert!(ask_as_host(&mut agent, SERVERS, "").await.starts_with("HTTP/1.1 200"));
    let mut silent = connect(GREEDY, &server).await;
    assert!(timeout(10 * RESERVE_SILENCE_MAX, silent.read_u8()).await.unwrap().is_err());
    assert!(ask_as_host(&mut agent, SERVERS, "").await.starts_with("HTTP/1.1 200"));
    drop((held, agent));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_few_blocking_queries_of_hosts_are_exempt() {
    let server = start(Options { client_requests_max: Some(1), ..Options::default() }).await;
    let mut agent = connect(MODEST, &server).await;
    ask_as_host(&mut agent, "PUT /v1/spine/host", r#"{"Address":"127.0.0.1","Lease":"1h"}"#).await;
    let head = ask_as_host(&mut agent, "GET /v1/spine/host/state", "").await;
    let index = head.split("x-consul-index: ").nth(1).unwrap().lines().next().unwrap();
    let blocking = format!(
        "GET /v1/spine/host/state?index={index}&wait=5m HTTP/1.1\r\nhost: spine\r\nx-spine-host: web1\r\n\r\n"
    );
    // One more takes the only ordinary place, and the last is refused.
    let mut waiting = Vec::new();
    for _ in 0..HOST_QUERIES_MAX + 2 {
        let mut connection = connect(GREEDY, &server).await;
        connection.write_all(blocking.as_bytes()).await.unwrap();
        waiting.push(Box::pin(async move {
            let mut status = [0; 12];
            connection.read_exact(&mut status).await.unwrap();
            status
        }));
    }
    let (status, _, waiting) = timeout(PATIENCE, futures::future::select_all(waiting)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 429");
    for (request, is_limited) in
        [("PUT /v1/spine/host/control", true), ("POST /v1/spine/host/dns", false), (SERVERS, false)]
    {
        let answer = ask(GREEDY, &server, request).await;
        assert_eq!(answer.starts_with("HTTP/1.1 429"), is_limited, "{request}: {answer}");
    }
    drop((waiting, agent));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_of_beats_count_as_queries_of_hosts_and_end_with_the_server() {
    let server = start(Options { client_requests_max: Some(1), ..Options::default() }).await;
    let follow = format!("{SERVERS} HTTP/1.1\r\nhost: spine\r\nx-spine-follow: true\r\n\r\n");
    let (mut streams, mut statuses) = (Vec::new(), Vec::new());
    for _ in 0..HOST_QUERIES_MAX + 2 {
        let mut connection = connect(GREEDY, &server).await;
        connection.write_all(follow.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        connection.read_exact(&mut status).await.unwrap();
        statuses.push(status);
        streams.push(connection);
    }
    assert_eq!(statuses.pop().as_ref(), Some(b"HTTP/1.1 429"));
    assert!(statuses.iter().all(|status| status == b"HTTP/1.1 200"));

    let mut sent = Vec::new();
    while !sent.ends_with(b"\r\n1\r\n\n\r\n") {
        sent.push(timeout(PATIENCE, streams[0].read_u8()).await.unwrap().unwrap());
    }
    server.stop().await.unwrap();
    streams[0].read_to_end(&mut sent).await.unwrap();
    let sent = String::from_utf8(sent).unwrap();
    assert!(sent.matches(r#""IsReady":true"#).count() == 1 && sent.ends_with("\r\n0\r\n\r\n"), "{sent}");
}

async fn get(client: &mut KvClient<Channel>, token: Option<&str>) -> Result<(), Status> {
    let mut request = Request::new(v1::GetRequest { key: "a".into(), ..v1::GetRequest::default() });
    if let Some(token) = token {
        let bearer = format!("Bearer {token}").parse().unwrap();
        request.metadata_mut().insert("authorization", bearer);
    }
    client.get(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_greedy_client_of_the_native_api_is_refused_and_the_holder_of_a_token_is_served() {
    const TOKEN: &str = "7d4b0f5c-0a35-4a0b-9c52-0c1f5a5e9a11";
    let server = start(Options {
        client_rate: Some(2),
        governance: Some("writes".into()),
        initial_management_token: Some(TOKEN.parse().unwrap()),
        ..Options::default()
    })
    .await;
    let registry = server.registry();
    let is_bootstrapped = async || registry.hub().newest().governance().bootstrapped().is_some();
    until_true("the first token exists", PATIENCE, is_bootstrapped).await;
    let address = format!("http://{}", server.locations().grpc.unwrap());
    let mut client = KvClient::connect(address).await.unwrap();
    let refused = loop {
        // Nothing tells a forged token from none, so it brings no further requests.
        let forged = get(&mut client, Some("forged")).await;
        if let Err(status) = forged.and(get(&mut client, None).await) {
            break status;
        }
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    let metadata = refused.metadata();
    assert_eq!(metadata.get("spine-code").unwrap(), "client_limit");
    let retry_after: u64 = metadata.get("spine-retry-after-ms").unwrap().to_str().unwrap().parse().unwrap();
    assert!((1..=1_000).contains(&retry_after), "{retry_after}");
    get(&mut client, Some(TOKEN)).await.unwrap();
    server.stop().await.unwrap();
}

/// Requests of the native API that keep something alive, one after the other. Returns their errors.
async fn keep_alive(channel: &Channel) -> Vec<Status> {
    let renewal = v1::LeaseRenewRequest { id: vec![7; 16].into() };
    let renewed = LeaseClient::new(channel.clone()).renew(renewal).await;
    let report = v1::UpdateCheckRequest {
        node: "n1".into(),
        check: "none".into(),
        status: v1::Status::Passing.into(),
        ..v1::UpdateCheckRequest::default()
    };
    let reported = HealthClient::new(channel.clone()).update_check(report).await;
    let service = v1::Service { name: "web".into(), ..v1::Service::default() };
    let registration = v1::RegisterRequest { service: Some(service), ..v1::RegisterRequest::default() };
    let registered = CatalogClient::new(channel.clone()).register(registration).await;
    let results = [renewed.map(drop), reported.map(drop), registered.map(drop)];
    results.into_iter().filter_map(Result::err).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_greedy_client_of_the_native_api_keeps_its_leases_and_services() {
    let server = start(Options { client_rate: Some(1), ..Options::default() }).await;
    let address = format!("http://{}", server.locations().grpc.unwrap());
    let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
    let mut client = KvClient::new(channel.clone());
    while get(&mut client, None).await.is_ok() {}
    for _ in 0..10 {
        for error in keep_alive(&channel).await {
            assert_ne!(error.code(), Code::ResourceExhausted, "{error}");
        }
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_counts_until_it_ends() {
    let server = start(Options { client_requests_max: Some(1), ..Options::default() }).await;
    let address = format!("http://{}", server.locations().grpc.unwrap());
    let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
    let all = v1::Topic { topic: Some(v1::topic::Topic::Services(v1::Services {})) };
    let request = v1::WatchRequest { topics: vec![all], ..v1::WatchRequest::default() };
    let stream = WatchClient::new(channel.clone()).watch(request).await.unwrap();
    let mut client = KvClient::new(channel);
    for _ in 0..3 {
        let refused = get(&mut client, None).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    }
    drop(stream);
    until_true("the watch has ended", PATIENCE, async || get(&mut client, None).await.is_ok()).await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn large_puts_that_fill_the_room_for_bodies_get_no_other_client_refused() {
    const BYTES: usize = 512 << 10;
    let server = start(Options { memory_limit: Some(256 << 20), ..Options::default() }).await;
    let head = format!(
        "PUT /v1/kv/a HTTP/1.1\r\nhost: spine\r\nconnection: close\r\ncontent-length: {BYTES}\r\n\r\n"
    );
    let put = [head.as_bytes(), &vec![7; BYTES]].concat();
    // Each lacks its last byte. Together they need more room than there is.
    let mut flood = tokio::task::JoinSet::new();
    for _ in 0..60 {
        let (mut stream, put) = (connect(GREEDY, &server).await, put.clone());
        flood.spawn(async move { (stream.write_all(&put[..put.len() - 1]).await, stream) });
    }
    let is_full = async || {
        let metrics = ask(GREEDY, &server, "GET /metrics").await;
        let used =
            metrics.lines().find_map(|line| line.strip_prefix("spine_memory_used_bytes{use=\"bodies\"} "));
        used.unwrap().parse::<usize>().unwrap() > 40 << 20
    };
    until_true("the flood holds the room", PATIENCE, is_full).await;
    for _ in 0..3 {
        let mut stream = connect(MODEST, &server).await;
        stream.write_all(&put).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }

    let named = ask(MODEST, &server, "GET /v1/agent/metrics?format=prometheus").await;
    let first = named.lines().find(|line| line.starts_with("spine_busiest_client_named_work_ratio{"));
    assert!(first.is_some_and(|line| line.contains("client=\"127.0.0.1\"")), "{named}");
    let public = ask(MODEST, &server, "GET /metrics").await;
    assert!(
        public.contains("spine_busiest_client_work_ratio{rank=\"2\"} 0.") && !public.contains("client=\""),
        "{public}"
    );
    drop(flood);
    server.stop().await.unwrap();
}
