//! Open connections of each client.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::StatusCode;
use parking_lot::Mutex;
use spine_registry::excess::Excess;

use super::{
    counted_address,
    requests::{HOST_CALLS, HOST_QUERIES, is_exempt},
};
use crate::{
    limits::{RESERVE_CONNECTIONS_MAX, RESERVE_SILENCE_MAX},
    server::listen::ClientAddress,
};

/// Open connections by network address, on all ports together. There are no more addresses than connections,
/// which the ports limit.
#[derive(Clone, Debug)]
pub(in crate::server) struct ClientConnections {
    /// Most connections of one address. `None`: no limit.
    limit: Option<u32>,
    open: Arc<Mutex<HashMap<IpAddr, OpenConnections>>>,
}

/// Numbers of the connections of one address.
#[derive(Debug, Default)]
struct OpenConnections {
    ordinary: u32,
    reserve: u32,
}

/// Open connection of a client. It is counted until this is dropped.
#[derive(Debug)]
pub(in crate::server) struct ClientConnection {
    connections: ClientConnections,
    /// `None` for a connection that isn't counted.
    address: Option<IpAddr>,
    /// True while it belongs to the reserve. It changes only under the lock of the numbers.
    is_reserve: AtomicBool,
    /// True once it has sent a request.
    has_asked: AtomicBool,
}

/// Treatment of a request on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Admission {
    /// It is answered.
    Serve,
    /// It is answered, and the connection stays open only after a success.
    ServeAndCloseOnError,
    /// It is answered, and the connection is closed then.
    ServeAndClose,
    /// It is refused, and the connection is closed.
    Refuse(Excess),
}

impl Admission {
    /// True if the connection is closed after a response with this status.
    pub(in crate::server) fn closes_after(self, status: StatusCode) -> bool {
        match self {
            Self::Serve => false,
            Self::ServeAndCloseOnError => !status.is_success(),
            Self::ServeAndClose | Self::Refuse(_) => true,
        }
    }
}

impl ClientConnections {
    pub(in crate::server) fn new(limit: Option<u32>) -> Self {
        Self { limit, open: Arc::default() }
    }

    /// Counts a new connection. `None` if the client has reached its limit. Clients of the Unix socket have
    /// none, because nothing tells them apart.
    pub(in crate::server) fn open(&self, client: ClientAddress) -> Option<ClientConnection> {
        self.count(client, 0)
    }

    /// Like [`open`](Self::open), for a port that asks [`ClientConnection::admit`] about each request.
    pub(in crate::server) fn open_with_reserve(&self, client: ClientAddress) -> Option<ClientConnection> {
        self.count(client, RESERVE_CONNECTIONS_MAX)
    }

    fn count(&self, client: ClientAddress, reserve: u32) -> Option<ClientConnection> {
        let connection = |address, is_reserve| ClientConnection {
            connections: self.clone(),
            address,
            is_reserve: AtomicBool::new(is_reserve),
            has_asked: AtomicBool::new(false),
        };
        let (Some(limit), ClientAddress::Address(address)) = (self.limit, client) else {
            return Some(connection(None, false));
        };
        let address = counted_address(address.ip());
        let mut all = self.open.lock();
        let open = all.entry(address).or_default();
        let is_reserve = open.ordinary >= limit;
        if !is_reserve {
            open.ordinary += 1;
        } else if open.reserve < reserve {
            open.reserve += 1;
        } else {
            return None;
        }
        Some(connection(Some(address), is_reserve))
    }
}

impl ClientConnection {
    /// Decides about a request to a path.
    pub(in crate::server) fn admit(&self, path: &str) -> Admission {
        self.has_asked.store(true, Ordering::Relaxed);
        match self.exceeded_limit() {
            None => Admission::Serve,
            // Only a host's agent asks these, and on its own behalf, so programs can't hold the reserve.
            Some(_) if HOST_CALLS.contains(&path) || HOST_QUERIES.contains(&path) => {
                Admission::ServeAndCloseOnError
            }
            Some(_) if is_exempt(path) => Admission::ServeAndClose,
            Some(limit) => Admission::Refuse(Excess {
                name: "connections",
                what: "connections",
                limit,
                retry_after: Duration::from_secs(1),
            }),
        }
    }

    /// Returns if this connection holds a place of the reserve and sends no first request in time. After that
    /// it may be idle: an agent renews a long lease rarely.
    pub(in crate::server) async fn wastes_reserve(&self) {
        if self.is_reserve.load(Ordering::Relaxed) {
            tokio::time::sleep(RESERVE_SILENCE_MAX).await;
            if !self.has_asked.load(Ordering::Relaxed) && self.exceeded_limit().is_some() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Limit beyond which this connection is. It leaves the reserve if its address has room again.
    fn exceeded_limit(&self) -> Option<u32> {
        if !self.is_reserve.load(Ordering::Relaxed) {
            return None;
        }
        let limit = self.connections.limit?;
        let mut all = self.connections.open.lock();
        let open = all.get_mut(&self.address?)?;
        if open.ordinary >= limit {
            return Some(limit);
        }
        if self.is_reserve.swap(false, Ordering::Relaxed) {
            open.reserve -= 1;
            open.ordinary += 1;
        }
        None
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        let Some(address) = self.address else { return };
        let mut all = self.connections.open.lock();
        let Some(open) = all.get_mut(&address) else { return };
        if *self.is_reserve.get_mut() {
            open.reserve -= 1;
        } else {
            open.ordinary -= 1;
        }
        if open.ordinary == 0 && open.reserve == 0 {
            all.remove(&address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(address: &str) -> ClientAddress {
        ClientAddress::Address(address.parse().unwrap())
    }

    #[test]
    fn each_address_has_its_own_connections() {
        let connections = ClientConnections::new(Some(2));
        let first = connections.open(client("10.0.0.1:1")).unwrap();
        let second = connections.open(client("10.0.0.1:2")).unwrap();
        assert!(connections.open(client("10.0.0.1:3")).is_none());
        assert!(connections.open(client("10.0.0.2:1")).is_some());
        drop(first);
        assert!(connections.open(client("10.0.0.1:4")).is_some());
        drop(second);
        assert!(connections.open.lock().is_empty(), "nothing is kept of clients that are gone");
    }

    #[test]
    fn without_a_limit_nothing_is_counted() {
        let connections = ClientConnections::new(None);
        let open: Vec<_> = (0..100).map(|_| connections.open(client("10.0.0.1:1"))).collect();
        assert!(open.iter().all(Option::is_some));
        assert!(connections.open.lock().is_empty());
        let limited = ClientConnections::new(Some(1));
        let local = [limited.open(ClientAddress::Unix), limited.open(ClientAddress::Unix)];
        assert!(local.iter().all(Option::is_some));
    }
}
