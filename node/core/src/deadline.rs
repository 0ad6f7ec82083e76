//! Deadlines of everything that expires, ordered by time. When the earliest is due, the leader proposes a
//! `Pulse`.

use std::{ops::Bound, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    access::SecretHash,
    id::{CheckKey, Index, InstanceKey, Key, LeaseId, NodeName, SessionId},
    table::Table,
    time::Time,
    tree::{Stamped, Tree},
};

/// Subject of a deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeadlineKey {
    /// End of a lease.
    Lease(LeaseId),
    /// End of the time to live of a TTL check. The check becomes critical.
    CheckTtl(CheckKey),
    /// End of the time for which a check may be critical. Its instance is deregistered.
    Critical(CheckKey),
    /// End of the time to live of a registration without checks. The instance is deregistered.
    Heartbeat(InstanceKey),
    /// End of the time for which an implicit check may get no report. The check is removed.
    Implicit(CheckKey),
    /// End of the time for which a request session may be idle.
    Session(SessionId),
    /// End of a lock delay. The lock can be acquired again.
    LockDelay(Key),
    /// End of the time for which a server may be lost. Leases without a time to live on its node end.
    Orphans(NodeName),
    /// Publication of a check's output that changed without its status.
    Output(CheckKey),
    /// End of the longest hold of a mass failure.
    Hold,
    /// End of the trust in a replaced CA root, by its id.
    CaRoot(Arc<str>),
    /// The token of a user ends.
    UserToken(SecretHash),
    /// End of the time for which the agent of a host times rows without a renewal. They get deadlines again.
    HostTiming(NodeName),
    /// End of the time for which the copy of a link that is down is read.
    Link(Arc<str>),
}

/// Time of a deadline, and its position in the queue, which may be earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// Time at which it is due.
    pub at: Time,
    /// Position in the queue.
    pub queued: Time,
}

impl Stamped for Deadline {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Mark of a deadline that the leader has extended, and that nothing else has set since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extended {
    /// Time of the first extension.
    since: Time,
}

impl Stamped for Extended {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Table of deadlines. Renewals move deadlines ahead. This writes only the row: the position in the queue
/// stays, and is corrected when the queue reaches it.
#[derive(Clone, Debug, Default)]
pub struct Deadlines {
    pub(crate) rows: Table<DeadlineKey, Deadline>,
    queue: Tree<(Time, DeadlineKey), ()>,
    /// Deadlines that were extended since level 9.
    pub(crate) extended: Table<DeadlineKey, Extended>,
    /// Deadlines that were extended below level 9. Not replicated: only the leader's choice of the next
    /// extensions depends on it.
    extended_in_memory: Table<DeadlineKey, Extended>,
}

impl Deadlines {
    /// Sets or moves a deadline.
    pub fn set(&mut self, key: DeadlineKey, at: Time) {
        self.forget_extension(&key);
        let queued = match self.rows.get(&key) {
            Some(row) if row.at == at => return,
            Some(row) if row.queued <= at => row.queued,
            Some(row) => {
                let queued = row.queued;
                self.queue.remove(&(queued, key.clone()));
                self.enqueue(at, &key)
            }
            None => self.enqueue(at, &key),
        };
        self.rows.put(key, Deadline { at, queued });
    }

    pub(crate) fn set_or_clear(&mut self, key: DeadlineKey, at: Option<Time>) {
        match at {
            Some(at) => self.set(key, at),
            None => self.clear(&key),
        }
    }

    fn enqueue(&mut self, at: Time, key: &DeadlineKey) -> Time {
        self.queue.insert((at, key.clone()), ());
        at
    }

    /// Removes a deadline, if it exists.
    pub fn clear(&mut self, key: &DeadlineKey) {
        self.forget_extension(key);
        if let Some(row) = self.rows.remove(key) {
            self.queue.remove(&(row.queued, key.clone()));
        }
    }

    /// Time of a deadline.
    pub fn get(&self, key: &DeadlineKey) -> Option<Time> {
        self.rows.get(key).map(|row| row.at)
    }

    /// Positions of the queue in their order, from the one after `position`.
    pub(crate) fn queued_after(
        &self,
        position: Option<&(Time, DeadlineKey)>,
    ) -> impl Iterator<Item = &(Time, DeadlineKey)> {
        let start = position.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        self.queue.range((start, Bound::Unbounded)).map(|(position, ())| position)
    }

    /// Time of the first extension since anything else has set a deadline.
    pub(crate) fn extended_since(&self, key: &DeadlineKey) -> Option<Time> {
        self.stored_extension(key).or_else(|| Some(self.extended_in_memory.get(key)?.since))
    }

    /// The same among the extensions that all servers know.
    pub(crate) fn stored_extension(&self, key: &DeadlineKey) -> Option<Time> {
        Some(self.extended.get(key)?.since)
    }

    pub(crate) fn record_extension(&mut self, key: DeadlineKey, since: Time, is_stored: bool) {
        let table = if is_stored { &mut self.extended } else { &mut self.extended_in_memory };
        table.put(key, Extended { since });
    }

    fn forget_extension(&mut self, key: &DeadlineKey) {
        for table in [&mut self.extended, &mut self.extended_in_memory] {
            if table.contains(key) {
                table.remove(key);
            }
        }
    }

    /// Number of running lock delays.
    pub(crate) fn lock_delays(&self) -> usize {
        let first = DeadlineKey::LockDelay(Key::new());
        let after = DeadlineKey::Orphans(NodeName::least());
        self.rows.count(first..after)
    }

    /// Earliest position in the queue. Nothing is due before it.
    pub fn next(&self) -> Option<Time> {
        self.queue.first().map(|((at, _), ())| *at)
    }

    /// Looks for a deadline that is due at `now`, and returns its time. If more than `positions` of the queue
    /// are reached, it returns the first one that it hasn't examined.
    pub(crate) fn find_due(&self, now: Time, positions: usize) -> Option<Time> {
        let reached = self.queued_after(None).take_while(|(queued, _)| *queued <= now);
        reached.enumerate().find_map(|(examined, (queued, key))| {
            if examined < positions { self.get(key).filter(|at| *at <= now) } else { Some(*queued) }
        })
    }

    /// Removes and returns the earliest deadline that is due at `now`. Each examined position of the queue
    /// costs 1 of `budget`.
    pub fn pop(&mut self, now: Time, budget: &mut usize) -> Option<(Time, DeadlineKey)> {
        while *budget > 0 {
            let ((queued, key), ()) = self.queue.first()?;
            if *queued > now {
                return None;
            }
            *budget -= 1;
            let position = (*queued, key.clone());
            self.queue.remove(&position);
            let key = position.1;
            let row = *self.rows.get(&key).expect("each position in the queue is of a row");
            if row.at == row.queued {
                self.rows.remove(&key);
                self.forget_extension(&key);
                return Some((row.at, key));
            }
            // The deadline was moved ahead. Even if it is due as well, deadlines with an earlier time come
            // first.
            let queued = self.enqueue(row.at, &key);
            self.rows.put(key, Deadline { at: row.at, queued });
        }
        None
    }

    pub(crate) fn load(&mut self, key: DeadlineKey, row: Deadline) {
        self.queue.insert((row.queued, key.clone()), ());
        self.rows.put(key, row);
    }
}
