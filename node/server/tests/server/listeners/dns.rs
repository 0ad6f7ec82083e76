//! DNS of a server: over datagrams, connections and HTTP, and with recursors.

use std::time::Duration;

use spine_fixtures::wait::until_true;
use spine_server::{
    config::{HostPort, Options, OrOff},
    server::Server,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::Instant,
};

use super::{PATIENCE, ask_as_host, free, options, start, with_http};

/// DNS question for the addresses of a name.
fn question(id: u16, name: &str) -> Vec<u8> {
    let mut question = id.to_be_bytes().to_vec();
    question.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        question.push(label.len().try_into().unwrap());
        question.extend(label.as_bytes());
    }
    question.extend([0, 0, 1, 0, 1]);
    question
}

/// Id and code of a DNS answer.
fn id_and_code(answer: &[u8]) -> (u16, u8) {
    assert!(answer.len() >= 12 && answer[2] & 0x80 != 0, "{answer:?}");
    (u16::from_be_bytes([answer[0], answer[1]]), answer[3] & 0x0f)
}

const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;

async fn with_dns(recursors: &[&UdpSocket]) -> (Server, UdpSocket) {
    let addresses = recursors.iter().map(|recursor| recursor.local_addr().unwrap().to_string());
    let recursors: Vec<_> = addresses.map(|address| address.parse().unwrap()).collect();
    let server = start(Options {
        dns_addr: Some(free()),
        dns_recursors: (!recursors.is_empty()).then_some(recursors),
        ..with_http()
    })
    .await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect(server.locations().dns.unwrap()).await.unwrap();
    (server, client)
}

