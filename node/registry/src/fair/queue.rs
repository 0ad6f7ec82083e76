//! Queue in which clients take turns by counted work (self-clocked fair queueing). Pure and deterministic.
//!
//! The queue has a clock that counts work. The first item of each client is due when the clock has advanced by
//! that item's work, and the item that is due first goes next. So a client with cheap items has many turns
//! for each turn of one with costly items.
//!
//! Invariants:
//! - The items of one client keep their order.
//! - Two clients that both wait get the same work, give or take one item of each.
//! - A client that is alone gets all turns and the whole capacity.
//! - Only a client with the largest backlog loses an item, and it loses its newest one.
//! - Nothing is kept about a client without items, so the capacity bounds the memory.

use std::collections::{BTreeMap, VecDeque};

use super::Client;

/// Cost of an item, in units that the user of the queue chooses. Zero counts as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    /// Work that the item causes. It decides the turns.
    pub work: u64,
    /// Part of the capacity that the item takes while it waits.
    pub size: u64,
}

/// Items that wait for their turn. Each step takes logarithmic time in the number of clients.
#[derive(Debug)]
pub struct FairQueue<T, C = Client> {
    capacity: u64,
    backlogs: BTreeMap<C, Backlog<T>>,
    by_turn: BTreeMap<ServicePosition, C>,
    by_size: BTreeMap<Rank, C>,
    /// Work that a client has had if it was always waiting.
    clock: u128,
    /// Number of the newest item.
    arrivals: u64,
    len: usize,
    size: u64,
}

/// Items of one client. There is at least one.
#[derive(Debug)]
struct Backlog<T> {
    items: VecDeque<Waiting<T>>,
    size: u64,
    /// Reading of the clock at which the first item is due.
    due: u128,
}

#[derive(Debug)]
struct Waiting<T> {
    item: T,
    cost: Cost,
    arrival: u64,
}

/// Position in the order of service. Of two items that are due together, the older one goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ServicePosition {
    due: u128,
    arrival: u64,
}

/// Position in the order of refusal. Of two equal backlogs, that with the newer item loses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    size: u64,
    arrival: u64,
}

impl<T> Backlog<T> {
    fn positions(&self) -> Option<(ServicePosition, Rank)> {
        let turn = ServicePosition { due: self.due, arrival: self.items.front()?.arrival };
        Some((turn, Rank { size: self.size, arrival: self.items.back()?.arrival }))
    }
}

impl<T, C: Ord + Clone> FairQueue<T, C> {
    /// Creates a queue for items whose sizes add up to `capacity`. A larger item fits if it is the only one.
    pub fn new(capacity: u64) -> Self {
        Self {
            capacity,
            backlogs: BTreeMap::new(),
            by_turn: BTreeMap::new(),
            by_size: BTreeMap::new(),
            clock: 0,
            arrivals: 0,
            len: 0,
            size: 0,
        }
    }

    /// Adds an item. Returns the items for which there is no room any more, which may include this one.
    #[must_use = "the clients of these items wait for a refusal"]
    pub fn push(&mut self, client: &C, cost: Cost, item: T) -> Vec<T> {
        // The upper bound keeps the sum of the sizes from overflowing.
        let cost = Cost { work: cost.work.max(1), size: cost.size.clamp(1, u64::MAX / 4) };
        self.arrivals += 1;
        let waiting = Waiting { item, cost, arrival: self.arrivals };
        let due = self.clock + u128::from(cost.work);
        self.change(client, |backlog| {
            if backlog.items.is_empty() {
                backlog.due = due;
            }
            backlog.size += cost.size;
            backlog.items.push_back(waiting);
        });
        let mut refused = Vec::new();
        while self.size > self.capacity && self.len > 1 {
            refused.extend(self.pop_largest());
        }
        refused
    }

    /// Item whose turn it is.
    pub fn peek(&self) -> Option<&T> {
        let (_, client) = self.by_turn.first_key_value()?;
        Some(&self.backlogs.get(client)?.items.front()?.item)
    }

