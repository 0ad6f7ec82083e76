//! Requests that wait for their turn. The tasks of clients add them, and the task that handles writes draws them.
//!
//! Commands and renewals each have a [`FairQueue`] and a capacity of their own. A request holds its shares of
//! that capacity until it is answered. When none are free, the client with the largest backlog loses its newest
//! requests. No request in here was proposed by this node, so such a refusal is certain.

use std::{collections::VecDeque, mem, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use spine_core::{Applied, Index, RenewalRequest, Renewed, Request};
use spine_registry::{
    Error,
    fair::{Client, Cost, FairQueue},
};
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};

use super::ask::{Pending, PendingCommand, PendingRenewal, PendingRequest, WaitingClient};
use crate::limits;

/// Name of the commands in the error for too many of them.
pub(super) const COMMANDS: &str = "requests in progress";

/// Requests that wait for their turn.
pub(super) struct Intake {
    queues: Mutex<IntakeQueues>,
    /// Wakes the task that handles writes.
    changed: Notify,
}

struct IntakeQueues {
    commands: IntakeQueue<Box<Request>, Applied>,
    renewals: IntakeQueue<RenewalRequest, (Index, Renewed)>,
    is_closed: bool,
}

/// Place that a request asks for.
#[derive(Clone, Debug)]
pub(super) struct QueuePlace {
    /// Client that the request counts for.
    pub(super) client: Client,
    /// Time until which the request may wait for others that share its batch. `None`: it waits for none.
    pub(super) gathers_until: Option<Instant>,
}

/// Summary of the waiting requests of one kind.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queued {
    pub(super) len: usize,
    /// Earliest [`QueuePlace::gathers_until`] of them.
    pub(super) gathers_until: Option<Instant>,
}

/// Queue lengths below which no arrival wakes the task that handles writes. That task has a thread of its own,
/// so a wakeup for each request would be expensive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WakeAt {
    pub(super) commands: usize,
    pub(super) renewals: usize,
}

impl WakeAt {
    pub(super) const EACH: Self = Self { commands: 1, renewals: 1 };
    pub(super) const NEVER: Self = Self { commands: usize::MAX, renewals: usize::MAX };
}

/// Bounds of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchSize {
    pub(super) count: usize,
    /// Weight of its requests, which a single one may exceed.
    pub(super) weight: u64,
    /// Bytes of the requests that get their turn for it, without an exception.
    pub(super) drawn_bytes: u64,
}

impl Intake {
    pub(super) fn new() -> Arc<Self> {
        let queues = IntakeQueues {
            commands: IntakeQueue::new(COMMANDS, limits::SUBMIT_SHARES, limits::SUBMIT_SHARES),
            renewals: IntakeQueue::new(
                "renewals in progress",
                limits::RENEWAL_SHARES,
                limits::CLIENT_RENEWAL_SHARES_MAX,
            ),
            is_closed: false,
        };
        Arc::new(Self { queues: Mutex::new(queues), changed: Notify::new() })
    }

    /// Adds a request. Requests of a client with a larger backlog may be refused for it.
    ///
    /// # Errors
    /// There is no room for the request, or the intake is closed.
    pub(super) fn push(&self, request: PendingRequest, place: QueuePlace) -> Result<(), Error> {
        let mut queues = self.queues.lock();
        if queues.is_closed {
            return Err(Error::ShuttingDown);
        }
        match request {
            PendingRequest::Command(pending) => queues.commands.push(pending, place)?,
            PendingRequest::Renewal(pending) => queues.renewals.push(pending, place)?,
        }
        self.wake_if_due(queues);
        Ok(())
    }

    fn wake_if_due(&self, mut queues: MutexGuard<'_, IntakeQueues>) {
        let (commands, renewals) = (queues.commands.take_wakeup(), queues.renewals.take_wakeup());
        drop(queues);
        if commands || renewals {
            self.changed.notify_one();
        }
    }

    /// Refuses further requests. Those that wait can still be drawn.
    pub(super) fn close(&self) {
        self.queues.lock().is_closed = true;
        self.changed.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queues.lock().is_closed
    }

    /// Waits until the intake is closed, or a request has arrived that may change when the next batch is due.
    /// The thresholds hold from this call until the next one.
    pub(super) fn changed(&self, wake_at: WakeAt) -> impl Future<Output = ()> {
        let mut queues = self.queues.lock();
        queues.commands.wake_at = wake_at.commands;
        queues.renewals.wake_at = wake_at.renewals;
        // The thresholds may have been higher when the last request arrived.
        self.wake_if_due(queues);
        self.changed.notified()
    }

    pub(super) fn commands(&self) -> Queued {
        self.queues.lock().commands.queued()
    }

    pub(super) fn renewals(&self) -> Queued {
        self.queues.lock().renewals.queued()
    }

    /// Moves the commands whose turn it is to the end of `next`, until that is a batch of this size.
    pub(super) fn draw_commands(&self, next: &mut VecDeque<PendingCommand>, size: BatchSize) {
        self.queues.lock().commands.draw(next, size);
    }

    /// Does the same for renewals.
    pub(super) fn draw_renewals(&self, next: &mut VecDeque<PendingRenewal>, size: BatchSize) {
        self.queues.lock().renewals.draw(next, size);
    }

