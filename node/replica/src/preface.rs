//! Beginning of a connection: the byte that tells TLS from plain text, and the preface of HTTP/2.
//!
//! The library waits for the preface without a limit, and sends pings only after it. A client that connects
//! and sends nothing would therefore occupy a connection for ever.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    time::Sleep,
};

use crate::world::net::Stream;

/// Length of the preface (RFC 9113, section 3.4).
const PREFACE_BYTES: usize = 24;
/// First byte that a TLS client sends: the type of a handshake record (RFC 8446, section 5.1). HTTP begins
/// with a letter.
const TLS_HANDSHAKE: u8 = 22;

/// A connection that fails if its client doesn't send the preface in time.
pub struct Prefaced {
    stream: Box<dyn Stream>,
    /// First byte, if it was read ahead.
    first: Option<u8>,
    /// Preface that is still awaited; `None` once it has arrived.
    awaited: Option<AwaitedPreface>,
}

struct AwaitedPreface {
    bytes: usize,
    timer: Pin<Box<Sleep>>,
}

impl Prefaced {
    /// Wraps a connection that must send its preface within this time.
    pub fn new(stream: Box<dyn Stream>, within: Duration) -> Self {
        Self {
            stream,
            first: None,
            awaited: Some(AwaitedPreface {
                bytes: PREFACE_BYTES,
                timer: Box::pin(tokio::time::sleep(within)),
            }),
        }
    }

    /// Waits for the first byte from the other side. The connection still returns it. No preface is awaited.
    pub async fn begun(mut stream: Box<dyn Stream>) -> io::Result<Self> {
        let first = Some(stream.read_u8().await?);
        Ok(Self { stream, first, awaited: None })
    }

    /// Returns true if the connection has [begun](Self::begun) with a `GET` of HTTP/1.
    pub fn begins_get(&self) -> bool {
        self.first == Some(b'G')
    }

    /// Returns true if a TLS client has [begun](Self::begun) the connection.
    pub fn begins_tls(&self) -> bool {
        self.first == Some(TLS_HANDSHAKE)
    }
}

impl AsyncRead for Prefaced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first) = self.first.take()
        {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        let filled = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let Some(awaited) = &mut self.awaited else {
            return read;
        };
        if read.is_ready() {
            awaited.bytes = awaited.bytes.saturating_sub(buf.filled().len() - filled);
            if awaited.bytes == 0 {
                self.awaited = None;
            }
            return read;
        }
        let late =
            || io::Error::new(io::ErrorKind::TimedOut, "the client did not send the HTTP/2 preface in time");
        awaited.timer.as_mut().poll(cx).map(|()| Err(late()))
    }
}

impl AsyncWrite for Prefaced {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
