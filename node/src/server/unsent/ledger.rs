//! Unsent responses of all connections, and the choice of the connection to close when they are too large.
//!
//! A new response is never refused, and never waits: clients that don't read would then keep all others from their answers.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::Backlog;

/// Least size as which a buffer counts. It covers what keeping a short one costs.
const BUFFER_BYTES_MIN: usize = 4 << 10;

/// Unsent responses of a server.
pub(in crate::server) struct UnsentResponses {
    bytes_max: usize,
    ledger: Mutex<Ledger>,
}

#[derive(Default)]
struct Ledger {
    /// Transfers in the order in which they last moved.
    transfers: BTreeMap<u64, (BufferId, Arc<Backlog>)>,
    next_position: u64,
    /// Number of transfers of each buffer. Many clients may get the same bytes, which count once.
    buffers: BTreeMap<BufferId, usize>,
    bytes: usize,
}

/// Identity of bytes in memory. Longer ones are greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BufferId {
    bytes: usize,
    address: usize,
}

/// Buffer on its way to one client. It counts until this is dropped.
pub(super) struct Transfer {
    /// Keeps the address from being used again.
    _buffer: Bytes,
    backlog: Arc<Backlog>,
    /// Key in [`Ledger::transfers`]. Changed under the ledger's lock.
    position: AtomicU64,
}

impl UnsentResponses {
    pub(in crate::server) fn new(bytes_max: usize) -> Self {
        let ledger = Mutex::default();
        Self { bytes_max, ledger }
    }
}

impl Transfer {
    /// Counts a buffer, and closes other connections if there is no room for it.
    pub(super) fn begin(backlog: &Arc<Backlog>, buffer: &Bytes) -> Arc<Self> {
        let id = BufferId {
            bytes: buffer.len().max(BUFFER_BYTES_MIN),
            address: buffer.as_ptr().addr(),
        };
        let mut ledger = backlog.server.ledger.lock();
        let position = ledger.append(id, backlog.clone());
        let transfers = ledger.buffers.entry(id).or_default();
        *transfers += 1;
        if *transfers == 1 {
            ledger.bytes += id.bytes;
        }
        while ledger.bytes_without_longest() > backlog.server.bytes_max {
            ledger.close_slowest();
        }
        Arc::new(Self {
            _buffer: buffer.clone(),
            backlog: backlog.clone(),
            position: AtomicU64::new(position),
        })
    }

    /// Records that the client has taken a whole piece.
    pub(super) fn moved(&self) {
        let mut ledger = self.backlog.server.ledger.lock();
        if let Some((id, backlog)) = ledger.transfers.remove(&self.position.load(Ordering::Relaxed)) {
            self.position.store(ledger.append(id, backlog), Ordering::Relaxed);
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.backlog.server.ledger.lock().remove(*self.position.get_mut());
    }
}

impl Ledger {
    fn append(&mut self, id: BufferId, backlog: Arc<Backlog>) -> u64 {
        self.next_position += 1;
        self.transfers.insert(self.next_position, (id, backlog));
        self.next_position
    }

    /// Removes a transfer, unless that was done when its connection was closed.
    fn remove(&mut self, position: u64) {
        if let Some((id, _)) = self.transfers.remove(&position)
            && let Entry::Occupied(mut transfers) = self.buffers.entry(id)
        {
            *transfers.get_mut() -= 1;
            if *transfers.get() == 0 {
                transfers.remove();
                self.bytes -= id.bytes;
            }
        }
    }

    /// The longest buffer doesn't count, so that a response of any size can be sent.
    fn bytes_without_longest(&self) -> usize {
        self.bytes - self.buffers.last_key_value().map_or(0, |(id, _)| id.bytes)
    }

    /// Closes the connection of the transfer that hasn't moved for the longest time. Its bytes count as free at once.
    fn close_slowest(&mut self) {
        let (_, (_, slowest)) = self
            .transfers
            .first_key_value()
            .expect("each buffer has a transfer");
        slowest.abort.abort();
        let transfers = self.transfers.iter();
        let own = transfers.filter(|(_, (_, backlog))| Arc::ptr_eq(backlog, slowest));
        for position in own.map(|(position, _)| *position).collect::<Vec<_>>() {
            self.remove(position);
        }
    }
}
