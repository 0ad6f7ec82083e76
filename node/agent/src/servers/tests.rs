use std::{
    io::Read,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures::future::join_all;
use spine_replica::world::net::{Net, OsNet, Stream};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::{
    host::Host,
    limits::{AGENT_ANSWER_BYTES_MAX, AGENT_IDLE_CONNECTIONS_MAX},
};

/// Server for requests without a body. It ends the connection instead of an empty response.
pub(crate) struct MockServer {
    pub(crate) address: ServerAddress,
    /// Number of requests that it has received.
    pub(crate) requests: Arc<AtomicUsize>,
}

impl MockServer {
    pub(crate) async fn start(answer: &'static str) -> Self {
        Self::answering(move |_| answer.into()).await
    }

    /// Starts one that makes each response from the head of its request.
    pub(crate) async fn answering(answer: impl Fn(&str) -> Vec<u8> + Clone + Send + 'static) -> Self {
        let listener = OsNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let at = HostPort::new("127.0.0.1", listener.address().unwrap().port());
        let requests = Arc::new(AtomicUsize::new(0));
        let count = requests.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(converse(stream, answer.clone(), count.clone()));
            }
        });
        Self { address: ServerAddress { tls: false, at }, requests }
    }

    /// Host that has joined this server, with its data directory.
    pub(crate) async fn host(&self) -> (Host, TempDir) {
        let place = tempfile::tempdir().unwrap();
        let line = ["--join", &self.address.to_string(), "--data-dir", place.path().to_str().unwrap()];
        let settings = crate::options::tests::parse(&line).unwrap();
        (crate::open_host(&settings, &spine_replica::World::real()).await.unwrap(), place)
    }
}

async fn converse(mut stream: Box<dyn Stream>, answer: impl Fn(&str) -> Vec<u8>, requests: Arc<AtomicUsize>) {
    let mut head = Vec::new();
    while let Ok(byte) = stream.read_u8().await {
        head.push(byte);
        if head.ends_with(b"\r\n\r\n") {
            requests.fetch_add(1, Ordering::Relaxed);
            let answer = answer(&String::from_utf8_lossy(&head));
            if answer.is_empty() || stream.write_all(&answer).await.is_err() {
                return;
            }
            head.clear();
        }
    }
}

async fn server(answer: &'static str) -> ServerAddress {
    MockServer::start(answer).await.address
}

pub(crate) const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

/// Response with status 200, and with these lines of headers.
pub(crate) fn ok_with(headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 200 OK\r\n{headers}content-length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

pub(crate) fn gzip(content: impl Read) -> Vec<u8> {
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(content, flate2::Compression::fast()).read_to_end(&mut packed).unwrap();
    packed
}

/// Pool that prefers the servers in this order.
pub(crate) fn servers(addresses: Vec<ServerAddress>) -> Servers {
    let dialer = Dialer::new(Arc::new(OsNet), Arc::default());
    let name = NodeName::parse("web7").unwrap();
    let servers =
        Servers::new(dialer, name, Duration::from_secs(30), Vec::new(), None, Path::new("/nowhere"));
    servers.uplink.set_servers(addresses);
    servers
}

fn request(method: Method) -> ServerRequest {
    let is_repeatable = method == Method::GET;
    ServerRequest { is_repeatable, within: Duration::from_secs(30), ..ServerRequest::own(method, "/", "") }
}

#[tokio::test]
async fn only_a_read_is_sent_again_after_a_server_may_have_received_it() {
    let both = || async { servers(vec![server("").await, server(OK).await]) };
    assert!(both().await.send(&request(Method::GET)).await.is_ok());
    let write = both().await.send(&request(Method::PUT)).await;
    assert!(matches!(write, Err(NoAnswer::Unknown(_))), "{write:?}");

    // Nothing listens there any more, so nothing was received.
    let closed = OsNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let at = HostPort::new("127.0.0.1", closed.address().unwrap().port());
    drop(closed);
    let nobody = ServerAddress { tls: false, at };
    let servers = servers(vec![nobody.clone(), server(OK).await]);
    assert!(servers.send(&request(Method::PUT)).await.is_ok());
    let alone = self::servers(vec![nobody]);
    let write = alone.send(&request(Method::PUT)).await;
    assert!(matches!(write, Err(NoAnswer::Unreachable(_))), "{write:?}");
}

#[tokio::test]
async fn a_request_goes_to_another_server_if_one_has_no_leader() {
    let alone = "HTTP/1.1 500 Oops\r\ncontent-length: 17\r\n\r\nNo cluster leader";
    let cut_off = MockServer::start(alone).await;
    let servers = servers(vec![cut_off.address, server(OK).await]);
    let mut found = Vec::new();
    for _ in 0..3 {
        found.push(servers.send(&request(Method::PUT)).await.unwrap().has_no_leader());
    }
    assert_eq!(found, [false; 3]);
    assert_eq!(cut_off.requests.load(Ordering::Relaxed), 1);
    assert!(
        self::servers(vec![server(alone).await]).send(&request(Method::PUT)).await.unwrap().has_no_leader()
    );
}

#[tokio::test]
async fn no_later_failure_hides_that_a_write_may_have_arrived() {
    let write = ServerRequest { is_repeatable: true, ..request(Method::PUT) };
    for (status, text) in
        [(500, "No cluster leader"), (500, "the node is shutting down"), (429, "too many"), (403, "denied")]
    {
        let second = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{text}", text.len());
        let outcome = servers(vec![server("").await, server(second.leak()).await]).send(&write).await;
        let response = crate::proxy::response(outcome);
        assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR, "{text}");
        assert_eq!(response.headers().get(X_SPINE_OUTCOME).unwrap(), "unknown", "{text}");
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(!String::from_utf8_lossy(&body).contains("No cluster leader"), "{body:?}");
    }
}

