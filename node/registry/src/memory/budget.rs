//! The pool of a server's memory, and reservations from it.

use std::{pin::pin, sync::Arc};

use parking_lot::Mutex;
use spine_core::State;
use tokio::{
    sync::{Notify, SetOnce},
    time::timeout,
};

use super::{
    MemoryLimit,
    held_states::{HeldKey, HeldStates},
};
use crate::{limits, registry::Error};

/// Memory of a request in progress, without its body and its response.
pub const REQUEST_BYTES: u64 = 20 << 10;
/// Size up to which a body is a part of that.
pub const UNCOUNTED_BODY_BYTES: usize = 1 << 10;
/// Memory of a request that waits for a change.
const WAITER_BYTES: u64 = 16 << 10;
/// Room that a use of large pieces has in any pool: enough for the largest request, and for a value's response.
const LARGE_PIECE_BYTES: u64 = 8 << 20;

/// Size up to which a message is sent without a look at the pool.
pub const SHORT_MESSAGE_BYTES: u64 = 16 << 10;

/// The margin of each use is one in this many parts of the limit.
const MARGIN_PARTS: u64 = 64;

tokio::task_local! {
    static HAS_PRIORITY: bool;
}

/// Runs work whose reservations may exceed the room by a margin, if `has_priority` is set: a heartbeat, the
/// request of a host's agent, or the next wait of a stream that runs already. A flood of other requests then
/// can't take its place.
pub fn with_priority<F: Future>(has_priority: bool, work: F) -> impl Future<Output = F::Output> {
    HAS_PRIORITY.scope(has_priority, work)
}

/// Purpose of a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Open connections of clients.
    Connections,
    /// Requests in progress, with their short bodies.
    Requests,
    /// Long bodies, from their first byte until the request is answered.
    Bodies,
    /// Blocking queries, watches, and streams of xDS.
    Watches,
    /// Long responses while they are made.
    Responses,
    /// Responses that wait for their clients.
    Unsent,
    /// Responses that are kept for equal requests.
    Caches,
    /// Rows that are kept only because a reader holds an older state.
    OldStates,
}

impl Use {
    /// All uses.
    pub const ALL: [Self; 8] = [
        Self::Connections,
        Self::Requests,
        Self::Bodies,
        Self::Watches,
        Self::Responses,
        Self::Unsent,
        Self::Caches,
        Self::OldStates,
    ];

    /// Name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Bodies => "bodies",
            Self::Watches => "watches",
            Self::Responses => "responses",
            Self::Unsent => "unsent",
            Self::Caches => "caches",
            Self::OldStates => "old_states",
        }
    }

    /// Part of a pool that is lent to no other use.
    fn own_bytes(self, pool: u64) -> u64 {
        match self {
            Self::Connections | Self::Watches | Self::Caches | Self::OldStates => pool / 32,
            Self::Requests => pool / 16,
            Self::Bodies | Self::Responses | Self::Unsent => (pool / 16).max(LARGE_PIECE_BYTES),
        }
    }

    /// A use gets one in this many parts of what the others leave. Those that pass leave half, or they
    /// would take the room of the watches and the unsent responses that they are about to become.
    fn parts_of_the_rest(self) -> u64 {
        if matches!(self, Self::Requests | Self::Bodies | Self::Responses) { 2 } else { 1 }
    }
}

/// Memory of one server. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    account: Mutex<Account>,
    /// Notified when there may be more room.
    released: Notify,
}

#[derive(Debug)]
struct Account {
    limit: MemoryLimit,
    /// Memory of the newest state.
    state_bytes: u64,
    /// Memory of the process beyond the state and all uses, when it was last measured.
    uncounted_bytes: u64,
    /// Count of the bytes that states have freed. Only differences have a meaning.
    freed: i64,
    /// Part of `freed` that belongs to states before the last replacement.
    freed_before_replacement: i64,
    /// Reserved bytes, by [`Use`].
    reserved: [u64; Use::ALL.len()],
    /// Part of them that [`with_priority`] has taken beyond the room.
    of_margin: [u64; Use::ALL.len()],
    /// Number of requests that wait for a change.
    waiters: u64,
    /// States of readers that end when they are told to.
    of_readers: HeldStates,
    /// All held states, also those of readers that were told to end and haven't yet.
    held: HeldStates,
    next_number: u64,
}

