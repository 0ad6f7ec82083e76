//! The pool of a server's memory, and reservations from it.

use std::{pin::pin, sync::Arc};

use parking_lot::Mutex;
use spine_core::State;
use tokio::{
    sync::{Notify, SetOnce, oneshot},
    time::timeout,
};

use super::{
    MemoryLimit,
    held_states::{HeldKey, HeldStates},
    holders::{Holders, Holding},
};
use crate::{
    fair::{Client, Cost, FairQueue},
    limits,
    registry::Error,
};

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

fn has_priority() -> bool {
    HAS_PRIORITY.try_with(|has| *has).unwrap_or(false)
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
    /// Part of them that was taken beyond the room: [`with_priority`], or by clients that hold little.
    of_margin: [u64; Use::ALL.len()],
    /// Part of them whose clients are known.
    holders: [Holders; Use::ALL.len()],
    /// Requests that wait for room. One that has left stays until its turn, or until the queue is cleared.
    claims: [FairQueue<WaitingClaim>; Use::ALL.len()],
    /// Number of requests that have begun to wait since the queues were last cleared.
    new_claims: usize,
    /// Number of requests that wait for a change.
    waiters: u64,
    /// States of readers that end when they are told to.
    of_readers: HeldStates,
    /// All held states, also those of readers that were told to end and haven't yet.
    held: HeldStates,
    next_number: u64,
}

/// Request that waits for room.
#[derive(Debug)]
struct WaitingClaim {
    client: Client,
    bytes: u64,
    has_priority: bool,
    granted: oneshot::Sender<Reservation>,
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

    fn counted(&self) -> u64 {
        self.state_bytes + Use::ALL.into_iter().map(|by| self.used(by)).sum::<u64>()
    }

    /// Bytes that a use may have in all: what the others leave, and at least its own part.
    fn allowance(&self, of: Use) -> u64 {
        let pool = self.pool();
        let others = Use::ALL.into_iter().filter(|other| *other != of);
        let taken: u64 = others.map(|other| self.used(other).max(other.own_bytes(pool))).sum();
        (pool.saturating_sub(taken) / of.parts_of_the_rest()).max(of.own_bytes(pool))
    }

    /// Reserves bytes. Returns how many of them are taken from the margin: all or none.
    fn take(
        &mut self,
        client: Option<&Client>,
        by: Use,
        bytes: u64,
        has_priority: bool,
    ) -> Result<u64, Error> {
        let (limit, used) = (self.allowance(by), self.used(by));
        // The first is the smaller one while work with priority renews reservations from below the limit, and the
        // second when others exceed a pool that has shrunk.
        let margin_used = used.saturating_sub(limit).min(self.of_margin[by as usize]);
        let margin_left = (self.limit.0 / MARGIN_PARTS).checked_sub(margin_used + bytes);
        let holders = &mut self.holders[by as usize];
        let is_modest = |left| client.is_some_and(|client| holders.is_modest(client, bytes, left));
        let of_margin = if used + bytes <= limit {
            0
        } else if margin_left.is_some_and(|left| has_priority || is_modest(left)) {
            bytes
        } else {
            let what = format!("bytes of {} for this server's --memory-limit", by.name());
            return Err(Error::Overloaded { what: what.into(), limit });
        };
        if let Some(client) = client {
            holders.add(client, Holding { bytes, of_margin });
        }
        self.reserved[by as usize] += bytes;
        self.of_margin[by as usize] += of_margin;
        Ok(of_margin)
    }

    fn could_fit(&self, by: Use, bytes: u64) -> bool {
        let pool = self.pool();
        bytes <= (pool / by.parts_of_the_rest()).max(by.own_bytes(pool))
    }

    fn add_claim(&mut self, by: Use, claim: WaitingClaim) {
        self.new_claims += 1;
        // Clearing looks at each request, so not for each new one.
        if 2 * self.new_claims > self.claims.iter().map(FairQueue::len).sum() {
            self.new_claims = 0;
            for claims in &mut self.claims {
                claims.extract(|claim| claim.granted.is_closed());
            }
        }
        let cost = Cost { work: claim.bytes, size: 1 };
        // The queue has no limit of its own: each request in it has memory as a request.
        drop(self.claims[by as usize].push(&claim.client.clone(), cost, claim));
    }