async fn receive(socket: &UdpSocket) -> Vec<u8> {
    let mut buffer = vec![0; 4_096];
    let length = tokio::time::timeout(PATIENCE, socket.recv(&mut buffer)).await;
    buffer.truncate(length.expect("an answer in time").unwrap());
    buffer
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_answers_datagrams_and_connections() {
    let (server, client) = with_dns(&[]).await;
    client.send(b"\0\x01").await.unwrap();
    client.send(&question(7, "none.service.consul")).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));

    let mut stream = TcpStream::connect(server.locations().dns.unwrap()).await.unwrap();
    for id in [8, 9] {
        let question = question(id, "none.service.consul");
        stream.write_u16(question.len().try_into().unwrap()).await.unwrap();
        stream.write_all(&question).await.unwrap();
        let mut answer = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(id_and_code(&answer), (id, NO_SUCH_NAME));
    }
    let idle = Instant::now();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "an idle connection is closed");
    assert!(idle.elapsed() >= spine_dns::limits::DNS_IDLE_MAX.mul_f32(0.9));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn recursors_answer_questions_about_other_names() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let recursor = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, client) = with_dns(&[&silent, &recursor]).await;
    let began = Instant::now();
    client.send(&question(7, "example.com")).await.unwrap();
    let mut buffer = vec![0; 4_096];
    let (length, server_address) = recursor.recv_from(&mut buffer).await.unwrap();
    assert!(
        began.elapsed() >= spine_dns::limits::DNS_NEXT_RECURSOR_AFTER.mul_f32(0.9),
        "the first one is waited for"
    );
    let mut answer = buffer[..length].to_vec();
    assert_eq!(answer[2..], question(7, "example.com")[2..], "only the id differs");
    answer[2] |= 0x80;
    answer[3] |= NO_SUCH_NAME;
    let mut forged = answer.clone();
    forged[0] ^= 1;
    forged[3] = 0;
    recursor.send_to(&forged, server_address).await.unwrap();
    recursor.send_to(&answer, server_address).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn questions_that_no_recursor_answers_fail() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let also_silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, client) = with_dns(&[&silent, &also_silent]).await;
    let one_too_many = u16::try_from(spine_dns::limits::DNS_RECURSIONS_MAX).unwrap();
    let began = Instant::now();
    // One at a time: all at once would overflow the buffer of the server's socket.
    for id in 0..one_too_many {
        client.send(&question(id, "example.com")).await.unwrap();
        receive(&silent).await;
    }
    client.send(&question(one_too_many, "example.com")).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (one_too_many, SERVER_FAILURE), "too many wait already");
    assert_eq!(id_and_code(&receive(&client).await).1, SERVER_FAILURE);
    assert!(
        began.elapsed() >= spine_dns::limits::DNS_RECURSION_TIME_MAX,
        "the others wait for both recursors"
    );
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_recursor_is_asked_after_a_failure_or_a_refusal() {
    let mut recursors = Vec::new();
    for code in [SERVER_FAILURE, 5, NO_SUCH_NAME] {
        recursors.push((UdpSocket::bind("127.0.0.1:0").await.unwrap(), code));
    }
    let (server, client) = with_dns(&recursors.iter().map(|(socket, _)| socket).collect::<Vec<_>>()).await;
    client.send(&question(7, "example.com")).await.unwrap();
    for (recursor, code) in &recursors {
        let mut message = vec![0; 512];
        let received = tokio::time::timeout(PATIENCE, recursor.recv_from(&mut message)).await;
        let (length, from) = received.expect("it is asked").unwrap();
        message[2] |= 0x80;
        message[3] |= code;
        recursor.send_to(&message[..length], from).await.unwrap();
    }
    assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_on_all_addresses_answers_from_the_one_that_was_asked() {
    let all = OrOff::On(HostPort::new("0.0.0.0", 0));
    let server = start(Options { dns_addr: Some(all), ..with_http() }).await;
    for asked in ["127.0.0.1", "127.0.0.3"] {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect((asked, server.locations().dns.unwrap().port())).await.unwrap();
        client.send(&question(7, "none.service.consul")).await.unwrap();
        assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn dns_answers_on_each_of_its_addresses() {
    let server = start(Options { dns_addrs: Some(vec![free(), free()]), ..options() }).await;
    let [("--dns-addr", second)] = server.locations().further[..] else { panic!("one further address") };
    for address in [server.locations().dns.unwrap(), second] {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(&question(7, "none.service.consul"), address).await.unwrap();
        assert_eq!(id_and_code(&receive(&client).await), (7, NO_SUCH_NAME));
        TcpStream::connect(address).await.unwrap();
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proven_agent_gets_dns_over_http_without_a_port_for_dns() {
    const TOKEN: &str = "7d4b0f5c-0a35-4a0b-9c52-0c1f5a5e9a11";
    let server = start(Options {
        dns_addr: Some(OrOff::Off),
        dns_domain: Some(vec!["sd".into()]),
        governance: Some("writes".into()),
        initial_management_token: Some(TOKEN.parse().unwrap()),
        ..with_http()
    })
    .await;
    let registry = server.registry();
    let is_bootstrapped = async || registry.hub().newest().governance().bootstrapped().is_some();
    until_true("the first token exists", PATIENCE, is_bootstrapped).await;
    let post = async |transport: &str, token, body| {
        let path = format!("/v1/spine/host/dns?transport={transport}");
        ask_as_host(&server, (http::Method::POST, &path), token, body).await
    };
    let good = || question(7, "none.service.sd");
    for transport in ["udp", "tcp"] {
        let (status, _, answer) = post(transport, TOKEN, good()).await;
        assert_eq!((status, id_and_code(&answer)), (200, (7, NO_SUCH_NAME)));
    }
    assert_eq!(post("udp", "", good()).await.0, 403);
    assert_eq!(post("quic", TOKEN, good()).await.0, 400);
    assert_eq!(post("udp", TOKEN, vec![1]).await.0, 400);
    // A large body needs a credential of its own to be looked at.
    let own = format!("tcp&token={TOKEN}");
    assert_eq!(post(&own, TOKEN, vec![0; spine_consul::limits::HOST_DNS_BYTES_MAX + 1]).await.0, 413);

    let (status, headers, _) =
        ask_as_host(&server, (http::Method::GET, "/v1/agent/self"), "", Vec::new()).await;
    assert_eq!(
        (status, headers[spine_consul::HOST].as_bytes()),
        (403, &b"web1"[..]),
        "a sidecar needs the name"
    );
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn places_do_not_wait_long_for_the_addresses_of_their_targets() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, client) = with_dns(&[&silent]).await;
    let body = r#"{"Node":"out","Address":"db.example.com","Service":{"Service":"db"}}"#;
    assert_eq!(
        ask_as_host(&server, (http::Method::PUT, "/v1/catalog/register"), "", body.into()).await.0,
        200
    );
    let mut places = question(7, "db.service.consul");
    let kind = places.len() - 3;
    places[kind] = 33;
    let began = Instant::now();
    client.send(&places).await.unwrap();
    assert_eq!(id_and_code(&receive(&client).await), (7, 0));
    let bounds = spine_dns::limits::DNS_TARGET_TIME_MAX..Duration::from_secs(2);
    assert!(bounds.contains(&began.elapsed()), "{:?}", began.elapsed());
    server.stop().await.unwrap();
}
