//! Clients that read a response at their own pace, and count its rows without keeping it.

use std::{error::Error, fmt, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query},
    rr::Name,
};
use http::HeaderMap;
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use memchr::memmem;
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tonic::Code;

use crate::{ledger::MARK, messages};

/// Time limit for a whole response, on a loaded machine.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_mins(2);
/// Time for which a request is repeated that the cluster has no room or no leader for.
const REPEAT_FOR: Duration = Duration::from_secs(40);
/// [`MARK`] at the beginning of a key in etcd's gateway.
const MARK_IN_BASE64: &str = "cm93LW9m";
/// Bytes of a body that explain a refusal.
const EXPLANATION_BYTES: usize = 300;

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub(crate) enum Request {
    Http {
        method: String,
        target: String,
        body: Bytes,
    },
    /// `path` is `PACKAGE.SERVICE/METHOD`. A server may end a stream of responses with that of the requests.
    Grpc {
        path: String,
        frames: Bytes,
        stays_open: bool,
    },
    Dns {
        kind: String,
        name: String,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Status {
    Http(u16),
    Grpc(Code),
    Dns(u16),
    /// The transport has failed, before or within the response.
    #[default]
    Broken,
    /// The response hasn't ended in time.
    Stuck,
}

/// The part of a response that has arrived.
#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) status: Status,
    /// Headers and trailers.
    pub(crate) fields: HeaderMap,
    /// The body, or only its beginning.
    pub(crate) body: Vec<u8>,
    pub(crate) bytes: u64,
    /// Names of the ledgers' rows in the body.
    pub(crate) rows: usize,
    error: String,
}

/// A connection. It closes when its last clone and its last exchange are dropped.
#[derive(Clone)]
pub(crate) struct Connection {
    to: SocketAddr,
    sender: Sender,
    _driver: Arc<JoinSet<()>>,
}

#[derive(Clone)]
enum Sender {
    Http(Arc<tokio::sync::Mutex<http1::SendRequest<Full<Bytes>>>>),
    Grpc(h2::client::SendRequest<Bytes>),
    Dns(Arc<tokio::sync::Mutex<TcpStream>>),
}

/// A request whose response is being read.
#[derive(Default)]
pub(crate) struct Exchange {
    pub(crate) answer: Answer,
    /// `None` once the response has ended.
    source: Option<Source>,
    keeps_body: bool,
    mark: &'static str,
    /// End of the body so far, with which a mark may begin.
    tail: Vec<u8>,
    _connection: Option<Connection>,
}

enum Source {
    Http(Incoming),
    Grpc { responses: h2::RecvStream, _requests: h2::SendStream<Bytes> },
}

impl Request {
    pub(crate) fn http(method: &str, target: &str, body: impl Into<Bytes>) -> Self {
        Self::Http { method: method.to_owned(), target: target.to_owned(), body: body.into() }
    }

    pub(crate) fn get(target: &str) -> Self {
        Self::http("GET", target, "")
    }

    /// Call with these messages.
    pub(crate) fn grpc(path: &str, all: &[impl prost::Message]) -> Self {
        let mut frames = Vec::new();
        for message in all {
            frames.push(0);
            frames.extend(u32::try_from(message.encoded_len()).unwrap().to_be_bytes());
            message.encode(&mut frames).unwrap();
        }
        let stays_open = messages::method(path).is_client_streaming();
        Self::Grpc { path: path.to_owned(), frames: frames.into(), stays_open }
    }

    /// Call with a message in the form of [`messages::from_json`].
    pub(crate) fn json(path: &str, message: Value) -> Self {
        Self::grpc(path, &[messages::from_json(&messages::method(path).input(), message)])
    }

    /// Sends it on a connection of its own, and waits for the head of the response.
    pub(crate) async fn open(&self, to: SocketAddr) -> Exchange {
        match Connection::open(to, self).await {
            Ok(connection) => connection.send(self).await,
            Err(error) => Exchange::broken(&error),
        }
    }

    /// Reads the whole response, and keeps its body.
    pub(crate) async fn fetch(&self, to: SocketAddr) -> Answer {
        in_time(async { Exchange { keeps_body: true, ..self.open(to).await }.finish().await }).await
    }

    /// The same, repeated at these addresses in turn while the failure may pass.
    pub(crate) async fn insist(&self, addresses: &[SocketAddr]) -> Answer {
        let end = Instant::now() + REPEAT_FOR;
        for to in addresses.iter().cycle() {
            let answer = self.fetch(*to).await;
            if !answer.may_pass() || answer.is_memory_full() || Instant::now() > end {
                return answer;
            }
            sleep(Duration::from_millis(200)).await;
        }
        panic!("no address for the request");
    }
}

/// The answer, or one that is [stuck](Status::Stuck).
pub(crate) async fn in_time(answer: impl Future<Output = Answer>) -> Answer {
    let stuck = |_| Answer { status: Status::Stuck, ..Answer::default() };
    timeout(ANSWER_WITHIN, Box::pin(answer)).await.unwrap_or_else(stuck)
}

impl Connection {
    /// Connects in the protocol of this request.
    pub(crate) async fn open(to: SocketAddr, request: &Request) -> Result<Self, Failure> {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        let mut driver = JoinSet::new();
        let sender = match request {
            Request::Http { .. } => {
                let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
                driver.spawn(async { drop(connection.await) });
                Sender::Http(Arc::new(sender.into()))
            }
            Request::Grpc { .. } => {
                let mut settings = h2::client::Builder::new();
                settings.initial_window_size(1 << 20).initial_connection_window_size(2 << 20);
                let (sender, connection) = settings.handshake(stream).await?;
                driver.spawn(async { drop(connection.await) });
                Sender::Grpc(sender)
            }
            Request::Dns { .. } => Sender::Dns(Arc::new(stream.into())),
        };
        Ok(Self { to, sender, _driver: Arc::new(driver) })
    }

    /// Sends a request, and waits for the head of the response.
    pub(crate) async fn send(&self, request: &Request) -> Exchange {
        let is_gateway = matches!(request, Request::Http { target, .. } if target.starts_with("/v3/"));
        let mark = if is_gateway { MARK_IN_BASE64 } else { MARK };
        match self.begin(request).await {
            Ok((answer, source)) => {
                Exchange { answer, source, mark, _connection: Some(self.clone()), ..Exchange::default() }
            }
            Err(error) => Exchange::broken(&error),
        }
    }

    async fn begin(&self, request: &Request) -> Result<(Answer, Option<Source>), Failure> {
        let head = http::Request::builder();
        match (&self.sender, request) {
            (Sender::Http(sender), Request::Http { method, target, body }) => {
                let head = head.method(method.as_str()).uri(target).header("host", self.to.to_string());
                let response = sender.lock().await.send_request(head.body(Full::new(body.clone())).unwrap());
                let (head, body) = response.await?.into_parts();
                let status = Status::Http(head.status.as_u16());
                Ok((Answer { status, fields: head.headers, ..Answer::default() }, Some(Source::Http(body))))
            }
            (Sender::Grpc(sender), Request::Grpc { path, frames, stays_open }) => {
                let head = head.method("POST").uri(format!("http://{}/{path}", self.to));
                let mut head = head.header("content-type", "application/grpc").header("te", "trailers");
                if path.ends_with("/Txn") && !crate::plan::IS_OPTIMIZED {
                    // During the slow checkpoints of a debug build, the brake lets the batches of all writers pass
                    // in more than the default of 5 s.
                    head = head.header("grpc-timeout", "60S");
                }
                let mut sender = sender.clone().ready().await?;
                let (response, mut requests) = sender.send_request(head.body(()).unwrap(), false)?;
                // A refusal may arrive before the request is sent.
                let _ = requests.send_data(frames.clone(), !stays_open);
                let (head, responses) = response.await?.into_parts();
                let code = grpc_code(&head.headers);
                let status = if head.status.is_success() {
                    Status::Grpc(code.unwrap_or(Code::Ok))
                } else {
                    Status::Http(head.status.as_u16())
                };
                let has_body = code.is_none() && head.status.is_success();
                let source = has_body.then_some(Source::Grpc { responses, _requests: requests });
                Ok((Answer { status, fields: head.headers, ..Answer::default() }, source))
            }
            (Sender::Dns(stream), Request::Dns { kind, name }) => {
                Ok((ask_dns(&mut *stream.lock().await, kind, name).await?, None))
            }
            _ => panic!("the connection has another protocol than the request"),
        }
    }
}

fn grpc_code(fields: &HeaderMap) -> Option<Code> {
    fields.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()))
}