    /// Reserves the bytes of the request whose turn it is, if there is room. Returns it with those of the margin.
    fn grant(&mut self, by: Use) -> Option<(WaitingClaim, u64)> {
        while self.claims[by as usize].peek()?.granted.is_closed() {
            self.claims[by as usize].pop();
        }
        let next = self.claims[by as usize].peek()?;
        let (client, bytes, has_priority) = (next.client.clone(), next.bytes, next.has_priority);
        let of_margin = self.take(Some(&client), by, bytes, has_priority).ok()?;
        Some((self.claims[by as usize].pop()?, of_margin))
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
            holders: Default::default(),
            claims: std::array::from_fn(|_| FairQueue::new(u64::MAX)),
            new_claims: 0,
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
        self.share_room();
    }

    /// Corrects the estimates by the memory that the process really has. What they miss, such as a checkpoint's
    /// buffers and the gaps in the heap, makes the pool smaller while it lasts.
    pub fn set_resident(&self, bytes: u64) {
        let mut account = self.0.account.lock();
        account.uncounted_bytes = bytes.saturating_sub(account.counted());
        drop(account);
        self.share_room();
    }

    /// Bytes that a use has now.
    pub fn used(&self, by: Use) -> u64 {
        self.0.account.lock().used(by)
    }

    /// Bytes that a use may have now, those that it has included.
    pub fn allowance(&self, of: Use) -> u64 {
        self.0.account.lock().allowance(of)
    }

    /// True while a request waits for room in a use.
    pub fn is_awaited(&self, by: Use) -> bool {
        !self.0.account.lock().claims[by as usize].is_empty()
    }

    /// Shortage of memory that old states cause: their excess over their allowance, or that of the process over seven
    /// eighths of its limit, whichever is greater. The second counts from the start of a checkpoint or a transfer:
    /// their state keeps overwritten rows, which show in the first only once the history has dropped them.
    pub fn shortage_for_old_states(&self) -> Option<u64> {
        let account = self.0.account.lock();
        let excess = account.used(Use::OldStates).saturating_sub(account.allowance(Use::OldStates));
        let outgrown = (account.counted() + account.uncounted_bytes).saturating_sub(account.limit.planned());
        let has_kept_state = account.held.len() > account.of_readers.len();
        (excess > 0 || (outgrown > 0 && has_kept_state)).then(|| excess.max(outgrown))
    }

    /// Counts bytes that are never refused. They leave less for the others.
    pub fn count(&self, by: Use, bytes: u64) -> Reservation {
        self.0.account.lock().reserved[by as usize] += bytes;
        self.reservation(None, by, bytes, 0)
    }

    /// Does the same for bytes that a client holds.
    pub fn count_for(&self, client: &Client, by: Use, bytes: u64) -> Reservation {
        let mut counted = self.reservation(Some(client.clone()), by, 0, 0);
        counted.resize(bytes);
        counted
    }

    /// Reserves bytes if there is room now.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit.
    pub fn try_reserve(&self, by: Use, bytes: u64) -> Result<Reservation, Error> {
        let of_margin = self.0.account.lock().take(None, by, bytes, has_priority())?;
        Ok(self.reservation(None, by, bytes, of_margin))
    }

    /// Does the same for a client. If other clients have taken the room, it gets a part of the margin.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit.
    pub fn try_reserve_for(&self, client: &Client, by: Use, bytes: u64) -> Result<Reservation, Error> {
        let of_margin = self.0.account.lock().take(Some(client), by, bytes, has_priority())?;
        Ok(self.reservation(Some(client.clone()), by, bytes, of_margin))
    }

