//! Connections to peers: one for each lane and address, made when it is first used.
//!
//! A channel's tasks belong to the runtime on which the channel was first requested. So Raft's lanes are used
//! from Raft's own runtime, and [`Lane::Forward`] from that of the task for writes. An embedding program uses
//! [`Lane::Hello`] too, so that one always belongs to the runtime on which the links were created.
//!
//! tonic reopens a connection that breaks. A connection that only falls silent would block its lane until TCP
//! gives up. That happens if the peer is behind a partition, or the network lost a segment for good. So each
//! user of a link reports whether answers arrive ([`Link::heard`], [`Links::unheard`]). After a silence the
//! next request gets a new connection.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use spine_net::dial_address;
use tokio::{runtime::Handle, time::Instant};
use tonic::transport::{Channel, Endpoint};

use super::{PeerAddresses, tls::PeerTls};
use crate::{
    limits::{PEER_CONNECTION_WINDOW, PEER_STREAM_WINDOW},
    raft::Timing,
    world::net::{Net, Stream},
};

/// Silence on a connection with an open call after which a ping is sent.
const PING_EVERY: Duration = Duration::from_millis(500);
/// The same on [`Lane::Hello`], whose calls come once a second and have short timeouts.
const HELLO_PING_EVERY: Duration = Duration::from_secs(3);
/// Time for the answer to a ping. Without one the connection is closed. A machine under load answers late; a
/// network that lost the connection never does.
const PING_ANSWER_WITHIN: Duration = Duration::from_millis(1500);

/// Purpose of a connection. Slow or large messages never share a connection with urgent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Log entries, as a stream.
    Raft,
    /// Heartbeats, votes and leadership transfers: small and urgent.
    Heartbeat,
    /// Snapshots.
    Snapshot,
    /// Clients' requests that are forwarded to the leader, and the leader's confirmations of reads.
    Forward,
    /// Introductions of servers, and short requests about members, digests and conditions.
    Hello,
    /// Probes that another server runs: each takes as long as its target does.
    Probe,
}

/// Connections to all peers.
#[derive(Debug)]
pub struct Links {
    net: Arc<dyn Net>,
    timing: Timing,
    /// Open links. There are no more of them than lanes to the members, and to the peers in this node's own
    /// configuration.
    open: Mutex<BTreeMap<(Lane, Arc<str>), Link>>,
    made: AtomicU64,
    addresses: PeerAddresses,
    tls: Option<Arc<PeerTls>>,
    runtime: Option<Handle>,
}

/// A connection to one peer. Clones share it.
#[derive(Clone)]
pub struct Link {
    /// Channel for requests. It connects when the first one is sent.
    pub channel: Channel,
    lane: Lane,
    address: Arc<str>,
    /// Number that tells the link from earlier and later ones of the same lane and address.
    number: u64,
    /// Set if the connection begins with TLS.
    with_tls: bool,
    /// Time of the last answer over the link, or of its creation.
    heard: Arc<Mutex<Instant>>,
}

impl Link {
    /// Records that an answer arrived over the link.
    pub fn heard(&self) {
        *self.heard.lock() = Instant::now();
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} to {}", self.lane, self.number, self.address)
    }
}

impl Links {
    /// Creates the links over `net` to peers that are expected to answer within `timing`. None is open yet.
    pub fn new(net: Arc<dyn Net>, timing: Timing) -> Self {
        Self {
            net,
            timing,
            open: Mutex::default(),
            made: AtomicU64::new(0),
            addresses: PeerAddresses::default(),
            tls: None,
            runtime: Handle::try_current().ok(),
        }
    }

    /// The same links, with TLS.
    #[must_use]
    pub fn with_tls(self, tls: Option<Arc<PeerTls>>) -> Self {
        Self { tls, ..self }
    }

    /// TLS of this server with its peers; `None` if it speaks plain text only.
    pub fn tls(&self) -> Option<&Arc<PeerTls>> {
        self.tls.as_ref()
    }

    /// Records whether the server at `address` announces TLS. If so, the next request on [`Lane::Hello`]
    /// tries it, unless it works already.
    pub(crate) fn record_tls(&self, address: &str, announces: bool) {
        if let Some(tls) = &self.tls
            && tls.record_announcement(address, announces)
        {
            self.open.lock().remove(&(Lane::Hello, address.into()));
        }
    }

    /// Timeouts for peers.
    pub fn timing(&self) -> Timing {
        self.timing
    }

