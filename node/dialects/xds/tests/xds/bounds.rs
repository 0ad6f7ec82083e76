//! Clients that exceed a bound, or send nonsense.

use spine_core::access::Mode;
use spine_xds::{Identity, ResourceType, limits};
use tonic::Code;

use crate::{
    server::{TestServer, sidecar_of},
    transport::{Request, Transport},
};

fn first(kind: ResourceType, names: impl IntoIterator<Item = String>) -> Request {
    Request {
        node: Some(Identity::Proxyless("client".into()).to_node()),
        type_url: kind.url(),
        names: names.into_iter().collect(),
        ..Request::default()
    }
}

fn numbers(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| number.to_string())
}

fn code(server: &TestServer, stream: &mut Transport) -> Code {
    stream.receive(server).map_or_else(|status| status.code(), |_| Code::Ok)
}

/// Opens a stream with one request.
fn open(server: &TestServer, request: Request) -> (Code, Transport) {
    let mut stream = Transport::open(server, true, "");
    stream.send(request);
    (code(server, &mut stream), stream)
}

#[test]
fn requests_are_limited() {
    let server = TestServer::new();
    let code = |request| open(&server, request).0;
    for (more, expected) in [(0, Code::Ok), (1, Code::ResourceExhausted)] {
        assert_eq!(code(first(ResourceType::Routes, numbers(limits::SUBSCRIPTIONS_MAX + more))), expected);
        assert_eq!(
            code(first(ResourceType::Listener, numbers(limits::PROXYLESS_SERVICES_MAX + more))),
            expected
        );
        assert_eq!(
            code(first(ResourceType::Listener, ["x".repeat(limits::XDS_NAME_BYTES_MAX + more)])),
            expected
        );
    }
    assert_eq!(
        code(first(ResourceType::Routes, ["x".repeat(limits::XDS_REQUEST_BYTES_MAX)])),
        Code::OutOfRange
    );
    assert_eq!(code(Request::default()), Code::InvalidArgument);
}

#[test]
fn an_unknown_type_gets_no_answer_and_does_no_harm() {
    let server = TestServer::new();
    let (_, mut stream) = open(&server, Request { type_url: "unknown", ..first(ResourceType::Listener, []) });
    stream.send(first(ResourceType::Listener, numbers(1)));
    assert_eq!(stream.receive(&server).unwrap().unwrap().nonce, "1");
}

#[test]
fn streams_are_limited_and_silent_ones_end() {
    let server = TestServer::new();
    let mut streams = vec![open(&server, first(ResourceType::Listener, numbers(1))).1];
    streams.resize_with(limits::XDS_STREAMS_MAX, || Transport::open(&server, false, ""));
    assert!(streams.iter_mut().all(|stream| code(&server, stream) == Code::Ok));
    assert_eq!(open(&server, first(ResourceType::Listener, [])).0, Code::ResourceExhausted);
    server.advance(limits::XDS_SILENCE_MAX);
    assert!(streams.iter_mut().all(|stream| code(&server, stream) == Code::DeadlineExceeded));
    assert_eq!(open(&server, first(ResourceType::Listener, [])).0, Code::Ok);
}

#[test]
fn refused_streams_are_limited_and_end_soon() {
    let server = TestServer::new();
    server.govern(Mode::All);
    let silent = || Transport::open(&server, true, "unknown");
    let mut streams: Vec<_> = (0..limits::REFUSED_STREAMS_MAX).map(|_| silent()).collect();
    assert!(streams.iter_mut().all(|stream| code(&server, stream) == Code::Ok));
    assert_eq!(code(&server, &mut silent()), Code::Unauthenticated);

    let mut sidecar = silent();
    sidecar.send(Request {
        node: Some(sidecar_of("api-1").to_node()),
        versions: [("inbound".into(), "1".into())].into(),
        ..first(ResourceType::Listener, [])
    });
    assert_eq!(sidecar.receive(&server).unwrap().unwrap().removed, ["inbound"], "it needs no place");

    server.advance(limits::REFUSED_STREAM_TIME_MAX);
    assert!(streams.iter_mut().all(|stream| code(&server, stream) == Code::Unauthenticated));
    assert_eq!(code(&server, &mut silent()), Code::Ok);
}

#[test]
fn the_status_of_a_proxy_is_limited() {
    let server = TestServer::new();
    let invalid = numbers(limits::PROXY_WARNINGS_MAX + 1).map(|name| name.repeat(limits::XDS_NAME_BYTES_MAX));
    let (_, mut stream) = open(&server, first(ResourceType::Listener, invalid));
    stream.send(Request {
        nonce: "1".into(),
        error: Some("€".repeat(limits::REJECTION_BYTES_MAX)),
        ..first(ResourceType::Listener, [])
    });
    assert_eq!(code(&server, &mut stream), Code::Ok);
    let status = server.proxies(0, "").unwrap().proxies.remove(0);
    assert_eq!(status.warnings.len(), limits::PROXY_WARNINGS_MAX);
    assert_eq!(status.last_rejection, format!("listener: {}", "€".repeat(limits::REJECTION_BYTES_MAX / 3)));
}

#[test]
fn proxies_are_listed_in_pages_while_they_are_connected() {
    let server = TestServer::new();
    let connect = |_| open(&server, first(ResourceType::Listener, numbers(1)));
    let streams: Vec<_> = (0..=limits::PROXIES_PAGE_MAX).map(connect).collect();
    let page = server.proxies(0, "").unwrap();
    let last = server.proxies(page.next.unwrap(), "").unwrap();
    assert_eq!((page.proxies.len(), last.proxies.len(), last.next), (limits::PROXIES_PAGE_MAX, 1, None));
    assert_eq!(server.take_builds(), 1, "they share the service");
    drop(streams);
    assert_eq!(server.proxies(0, "").unwrap().proxies, []);
    connect(0);
    assert_eq!(server.take_builds(), 1, "it was dropped with its last caller");
}