    /// Reserves bytes for a client, and waits up to [`limits::MEMORY_WAIT_MAX`] for room. Clients that wait get
    /// equal numbers of bytes.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit. At once if the bytes wouldn't fit into an empty pool.
    pub async fn reserve(&self, client: &Client, by: Use, bytes: u64) -> Result<Reservation, Error> {
        let has_priority = has_priority();
        let room = {
            let mut account = self.0.account.lock();
            let could_fit = account.could_fit(by, bytes);
            // A request doesn't pass those of its own client, or a flood would take what is freed for others.
            if has_priority || !could_fit || account.claims[by as usize].backlog(client) == 0 {
                match account.take(Some(client), by, bytes, has_priority) {
                    Ok(of_margin) => return Ok(self.reservation(Some(client.clone()), by, bytes, of_margin)),
                    Err(refusal) if !could_fit => return Err(refusal),
                    Err(_) => {}
                }
            }
            let (granted, room) = oneshot::channel();
            account.add_claim(by, WaitingClaim { client: client.clone(), bytes, has_priority, granted });
            room
        };
        // Those behind this request may fit once it has left.
        let _leaving = Leaving(self);
        self.grant_claims();
        let granted = timeout(limits::MEMORY_WAIT_MAX, room).await;
        granted.ok().and_then(Result::ok).map_or_else(|| self.try_reserve_for(client, by, bytes), Ok)
    }

    fn reservation(&self, client: Option<Client>, by: Use, bytes: u64, of_margin: u64) -> Reservation {
        Reservation { budget: self.clone(), client, by, bytes, of_margin, is_waiter: false }
    }

    /// Passes room that may have become free to those who wait.
    fn share_room(&self) {
        self.grant_claims();
        self.0.released.notify_waiters();
    }

    fn grant_claims(&self) {
        let mut account = self.0.account.lock();
        let mut granted = Vec::new();
        for by in Use::ALL {
            while let Some((claim, of_margin)) = account.grant(by) {
                granted
                    .push((claim.granted, self.reservation(Some(claim.client), by, claim.bytes, of_margin)));
            }
        }
        // The reservation of a request that has just left is dropped, which takes the lock.
        drop(account);
        for (request, reservation) in granted {
            drop(request.send(reservation));
        }
    }

    /// Waits until a message of this size can wait for its client without a connection being closed for it, but
    /// at most [`limits::MEMORY_WAIT_MAX`]: clients that don't read must not silence the others. It keeps no
    /// room, so there are no turns.
    pub async fn wait_to_send(&self, bytes: u64) {
        let must_wait = || {
            let account = self.0.account.lock();
            account.used(Use::Unsent) + bytes > account.allowance(Use::Unsent)
                && account.could_fit(Use::Unsent, bytes)
        };
        let waiting = async {
            loop {
                let mut released = pin!(self.0.released.notified());
                released.as_mut().enable();
                if !must_wait() {
                    return;
                }
                released.await;
            }
        };
        if bytes > SHORT_MESSAGE_BYTES {
            let _ = timeout(limits::MEMORY_WAIT_MAX, waiting).await;
        }
    }

    /// Reserves the memory of a request that is about to wait for a change.
    ///
    /// # Errors
    /// [`Error::Overloaded`], with the name of the limit.
    pub fn try_reserve_waiter(&self) -> Result<Reservation, Error> {
        let mut account = self.0.account.lock();
        let of_margin = account.take(None, Use::Watches, WAITER_BYTES, has_priority())?;
        account.waiters += 1;
        Ok(Reservation {
            budget: self.clone(),
            client: None,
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
            self.share_room();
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

/// Guard of a request that waits for room.
struct Leaving<'a>(&'a Budget);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.grant_claims();
    }
}

/// Bytes of a [`Budget`]. Dropping it returns them.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    client: Option<Client>,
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
        self.of_margin += self.budget.0.account.lock().take(
            self.client.as_ref(),
            self.by,
            bytes - self.bytes,
            has_priority(),
        )?;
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
        let of_margin = self.of_margin.saturating_sub(bytes);
        self.of_margin -= of_margin;
        account.of_margin[self.by as usize] -= of_margin;
        if let Some(client) = &self.client {
            let change = Holding { bytes: bytes.abs_diff(before), of_margin };
            let holders = &mut account.holders[self.by as usize];
            if bytes > before { holders.add(client, change) } else { holders.remove(client, change) }
        }
        drop(account);
        // Only long bodies and responses wait, and each short request would wake all of them for nothing.
        if bytes < before && self.by != Use::Requests {
            self.budget.share_room();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.is_waiter {
            self.budget.0.account.lock().waiters -= 1;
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
        self.budget.share_room();
    }
}
