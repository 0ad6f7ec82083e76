//! Requests of all APIs in one form, and their way to a server. Each has a connection of its own, and is sent
//! as it is: no library resolves `..` in its path or adds a header.

use std::{
    convert::Infallible,
    error::Error,
    fmt,
    io::Read,
    net::{IpAddr, SocketAddr},
    sync::Mutex,
};

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::{StreamExt, stream};
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::Name,
};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpSocket,
};
use tokio_rustls::TlsConnector;

use crate::messages::path_of;

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Request {
    /// Name of the server or the agent, for reports.
    pub(crate) receiver: &'static str,
    pub(crate) from: IpAddr,
    pub(crate) to: SocketAddr,
    pub(crate) tls: Option<TlsConnector>,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) content: Content,
}

#[derive(Clone)]
pub(crate) enum Content {
    Http { method: String, target: String, body: String },
    Grpc(MethodDescriptor, DynamicMessage),
    Dns { kind: String, name: String },
}

/// The part of an answer that has arrived so far.
#[derive(Clone, Default)]
pub(crate) struct Answer {
    /// HTTP status, gRPC status, response code of DNS, or the error of the connection.
    pub(crate) status: String,
    pub(crate) is_accepted: bool,
    /// Headers and trailers.
    pub(crate) head: String,
    /// Body. Messages of gRPC are in their binary form, without compression.
    pub(crate) body: Vec<u8>,
    /// Messages of gRPC.
    pub(crate) messages: Vec<Value>,
}

impl Request {
    /// Sends the request, and adds to `answer` until the response ends.
    pub(crate) async fn send(&self, answer: &Mutex<Answer>) {
        if let Err(error) = self.exchange(answer).await {
            let status = &mut answer.lock().unwrap().status;
            *status = format!("{status} (broken: {error})");
        }
    }

    async fn exchange(&self, answer: &Mutex<Answer>) -> Result<(), Failure> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((self.from, 0).into())?;
        let stream = socket.connect(self.to).await?;
        stream.set_nodelay(true)?;
        match &self.tls {
            Some(tls) => self.exchange_on(tls.connect(self.to.ip().into(), stream).await?, answer).await,
            None => self.exchange_on(stream, answer).await,
        }
    }

    async fn exchange_on(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        answer: &Mutex<Answer>,
    ) -> Result<(), Failure> {
        let mut head = http::Request::builder();
        for (name, value) in &self.headers {
            head = head.header(name, value);
        }
        match &self.content {
            Content::Http { method, target, body } => {
                if self.headers.iter().all(|(name, _)| name != "host") {
                    head = head.header("host", self.to.to_string());
                }
                let request = head.method(method.as_str()).uri(target);
                let request = request.body(Full::new(Bytes::from(body.clone())));
                let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
                tokio::spawn(connection);
                read_http(sender.send_request(request.unwrap()).await?, answer).await
            }
            Content::Grpc(method, message) => {
                let encoded = message.encode_to_vec();
                let frame = [&[0][..], &u32::try_from(encoded.len())?.to_be_bytes(), &encoded].concat();
                // A server may end a stream of responses when that of the requests ends.
                let open = stream::pending().take(usize::from(method.is_client_streaming()));
                let frames = stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(frame)))]).chain(open);
                let request = head
                    .method("POST")
                    .uri(format!("http://{}/{}", self.to, path_of(method)))
                    .header("content-type", "application/grpc")
                    .body(StreamBody::new(frames));
                let (mut sender, connection) =
                    http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
                tokio::spawn(connection);
                read_grpc(sender.send_request(request.unwrap()).await?, method, answer).await
            }
            Content::Dns { kind, name } => ask_dns(stream, kind, name, answer).await,
        }
    }
}

