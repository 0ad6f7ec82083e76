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
    limits::{HEAD_TIME_MAX, RESERVE_CONNECTIONS_MAX, RESERVE_SILENCE_MAX},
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
    /// True if it has served a host's agent from the reserve since that was last checked.
    has_served_host: AtomicBool,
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
            has_served_host: AtomicBool::new(false),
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

    /// Records the status of a response. Returns true if the connection is closed after it.
    pub(in crate::server) fn closes_after(&self, admission: Admission, status: StatusCode) -> bool {
        match admission {
            Admission::Serve => false,
            Admission::ServeAndCloseOnError if status.is_success() => {
                self.has_served_host.store(true, Ordering::Relaxed);
                false
            }
            Admission::ServeAndCloseOnError | Admission::ServeAndClose | Admission::Refuse(_) => true,
        }
    }

    /// Returns if this connection holds a place of the reserve, and sends no first request in time or serves
    /// no agent for long. No response can close a connection of HTTP/2.
    pub(in crate::server) async fn wastes_reserve(&self) {
        let (mut within, mut is_used) = (RESERVE_SILENCE_MAX, &self.has_asked);
        while self.is_reserve.load(Ordering::Relaxed) {
            tokio::time::sleep(within).await;
            if !is_used.swap(false, Ordering::Relaxed) && self.exceeded_limit().is_some() {
                return;
            }
            (within, is_used) = (HEAD_TIME_MAX, &self.has_served_host);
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

    #[tokio::test(start_paused = true)]
    async fn a_connection_stays_in_the_reserve_only_while_it_serves_an_agent() {
        let connections = ClientConnections::new(Some(1));
        let _ordinary = connections.open(client("10.0.0.1:1")).unwrap();
        for (path, periods) in [("/v1/kv/a", 1), ("/v1/spine/host/lease", 2)] {
            let reserve = connections.open_with_reserve(client("10.0.0.1:2")).unwrap();
            reserve.closes_after(reserve.admit(path), StatusCode::OK);
            let began = tokio::time::Instant::now();
            tokio::time::timeout(9 * HEAD_TIME_MAX, reserve.wastes_reserve()).await.unwrap();
            assert_eq!(began.elapsed(), RESERVE_SILENCE_MAX + periods * HEAD_TIME_MAX);
        }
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
