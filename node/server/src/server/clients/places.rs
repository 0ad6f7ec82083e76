//! A limited number of connections, of which no address gets the last ones.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use spine_registry::fair::Client;

/// Places for connections. Clones share them.
#[derive(Clone, Debug)]
pub(in crate::server) struct Places {
    /// Number of places that a client leaves to the others at most.
    kept: usize,
    occupancy: Arc<Mutex<Occupancy>>,
}

#[derive(Debug)]
struct Occupancy {
    free: usize,
    by_client: HashMap<Client, usize>,
}

/// Place of one connection. It is free again when this is dropped.
#[derive(Debug)]
pub(in crate::server) struct Place {
    occupancy: Arc<Mutex<Occupancy>>,
    client: Client,
}

impl Places {
    pub(in crate::server) fn new(all: usize, kept: usize) -> Self {
        Self { kept, occupancy: Arc::new(Mutex::new(Occupancy { free: all, by_client: HashMap::new() })) }
    }

    /// Takes a place, unless the client would leave fewer than it has had, and fewer than are kept. So the client
    /// that has the most is refused first.
    pub(in crate::server) fn take(&self, client: &Client) -> Option<Place> {
        let mut occupancy = self.occupancy.lock();
        let own = occupancy.by_client.get(client).copied().unwrap_or(0);
        // Nothing tells local clients apart, so there are no others to leave places to.
        let kept = if *client == Client::Local { 0 } else { self.kept };
        if occupancy.free <= own.min(kept) {
            return None;
        }
        occupancy.free -= 1;
        occupancy.by_client.insert(client.clone(), own + 1);
        Some(Place { occupancy: self.occupancy.clone(), client: client.clone() })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut occupancy = self.occupancy.lock();
        occupancy.free += 1;
        let Some(own) = occupancy.by_client.get_mut(&self.client) else { return };
        *own -= 1;
        if *own == 0 {
            occupancy.by_client.remove(&self.client);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::limits;

    #[test]
    fn each_address_leaves_places_to_the_next_one() {
        let places = Places::new(1_024, 1_024 / limits::KEPT_CONNECTIONS_PARTS);
        let flood = |number| {
            let client = Client::Address(Ipv4Addr::from_bits(number).into());
            std::iter::from_fn(|| places.take(&client)).collect::<Vec<_>>()
        };
        let floods: Vec<_> = (1..=8).map(flood).collect();
        assert_eq!(floods.iter().map(Vec::len).collect::<Vec<_>>(), [992, 16, 8, 4, 2, 1, 1, 0]);
        drop(floods);
        let occupancy = places.occupancy.lock();
        assert_eq!((occupancy.free, occupancy.by_client.len()), (1_024, 0));
    }
}
