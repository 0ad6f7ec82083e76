//! Memory of clients' connections and requests.
//!
//! A connection for which there is no room is accepted all the same, up to a small number, because it may bring
//! a renewal. It serves nothing else until there is room, and is closed unless it is used for that. No
//! address gets all of these places.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use spine_registry::{
    Error,
    fair::Client,
    memory::{Budget, REQUEST_BYTES, Reservation, Use},
};

use super::{
    places::{Place, Places},
    requests::{HOST_QUERIES, is_exempt},
};
use crate::limits;

/// Memory of a connection with TLS and HTTP/2, without its requests.
const CONNECTION_BYTES: u64 = 48 << 10;

/// Memory for the clients of all ports.
#[derive(Clone, Debug)]
pub(in crate::server) struct ClientMemory {
    budget: Budget,
    /// Places of the connections for which there is no room.
    beyond: Places,
}

/// Memory of one connection. It counts until this is dropped.
#[derive(Debug)]
pub(in crate::server) struct ConnectionMemory {
    budget: Budget,
    _counted: Reservation,
    /// Set while there is no room for the connection.
    beyond: Mutex<Option<Place>>,
    /// True if it has brought a renewal since that was last checked.
    has_renewed: AtomicBool,
}

/// True for renewals, and for the requests by which an agent learns of its host.
pub(in crate::server) fn has_priority(path: &str) -> bool {
    is_exempt(path) || HOST_QUERIES.contains(&path)
}

impl ClientMemory {
    pub(in crate::server) fn new(budget: Budget) -> Self {
        Self { budget, beyond: Places::new(limits::RENEWAL_CONNECTIONS_MAX, usize::MAX) }
    }

    /// Counts a new connection. `None` if it must be closed.
    pub(in crate::server) fn open(&self, client: &Client) -> Option<ConnectionMemory> {
        let (counted, beyond) = if let Some(reserved) = self.open_without_renewals(client) {
            (reserved, None)
        } else {
            let place = self.beyond.take(client)?;
            (self.budget.count_for(client, Use::Connections, CONNECTION_BYTES), Some(place))
        };
        Some(ConnectionMemory {
            budget: self.budget.clone(),
            _counted: counted,
            beyond: Mutex::new(beyond),
            has_renewed: AtomicBool::new(false),
        })
    }

    /// Does the same for a port that takes no renewals.
    pub(in crate::server) fn open_without_renewals(&self, client: &Client) -> Option<Reservation> {
        self.budget.try_reserve_for(client, Use::Connections, CONNECTION_BYTES).ok()
    }
}

impl ConnectionMemory {
    /// Counts a request to a path.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no room for the request or for this connection.
    pub(in crate::server) fn begin_request(&self, client: &Client, path: &str) -> Result<Reservation, Error> {
        let reserved = self
            .check_room()
            .and_then(|()| self.budget.try_reserve_for(client, Use::Requests, REQUEST_BYTES));
        if reserved.is_err() && has_priority(path) {
            self.has_renewed.store(true, Ordering::Relaxed);
            return Ok(self.budget.count_for(client, Use::Requests, REQUEST_BYTES));
        }
        reserved
    }

    /// True while there is no room for this connection.
    pub(in crate::server) fn is_beyond(&self) -> bool {
        self.beyond.lock().is_some()
    }

    /// Returns if there is no room for this connection, and it brings no renewal.
    pub(in crate::server) async fn wastes_its_place(&self) {
        let mut within = limits::RESERVE_SILENCE_MAX;
        while self.is_beyond() {
            tokio::time::sleep(within).await;
            if !self.has_renewed.swap(false, Ordering::Relaxed) && self.check_room().is_err() {
                return;
            }
            within = limits::HEAD_TIME_MAX;
        }
        std::future::pending::<()>().await;
    }

    /// Makes this an ordinary connection, if there is room for it by now.
    fn check_room(&self) -> Result<(), Error> {
        let mut beyond = self.beyond.lock();
        if beyond.is_some() {
            // Its bytes are counted already.
            self.budget.try_reserve(Use::Connections, 0)?;
            *beyond = None;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use spine_registry::memory::MemoryLimit;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn without_room_a_few_more_connections_serve_renewals_and_nothing_else() {
        let memory = ClientMemory::new(Budget::new(MemoryLimit::LEAST));
        let mut open: Vec<_> = std::iter::from_fn(|| memory.open(&Client::Local)).collect();
        assert_eq!(open.iter().filter(|it| it.is_beyond()).count(), limits::RENEWAL_CONNECTIONS_MAX);
        let (renewing, silent) = (open.pop().unwrap(), open.pop().unwrap());
        let refusal = renewing.begin_request(&Client::Local, "/v1/kv/a").unwrap_err().to_string();
        assert!(refusal.contains("connections for this server's --memory-limit"), "{refusal}");
        renewing.begin_request(&Client::Local, "/v1/session/renew/a").unwrap();
        open[0].begin_request(&Client::Local, "/v1/kv/a").unwrap();
        tokio::select! {
            biased;
            () = renewing.wastes_its_place() => panic!("it has brought a renewal"),
            () = silent.wastes_its_place() => {}
        }
        open.clear();
        renewing.begin_request(&Client::Local, "/v1/kv/a").unwrap();
        assert!(!renewing.is_beyond());
    }

    #[test]
    fn a_flood_of_connections_and_requests_leaves_room_and_spare_places_to_others() {
        let memory = ClientMemory::new(Budget::new(MemoryLimit::LEAST));
        let [flooder, other] = [1, 2].map(|host| Client::Address([10, 0, 0, host].into()));
        let flood: Vec<_> = std::iter::from_fn(|| memory.open(&flooder)).collect();
        assert_eq!(flood.iter().filter(|it| it.is_beyond()).count(), limits::RENEWAL_CONNECTIONS_MAX / 2);
        let _requests: Vec<_> =
            std::iter::from_fn(|| flood[0].begin_request(&flooder, "/v1/kv/a").ok()).collect();
        let others: Vec<_> = std::iter::from_fn(|| memory.open(&other)).collect();
        assert_eq!(others.iter().filter(|it| it.is_beyond()).count(), limits::RENEWAL_CONNECTIONS_MAX / 4);
        others[0].begin_request(&other, "/v1/kv/a").unwrap();
    }
}
