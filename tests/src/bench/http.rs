//! Minimal HTTP/1.1 client. It uses little processor time, because it runs on the same machine as the
//! measured servers.

use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
};

use spine_replica::world::net::Stream;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy_buf, sink},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

/// Connection that stays open.
pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// Header lines that each request has.
    headers: String,
    request: Vec<u8>,
    line: String,
}

/// Status, index and length of a response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// `X-Consul-Index`; 0 if there is none.
    pub(crate) index: u64,
    /// Length of the body.
    pub(crate) length: u64,
    is_chunked: bool,
}

impl Connection {
    pub(crate) async fn open(server: SocketAddr) -> io::Result<Self> {
        Ok(Self::over(Box::new(socket(server).await?), format!("Host: {server}\r\n")))
    }

    /// Opens a connection with TLS, on which each request has the token.
    pub(crate) async fn open_secure(server: SocketAddr, tls: &TlsConnector, token: &str) -> io::Result<Self> {
        let stream = tls.connect(server.ip().into(), socket(server).await?).await?;
        Ok(Self::over(Box::new(stream), format!("Host: {server}\r\nX-Consul-Token: {token}\r\n")))
    }

    fn over(stream: Box<dyn Stream>, headers: String) -> Self {
        Self { stream: BufReader::new(stream), headers, request: Vec::new(), line: String::new() }
    }

    /// Sends a request, and reads its response to the end. Drops the body.
    pub(crate) async fn call(&mut self, method: &str, path: &str, body: &str) -> io::Result<HttpResponse> {
        self.exchange(method, path, body, &mut sink()).await
    }

    /// Sends a request that must succeed, and returns the body of its response.
    pub(crate) async fn text(&mut self, method: &str, path: &str, body: &str) -> io::Result<String> {
        let mut received = Vec::new();
        let status = self.exchange(method, path, body, &mut received).await?.status;
        let text = String::from_utf8(received).map_err(io::Error::other)?;
        if status == 200 {
            Ok(text)
        } else {
            Err(io::Error::other(format!("{method} {path}: {status} {text}")))
        }
    }

    async fn exchange(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
        received: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<HttpResponse> {
        use std::io::Write;
        self.request.clear();
        let (headers, length) = (&self.headers, body.len());
        write!(self.request, "{method} {path} HTTP/1.1\r\n{headers}Content-Length: {length}\r\n\r\n{body}")?;
        self.stream.write_all(&self.request).await?;
        self.stream.flush().await?;
        let mut answer = self.head().await?;
        if !answer.is_chunked {
            self.read_body(answer.length, received).await?;
            return Ok(answer);
        }
        loop {
            let length = u64::from_str_radix(self.next_line().await?, 16).map_err(io::Error::other)?;
            self.read_body(length, received).await?;
            self.next_line().await?;
            if length == 0 {
                return Ok(answer);
            }
            answer.length += length;
        }
    }

    async fn read_body(&mut self, length: u64, received: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let copied = copy_buf(&mut (&mut self.stream).take(length), received).await?;
        if copied == length { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }

    async fn next_line(&mut self) -> io::Result<&str> {
        self.line.clear();
        if self.stream.read_line(&mut self.line).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(self.line.trim_end())
    }

    /// Sends a request that must succeed.
    pub(crate) async fn must(&mut self, method: &str, path: &str, body: &str) -> io::Result<()> {
        let answer = self.call(method, path, body).await?;
        if answer.status == 200 {
            Ok(())
        } else {
            Err(io::Error::other(format!("{method} {path}: {}", answer.status)))
        }
    }

    /// Reads the head of a response.
    async fn head(&mut self) -> io::Result<HttpResponse> {
        let mut answer = HttpResponse::default();
        loop {
            let line = self.next_line().await?;
            if line.is_empty() {
                return Ok(answer);
            }
            if let Some(status) = line.strip_prefix("HTTP/1.1 ") {
                let status = status.split(' ').next().unwrap_or_default();
                answer.status = status.parse().map_err(io::Error::other)?;
            } else if let Some((name, value)) = line.split_once(": ") {
                let number = || value.parse().map_err(io::Error::other);
                if name.eq_ignore_ascii_case("content-length") {
                    answer.length = number()?;
                } else if name.eq_ignore_ascii_case("x-consul-index") {
                    answer.index = number()?;
                } else if name.eq_ignore_ascii_case("transfer-encoding") {
                    answer.is_chunked = true;
                }
            }
        }
    }
}

async fn socket(server: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
