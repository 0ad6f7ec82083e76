//! Minimal gRPC client, directly on HTTP/2. It uses little processor time, because it shares the cores with
//! the servers.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Uri, header,
    uri::{Authority, PathAndQuery, Scheme},
};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::AbortHandle,
};
use tokio_rustls::TlsConnector;

use crate::{BenchResult, paired::ensure};

/// Flow-control window of each stream and each connection. Go's client grows its windows to the same size.
const WINDOW_BYTES: u32 = 16 << 20;
/// Length of the flag and the size before each message.
const PREFIX_BYTES: usize = 5;

/// Connection to one server. Dropping it closes the socket.
pub(crate) struct Channel {
    sender: SendRequest<Bytes>,
    driver: AbortHandle,
    scheme: Scheme,
    authority: Authority,
    token: Option<HeaderValue>,
    token_header: HeaderName,
}

impl Channel {
    pub(crate) async fn open(
        server: SocketAddr,
        tls: Option<&TlsConnector>,
        token: Option<HeaderValue>,
    ) -> BenchResult<Self> {
        let socket = TcpStream::connect(server).await?;
        socket.set_nodelay(true)?;
        let ((sender, driver), scheme) = match tls {
            Some(tls) => (handshake(tls.connect(server.ip().into(), socket).await?).await?, Scheme::HTTPS),
            None => (handshake(socket).await?, Scheme::HTTP),
        };
        let token_header = HeaderName::from_static("token");
        Ok(Self { sender, driver, scheme, authority: server.to_string().parse()?, token, token_header })
    }

    /// Sends the token in another header than etcd's.
    pub(crate) fn with_token_in(mut self, header: HeaderName) -> Self {
        self.token_header = header;
        self
    }

    /// Makes a unary call that must succeed.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> BenchResult<R> {
        let mut stream = self.request(path, request).await?;
        let response = stream.must_receive().await?;
        let second = stream.receive::<()>().await?;
        ensure(second.is_none(), || format!("{path}: more than one response"))?;
        Ok(response)
    }

    /// Starts a call with a single request.
    pub(crate) async fn request(&self, path: &'static str, request: &impl Message) -> BenchResult<Stream> {
        let mut stream = self.stream(path).await?;
        stream.requests.send_data(encode(std::slice::from_ref(request)), true)?;
        Ok(stream)
    }

    /// Starts a call with a stream of requests.
    pub(crate) async fn stream(&self, path: &'static str) -> BenchResult<Stream> {
        let uri = Uri::builder()
            .scheme(self.scheme.clone())
            .authority(self.authority.clone())
            .path_and_query(PathAndQuery::from_static(path));
        let mut head = Request::post(uri.build()?)
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(header::TE, HeaderValue::from_static("trailers"));
        if let Some(token) = &self.token {
            head = head.header(&self.token_header, token);
        }
        let mut sender = self.sender.clone().ready().await?;
        let (head, requests) = sender.send_request(head.body(())?, false)?;
        Ok(Stream { path, requests, head, body: None, received: BytesMut::new() })
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Send + 'static,
) -> BenchResult<(SendRequest<Bytes>, AbortHandle)> {
    let (reader, writer) = tokio::io::split(socket);
    let (sender, driver) = h2::client::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(tokio::io::join(reader, Unvectored(writer)))
        .await?;
    Ok((sender, tokio::spawn(driver).abort_handle()))
}

/// A call in progress.
pub(crate) struct Stream {
    path: &'static str,
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    /// Body of the response, once its head has arrived.
    body: Option<RecvStream>,
    received: BytesMut,
}

impl Stream {
    pub(crate) fn send(&mut self, requests: &[impl Message]) -> BenchResult {
        Ok(self.requests.send_data(encode(requests), false)?)
    }

    /// Receives the next response. The end of the call is an error.
    pub(crate) async fn must_receive<R: Message + Default>(&mut self) -> BenchResult<R> {
        let response = self.receive().await?;
        Ok(response.ok_or_else(|| format!("{}: a response is missing", self.path))?)
    }

    /// Receives the next response, or `None` if the call has ended with the status OK.
    pub(crate) async fn receive<R: Message + Default>(&mut self) -> BenchResult<Option<R>> {
        let body = if let Some(body) = &mut self.body {
            body
        } else {
            let (head, body) = (&mut self.head).await?.into_parts();
            if head.headers.contains_key("grpc-status") {
                return check_status(self.path, &head.headers).map(|()| None);
            }
            self.body.insert(body)
        };
        loop {
            if let Some(mut size) = self.received.get(1..PREFIX_BYTES) {
                let size = size.get_u32() as usize;
                if self.received.len() >= PREFIX_BYTES + size {
                    self.received.advance(PREFIX_BYTES);
                    return Ok(Some(R::decode(self.received.split_to(size).freeze())?));
                }
                self.received.reserve(PREFIX_BYTES + size - self.received.len());
            }
            let Some(data) = body.data().await.transpose()? else {
                let trailers = body.trailers().await?.unwrap_or_default();
                return check_status(self.path, &trailers).map(|()| None);
            };
            body.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
    }
}

fn check_status(path: &str, headers: &HeaderMap) -> BenchResult {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("none");
    let status = text("grpc-status");
    ensure(status == "0", || format!("{path}: status {status}: {}", text("grpc-message").replace("%20", " ")))
}

/// Encodes messages, each with its prefix.
pub(crate) fn encode(messages: &[impl Message]) -> Bytes {
    let mut bytes = Vec::new();
    for message in messages {
        let size = message.encoded_len();
        bytes.reserve(PREFIX_BYTES + size);
        bytes.put_u8(0);
        bytes.put_u32(u32::try_from(size).expect("messages of the benchmark are small"));
        message.encode(&mut bytes).expect("a vector grows");
    }
    bytes.into()
}

/// Writer that offers no vectored writes. With them, h2 makes a system call for each message of 256 bytes or
/// more.
struct Unvectored<W>(W);

impl<W: AsyncWrite + Unpin> AsyncWrite for Unvectored<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
