//! The counts, and the network that counts writes to its sockets.

use std::{
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use async_trait::async_trait;
use spine_replica::world::net::{Listener, Net, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::cluster::PEER_PORT;

/// Names of the counts, in their order. A message is one write to a socket.
pub(crate) const COLUMNS: [&str; 6] =
    ["allocations", "bytes", "peer-messages", "client-messages", "flushes", "lookups"];

/// Counts of all servers, in the order of [`COLUMNS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counts(pub(crate) [u64; COLUMNS.len()]);

impl Counts {
    pub(crate) fn less(self, other: Self) -> Self {
        Self(std::array::from_fn(|column| self.0[column].saturating_sub(other.0[column])))
    }

    /// Minimum of each column.
    pub(crate) fn least(self, other: Self) -> Self {
        Self(std::array::from_fn(|column| self.0[column].min(other.0[column])))
    }
}

/// Runs a future of the client, whose allocations don't count.
pub(crate) async fn uncounted<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    std::future::poll_fn(|cx| {
        let mut polled = Poll::Pending;
        allocation_counter::opt_out(|| polled = future.as_mut().poll(cx));
        polled
    })
    .await
}

/// Numbers of writes to sockets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messages {
    pub(crate) to_peers: Arc<AtomicU64>,
    pub(crate) to_clients: Arc<AtomicU64>,
}

/// Network of a server.
#[derive(Debug)]
pub(crate) struct CountingNet {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) messages: Messages,
}

#[async_trait]
impl Net for CountingNet {
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        let Messages { to_peers, to_clients } = &self.messages;
        let writes = if address.port() == PEER_PORT { to_peers } else { to_clients };
        Ok(Arc::new(CountingListener { listener: self.net.listen(address).await?, writes: writes.clone() }))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let stream = self.net.connect(address).await?;
        Ok(Box::new(CountingStream { stream, writes: self.messages.to_peers.clone() }))
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.net.resolve(host, port).await
    }
}

#[derive(Debug)]
struct CountingListener {
    listener: Arc<dyn Listener>,
    writes: Arc<AtomicU64>,
}

#[async_trait]
impl Listener for CountingListener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let (stream, from) = self.listener.accept().await?;
        Ok((Box::new(CountingStream { stream, writes: self.writes.clone() }), from))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.listener.address()
    }
}

struct CountingStream {
    stream: Box<dyn Stream>,
    writes: Arc<AtomicU64>,
}

impl AsyncRead for CountingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    /// A real socket takes all pieces with one system call, and its allocations are the kernel's.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut written = Poll::Pending;
        allocation_counter::opt_out(|| {
            let bytes = pieces.iter().map(|piece| &**piece).collect::<Vec<_>>().concat();
            written = Pin::new(&mut self.stream).poll_write(cx, &bytes);
        });
        self.writes.fetch_add(written.is_ready().into(), Ordering::Relaxed);
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