#[tokio::test]
async fn a_bounded_number_of_connections_stays_open() {
    let servers = servers(vec![server(OK).await]);
    let request = request(Method::GET);
    let requests = (0..AGENT_IDLE_CONNECTIONS_MAX + 5).map(|_| servers.send(&request));
    assert!(join_all(requests).await.iter().all(Result::is_ok));
    assert_eq!(servers.uplink.in_order()[0].idle_connections(Lane::Agent), AGENT_IDLE_CONNECTIONS_MAX);
}

#[tokio::test]
async fn a_response_that_is_too_large_is_not_read() {
    let length = AGENT_ANSWER_BYTES_MAX + 1;
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
    let servers = servers(vec![server(head.leak()).await]);
    let error = servers.send(&request(Method::GET)).await.unwrap_err();
    assert!(error.to_string().contains("too large for a host agent"), "{error}");
}

#[tokio::test]
async fn a_suspect_read_is_repeated_only_at_the_server_that_had_it() {
    let suspect = ServerRequest { suspect_for: Duration::MAX, ..request(Method::GET) };
    let (dying, other) = (MockServer::start("").await, MockServer::start(OK).await);
    let outcome = servers(vec![dying.address, other.address.clone()]).send(&suspect).await;
    assert!(matches!(outcome, Err(NoAnswer::Withheld(_))), "{outcome:?}");

    // Only its first connection breaks.
    let asked = Arc::new(AtomicUsize::new(0));
    let alive = MockServer::answering(move |_| {
        if asked.fetch_add(1, Ordering::Relaxed) == 0 { Vec::new() } else { OK.into() }
    });
    assert!(servers(vec![alive.await.address, other.address]).send(&suspect).await.is_ok());
    assert_eq!([dying.requests, other.requests].map(|count| count.load(Ordering::Relaxed)), [2, 0]);
}

#[tokio::test]
async fn an_open_read_moves_on_when_its_server_is_silent() {
    // It accepts connections, and reads nothing.
    let hung = OsNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let at = HostPort::new("127.0.0.1", hung.address().unwrap().port());
    let servers = Arc::new(servers(vec![ServerAddress { tls: false, at }, server(OK).await]));
    let first = servers.uplink.in_order()[0].id;
    servers.uplink.report(first, ServerEvent::PingAnswered { is_ready: true });
    let blocking = ServerRequest { within: Duration::from_hours(1), ..request(Method::GET) };
    tokio::select! {
        answer = timeout(Duration::from_mins(1), servers.send(&blocking)) => {
            assert_eq!(answer.unwrap().unwrap().status, StatusCode::OK);
        }
        () = servers.clone().watch() => unreachable!("it never ends"),
    }
    assert_eq!(servers.ask(|uplink, _| uplink.health_of(first)), Some(Health::Silent));
}
