//! Open connections of each client.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

use super::counted_address;
use crate::server::listen::ClientAddress;

/// Open connections by network address, on all ports together. There are no more addresses than connections,
/// which the ports limit.
#[derive(Clone, Debug)]
pub(in crate::server) struct ClientConnections {
    /// Most connections of one address. `None`: no limit.
    limit: Option<u32>,
    open: Arc<Mutex<HashMap<IpAddr, u32>>>,
}

/// Open connection of a client. It is counted until this is dropped.
#[derive(Debug)]
pub(in crate::server) struct ClientConnection {
    connections: ClientConnections,
    /// `None` for a connection that isn't counted.
    address: Option<IpAddr>,
}

impl ClientConnections {
    pub(in crate::server) fn new(limit: Option<u32>) -> Self {
        Self { limit, open: Arc::default() }
    }

    /// Counts a new connection. `None` if the client has reached its limit. Clients of the Unix socket have
    /// none, because nothing tells them apart.
    pub(in crate::server) fn open(&self, client: ClientAddress) -> Option<ClientConnection> {
        let address = match (self.limit, client) {
            (Some(limit), ClientAddress::Address(address)) => {
                let address = counted_address(address.ip());
                let mut open = self.open.lock();
                let count = open.entry(address).or_default();
                if *count >= limit {
                    return None;
                }
                *count += 1;
                Some(address)
            }
            (None, _) | (_, ClientAddress::Unix) => None,
        };
        Some(ClientConnection { connections: self.clone(), address })
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        let Some(address) = self.address else { return };
        let mut open = self.connections.open.lock();
        if let Some(count) = open.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                open.remove(&address);
            }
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
