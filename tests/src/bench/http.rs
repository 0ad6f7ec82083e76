//! Minimal HTTP/1.1 client. It uses little processor time, because it runs on the same machine as the
//! measured servers.

use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy, sink},
    net::TcpStream,
};

/// Connection that stays open.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    server: SocketAddr,
    request: Vec<u8>,
    line: String,
}

/// Status, index and length of a response. The body is read to its end and dropped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// `X-Consul-Index`; 0 if there is none.
    pub(crate) index: u64,
    /// Length of the body.
    pub(crate) length: u64,
}

impl Connection {
    pub(crate) async fn open(server: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), server, request: Vec::new(), line: String::new() })
    }

    /// Sends a request and reads its response.
    pub(crate) async fn call(&mut self, method: &str, path: &str, body: &str) -> io::Result<HttpResponse> {
        use std::io::Write;
        self.request.clear();
        let (server, length) = (self.server, body.len());
        write!(
            self.request,
            "{method} {path} HTTP/1.1\r\nHost: {server}\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
        self.stream.write_all(&self.request).await?;
        let answer = self.head().await?;
        copy(&mut (&mut self.stream).take(answer.length), &mut sink()).await?;
        Ok(answer)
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
            self.line.clear();
            if self.stream.read_line(&mut self.line).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let line = self.line.trim_end();
            if line.is_empty() {
                return Ok(answer);
            }
            if let Some(status) = line.strip_prefix("HTTP/1.1 ") {
                let status = status.split(' ').next().unwrap_or_default();
                answer.status = status.parse().map_err(io::Error::other)?;
            } else if let Some((name, value)) = line.split_once(": ") {
                let number = || value.parse().map_err(io::Error::other);
                match name {
                    "content-length" => answer.length = number()?,
                    "x-consul-index" => answer.index = number()?,
                    _ => {}
                }
            }
        }
    }
}