    /// Removes the item whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let (turn, client) = self.by_turn.first_key_value()?;
        let client = client.clone();
        self.clock = self.clock.max(turn.due);
        self.change(&client, |backlog| {
            let first = backlog.items.pop_front()?;
            backlog.size -= first.cost.size;
            backlog.due += backlog.items.front().map_or(0, |next| u128::from(next.cost.work));
            Some(first.item)
        })
    }

    /// Removes the newest item of the client with the largest backlog.
    pub fn pop_largest(&mut self) -> Option<T> {
        let client = self.largest()?.0.clone();
        self.change(&client, |backlog| {
            let last = backlog.items.pop_back()?;
            backlog.size -= last.cost.size;
            Some(last.item)
        })
    }

    /// Delays the next turn of a client by work that became known after an earlier one. It has no effect on a
    /// client without items.
    pub fn charge(&mut self, client: &C, work: u64) {
        if self.backlogs.contains_key(client) {
            self.change(client, |backlog| backlog.due += u128::from(work));
        }
    }

    /// Advances the clock for work that wasn't charged, because its client has left. Otherwise clients that come and
    /// go would keep those waiting that were charged.
    pub(crate) fn count_departed(&mut self, work: u64) {
        self.clock += u128::from(work) / (self.backlogs.len() as u128 + 1);
    }

    /// Removes and returns the items for which `is_removed` holds. It looks at each item.
    pub fn extract(&mut self, mut is_removed: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut has_removed = |backlog: &Backlog<T>| backlog.items.iter().any(|next| is_removed(&next.item));
        let concerned = self.backlogs.iter().filter(|(_, backlog)| has_removed(backlog));
        let clients: Vec<C> = concerned.map(|(client, _)| client.clone()).collect();
        clients.iter().flat_map(|client| self.extract_of(client, &mut is_removed)).collect()
    }

    /// Does the same for the items of one client.
    pub(crate) fn extract_of(&mut self, client: &C, mut is_removed: impl FnMut(&T) -> bool) -> Vec<T> {
        let clock = self.clock;
        self.change(client, |backlog| {
            let first_work = |backlog: &Backlog<T>| backlog.items.front().map_or(0, |first| first.cost.work);
            let began = backlog.due - u128::from(first_work(backlog));
            let (removed, kept): (VecDeque<_>, _) =
                backlog.items.drain(..).partition(|next| is_removed(&next.item));
            backlog.items = kept;
            backlog.size -= removed.iter().map(|next| next.cost.size).sum::<u64>();
            // A costly item doesn't inherit the early turn of a cheap one, and the clock never goes back.
            backlog.due = clock.max(began + u128::from(first_work(backlog)));
            removed.into_iter().map(|next| next.item).collect()
        })
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// True if no item waits.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Size of all items.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Size of the items of one client.
    pub fn backlog(&self, client: &C) -> u64 {
        self.backlogs.get(client).map_or(0, |backlog| backlog.size)
    }

    /// Client with the largest backlog, and the size of that.
    pub fn largest(&self) -> Option<(&C, u64)> {
        self.by_size.last_key_value().map(|(rank, client)| (client, rank.size))
    }

    /// Changes the backlog of a client, and keeps the orders and the sums in step with it.
    fn change<R>(&mut self, client: &C, change: impl FnOnce(&mut Backlog<T>) -> R) -> R {
        let empty = || Backlog { items: VecDeque::new(), size: 0, due: 0 };
        let backlog = self.backlogs.entry(client.clone()).or_insert_with(empty);
        if let Some((turn, rank)) = backlog.positions() {
            self.by_turn.remove(&turn);
            self.by_size.remove(&rank);
        }
        self.len -= backlog.items.len();
        self.size -= backlog.size;
        let result = change(backlog);
        self.len += backlog.items.len();
        self.size += backlog.size;
        if let Some((turn, rank)) = backlog.positions() {
            self.by_turn.insert(turn, client.clone());
            self.by_size.insert(rank, client.clone());
        } else {
            self.backlogs.remove(client);
        }
        result
    }
}

#[cfg(test)]
mod tests;
