//! Counts of connections or requests by client, within a limit for all of them and one for each.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use spine_registry::fair::Client;

/// Places for connections or requests. Clones share them.
///
/// Nothing tells local clients apart. So [`Client::Local`] has no limit of its own, and leaves no place to others.
#[derive(Clone, Debug)]
pub(super) struct Places {
    /// Most places of one client.
    each_max: usize,
    /// Most places that a client leaves to the others.
    kept: usize,
    occupancy: Arc<Mutex<Occupancy>>,
}

#[derive(Debug)]
struct Occupancy {
    free: usize,
    by_client: HashMap<Client, usize>,
}

/// One place. It is free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    occupancy: Arc<Mutex<Occupancy>>,
    client: Client,
}

/// True if a client that holds `own` places may take one of the `free` ones: it must leave as many as it holds, up to
/// `kept`. So the client that has the most is refused first.
pub(super) fn may_take(client: &Client, own: usize, free: usize, kept: usize) -> bool {
    free > if *client == Client::Local { 0 } else { own.min(kept) }
}

impl Places {
    /// Places of which no client gets the last `kept` ones alone.
    pub(super) fn shared(all: usize, kept: usize) -> Self {
        let occupancy = Arc::new(Mutex::new(Occupancy { free: all, by_client: HashMap::new() }));
        Self { each_max: usize::MAX, kept, occupancy }
    }

    /// The same number of places for each client.
    pub(super) fn for_each_client(each_max: u32) -> Self {
        Self { each_max: each_max as usize, ..Self::shared(usize::MAX, 0) }
    }

    pub(super) fn held_by(&self, client: &Client) -> usize {
        self.occupancy.lock().by_client.get(client).copied().unwrap_or(0)
    }

    pub(super) fn take(&self, client: &Client) -> Option<Place> {
        let mut occupancy = self.occupancy.lock();
        let own = occupancy.by_client.get(client).copied().unwrap_or(0);
        if own >= self.each_max && *client != Client::Local
            || !may_take(client, own, occupancy.free, self.kept)
        {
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

    fn address(number: u32) -> Client {
        Client::Address(Ipv4Addr::from_bits(number).into())
    }

    #[test]
    fn each_address_leaves_places_to_the_next_one() {
        let places = Places::shared(1_024, 1_024 / limits::KEPT_CONNECTIONS_PARTS);
        let flood = |number| std::iter::from_fn(|| places.take(&address(number))).collect::<Vec<_>>();
        let floods: Vec<_> = (1..=8).map(flood).collect();
        assert_eq!(floods.iter().map(Vec::len).collect::<Vec<_>>(), [992, 16, 8, 4, 2, 1, 1, 0]);
        drop(floods);
        let occupancy = places.occupancy.lock();
        assert_eq!((occupancy.free, occupancy.by_client.len()), (1_024, 0));
    }

    #[test]
    fn an_address_gets_half_of_the_reserve_that_the_others_leave() {
        let places = Places::shared(limits::RENEWAL_CONNECTIONS_MAX, usize::MAX);
        let flood = |number| std::iter::from_fn(|| places.take(&address(number))).collect::<Vec<_>>();
        assert_eq!([1, 2, 3].map(flood).map(|flood| flood.len()), [128, 64, 32]);
    }

    #[test]
    fn each_address_has_its_own_places_and_local_clients_have_no_limit() {
        let places = Places::for_each_client(2);
        let flood = |client| std::iter::from_fn(|| places.take(&client)).take(9).collect::<Vec<_>>();
        let floods = [address(1), address(2), Client::Local].map(flood);
        assert_eq!(floods.map(|flood| flood.len()), [2, 2, 9]);
        assert!(places.take(&address(1)).is_some());
    }
}
