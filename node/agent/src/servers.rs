//! Requests to the servers, over connections that are kept open.
//!
//! A request goes to the server that answered last. If that one can't be reached, the next one gets it. A
//! request that may have reached a server is sent again only if it is a read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::{
    body::{Body as _, Incoming},
    client::conn::http1::SendRequest,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use spine_replica::{
    connector::{self, DialError},
    world::net::{Net, Stream},
};
use tokio::time::timeout;

use super::options::ServerAddress;
use crate::limits::{AGENT_ANSWER_BYTES_MAX, AGENT_IDLE_CONNECTIONS_MAX};

/// Time for a connection to a server, with its TLS handshake.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);

/// Text of a server without a leader.
const NO_LEADER: &[u8] = b"No cluster leader";

/// Servers of the cluster.
pub(super) struct Servers {
    net: Arc<dyn Net>,
    tls: Option<Arc<ClientConfig>>,
    list: Vec<Server>,
    /// Server that answered last.
    preferred: AtomicUsize,
    /// True if the last request reached no server.
    are_lost: AtomicBool,
}

struct Server {
    address: ServerAddress,
    idle: Mutex<Vec<SendRequest<Body>>>,
}

/// Request that can be sent several times.
#[derive(Clone, Debug)]
pub(super) struct ServerRequest {
    pub(super) method: Method,
    /// Path and query.
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// Time for the response.
    pub(super) within: Duration,
}

/// Complete response of a server.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Answer {
    /// True if the server has found no leader. Then nothing was written.
    pub(super) fn has_no_leader(&self) -> bool {
        self.status == StatusCode::INTERNAL_SERVER_ERROR && self.body == NO_LEADER
    }
}

/// Reason why there is no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoAnswer {
    /// No server has received the request.
    #[error("No known Consul servers: {0}")]
    Unreachable(String),
    /// A server may have received the request, and may have executed it.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// Result of one attempt.
enum Attempt {
    Answered(Response<Incoming>, SendRequest<Body>),
    /// The server hasn't received the request.
    NotSent(String),
    /// The server may have received the request.
    Lost(String),
}

impl Servers {
    /// Creates the list. `first` selects the server that is used first, so that not all agents use the same
    /// one.
    pub(super) fn new(
        net: Arc<dyn Net>,
        tls: Option<Arc<ClientConfig>>,
        addresses: Vec<ServerAddress>,
        first: u64,
    ) -> Self {
        let count = addresses.len().max(1) as u64;
        let server = |address| Server { address, idle: Mutex::default() };
        Self {
            net,
            tls,
            list: addresses.into_iter().map(server).collect(),
            preferred: AtomicUsize::new(usize::try_from(first % count).unwrap_or(0)),
            are_lost: AtomicBool::new(false),
        }
    }

    /// True if the last request reached no server. The renewals of the host's lease find out when one is
    /// back.
    pub(super) fn are_lost(&self) -> bool {
        self.are_lost.load(Ordering::Relaxed)
    }