    pub(crate) fn net(&self) -> &dyn Net {
        &*self.net
    }

    /// Addresses of the peers.
    pub fn addresses(&self) -> &PeerAddresses {
        &self.addresses
    }

    /// Records the address that a peer reports for itself. Links to its previous address are dropped.
    pub(crate) fn record_address(&self, node: u64, address: &str) {
        if let Some(before) = self.addresses.record(node, address) {
            if let Some(tls) = &self.tls {
                tls.forget(&before);
            }
            self.open.lock().retain(|(_, at), _| **at != *before);
        }
    }

    /// Drops all links, because the node has ended.
    pub fn close(&self) {
        self.open.lock().clear();
    }

    /// Link to the peer at `address`, `HOST:PORT`. To be called on the runtime on which it is used.
    pub fn get(&self, lane: Lane, address: &str) -> Link {
        let tls = self.tls.as_ref().filter(|tls| tls.connects_with_tls(lane, address));
        let mut open = self.open.lock();
        let address: Arc<str> = address.into();
        let key = (lane, address.clone());
        if let Some(link) = open.get(&key).filter(|link| link.with_tls == tls.is_some()) {
            return link.clone();
        }
        let _entered = self.runtime.as_ref().filter(|_| lane == Lane::Hello).map(Handle::enter);
        let link = Link {
            channel: channel(self.net.clone(), self.timing, lane, address.clone(), tls.cloned()),
            lane,
            address,
            number: self.made.fetch_add(1, Ordering::Relaxed),
            with_tls: tls.is_some(),
            heard: Arc::new(Mutex::new(Instant::now())),
        };
        open.insert(key, link.clone());
        link
    }

    /// Records that a request over `link` failed, or was not answered in time. The link is discarded if there
    /// was no answer for [`Timing::silence_max`]. A single request may fail for reasons of its own.
    pub fn unheard(&self, link: &Link) {
        if link.heard.lock().elapsed() > self.timing.silence_max() {
            self.discard(link);
        }
    }

    /// Discards a link. Requests of other callers that are in progress on it may still arrive.
    pub fn discard(&self, link: &Link) {
        let mut open = self.open.lock();
        let key = (link.lane, link.address.clone());
        if open.get(&key).is_some_and(|known| known.number == link.number) {
            open.remove(&key);
        }
    }
}

fn channel(
    net: Arc<dyn Net>,
    timing: Timing,
    lane: Lane,
    address: Arc<str>,
    tls: Option<Arc<PeerTls>>,
) -> Channel {
    // The connector knows the real address. The URI is only a header that no server reads.
    Endpoint::from_static("http://peer")
        // Enough for the round trips of TCP and TLS. The next attempt may succeed where this one hangs.
        .connect_timeout(timing.lease() * 5 / 3)
        .initial_stream_window_size(PEER_STREAM_WINDOW)
        .initial_connection_window_size(PEER_CONNECTION_WINDOW)
        .http2_keep_alive_interval(if lane == Lane::Hello { HELLO_PING_EVERY } else { PING_EVERY })
        .keep_alive_timeout(PING_ANSWER_WITHIN)
        .connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let net = net.clone();
            let address = address.clone();
            let tls = tls.clone();
            async move { connect(&*net, &address, tls.as_deref()).await.map(TokioIo::new) }
        }))
}

/// Connects to a peer. If TLS fails and isn't required, the connection speaks plain text.
async fn connect(net: &dyn Net, address: &str, tls: Option<&PeerTls>) -> io::Result<Box<dyn Stream>> {
    let stream = dial_address(net, address).await?;
    let Some(tls) = tls else { return Ok(stream) };
    match tls.connect(stream, address).await {
        Err(_) if !tls.is_required() => dial_address(net, address).await,
        connected => connected,
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;
    use crate::world::net::OsNet;

    #[test]
    fn a_link_that_the_program_asks_for_runs_on_the_nodes_runtime() {
        let [node, program] = [(); 2].map(|()| Builder::new_current_thread().enable_all().build().unwrap());
        let links = node.block_on(async { Links::new(Arc::new(OsNet), Timing::default()) });
        // It connects only for a request.
        let _link = program.block_on(async { links.get(Lane::Hello, "127.0.0.1:0") });
        assert_eq!([&node, &program].map(|runtime| runtime.metrics().num_alive_tasks()), [1, 0]);
    }
}