async fn ask_dns(stream: &mut TcpStream, kind: &str, name: &str) -> Result<Answer, Failure> {
    let mut question = Message::new(7, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(Name::from_labels(name.split('.').map(str::as_bytes))?, kind.parse()?));
    let question = question.to_vec()?;
    stream.write_u16(question.len().try_into()?).await?;
    stream.write_all(&question).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    let status = Status::Dns(Message::from_vec(&response)?.metadata.response_code.into());
    Ok(Answer { status, bytes: response.len() as u64, ..Answer::default() })
}

impl Exchange {
    pub(crate) fn broken(error: &Failure) -> Self {
        Self { answer: Answer { error: error.to_string(), ..Answer::default() }, ..Self::default() }
    }

    /// Reads the next piece of the body. Returns false at the end of the response.
    pub(crate) async fn read(&mut self) -> bool {
        match self.next_piece().await {
            Ok(Some(piece)) => self.count(&piece),
            Ok(None) => self.source = None,
            Err(error) => {
                self.answer.status = Status::Broken;
                self.answer.error = error.to_string();
                self.source = None;
            }
        }
        self.source.is_some()
    }

    /// Reads the rest of the response.
    pub(crate) async fn finish(mut self) -> Answer {
        while self.read().await {}
        self.answer
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>, Failure> {
        match &mut self.source {
            None => Ok(None),
            Some(Source::Http(body)) => {
                Ok(body.frame().await.transpose()?.map(|frame| frame.into_data().unwrap_or_default()))
            }
            Some(Source::Grpc { responses, .. }) => {
                if let Some(piece) = responses.data().await.transpose()? {
                    responses.flow_control().release_capacity(piece.len())?;
                    return Ok(Some(piece));
                }
                let trailers = responses.trailers().await?.unwrap_or_default();
                self.answer.status = Status::Grpc(grpc_code(&trailers).ok_or("the call has no status")?);
                self.answer.fields.extend(trailers);
                Ok(None)
            }
        }
    }

    fn count(&mut self, piece: &[u8]) {
        let answer = &mut self.answer;
        answer.bytes += piece.len() as u64;
        let wanted = if self.keeps_body { usize::MAX } else { EXPLANATION_BYTES - answer.body.len() };
        answer.body.extend_from_slice(&piece[..piece.len().min(wanted)]);
        self.tail.extend_from_slice(piece);
        answer.rows += memmem::find_iter(&self.tail, self.mark).count();
        self.tail.drain(..self.tail.len().saturating_sub(self.mark.len() - 1));
    }
}

impl Answer {
    pub(crate) fn is_success(&self) -> bool {
        matches!(self.status, Status::Http(200) | Status::Grpc(Code::Ok) | Status::Dns(0))
    }