    /// Sends a request and reads the whole response.
    pub(super) async fn send(&self, request: &ServerRequest) -> Result<Answer, NoAnswer> {
        let is_read = request.method == Method::GET || request.method == Method::HEAD;
        let first = self.preferred.load(Ordering::Relaxed);
        let mut reasons = Vec::new();
        for at in 0..self.list.len() {
            let number = (first + at) % self.list.len();
            let server = &self.list[number];
            let reason = match self.exchange(server, request).await {
                Ok(answer) => {
                    // A server that is cut off from the others finds no leader, while they may have one.
                    let next = number + usize::from(answer.has_no_leader());
                    self.preferred.store(next % self.list.len(), Ordering::Relaxed);
                    self.are_lost.store(false, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(NoAnswer::Unknown(reason)) if !is_read => {
                    self.preferred.store((number + 1) % self.list.len(), Ordering::Relaxed);
                    return Err(NoAnswer::Unknown(reason));
                }
                Err(NoAnswer::Unknown(reason) | NoAnswer::Unreachable(reason)) => reason,
            };
            reasons.push(reason);
        }
        self.are_lost.store(true, Ordering::Relaxed);
        Err(NoAnswer::Unreachable(reasons.join("; ")))
    }

    async fn exchange(&self, server: &Server, request: &ServerRequest) -> Result<Answer, NoAnswer> {
        let exchange = async {
            let body = || Body::from(request.body.clone());
            match self.attempt(server, request, body).await {
                Attempt::Answered(response, connection) => {
                    let answer = collected(response).await.map_err(NoAnswer::Unknown)?;
                    server.keep(connection);
                    Ok(answer)
                }
                Attempt::NotSent(reason) => Err(NoAnswer::Unreachable(reason)),
                Attempt::Lost(reason) => Err(NoAnswer::Unknown(reason)),
            }
        };
        let silent = || format!("{} did not answer within {:?}", server.address, request.within);
        timeout(request.within, exchange).await.unwrap_or_else(|_| Err(NoAnswer::Unknown(silent())))
    }

    /// Sends a request with a body that can be read once, and returns the response without reading its body.
    /// For snapshots, which may be larger than the memory of an agent.
    pub(super) async fn stream(
        &self,
        request: &ServerRequest,
        body: Body,
    ) -> Result<Response<Incoming>, NoAnswer> {
        let first = self.preferred.load(Ordering::Relaxed);
        let server = &self.list[first % self.list.len()];
        let mut body = Some(body);
        match self.attempt(server, request, || body.take().unwrap_or_default()).await {
            Attempt::Answered(response, _) => Ok(response),
            Attempt::NotSent(reason) => Err(NoAnswer::Unreachable(reason)),
            Attempt::Lost(reason) => Err(NoAnswer::Unknown(reason)),
        }
    }

    /// Sends a request once, over an open connection or a new one. The server may close an open connection at
    /// any moment, so a request that it hasn't received is sent over a new one.
    async fn attempt(
        &self,
        server: &Server,
        request: &ServerRequest,
        mut body: impl FnMut() -> Body,
    ) -> Attempt {
        let message = match message(server, request, body()) {
            Ok(message) => message,
            Err(error) => return Attempt::NotSent(error.to_string()),
        };
        let mut message = Some(message);
        while let Some(mut connection) = server.idle_connection() {
            let Some(unsent) = message.take() else { break };
            match connection.try_send_request(unsent).await {
                Ok(response) => return Attempt::Answered(response, connection),
                Err(mut error) => {
                    message = error.take_message();
                    if message.is_none() {
                        return Attempt::Lost(format!("{}: {}", server.address, error.error()));
                    }
                }
            }
        }
        let Some(message) = message else {
            return Attempt::Lost(format!("{}: the connection was lost", server.address));
        };
        let connected = timeout(CONNECT_TIME_MAX, self.connect(&server.address)).await;
        let mut connection = match connected {
            Ok(Ok(connection)) => connection,
            Ok(Err(reason)) => return Attempt::NotSent(format!("{}: {reason}", server.address)),
            Err(_) => return Attempt::NotSent(format!("{}: no connection", server.address)),
        };
        match connection.send_request(message).await {
            Ok(response) => Attempt::Answered(response, connection),
            Err(error) => Attempt::Lost(format!("{}: {error}", server.address)),
        }
    }

    async fn connect(&self, address: &ServerAddress) -> Result<SendRequest<Body>, String> {
        let host = address.at.host.as_str();
        let mut stream = connector::dial(&*self.net, host, address.at.port, None).await.map_err(reason)?;
        if let Some(config) = self.tls.as_ref().filter(|_| address.tls) {
            let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
            stream = connector::secure(stream, name, config.clone()).await.map_err(reason)?;
        }
        handshake(stream).await
    }
}

/// Text of an error without the server's address, which the caller adds.
fn reason(error: DialError) -> String {
    match error {
        DialError::Unresolved(_, error) | DialError::Connect(_, error) => error.to_string(),
        DialError::NoAddress(_) => "the name has no address".to_owned(),
        DialError::Denied(_) | DialError::Tls(_) => error.to_string(),
    }
}

impl Server {
    /// Takes an open connection that isn't used.
    fn idle_connection(&self) -> Option<SendRequest<Body>> {
        let mut idle = self.idle.lock();
        while let Some(connection) = idle.pop() {
            if connection.is_ready() {
                return Some(connection);
            }
        }
        None
    }

    fn keep(&self, connection: SendRequest<Body>) {
        let mut idle = self.idle.lock();
        idle.retain(|connection| !connection.is_closed());
        if idle.len() < AGENT_IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }
}

async fn handshake(stream: Box<dyn Stream>) -> Result<SendRequest<Body>, String> {
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // It ends with the connection, which closes once the sender is dropped.
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection to a server ended");
        }
    });
    Ok(sender)
}

