//! Sockets that tell their backlog when they are full. Heads of responses and the buffer of TLS wait there
//! without a piece.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use spine_replica::world::net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Backlog;

/// Connection whose waiting writes count in its backlog.
pub struct WatchedSocket {
    stream: Box<dyn Stream>,
    backlog: Arc<Backlog>,
    is_full: bool,
}

impl WatchedSocket {
    /// Wraps a connection, whose progress is reported to its backlog.
    pub fn new(stream: Box<dyn Stream>, backlog: Arc<Backlog>) -> Self {
        Self { stream, backlog, is_full: false }
    }

    fn watch<T>(&mut self, write: impl FnOnce(Pin<&mut Box<dyn Stream>>) -> Poll<T>) -> Poll<T> {
        let written = write(Pin::new(&mut self.stream));
        match (std::mem::replace(&mut self.is_full, written.is_pending()), self.is_full) {
            (false, true) => self.backlog.begin_wait(),
            (true, false) => {
                self.backlog.moved();
                self.backlog.end_wait();
            }
            (false, false) | (true, true) => {}
        }
        written
    }
}

impl AsyncRead for WatchedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for WatchedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.watch(|stream| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.watch(|stream| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watch(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watch(|stream| stream.poll_shutdown(cx))
    }
}