    /// Removes the requests whose clients no longer wait.
    pub(super) fn remove_abandoned(&self, now: Instant) {
        let mut queues = self.queues.lock();
        let commands = queues.commands.waiting.extract(|pending| !pending.client.is_waiting(now));
        let renewals = queues.renewals.waiting.extract(|pending| !pending.client.is_waiting(now));
        // Freeing large values takes time, for which no client should wait.
        drop(queues);
        drop((commands, renewals));
    }

    /// Refuses the requests that other servers forwarded, because this node doesn't lead.
    pub(super) fn return_forwarded(&self) {
        let mut queues = self.queues.lock();
        queues.commands.return_forwarded();
        queues.renewals.return_forwarded();
    }
}

/// Waiting requests of one kind.
struct IntakeQueue<Q, A> {
    /// It has no capacity of its own, because the shares also count the requests that have left it.
    waiting: FairQueue<Pending<Q, A>, ClientRoute>,
    shares: Arc<Semaphore>,
    /// Name of the requests in errors.
    what: &'static str,
    capacity: u64,
    /// Shares that the waiting requests of one client may hold.
    backlog_max: u64,
    gathers_until: Option<Instant>,
    may_have_forwarded: bool,
    /// Length below which no arrival wakes the task that handles writes.
    wake_at: usize,
    /// True if a request has arrived since the last wakeup that may change when the next batch is due.
    has_news: bool,
}

/// Owner of a place in the order of turns.
///
/// A client's forwarded requests don't wait behind those that it sent to the leader itself: their call is
/// answered as a whole, so they would hold up other clients of the follower. They have had their turn there,
/// and a follower forwards only as much as is answered soon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClientRoute {
    client: Client,
    is_forwarded: bool,
}

impl<Q, A> IntakeQueue<Q, A> {
    fn new(what: &'static str, capacity: usize, backlog_max: usize) -> Self {
        Self {
            waiting: FairQueue::new(u64::MAX),
            shares: Arc::new(Semaphore::new(capacity)),
            what,
            capacity: capacity as u64,
            backlog_max: backlog_max as u64,
            gathers_until: None,
            may_have_forwarded: false,
            wake_at: 1,
            has_news: false,
        }
    }

    fn push(&mut self, mut pending: Pending<Q, A>, place: QueuePlace) -> Result<(), Error> {
        let envelope = &pending.client.envelope;
        let route = ClientRoute { client: place.client, is_forwarded: envelope.forwarded };
        // Apart from its weight, each request costs about as much as a share of bytes.
        let work = envelope.weight() + limits::SUBMIT_SHARE_BYTES;
        let size = envelope.bytes() / limits::SUBMIT_SHARE_BYTES + 1;
        let backlog = self.waiting.backlog(&route) + size;
        if backlog > self.backlog_max {
            return Err(self.overloaded(self.backlog_max));
        }
        let shares = u32::try_from(size).unwrap_or(u32::MAX);
        pending.client.share = loop {
            if let Ok(share) = self.shares.clone().try_acquire_many_owned(shares) {
                break Some(share);
            }
            if self.waiting.largest().is_none_or(|(_, largest)| largest <= backlog) {
                return Err(self.overloaded(self.capacity));
            }
            if let Some(displaced) = self.waiting.pop_largest() {
                displaced.client.refuse(self.overloaded(self.capacity));
            }
        };
        let is_earliest = self.waiting.is_empty() || place.gathers_until < self.gathers_until;
        if is_earliest {
            self.gathers_until = place.gathers_until;
        }
        self.may_have_forwarded |= route.is_forwarded;
        let refused = self.waiting.push(&route, Cost { work, size }, pending);
        debug_assert!(refused.is_empty(), "only the shares bound the queue");
        // A request that may gather at least as long as the others changes nothing.
        self.has_news |= is_earliest || place.gathers_until.is_none();
        Ok(())
    }

    /// Returns true once after arrivals that the task for writes waits for.
    fn take_wakeup(&mut self) -> bool {
        self.waiting.len() >= self.wake_at && mem::take(&mut self.has_news)
    }

    fn overloaded(&self, limit: u64) -> Error {
        Error::Overloaded { what: self.what.into(), limit }
    }

    fn queued(&self) -> Queued {
        let len = self.waiting.len();
        Queued { len, gathers_until: self.gathers_until.filter(|_| len > 0) }
    }

    fn draw(&mut self, next: &mut VecDeque<Pending<Q, A>>, size: BatchSize) {
        let now = Instant::now();
        let mut weight: u64 =
            next.iter().take(size.count).map(|pending| pending.client.envelope.weight()).sum();
        let mut bytes = 0;
        while next.len() < size.count
            && let Some(Pending { client: WaitingClient { envelope, .. }, .. }) = self.waiting.peek()
            && (next.is_empty() || weight + envelope.weight() <= size.weight)
            && bytes + envelope.bytes() <= size.drawn_bytes
            && let Some(pending) = self.waiting.pop()
        {
            if pending.client.is_waiting(now) {
                weight += pending.client.envelope.weight();
                bytes += pending.client.envelope.bytes();
                next.push_back(pending);
            }
        }
    }

    fn return_forwarded(&mut self) {
        if mem::take(&mut self.may_have_forwarded) {
            for pending in self.waiting.extract(|pending| pending.client.envelope.forwarded) {
                pending.client.refuse(Error::NoLeader);
            }
        }
    }
}

impl BatchSize {
    /// Size of a batch that takes all requests.
    pub(super) const ALL: Self = Self { count: usize::MAX, weight: u64::MAX, drawn_bytes: u64::MAX };
}

#[cfg(test)]
mod tests;