fn message(server: &Server, request: &ServerRequest, body: Body) -> Result<Request<Body>, http::Error> {
    let mut message = Request::builder().method(request.method.clone()).uri(&request.target).body(body)?;
    *message.headers_mut() = request.headers.clone();
    let host = HeaderValue::from_str(&server.address.at.to_string())?;
    message.headers_mut().insert(header::HOST, host);
    Ok(message)
}

async fn collected(response: Response<Incoming>) -> Result<Answer, String> {
    let (parts, body) = response.into_parts();
    if body.size_hint().lower() > AGENT_ANSWER_BYTES_MAX as u64 {
        return Err("the response is too large for a host agent; ask a server".to_owned());
    }
    let body = Limited::new(body, AGENT_ANSWER_BYTES_MAX).collect().await;
    Ok(Answer {
        status: parts.status,
        headers: parts.headers,
        body: body.map_err(|error| format!("the response can't be read: {error}"))?.to_bytes(),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use futures::future::join_all;
    use spine_replica::world::net::OsNet;
    use spine_server::config::HostPort;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::limits::{AGENT_ANSWER_BYTES_MAX, AGENT_IDLE_CONNECTIONS_MAX};

    /// Server that answers every request with the same head and without a body, or ends the connection.
    pub(crate) struct MockServer {
        pub(crate) address: ServerAddress,
        /// Number of requests that it has received.
        pub(crate) requests: Arc<AtomicUsize>,
    }

    impl MockServer {
        pub(crate) async fn start(answer: &'static str) -> Self {
            let listener = OsNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let at = HostPort::new("127.0.0.1", listener.address().unwrap().port());
            let requests = Arc::new(AtomicUsize::new(0));
            let count = requests.clone();
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(converse(stream, answer, count.clone()));
                }
            });
            Self { address: ServerAddress { tls: false, at }, requests }
        }
    }

    async fn converse(mut stream: Box<dyn Stream>, answer: &'static str, requests: Arc<AtomicUsize>) {
        let mut head = Vec::new();
        while let Ok(byte) = stream.read_u8().await {
            head.push(byte);
            if head.ends_with(b"\r\n\r\n") {
                requests.fetch_add(1, Ordering::Relaxed);
                if answer.is_empty() || stream.write_all(answer.as_bytes()).await.is_err() {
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

    fn servers(addresses: Vec<ServerAddress>) -> Servers {
        Servers::new(Arc::new(OsNet), None, addresses, 0)
    }

    fn request(method: Method) -> ServerRequest {
        ServerRequest {
            method,
            target: "/".to_owned(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
            within: Duration::from_secs(30),
        }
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
        assert!(alone.are_lost() && !servers.are_lost());
    }

    #[tokio::test]
    async fn the_next_request_goes_to_another_server_if_one_has_no_leader() {
        let alone = "HTTP/1.1 500 Oops\r\ncontent-length: 17\r\n\r\nNo cluster leader";
        let servers = servers(vec![server(alone).await, server(OK).await]);
        let mut found = Vec::new();
        for _ in 0..3 {
            found.push(servers.send(&request(Method::PUT)).await.unwrap().has_no_leader());
        }
        assert_eq!(found, [true, false, false]);
    }

    #[tokio::test]
    async fn a_bounded_number_of_connections_stays_open() {
        let servers = servers(vec![server(OK).await]);
        let request = request(Method::GET);
        let requests = (0..AGENT_IDLE_CONNECTIONS_MAX + 5).map(|_| servers.send(&request));
        assert!(join_all(requests).await.iter().all(Result::is_ok));
        assert_eq!(servers.list[0].idle.lock().len(), AGENT_IDLE_CONNECTIONS_MAX);
    }

    #[tokio::test]
    async fn a_response_that_is_too_large_is_not_read() {
        let length = AGENT_ANSWER_BYTES_MAX + 1;
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
        let servers = servers(vec![server(head.leak()).await]);
        let error = servers.send(&request(Method::GET)).await.unwrap_err();
        assert!(error.to_string().contains("too large for a host agent"), "{error}");
    }
}