    /// True for a refusal for a limit, with its reason.
    pub(crate) fn is_over_limit(&self) -> bool {
        match self.status {
            Status::Http(413 | 429 | 507) | Status::Grpc(Code::ResourceExhausted) => {
                !self.explanation().is_empty()
            }
            // A transaction whose answer is too large.
            Status::Http(400) | Status::Grpc(Code::InvalidArgument) => self.explanation().contains("at most"),
            _ => false,
        }
    }

    /// True for the refusal of growth. Consul's API has no code for it.
    pub(crate) fn is_memory_full(&self) -> bool {
        match self.status {
            Status::Http(409 | 429 | 507) => self.explanation().contains("most servers have"),
            Status::Grpc(Code::ResourceExhausted) => self.field("spine-code") == Some("memory_full"),
            _ => false,
        }
    }

    /// True for the failures that a cluster under load may have: a broken transport, or a refusal with its
    /// reason. The response code 2 of DNS is `SERVFAIL`.
    pub(crate) fn may_pass(&self) -> bool {
        let is_unavailable = matches!(
            self.status,
            Status::Http(408 | 500 | 502..=504) | Status::Grpc(Code::Unavailable | Code::DeadlineExceeded)
        );
        matches!(self.status, Status::Broken | Status::Dns(2))
            || self.is_over_limit()
            || is_unavailable && !self.explanation().is_empty()
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.to_str().ok()
    }

    /// Text of a refusal, or the error of the transport.
    pub(crate) fn explanation(&self) -> String {
        match self.status {
            Status::Http(_) => {
                let beginning = &self.body[..self.body.len().min(EXPLANATION_BYTES)];
                String::from_utf8_lossy(beginning).trim().replace('\n', " ")
            }
            Status::Grpc(_) => {
                let status = tonic::Status::from_header_map(&self.fields);
                status.map_or_default(|status| status.message().to_owned())
            }
            Status::Dns(_) | Status::Broken | Status::Stuck => self.error.clone(),
        }
    }

    /// Panics unless the request has succeeded.
    pub(crate) fn must(self, what: &str) -> Self {
        assert!(self.is_success(), "{what} has failed: {self}");
        self
    }

    /// Messages of gRPC in a body that was kept.
    pub(crate) fn messages<M: prost::Message + Default>(self) -> impl Iterator<Item = M> {
        let mut rest = Bytes::from(self.body);
        std::iter::from_fn(move || {
            let [_, length @ ..] = *rest.first_chunk::<5>()?;
            let end = 5 + u32::from_be_bytes(length) as usize;
            assert!(end <= rest.len(), "a call has succeeded with a part of a message");
            Some(M::decode(rest.split_to(end).slice(5..)).unwrap())
        })
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} after {} bytes", self.status, self.bytes)?;
        if self.is_success() {
            write!(f, ", {} rows", self.rows)
        } else {
            write!(f, ": {}", self.explanation())
        }
    }
}
