//! Connections to one server.
//!
//! Calls, streams and transfers don't share connections. HTTP/2 has limits for a whole connection, also in agents and
//! proxies, and a reader that falls behind could use them up:
//!
//! - The window of the connection. Here it is larger than the windows of all its streams together.
//! - The number of unread small frames, beyond which the library `h2` ends the connection. It grows with that window.
//! - The time for which a server waits until its responses are read.

use std::{
    fmt, io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use futures::future::{Either, select};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, runtime::Handle, time::timeout};
use tonic::transport::{Channel, Endpoint};

use crate::{
    limits::{CALLS_PER_CONNECTION, STREAM_WINDOW_BYTES, TRANSFERS_PER_CONNECTION},
    runtime::{self, RuntimeMark},
};

/// Timeout for opening a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a server's second address is tried beside its first (RFC 8305).
const FALLBACK_AFTER: Duration = Duration::from_millis(250);
/// Interval of HTTP/2 keep-alive pings on a silent connection. It is closed if no reply arrives within
/// [`KEEP_ALIVE_TIMEOUT`].
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest window of HTTP/2. It reserves no memory.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// Traffic that has connections of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// One request and one response.
    Calls,
    /// Streams without an end, such as watches.
    Streams,
    /// Scans and snapshots. They can't be opened again in another runtime, so the background runtime drives them.
    Transfers,
}

/// Connections to one server. Another one is opened when each is full.
#[derive(Debug)]
pub(super) struct Connections {
    connector: Connector,
    groups: Mutex<Vec<Group>>,
}

/// Connections for one kind of traffic in one runtime. Its tasks drive them, so they serve no other runtime.
///
/// Each user of a connection holds a clone of its `Arc`.
#[derive(Debug)]
struct Group {
    runtime: RuntimeMark,
    traffic: Traffic,
    first: Arc<Channel>,
    /// These are closed with their last user.
    further: Vec<Weak<Channel>>,
}

impl Connections {
    pub(super) fn new(connector: Connector) -> Self {
        Self { connector, groups: Mutex::default() }
    }

    /// Connection for one call or stream. The caller holds it until that has ended.
    pub(super) fn take(&self, endpoint: &Endpoint, traffic: Traffic) -> Arc<Channel> {
        let (users_max, background) = match traffic {
            Traffic::Calls | Traffic::Streams => (CALLS_PER_CONNECTION, None),
            Traffic::Transfers => (TRANSFERS_PER_CONNECTION, runtime::background().ok()),
        };
        let _entered = background.as_ref().map(Handle::enter);
        let open = || Arc::new((self.connector.0)(&configured(endpoint.clone(), traffic)));
        let mut groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        groups.retain(|group| !group.runtime.has_ended());
        let Some(group) =
            groups.iter_mut().find(|group| group.traffic == traffic && group.runtime.is_current())
        else {
            let first = open();
            groups.push(Group {
                runtime: RuntimeMark::current(),
                traffic,
                first: first.clone(),
                further: Vec::new(),
            });
            return first;
        };
        if Arc::strong_count(&group.first) <= users_max {
            return group.first.clone();
        }
        group.further.retain(|connection| connection.strong_count() > 0);
        let mut free = group.further.iter().filter(|connection| connection.strong_count() < users_max);
        free.find_map(Weak::upgrade).unwrap_or_else(|| {
            let connection = open();
            group.further.push(Arc::downgrade(&connection));
            connection
        })
    }
}

fn configured(endpoint: Endpoint, traffic: Traffic) -> Endpoint {
    endpoint
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size((traffic == Traffic::Streams).then_some(STREAM_WINDOW_BYTES))
        // A response that crosses the cancellation of its call counts as an error of the server. By default, the
        // connection ends with all its calls after 1,024 of them.
        .http2_max_local_error_reset_streams(None)
}

/// Turns on the pings that find a dead connection.
pub(super) fn with_keep_alive(endpoint: Endpoint) -> Endpoint {
    endpoint.http2_keep_alive_interval(KEEP_ALIVE_INTERVAL).keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
}

/// Function that opens a connection, once a call needs it.
#[derive(Clone)]
pub(crate) struct Connector(pub(crate) Arc<dyn Fn(&Endpoint) -> Channel + Send + Sync>);

impl Connector {
    /// Connects to this machine. The host in the endpoint only names it, for TLS and in requests.
    pub(super) fn to(machine: MachineAddress) -> Self {
        let connect = tower::service_fn(move |_| async move { machine.connect().await.map(TokioIo::new) });
        Self(Arc::new(move |endpoint| endpoint.connect_with_connector_lazy(connect)))
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

/// Socket address of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MachineAddress {
    pub(super) address: SocketAddr,
    /// Its address in the other version of IP.
    pub(super) fallback: Option<SocketAddr>,
}

impl MachineAddress {
    pub(super) fn at(address: SocketAddr) -> Self {
        Self { address, fallback: None }
    }

    pub(super) async fn connect(self) -> io::Result<TcpStream> {
        let mut first = pin!(connect(self.address));
        let Some(fallback) = self.fallback else { return first.await };
        let second = pin!(connect(fallback));
        let (error, other) = match timeout(FALLBACK_AFTER, &mut first).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => (error, second),
            Err(_) => match select(first, second).await {
                Either::Left((Ok(stream), _)) | Either::Right((Ok(stream), _)) => return Ok(stream),
                Either::Left((Err(error), other)) | Either::Right((Err(error), other)) => (error, other),
            },
        };
        // A refusal says more than the lack of a route in one version of IP.
        other
            .await
            .map_err(|later| if error.kind() == io::ErrorKind::ConnectionRefused { error } else { later })
    }
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let stream =
        stream.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the connection timed out"))??;
    stream.set_nodelay(true)?;
    Ok(stream)
}
