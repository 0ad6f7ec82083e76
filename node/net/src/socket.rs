//! Network: listeners and connections. Their streams are trait objects, so that a simulator can pass its own.

use std::{
    fmt::Debug,
    io,
    net::{SocketAddr, ToSocketAddrs},
    os::fd::AsFd,
    sync::{Arc, LazyLock},
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpSocket},
    runtime::{self, Handle, Runtime},
};

use crate::{Descriptor, OpenFiles};

/// A connection: an ordered stream of bytes in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The network of a machine.
#[async_trait]
pub trait Net: Send + Sync + Debug {
    /// Listens on `address`. Port 0 selects a free one.
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>>;

    /// Connects to `address`. Small writes are sent at once (`TCP_NODELAY`).
    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>>;

    /// Resolves `host`, a name or an IP address. Returns its addresses with `port`, in the order in which to
    /// try them.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>>;
}

/// A listening port.
#[async_trait]
pub trait Listener: Send + Sync + Debug {
    /// Accepts the next connection. Returns it with the client's address.
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)>;

    /// Accepts the next connection, and also returns its socket's number, if it has one.
    async fn accept_socket(&self) -> io::Result<Accepted> {
        let (stream, peer) = self.accept().await?;
        Ok(Accepted { stream, peer, descriptor: None })
    }

    /// Address that it listens on.
    fn address(&self) -> io::Result<SocketAddr>;
}

/// Connection that a [`Listener`] has accepted.
pub struct Accepted {
    /// The connection.
    pub stream: Box<dyn Stream>,
    /// Address of the client.
    pub peer: SocketAddr,
    /// `None` on a simulated network.
    pub descriptor: Option<Descriptor>,
}

/// The network of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsNet;

#[async_trait]
impl Net for OsNet {
    #[expect(clippy::disallowed_methods, reason = "this is World's network")]
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        let listener = TcpListener::bind(address).await?;
        // The agents of a lost server all come at once, and one that finds the queue full waits for a second.
        // The kernel reduces the length to `net.core.somaxconn`.
        #[cfg(target_os = "linux")]
        socket2::SockRef::from(&listener).listen(i32::MAX)?;
        Ok(Arc::new(OsListener(Mutex::new((Handle::current().id(), Arc::new(listener))))))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        OpenFiles::of_process().check_socket(Descriptor::of(&socket))?;
        let stream = socket.connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let name = (host.to_owned(), port);
        Ok(LOOKUPS.spawn_blocking(move || name.to_socket_addrs()).await??.collect())
    }
}

/// Threads for the lookups of names. A lookup can't be cancelled, and a runtime that stops waits for its blocking
/// threads. On the caller's runtime, a silent DNS server would thus delay the stop of a node.
static LOOKUPS: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = runtime::Builder::new_current_thread().thread_name("lookup").build();
    runtime.expect("a runtime without drivers opens nothing")
});

/// Pause after a failed accept. The usual cause is a lack of open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Repeats `accept` until it succeeds. `port` names the listener in the log.
pub async fn next_connection<T, F: Future<Output = io::Result<T>>>(port: &str, accept: impl Fn() -> F) -> T {
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::warn!(port, %error, "can't accept a connection"),
        }
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
    }
}

/// Splits `HOST:PORT`. The brackets of an IPv6 address are removed.
pub fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some((host, port.parse().ok()?))
}

/// Bytes that the kernel accepts beyond those that it can send at once. Otherwise it keeps megabytes for a
/// slow reader, and accepts more only when a third of them is read, so the reader would seem to have stopped.
#[cfg(target_os = "linux")]
const KERNEL_UNSENT_BYTES: u32 = 128 << 10;

/// Socket, and the runtime that is told of its new connections.
#[derive(Debug)]
struct OsListener(Mutex<(runtime::Id, Arc<TcpListener>)>);

impl OsListener {
    /// Moves the socket to the calling runtime. The one that has bound it may be blocked, or have ended.
    fn on_this_runtime(&self) -> io::Result<Arc<TcpListener>> {
        let (runtime, listener) = &mut *self.0.lock();
        let this = Handle::current().id();
        if *runtime != this {
            *listener = Arc::new(TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?);
            *runtime = this;
        }
        Ok(listener.clone())
    }
}

#[async_trait]
impl Listener for OsListener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        self.accept_socket().await.map(|accepted| (accepted.stream, accepted.peer))
    }

    async fn accept_socket(&self) -> io::Result<Accepted> {
        let (stream, peer) = self.on_this_runtime()?.accept().await?;
        let descriptor = Descriptor::of(&stream);
        OpenFiles::of_process().check_socket(descriptor)?;
        stream.set_nodelay(true)?;
        #[cfg(target_os = "linux")]
        // Without the option the connection works all the same.
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(KERNEL_UNSENT_BYTES);
        Ok(Accepted { stream: Box::new(stream), peer, descriptor: Some(descriptor) })
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.0.lock().1.local_addr()
    }
}