impl Account {
    fn pool(&self) -> u64 {
        self.limit.pool(self.state_bytes, self.uncounted_bytes)
    }

    fn used(&self, by: Use) -> u64 {
        let reserved = self.reserved[by as usize];
        match by {
            // A request that waits counts as a watch instead, or watches would keep out all other requests.
            Use::Requests => reserved.saturating_sub(self.waiters * REQUEST_BYTES),
            Use::OldStates => reserved + self.held.bytes(self.freed),
            _ => reserved,
        }
    }

    /// Bytes that a use may have in all: what the others leave, and at least its own part.
    fn allowance(&self, of: Use) -> u64 {
        let pool = self.pool();
        let others = Use::ALL.into_iter().filter(|other| *other != of);
        let taken: u64 = others.map(|other| self.used(other).max(other.own_bytes(pool))).sum();
        (pool.saturating_sub(taken) / of.parts_of_the_rest()).max(of.own_bytes(pool))
    }

    /// Reserves bytes. Returns how many of them are taken from the margin: all or none.
    fn take(&mut self, by: Use, bytes: u64) -> Result<u64, Error> {
        let limit = self.allowance(by);
        let of_margin = if self.used(by) + bytes <= limit {
            0
        } else if HAS_PRIORITY.try_with(|has| *has).unwrap_or(false)
            // The first is the smaller one while work with priority renews reservations from below the limit, and
            // the second when others exceed a pool that has shrunk.
            && self.used(by).saturating_sub(limit).min(self.of_margin[by as usize]) + bytes
                <= self.limit.0 / MARGIN_PARTS
        {
            bytes
        } else {
            let what = format!("bytes of {} for this server's --memory-limit", by.name());
            return Err(Error::Overloaded { what: what.into(), limit });
        };
        self.reserved[by as usize] += bytes;
        self.of_margin[by as usize] += of_margin;
        Ok(of_margin)
    }

    fn freed_until(&self, state: &State, past: u64) -> i64 {
        self.freed_before_replacement + state.memory_passed().cast_signed() - past.cast_signed()
    }
}

impl Budget {
    /// Creates a budget that refuses nothing until it gets a limit.
    pub fn unlimited() -> Self {
        Self::new(MemoryLimit(1 << 60))
    }

    /// Creates the budget of a server that has no state yet.
    pub fn new(limit: MemoryLimit) -> Self {
        let account = Account {
            limit,
            state_bytes: 0,
            uncounted_bytes: 0,
            freed: 0,
            freed_before_replacement: 0,
            reserved: Default::default(),
            of_margin: Default::default(),
            waiters: 0,
            of_readers: HeldStates::default(),
            held: HeldStates::default(),
            next_number: 0,
        };
        Self(Arc::new(Shared { account: Mutex::new(account), released: Notify::new() }))
    }

    /// Limit in force.
    pub fn limit(&self) -> MemoryLimit {
        self.0.account.lock().limit
    }

    /// Changes the limit. Reservations beyond a lower one stay until they are dropped.
    pub fn set_limit(&self, limit: MemoryLimit) {
        self.0.account.lock().limit = limit;
        self.0.released.notify_waiters();
    }

    /// Corrects the estimates by the memory that the process really has. What they miss, such as a checkpoint's
    /// buffers and the gaps in the heap, makes the pool smaller while it lasts.
    pub fn set_resident(&self, bytes: u64) {
        let mut account = self.0.account.lock();
        let counted = account.state_bytes + Use::ALL.into_iter().map(|by| account.used(by)).sum::<u64>();
        account.uncounted_bytes = bytes.saturating_sub(counted);
        drop(account);
        self.0.released.notify_waiters();
    }

