//! Calls that don't concern the host reach a server as they are, and clients stay with their agent.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "clients are part of the world outside; a test that can't go on fails"
)]

use std::{convert::Infallible, net::SocketAddr, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use spine_agent::limits::{AGENT_GRPC_READ_BYTES_MAX, AGENT_GRPC_UNREAD_AFTER};
use spine_client::{Client, Error, Registration, proto as v1};
use spine_fixtures::{certificates::Certificates, wait};
use spine_native::limits::GRPC_MESSAGE_BYTES_MAX;
use spine_server::config::Options;
use tokio::{net::TcpStream, time::timeout};
use tonic::transport::Channel;

use crate::{
    log::Warnings,
    site::Site,
    support::{PATIENCE, dev_server},
};

async fn connect(address: SocketAddr) -> SendRequest<Body> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

pub(crate) fn call(path: &str, headers: &[(&str, &str)], body: Body) -> Request<Body> {
    let request = Request::post(format!("http://spine/{path}")).header("content-type", "application/grpc");
    headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)).body(body).unwrap()
}

pub(crate) fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

/// Headers, messages and trailers of a response.
pub(crate) async fn exchange(
    address: SocketAddr,
    request: Request<Body>,
) -> (HeaderMap, Bytes, Option<HeaderMap>) {
    let (mut head, body) = connect(address).await.send_request(request).await.unwrap().into_parts();
    for varying in ["date", "spine-host", "spine-host-address"] {
        head.headers.remove(varying);
    }
    let body = body.collect().await.unwrap();
    let trailers = body.trailers().cloned();
    (head.headers, body.to_bytes(), trailers)
}

#[tokio::test]
async fn the_feed_passes_in_both_directions() {
    use v1::{follow_response::Kind, subscription::Services};

    let site = Site::start().await;
    let channel =
        Channel::from_shared(format!("http://{}", site.agent.grpc.unwrap())).unwrap().connect_lazy();
    let (requests, sent) = futures::channel::mpsc::unbounded();
    let mut responses = v1::feed_client::FeedClient::new(channel).follow(sent).await.unwrap().into_inner();
    for id in [1, 2] {
        let services = Some(Services::Service("web".into()));
        let subscribe = vec![v1::Subscription { id, services, ..Default::default() }];
        requests.unbounded_send(v1::FollowRequest { subscribe, ..Default::default() }).unwrap();
        let synced =
            async { while responses.message().await.unwrap().unwrap().kind != Some(Kind::Synced(id)) {} };
        timeout(PATIENCE, synced).await.unwrap();
    }
}

#[tokio::test]
async fn a_response_is_the_same_as_at_the_server() {
    let site = Site::start().await;
    site.local.kv.put("large", vec![7; 400_000]).await.unwrap();
    let get = framed(0, &v1::GetRequest { key: "large".into(), ..Default::default() }.encode_to_vec());
    let too_large = [&[0][..], &u32::MAX.to_be_bytes()].concat();
    let register = "spine.v1.Catalog/Register";
    for (path, headers, body) in [
        ("spine.v1.KV/Get", &[][..], get.clone()),
        ("spine.v1.KV/Get", &[("grpc-accept-encoding", "gzip")], get.clone()),
        ("spine.v1.KV/Get", &[("authorization", "Bearer unknown")], get.clone()),
        ("spine.v1.KV/Later", &[], get),
        ("grpc.health.v1.Health/Check", &[], framed(0, b"")),
        (register, &[("grpc-encoding", "gzip")], framed(1, b"packed")),
        (register, &[], framed(0, b"\xff")),
        (register, &[], too_large),
        (register, &[], Vec::new()),
    ] {
        let at = async |address| exchange(address, call(path, headers, body.clone().into())).await;
        // A response has the applied index, which the agent's lease may raise between the two calls.
        let same = wait::until(PATIENCE, async || {
            let (passed, direct) =
                (at(site.agent.grpc.unwrap()).await, at(site.server.locations().grpc.unwrap()).await);
            assert_eq!((&passed.0, &passed.2), (&direct.0, &direct.2), "{path} {headers:?}");
            (passed.1 == direct.1).then_some(())
        });
        assert!(same.await.is_some(), "the messages differ: {path} {headers:?}");
    }
}