async fn read_http(response: Response<Incoming>, answer: &Mutex<Answer>) -> Result<(), Failure> {
    let (head, mut body) = response.into_parts();
    *answer.lock().unwrap() = Answer {
        status: head.status.as_u16().to_string(),
        // etcd's port takes any request with gRPC's content type for gRPC, whose refusals have the status 200.
        is_accepted: head.status < StatusCode::BAD_REQUEST && !head.headers.contains_key("grpc-status"),
        head: format!("{:?}", head.headers),
        ..Answer::default()
    };
    while let Some(frame) = body.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        answer.lock().unwrap().body.extend(data);
    }
    let mut answer = answer.lock().unwrap();
    if head.headers.contains_key("content-encoding") {
        answer.body = unpacked(&answer.body)?;
    }
    // etcd's gateway begins a stream with 200, even if it is refused.
    answer.is_accepted &= !answer.body.starts_with(br#"{"error""#);
    Ok(())
}

async fn read_grpc(
    response: Response<Incoming>,
    method: &MethodDescriptor,
    answer: &Mutex<Answer>,
) -> Result<(), Failure> {
    let note = |headers: &HeaderMap| {
        let mut answer = answer.lock().unwrap();
        answer.head = format!("{}{headers:?}", answer.head);
        if let Some(code) = headers.get("grpc-status") {
            let message = headers.get("grpc-message").and_then(|text| text.to_str().ok());
            let message = message.unwrap_or_default().replace("%20", " ");
            answer.status = format!("gRPC {} {message}", code.to_str().unwrap());
        }
    };
    let (head, mut body) = response.into_parts();
    note(&head.headers);
    let mut buffer = Vec::new();
    while let Some(frame) = body.frame().await {
        match frame?.into_data() {
            Ok(data) => buffer.extend(data),
            Err(frame) => note(frame.trailers_ref().unwrap()),
        }
        while let Some(encoded) = next_message(&mut buffer)? {
            let message = DynamicMessage::decode(method.output(), &encoded[..])?;
            let mut answer = answer.lock().unwrap();
            answer.is_accepted = true;
            answer.body.extend(encoded);
            answer.messages.push(serde_json::to_value(message)?);
        }
    }
    Ok(())
}

/// Takes the first message of gRPC from a buffer, if it is complete.
fn next_message(buffer: &mut Vec<u8>) -> Result<Option<Vec<u8>>, Failure> {
    let Some([is_packed, length @ ..]) = buffer.first_chunk::<5>().copied() else {
        return Ok(None);
    };
    let end = 5 + u32::from_be_bytes(length) as usize;
    if buffer.len() < end {
        return Ok(None);
    }
    let message: Vec<_> = buffer.drain(..end).skip(5).collect();
    Ok(Some(if is_packed == 1 { unpacked(&message)? } else { message }))
}

fn unpacked(packed: &[u8]) -> Result<Vec<u8>, Failure> {
    let mut plain = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut plain)?;
    Ok(plain)
}

async fn ask_dns(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    kind: &str,
    name: &str,
    answer: &Mutex<Answer>,
) -> Result<(), Failure> {
    let labels = name.split('.').filter(|label| !label.is_empty());
    let mut question = Message::new(7, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(Name::from_labels(labels.map(str::as_bytes))?, kind.parse()?));
    let question = question.to_vec()?;
    stream.write_u16(question.len().try_into()?).await?;
    stream.write_all(&question).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    let response = Message::from_vec(&response)?;
    let records = response.answers.iter().chain(&response.additionals);
    let mut records: Vec<_> = records.map(ToString::to_string).collect();
    records.sort();
    let code = response.metadata.response_code;
    *answer.lock().unwrap() = Answer {
        status: code.to_string(),
        is_accepted: code == ResponseCode::NoError,
        body: records.join("; ").into(),
        ..Answer::default()
    };
    Ok(())
}

impl Answer {
    /// Body as text. Messages of gRPC are a list in JSON.
    pub(crate) fn text(&self) -> String {
        if self.messages.is_empty() {
            String::from_utf8_lossy(&self.body).into_owned()
        } else {
            serde_json::to_string(&self.messages).unwrap()
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.receiver)?;
        match &self.content {
            Content::Http { method, target, body } => write!(f, "{method} {target} {body}")?,
            Content::Grpc(method, message) => write!(f, "{} {message}", path_of(method))?,
            Content::Dns { kind, name } => write!(f, "DNS {kind} {name}")?,
        }
        let mut headers = self.headers.iter();
        headers.try_for_each(|(name, value)| write!(f, " [{name}: {value:.60}]"))
    }
}