    /// Bytes that a use has now.
    pub fn used(&self, by: Use) -> u64 {
        self.0.account.lock().used(by)
    }

    /// Bytes that a use may have now, those that it has included.
    pub fn allowance(&self, of: Use) -> u64 {
        self.0.account.lock().allowance(of)
    }

    /// Counts bytes that are never refused. They leave less for the others.
    pub fn count(&self, by: Use, bytes: u64) -> Reservation {
        self.0.account.lock().reserved[by as usize] += bytes;
        Reservation { budget: self.clone(), by, bytes, of_margin: 0, is_waiter: false }
    }

    /// Reserves bytes if there is room now.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit.
    pub fn try_reserve(&self, by: Use, bytes: u64) -> Result<Reservation, Error> {
        let of_margin = self.0.account.lock().take(by, bytes)?;
        Ok(Reservation { budget: self.clone(), by, bytes, of_margin, is_waiter: false })
    }

    /// Reserves bytes, and waits up to [`limits::MEMORY_WAIT_MAX`] for room.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit. At once if the bytes wouldn't fit into an empty pool.
    pub async fn reserve(&self, by: Use, bytes: u64) -> Result<Reservation, Error> {
        let waiting = async {
            loop {
                let mut released = pin!(self.0.released.notified());
                released.as_mut().enable();
                match self.try_reserve(by, bytes) {
                    Err(_) if self.could_fit(by, bytes) => released.await,
                    decided => return decided,
                }
            }
        };
        timeout(limits::MEMORY_WAIT_MAX, waiting).await.unwrap_or_else(|_| self.try_reserve(by, bytes))
    }

    fn could_fit(&self, by: Use, bytes: u64) -> bool {
        let account = self.0.account.lock();
        let pool = account.pool();
        bytes <= (pool / by.parts_of_the_rest()).max(by.own_bytes(pool))
    }

    /// Waits until a message of this size can wait for its client without a connection being closed for it, but
    /// at most [`limits::MEMORY_WAIT_MAX`]: clients that don't read must not silence the others.
    pub async fn wait_to_send(&self, bytes: u64) {
        if bytes > SHORT_MESSAGE_BYTES {
            drop(self.reserve(Use::Unsent, bytes).await);
        }
    }

    /// Reserves the memory of a request that is about to wait for a change.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit.
    pub fn try_reserve_waiter(&self) -> Result<Reservation, Error> {
        let mut account = self.0.account.lock();
        let of_margin = account.take(Use::Watches, WAITER_BYTES)?;
        account.waiters += 1;
        Ok(Reservation {
            budget: self.clone(),
            by: Use::Watches,
            bytes: WAITER_BYTES,
            of_margin,
            is_waiter: true,
        })
    }

    /// Counts a state as held by a reader, which must end at [`HeldState::evicted`].
    pub fn hold(&self, state: &State) -> HeldState {
        let held = self.keep(state);
        self.0.account.lock().of_readers.insert(held.key, state.memory().total(), held.evicted.clone());
        held
    }

    /// Counts a state as held by work that is never ended for memory, such as a checkpoint.
    pub fn keep(&self, state: &State) -> HeldState {
        let (memory, evicted) = (state.memory(), Arc::<SetOnce<()>>::default());
        let mut account = self.0.account.lock();
        account.next_number += 1;
        let freed_before = account.freed_until(state, memory.past);
        let key = HeldKey { freed_before, number: account.next_number };
        account.held.insert(key, memory.total(), evicted.clone());
        HeldState { budget: self.clone(), key, evicted }
    }

