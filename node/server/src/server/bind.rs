//! Binding of the addresses of a port, which then count as one listener.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use async_trait::async_trait;
use futures::future::select_all;
use spine_net::{Accepted, Listener, Stream};

use super::ServeError;
use crate::config::{Endpoint, HostPort};

/// Binds each address of an endpoint with `bind`. One that is named twice is bound once.
pub(super) async fn each<T, F: Future<Output = io::Result<T>>>(
    option: &'static str,
    endpoint: &Endpoint,
    bind: impl Fn(SocketAddr) -> F,
) -> Result<Vec<T>, ServeError> {
    let mut addresses = Vec::new();
    let mut bound = Vec::new();
    for name in endpoint.binds() {
        let failed = |source| ServeError::Listen { option, address: name.clone(), source };
        let address = resolve(name).await.map_err(failed)?;
        if address.port() != 0 && addresses.contains(&address) {
            continue;
        }
        match bind(address).await {
            Ok(listener) => bound.push(listener),
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => return Err(failed(error)),
            Err(_) => {
                return Err(match addresses.iter().find(|own| may_overlap(**own, address)) {
                    Some(own) => {
                        failed(io::Error::other(format!("it overlaps {own}; leave one of them out")))
                    }
                    None => ServeError::InUse { option, address: name.clone() },
                });
            }
        }
        addresses.push(address);
    }
    Ok(bound)
}

/// True if one address stands for all of the machine, with the port of the other. `[::]` may include IPv4.
fn may_overlap(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port() && (one.ip().is_unspecified() || other.ip().is_unspecified())
}

/// Resolves an address to listen on.
async fn resolve(bind: &HostPort) -> io::Result<SocketAddr> {
    let found = tokio::net::lookup_host((bind.host.as_str(), bind.port)).await?;
    // "localhost" may resolve to two addresses. IPv4 is preferred, because every client tries it.
    let found: Vec<_> = found.collect();
    let address = found.iter().find(|address| address.is_ipv4()).or(found.first());
    address.copied().ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Listeners of all addresses of a port. They share its limit of connections.
#[derive(Debug)]
pub(super) struct PortListener {
    /// At least one.
    listeners: Vec<Arc<dyn Listener>>,
    /// Listener that is asked first next time, so that a busy address doesn't starve the others.
    turn: AtomicUsize,
}

impl PortListener {
    pub(super) fn new(listeners: Vec<Arc<dyn Listener>>) -> Self {
        Self { listeners, turn: AtomicUsize::new(0) }
    }

    /// All addresses, in the order of the endpoint.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|listener| listener.address().ok()).collect()
    }
}

#[async_trait]
impl Listener for PortListener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        self.accept_socket().await.map(|accepted| (accepted.stream, accepted.peer))
    }

    async fn accept_socket(&self) -> io::Result<Accepted> {
        let count = self.listeners.len();
        let first = self.turn.load(Ordering::Relaxed);
        let in_turn = self.listeners.iter().cycle().skip(first).take(count);
        let (accepted, position, _) = select_all(in_turn.map(|listener| listener.accept_socket())).await;
        self.turn.store((first + position + 1) % count, Ordering::Relaxed);
        accepted
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.listeners[0].address()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_within_another_one_of_the_port_is_not_blamed_on_another_process() {
        let further = vec![HostPort::new("127.0.0.1", 1)];
        let endpoint = Endpoint { further, ..Endpoint::at(HostPort::new("0.0.0.0", 1)) };
        let bind = async |address: SocketAddr| {
            if address.ip().is_unspecified() { Ok(()) } else { Err(io::ErrorKind::AddrInUse.into()) }
        };
        assert_eq!(
            each("--etcd-addr", &endpoint, bind).await.unwrap_err().to_string(),
            "--etcd-addr: can't listen on 127.0.0.1:1: it overlaps 0.0.0.0:1; leave one of them out"
        );
    }
}