#[tokio::test]
async fn a_stream_passes_in_both_directions_while_it_is_open() {
    let site = Site::start().await;
    let (questions, asked) = futures::channel::mpsc::unbounded::<Result<Vec<u8>, Infallible>>();
    let request =
        call("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &[], Body::from_stream(asked));
    let mut answers =
        connect(site.agent.grpc.unwrap()).await.send_request(request).await.unwrap().into_body();
    for _ in 0..3 {
        // Field 7, `list_services`.
        questions.unbounded_send(Ok(framed(0, b"\x3a\x00"))).unwrap();
        let answer = timeout(PATIENCE, answers.frame()).await.unwrap().unwrap().unwrap().into_data().unwrap();
        assert!(String::from_utf8_lossy(&answer).contains("spine.v1.Catalog"));
    }
    drop(questions);
    assert_eq!(answers.collect().await.unwrap().trailers().unwrap()["grpc-status"], "0");
}

#[tokio::test]
async fn a_client_with_tls_reaches_the_server_itself() {
    let log = Warnings::capture();
    let data = tempfile::tempdir().unwrap();
    let certificates = Certificates::new();
    let files = certificates.server();
    let (tls_cert, tls_key, grpc_tls) =
        (Some(files.certificate), Some(files.key), Some("prefer".parse().unwrap()));
    let server = dev_server(Options { tls_cert, tls_key, grpc_tls, ..Options::default() }).await;
    let site = Site::around(server, data, &[]).await;
    let secure = Client::builder(&format!("https://{}", site.agent.grpc.unwrap()))
        .ca_certificates(std::fs::read(certificates.ca()).unwrap())
        .build()
        .unwrap();
    secure.kv.put("color", "blue").await.unwrap();
    assert_eq!(secure.host(), None);
    assert_eq!(log.count("connect to the agent without TLS"), 1);
}

#[tokio::test]
async fn messages_beyond_the_room_wait_and_other_calls_pass() {
    let site = Site::start().await;
    let prefix = [&[0][..], &u32::try_from(GRPC_MESSAGE_BYTES_MAX).unwrap().to_be_bytes()].concat();
    let mut connection = connect(site.agent.grpc.unwrap()).await;
    let mut begin = |_| {
        let body = stream::iter([Ok::<_, Infallible>(prefix.clone())]).chain(stream::pending());
        connection.send_request(call("spine.v1.Catalog/Register", &[], Body::from_stream(body)))
    };
    let stalled: Vec<_> = (0..AGENT_GRPC_READ_BYTES_MAX / GRPC_MESSAGE_BYTES_MAX).map(&mut begin).collect();
    let web = Registration::new("web", "", 80);
    let message = framed(0, &v1::RegisterRequest::from(web.clone()).encode_to_vec());
    wait::until_true("a registration waits until its deadline", PATIENCE, async || {
        let request = call("spine.v1.Catalog/Register", &[("grpc-timeout", "1S")], message.clone().into());
        let (headers, ..) = timeout(PATIENCE / 2, exchange(site.agent.grpc.unwrap(), request)).await.unwrap();
        headers.get("spine-code").is_some_and(|code| code == "deadline")
    })
    .await;
    site.local.kv.put("color", "blue").await.unwrap();
    drop(stalled);
    site.local.catalog.register(web).await.unwrap();
}

#[tokio::test]
async fn a_client_that_follows_the_members_sends_the_hosts_calls_to_its_agent() {
    let site = Site::start().await;
    let builder = Client::builder(&site.agent.grpc.unwrap().to_string());
    let client = builder.follow_members(true).prefer_leader(true).exactly_once(true).build().unwrap();
    wait::until_true("it has learned the server", PATIENCE, async || client.servers().len() == 2).await;
    client.kv.put("names", "the leader").await.unwrap();
    assert_eq!(client.host(), Some("web7"));
    let web = Registration::new("web", "", 80).id("web").ttl_check(Duration::from_hours(1));
    assert_eq!(client.catalog.register(web.clone()).await.unwrap().node, "web7");
    client.health.report("service:web", v1::Status::Passing, "").await.unwrap();

    let foreign = Registration::new("db", "192.0.2.1", 1).id("db").ttl_check(Duration::from_hours(1));
    assert_eq!(client.catalog.register(foreign.clone()).await.unwrap().node, "s1");

    site.agent.stop().await;
    client.kv.put("still", "served").await.unwrap();
    // These were never the agent's.
    client.catalog.register(foreign).await.unwrap();
    client.health.report("service:db", v1::Status::Passing, "").await.unwrap();
    assert!(client.catalog.deregister(None, "db").await.unwrap());
    client
        .catalog
        .register(Registration::new("job", "", 1).heartbeat(Duration::from_hours(1)))
        .await
        .unwrap();

    let unsent = client.within(Duration::from_millis(300)).catalog.register(web).await;
    assert!(matches!(unsent, Err(Error::Unreachable(_))), "{unsent:?}");
    let listed = site.direct.catalog.instances("web").await.unwrap();
    assert!(listed.iter().map(|row| &row.node.as_ref().unwrap().name).eq(["web7"]));
}

/// Begins calls on a connection that has room for many, and reads none of the responses.
async fn leave_unread(
    site: &Site,
    count: usize,
    path: &str,
    message: &impl Message,
) -> (SendRequest<Body>, Vec<Incoming>) {
    let stream = TcpStream::connect(site.agent.grpc.unwrap()).await.unwrap();
    // Otherwise each call takes 40 ms, and hundreds take longer than another connection may stay unread.
    stream.set_nodelay(true).unwrap();
    let stream = TokioIo::new(stream);
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (mut sender, connection) = builder.initial_stream_window_size(1_000).handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut bodies = Vec::new();
    for _ in 0..count {
        let response = sender.send_request(call(path, &[], framed(0, &message.encode_to_vec()).into()));
        bodies.push(response.await.unwrap().into_body());
    }
    (sender, bodies)
}

async fn leave_gets_unread(site: &Site, count: usize) -> (SendRequest<Body>, Vec<Incoming>) {
    let get = v1::GetRequest { key: "large".into(), ..Default::default() };
    leave_unread(site, count, "spine.v1.KV/Get", &get).await
}

async fn status_of(body: Incoming) -> HeaderValue {
    let body = timeout(PATIENCE / 2, body.collect()).await.unwrap().unwrap();
    body.trailers().unwrap()["grpc-status"].clone()
}

#[tokio::test]
async fn unread_responses_delay_no_other() {
    let site = Site::start().await;
    site.local.kv.put("large", vec![7; 300_000]).await.unwrap();
    let (_connection, mut bodies) = leave_gets_unread(&site, 100).await;
    assert_eq!(status_of(bodies.pop().unwrap()).await, "0");
    assert_eq!(status_of(bodies.remove(0)).await, "0");
}

#[tokio::test]
async fn many_short_responses_that_wait_all_arrive() {
    let site = Site::start().await;
    site.local.kv.put("large", vec![7; 10_000]).await.unwrap();
    let (_first, older) = leave_gets_unread(&site, 600).await;
    let (_second, newer) = leave_gets_unread(&site, 600).await;
    for body in older.into_iter().chain(newer) {
        assert_eq!(status_of(body).await, "0");
    }
}

#[tokio::test]
async fn unread_streams_of_small_messages_are_ended_above_the_limit() {
    let site = Site::start().await;
    let range = v1::KeyRange { range: Some(v1::key_range::Range::Key("small".into())) };
    let topics = vec![v1::Topic { topic: Some(v1::topic::Topic::Keys(range)) }];
    let watch = v1::WatchRequest { topics, ..Default::default() };
    let (mut connection, watches) = leave_unread(&site, 320, "spine.v1.Watch/Watch", &watch).await;
    // Their payload alone stays below the limit.
    const { assert!(320 * 256 * 400 < spine_agent::limits::AGENT_GRPC_UNREAD_BYTES_MAX) };
    for value in 0..=u8::MAX {
        let put =
            v1::PutRequest { key: "small".into(), value: vec![value; 350].into(), ..Default::default() };
        // On the same connection, which would be closed if nothing moved on it.
        let put = call("spine.v1.KV/Put", &[], framed(0, &put.encode_to_vec()).into());
        assert_eq!(status_of(connection.send_request(put).await.unwrap().into_body()).await, "0");
    }
    // The client's pause is the subject of the test.
    tokio::time::sleep(2 * AGENT_GRPC_UNREAD_AFTER).await;
    let ends = watches.into_iter().map(|body| Box::pin(status_of(body)));
    assert_eq!(futures::future::select_all(ends).await.0, "14", "unavailable");
}

#[tokio::test]
async fn a_feed_and_a_resolver_follow_through_the_agent() {
    let site = Site::start().await;
    let mut feed = site.local.feed().prefix("pho").start().await.unwrap();
    let resolver = site.local.resolver("photo").start().await.unwrap();
    site.direct.catalog.register(Registration::new("photo", "10.0.0.7", 80)).await.unwrap();
    wait::until_true("it is resolved", PATIENCE, async || resolver.targets().len() == 1).await;
    let following = async {
        while feed.instances("photo").len() == 0 {
            feed.next().await.unwrap();
        }
    };
    timeout(PATIENCE, following).await.unwrap();
}
