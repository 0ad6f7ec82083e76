//! Connections of the ports for gRPC, which send everything of one turn with one system call.
//!
//! The library of HTTP/2 flushes after each frame of 256 bytes or more. So the response to a read would take
//! two packets, and several responses would never share one. Here its flushes do nothing, and the bytes are
//! sent when it has no more work.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use spine_replica::world::net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size at which the collected bytes are sent before more are taken.
const COLLECTED_BYTES: usize = 64 << 10;

/// Connection that collects its writes. Clones share it, and must be used by one task.
#[derive(Clone)]
pub(super) struct Corked(Arc<Mutex<Collector>>);

struct Collector {
    stream: Box<dyn Stream>,
    collected: Vec<u8>,
    /// True if a write or the shutdown has had to wait until they are sent.
    is_awaited: bool,
}

impl Corked {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        let collected = Vec::new();
        Self(Arc::new(Mutex::new(Collector { stream, collected, is_awaited: false })))
    }

    /// Runs the future that uses the connection, and sends its bytes whenever it waits.
    pub(super) async fn drive<E: From<io::Error>>(
        &self,
        user: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let mut user = pin!(user);
        poll_fn(|cx| {
            let polled = user.as_mut().poll(cx);
            let mut collector = self.0.lock();
            // An orderly end has waited for the bytes already, with the shutdown.
            if collector.poll_send(cx)?.is_ready() && std::mem::take(&mut collector.is_awaited) {
                cx.waker().wake_by_ref();
            }
            polled
        })
        .await
    }
}

impl Collector {
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = self.poll_send(cx);
        self.is_awaited = sent.is_pending();
        sent
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.collected.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.collected))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                // An idle connection keeps no buffer.
                sent => self.collected = self.collected.split_off(sent),
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl AsyncRead for Corked {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Corked {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut collector = self.0.lock();
        if collector.collected.len() >= COLLECTED_BYTES {
            ready!(collector.poll_room(cx))?;
        }
        let taken = buf.len().min(COLLECTED_BYTES);
        collector.collected.extend_from_slice(&buf[..taken]);
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut collector = self.0.lock();
        ready!(collector.poll_room(cx))?;
        Pin::new(&mut collector.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_without_a_flush() {
        let (near, mut far) = tokio::io::duplex(1_000);
        let corked = Corked::new(Box::new(near));
        let sent: Vec<u8> = (0..=250).cycle().take(3 * COLLECTED_BYTES + 1).collect();
        let writing = corked.drive(async {
            corked.clone().write_all(&sent).await?;
            corked.clone().read_u8().await.map(drop)
        });
        let mut received = vec![0; sent.len()];
        let reading = async {
            far.read_exact(&mut received).await?;
            far.write_u8(0).await
        };
        tokio::try_join!(writing, reading).unwrap();
        assert!(received == sent);
    }
}
