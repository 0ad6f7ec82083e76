//! Text for the refusal of a request whose head is too large.
//!
//! hyper writes that response itself, without a body, and has no hook for it. So it is replaced on its way to
//! the socket. Only the first write of a connection is looked at: a later one could be part of a body.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use spine_replica::limits::HEAD_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::HEADERS_MAX;

/// Connection on which the status 431 or 414 comes with the limits.
pub struct ExplainedSocket<S> {
    stream: S,
    has_written: bool,
    /// Part of the replaced response that the next flush sends.
    unsent: Vec<u8>,
}

impl<S: AsyncWrite + Unpin> ExplainedSocket<S> {
    /// Wraps a connection.
    pub fn new(stream: S) -> Self {
        Self { stream, has_written: false, unsent: Vec::new() }
    }

    /// True if these bytes are the refusal, which is then replaced.
    fn replaces(&mut self, bytes: &[u8]) -> bool {
        if std::mem::replace(&mut self.has_written, true) {
            return false;
        }
        self.unsent = explained(bytes).unwrap_or_default().into_bytes();
        !self.unsent.is_empty()
    }

    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => drop(self.unsent.drain(..count)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

fn explained(response: &[u8]) -> Option<String> {
    if !response.starts_with(b"HTTP/1.1 431 ") && !response.starts_with(b"HTTP/1.1 414 ") {
        return None;
    }
    let head = str::from_utf8(response).ok().filter(|head| head.ends_with("\r\n\r\n"))?;
    let (before, after) = head.split_once("content-length: 0\r\n")?;
    let text = format!(
        "the URL and the headers of a request may have {} KiB together, in at most {HEADERS_MAX} headers; \
         send fewer or shorter ones\n",
        HEAD_BYTES_MAX >> 10
    );
    Some(format!("{before}content-type: text/plain\r\ncontent-length: {}\r\n{after}{text}", text.len()))
}

impl<S: AsyncRead + Unpin> AsyncRead for ExplainedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ExplainedSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.replaces(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(first) = bufs.first().filter(|first| self.replaces(first)) {
            return Poll::Ready(Ok(first.len()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
