//! Bytes that each client holds of one use.

use std::collections::HashMap;

use crate::fair::Client;

/// Clients that hold memory. One that holds nothing is forgotten.
#[derive(Debug, Default)]
pub(super) struct Holders {
    by_client: HashMap<Client, Holding>,
    /// Bytes of all of them.
    bytes: u64,
}

/// Bytes of one client, or of one reservation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Holding {
    pub(super) bytes: u64,
    /// Bytes that were taken beyond the room.
    pub(super) of_margin: u64,
}

impl Holders {
    pub(super) fn add(&mut self, client: &Client, more: Holding) {
        if more == Holding::default() {
            return;
        }
        let holding = self.by_client.entry(client.clone()).or_default();
        holding.bytes += more.bytes;
        holding.of_margin += more.of_margin;
        self.bytes += more.bytes;
    }

    pub(super) fn remove(&mut self, client: &Client, less: Holding) {
        let Some(holding) = self.by_client.get_mut(client) else { return };
        holding.bytes -= less.bytes;
        holding.of_margin -= less.of_margin;
        self.bytes -= less.bytes;
        if *holding == Holding::default() {
            self.by_client.remove(client);
        }
    }

    /// True if a client may take `bytes` of the margin, of which `left` would remain. The others must hold more
    /// than it would, and it must leave as much of the margin as it has taken before.
    pub(super) fn is_modest(&self, client: &Client, bytes: u64, left: u64) -> bool {
        let own = self.by_client.get(client).copied().unwrap_or_default();
        own.bytes + bytes < self.bytes - own.bytes && own.of_margin <= left
    }
}
