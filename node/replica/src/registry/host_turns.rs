//! Turns of the renewals and probe reports of a large fleet.
//!
//! Each host has at most one renewal open, but together they can ask for more than the processors do. If all were in
//! progress at once, each step of each would wait behind thousands of tasks, until all miss their deadlines and beats
//! come late. So only some are in progress. Of the others, the one whose lease ends first is next, but a client
//! with many turns comes last: it may speak for many hosts, and keep its turns long by flooding its own queue.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use spine_core::{NodeName, Time};
use spine_registry::fair::Client;
use tokio::sync::oneshot;

use crate::limits;

/// Number of hosts for each turn, if that gives more than [`limits::HOST_WRITES_AT_ONCE`].
const HOSTS_PER_TURN: usize = 32;
/// Number of turns from which a client comes last. So many are enough for thousands of hosts that share a token.
const MANY_TURNS: usize = limits::HOST_WRITES_AT_ONCE / 4;

/// Write of a host's agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostWrite {
    /// Cluster time by which it should be applied.
    pub(super) due: Time,
    pub(super) host: NodeName,
    pub(super) is_lease: bool,
}

/// Turns of one server.
#[derive(Debug, Default)]
pub(super) struct HostTurns(Arc<Mutex<TurnQueue>>);

#[derive(Debug, Default)]
struct TurnQueue {
    in_progress: usize,
    /// Hosts that have or await a turn, for their lease or for a report.
    hosts: BTreeSet<(NodeName, bool)>,
    clients: BTreeMap<Client, ClientTurns>,
    /// Clients that wait, by [`ClientTurns::rank`].
    order: BTreeMap<(bool, HostWrite), Client>,
}

#[derive(Debug, Default)]
struct ClientTurns {
    held: usize,
    /// A sender is dropped when its turn has come.
    waiting: BTreeMap<HostWrite, oneshot::Sender<()>>,
}

/// Turn, or place among those that wait for one. It passes on when it is dropped.
pub(super) struct HostTurn {
    queue: Arc<Mutex<TurnQueue>>,
    client: Client,
    write: HostWrite,
}

impl HostTurns {
    /// Waits for a turn, among this number of hosts. Returns `None` at once if the host has such a write open: its
    /// further ones take turns as those of any client, and so keep no other host waiting here.
    pub(super) async fn take(&self, client: Client, write: HostWrite, hosts: usize) -> Option<HostTurn> {
        let (sender, granted) = oneshot::channel();
        {
            let mut queue = self.0.lock();
            if !queue.hosts.insert((write.host.clone(), write.is_lease)) {
                return None;
            }
            queue.change(&client, |own| own.waiting.insert(write.clone(), sender));
            if queue.in_progress < limits::HOST_WRITES_AT_ONCE.max(hosts / HOSTS_PER_TURN) {
                queue.grant_next();
            }
        }
        let turn = HostTurn { queue: self.0.clone(), client, write };
        let _ = granted.await;
        Some(turn)
    }
}

impl TurnQueue {
    fn grant_next(&mut self) {
        let Some(client) = self.order.values().next().cloned() else { return };
        self.in_progress += 1;
        self.change(&client, |own| {
            own.held += 1;
            own.waiting.pop_first()
        });
    }

    /// Changes the turns of a client, and its place in the order.
    fn change<T>(&mut self, client: &Client, change: impl FnOnce(&mut ClientTurns) -> T) -> T {
        let mut own = self.clients.remove(client).unwrap_or_default();
        if let Some(rank) = own.rank() {
            self.order.remove(&rank);
        }
        let result = change(&mut own);
        self.order.extend(own.rank().map(|rank| (rank, client.clone())));
        if own.held > 0 || !own.waiting.is_empty() {
            self.clients.insert(client.clone(), own);
        }
        result
    }
}

impl ClientTurns {
    fn rank(&self) -> Option<(bool, HostWrite)> {
        Some((self.held >= MANY_TURNS, self.waiting.keys().next()?.clone()))
    }
}

impl Drop for HostTurn {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.hosts.remove(&(self.write.host.clone(), self.write.is_lease));
        let had_turn = queue.change(&self.client, |own| {
            let had_turn = own.waiting.remove(&self.write).is_none();
            own.held -= usize::from(had_turn);
            had_turn
        });
        if had_turn {
            queue.in_progress -= 1;
            queue.grant_next();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};
    // Tokio would make a test wait after 128 turns.
    use tokio::task::unconstrained;

    use super::*;

    fn lease(host: usize, due: u64) -> HostWrite {
        HostWrite { due: Time(due), host: NodeName::parse(&format!("h{host}")).unwrap(), is_lease: true }
    }

    #[tokio::test]
    async fn the_lease_that_ends_first_gets_the_next_turn() {
        let turns = HostTurns::default();
        let take = |host, due| Box::pin(unconstrained(turns.take(Client::Others, lease(host, due), 0)));
        let mut held: Vec<_> = (0..).map_while(|host| take(host, 0).now_or_never()).collect();
        assert_eq!(held.len(), limits::HOST_WRITES_AT_ONCE);
        let [mut late, mut early, mut left] =
            [(1_000, 30), (1_001, 20), (1_002, 10)].map(|(h, due)| take(h, due));
        assert!(
            poll!(&mut late).is_pending() && poll!(&mut early).is_pending() && poll!(&mut left).is_pending()
        );
        assert!(take(1_000, 0).now_or_never().unwrap().is_none(), "a host has one place");
        drop(left);
        assert!(poll!(&mut early).is_pending());
        held.pop();
        assert!(poll!(&mut late).is_pending());
        // It passes on a turn that it hasn't noticed.
        drop(early);
        held.push(late.await);
        assert!(take(2_000, 0).now_or_never().is_none());
        assert!(
            unconstrained(turns.take(Client::Others, lease(2_000, 0), 10_000)).now_or_never().is_some(),
            "a larger fleet has more turns"
        );
        drop(held);
        let queue = turns.0.lock();
        assert_eq!([queue.in_progress, queue.hosts.len(), queue.clients.len(), queue.order.len()], [0; 4]);
    }

    #[tokio::test]
    async fn a_client_with_many_urgent_hosts_keeps_no_other_from_the_next_turn() {
        let turns = HostTurns::default();
        let take = |client, host, due| Box::pin(unconstrained(turns.take(client, lease(host, due), 0)));
        let mut held: Vec<_> = (0..).map_while(|host| take(Client::Others, host, 0).now_or_never()).collect();
        let (mut same, mut other) = (take(Client::Others, 1_000, 0), take(Client::Local, 1_001, 30));
        assert!(poll!(&mut same).is_pending() && poll!(&mut other).is_pending());
        held.pop();
        assert!(poll!(&mut same).is_pending() && poll!(&mut other).is_ready());
    }
}