    /// Takes note of the newest state, and evicts the readers whose states have become too expensive.
    pub(crate) fn follow(&self, newest: &State) {
        let memory = newest.memory();
        let mut account = self.0.account.lock();
        let has_shrunk = memory.total() < account.state_bytes;
        account.state_bytes = memory.total();
        account.freed = account.freed_until(newest, memory.past);
        let (allowance, freed) = (account.allowance(Use::OldStates), account.freed);
        account.of_readers.evict_down_to(allowance, freed);
        drop(account);
        if has_shrunk {
            self.0.released.notify_waiters();
        }
    }

    /// Does the same for a state that shares nothing with the one before it.
    pub(crate) fn replace(&self, newest: &State) {
        let mut account = self.0.account.lock();
        let freed = account.freed + account.state_bytes.cast_signed();
        account.freed_before_replacement += freed - account.freed_until(newest, newest.memory().past);
        drop(account);
        self.follow(newest);
    }

    /// Returns true if any [`HeldState`] exists.
    pub(crate) fn holds_states(&self) -> bool {
        !self.0.account.lock().held.is_empty()
    }

    /// Tells all readers to end that hold a state, so that it can be freed.
    pub fn evict_readers(&self) {
        self.0.account.lock().of_readers.evict_down_to(0, i64::MAX / 2);
    }
}

/// Bytes of a [`Budget`]. Dropping it returns them.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    by: Use,
    bytes: u64,
    of_margin: u64,
    is_waiter: bool,
}

impl Reservation {
    /// Reserved bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Changes the size, if it is smaller or there is room for it.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit. The size stays as it was.
    pub fn try_resize(&mut self, bytes: u64) -> Result<(), Error> {
        if bytes <= self.bytes {
            self.resize(bytes);
            return Ok(());
        }
        self.of_margin += self.budget.0.account.lock().take(self.by, bytes - self.bytes)?;
        self.bytes = bytes;
        Ok(())
    }

    /// Changes the size, even if there is no room for it.
    pub fn resize(&mut self, bytes: u64) {
        if bytes == self.bytes {
            return;
        }
        let before = std::mem::replace(&mut self.bytes, bytes);
        let mut account = self.budget.0.account.lock();
        account.reserved[self.by as usize] = account.reserved[self.by as usize] - before + bytes;
        drop(account);
        // Only long bodies and responses wait, and each short request would wake all of them for nothing.
        if bytes < before && self.by != Use::Requests {
            self.budget.0.released.notify_waiters();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.is_waiter || self.of_margin > 0 {
            let mut account = self.budget.0.account.lock();
            account.waiters -= u64::from(self.is_waiter);
            account.of_margin[self.by as usize] -= self.of_margin;
        }
        self.resize(0);
    }
}

/// Record that somebody holds a state. Drop it together with that state.
#[derive(Debug)]
pub struct HeldState {
    budget: Budget,
    key: HeldKey,
    evicted: Arc<SetOnce<()>>,
}

impl HeldState {
    /// Waits until the reader must drop its state. Returns the error for its client. The reader needs a task
    /// of its own for this, because nothing polls the response to a client that has stopped reading.
    pub async fn evicted(&self) -> Error {
        self.evicted.wait().await;
        self.refusal()
    }

    /// Checks that the reader may go on, before a step that doesn't wait.
    ///
    /// # Errors
    /// That of [`evicted`](Self::evicted).
    pub fn check(&self) -> Result<(), Error> {
        if self.evicted.initialized() { Err(self.refusal()) } else { Ok(()) }
    }

    fn refusal(&self) -> Error {
        Error::Overloaded {
            what: "bytes of changed data kept for slow readers within this server's --memory-limit".into(),
            limit: self.budget.allowance(Use::OldStates),
        }
    }
}

impl Drop for HeldState {
    fn drop(&mut self) {
        let mut account = self.budget.0.account.lock();
        account.of_readers.remove(self.key);
        account.held.remove(self.key);
        drop(account);
        self.budget.0.released.notify_waiters();
    }
}
