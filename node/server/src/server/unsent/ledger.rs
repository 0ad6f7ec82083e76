//! Unsent responses of all connections, and the choice of the connection to close when they are too large.
//!
//! A new response never waits for room: clients that don't read would then keep all others from their
//! answers. The client that has the most unsent bytes loses its slowest connection instead.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use spine_registry::memory::{Budget, Reservation, Use};

use super::Backlog;

/// Least size as which a buffer counts. It covers what keeping a short one costs.
const BUFFER_BYTES_MIN: usize = 4 << 10;

/// Unsent responses of a server or an agent.
pub struct UnsentResponses {
    bytes_max: usize,
    memory: Budget,
    ledger: Mutex<Ledger>,
}

struct Ledger {
    /// Memory of the buffers but the longest.
    counted: Reservation,
    /// Memory of the longest, for which no connection is closed. It keeps further long responses from being made.
    longest: Reservation,
    /// Transfers in the order in which they last moved.
    transfers: BTreeMap<u64, (BufferId, Arc<Backlog>)>,
    next_position: u64,
    all: Buffers,
    /// Buffers of each client that has a transfer.
    by_client: BTreeMap<Option<IpAddr>, Buffers>,
}

/// Buffers that are being sent. Many connections may get the same one, which counts once.
#[derive(Default)]
struct Buffers {
    /// Number of transfers of each buffer.
    transfers: BTreeMap<BufferId, usize>,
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
    /// Creates a ledger with room for this many bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self::within(bytes_max, Budget::unlimited())
    }

    /// Creates a ledger with room for this many bytes, or for fewer if the memory leaves no more.
    pub(crate) fn within(bytes_max: usize, memory: Budget) -> Self {
        let ledger = Ledger {
            counted: memory.count(Use::Unsent, 0),
            longest: memory.count(Use::Responses, 0),
            transfers: BTreeMap::new(),
            next_position: 0,
            all: Buffers::default(),
            by_client: BTreeMap::new(),
        };
        Self { bytes_max, memory, ledger: Mutex::new(ledger) }
    }

    fn room(&self) -> usize {
        usize::try_from(self.memory.allowance(Use::Unsent)).unwrap_or(usize::MAX).min(self.bytes_max)
    }
}

impl Transfer {
    /// Counts a buffer, and closes connections if there is no room for it.
    pub(super) fn begin(backlog: &Arc<Backlog>, buffer: &Bytes) -> Arc<Self> {
        let id = BufferId { bytes: buffer.len().max(BUFFER_BYTES_MIN), address: buffer.as_ptr().addr() };
        let mut ledger = backlog.server.ledger.lock();
        let position = ledger.append(id, backlog.clone());
        ledger.all.add(id);
        ledger.by_client.entry(backlog.client).or_default().add(id);
        let room = backlog.server.room();
        while ledger.counted_bytes() > room {
            ledger.close_one();
        }
        ledger.update_budget();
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
        let mut ledger = self.backlog.server.ledger.lock();
        ledger.remove(*self.position.get_mut());
        ledger.update_budget();
    }
}

impl Ledger {
    fn update_budget(&mut self) {
        let counted = self.counted_bytes();
        self.counted.resize(counted as u64);
        self.longest.resize((self.all.bytes - counted) as u64);
    }

    fn append(&mut self, id: BufferId, backlog: Arc<Backlog>) -> u64 {
        self.next_position += 1;
        self.transfers.insert(self.next_position, (id, backlog));
        self.next_position
    }

    /// Removes a transfer, unless that was done when its connection was closed.
    fn remove(&mut self, position: u64) {
        if let Some((id, backlog)) = self.transfers.remove(&position)
            && let Entry::Occupied(mut buffers) = self.by_client.entry(backlog.client)
        {
            self.all.remove(id);
            buffers.get_mut().remove(id);
            if buffers.get().transfers.is_empty() {
                buffers.remove();
            }
        }
    }

    /// Bytes of all buffers but the longest, so that a response of any size can be sent.
    fn counted_bytes(&self) -> usize {
        self.all.bytes - self.all.transfers.keys().next_back().map_or(0, |longest| longest.bytes)
    }

    /// Bytes of a client's buffers, without the longest of the ledger. A shared buffer is divided among its
    /// transfers, because closing one of them frees nothing.
    fn share(&self, client: &Buffers) -> usize {
        let longest = self.all.transfers.keys().next_back();
        let counted = client.transfers.iter().filter(|(id, _)| Some(*id) != longest);
        counted.map(|(id, own)| (id.bytes * own).div_ceil(self.all.transfers[id])).sum()
    }

    /// Closes the slowest connection of the client with the greatest share. Its bytes count as free at once.
    fn close_one(&mut self) {
        let shares = self.by_client.iter().map(|(client, buffers)| (*client, self.share(buffers)));
        let shares: BTreeMap<_, _> = shares.collect();
        let most = shares.values().max();
        let backlogs = || self.transfers.iter().map(|(position, (_, backlog))| (position, backlog));
        let (_, slowest) = backlogs()
            .find(|(_, backlog)| shares.get(&backlog.client) == most)
            .expect("each buffer has a transfer");
        slowest.abort.abort();
        let own = backlogs().filter(|(_, backlog)| Arc::ptr_eq(backlog, slowest));
        for position in own.map(|(position, _)| *position).collect::<Vec<_>>() {
            self.remove(position);
        }
    }
}

impl Buffers {
    fn add(&mut self, id: BufferId) {
        let transfers = self.transfers.entry(id).or_default();
        *transfers += 1;
        if *transfers == 1 {
            self.bytes += id.bytes;
        }
    }

    fn remove(&mut self, id: BufferId) {
        if let Entry::Occupied(mut transfers) = self.transfers.entry(id) {
            *transfers.get_mut() -= 1;
            if *transfers.get() == 0 {
                transfers.remove();
                self.bytes -= id.bytes;
            }
        }
    }
}
