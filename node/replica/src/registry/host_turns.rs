//! Turns of the renewals and probe reports of a large fleet.
//!
//! Each host has at most one renewal open, but together they can ask for more than the processors do. If all were in
//! progress at once, each step of each would wait behind thousands of tasks, until all miss their deadlines and beats
//! come late. So only some are in progress. Of the others, the one whose lease ends first is next.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use spine_core::{NodeName, Time};
use tokio::sync::oneshot;

use crate::limits::HOST_WRITES_AT_ONCE;

/// Number of hosts for each turn, if that gives more than [`HOST_WRITES_AT_ONCE`].
const HOSTS_PER_TURN: usize = 32;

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
    /// Hosts that have or await a turn, for their lease or for a report.
    members: BTreeSet<(NodeName, bool)>,
    waiting: BTreeMap<HostWrite, oneshot::Sender<()>>,
}

/// Turn, or place among those that wait for one. It passes on when it is dropped.
pub(super) struct HostTurn {
    queue: Arc<Mutex<TurnQueue>>,
    write: HostWrite,
}

impl HostTurns {
    /// Waits for a turn, among this number of hosts. Returns `None` at once if the host has such a write open: its
    /// further ones take turns as those of any client, and so keep no other host waiting here.
    pub(super) async fn take(&self, write: HostWrite, hosts: usize) -> Option<HostTurn> {
        let (sender, granted) = oneshot::channel();
        {
            let mut queue = self.0.lock();
            let in_progress = queue.members.len() - queue.waiting.len();
            if !queue.members.insert((write.host.clone(), write.is_lease)) {
                return None;
            }
            if in_progress < HOST_WRITES_AT_ONCE.max(hosts / HOSTS_PER_TURN) {
                drop(sender);
            } else {
                queue.waiting.insert(write.clone(), sender);
            }
        }
        let turn = HostTurn { queue: self.0.clone(), write };
        // The sender is dropped when the turn has come.
        let _ = granted.await;
        Some(turn)
    }
}

impl Drop for HostTurn {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.members.remove(&(self.write.host.clone(), self.write.is_lease));
        if queue.waiting.remove(&self.write).is_none() {
            queue.waiting.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;
    use crate::limits;

    fn lease(host: usize, due: u64) -> HostWrite {
        HostWrite { due: Time(due), host: NodeName::parse(&format!("h{host}")).unwrap(), is_lease: true }
    }

    #[tokio::test]
    async fn the_lease_that_ends_first_gets_the_next_turn() {
        let turns = HostTurns::default();
        let take = |host, due| Box::pin(turns.take(lease(host, due), 0));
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
            turns.take(lease(2_000, 0), 10_000).now_or_never().is_some(),
            "a larger fleet has more turns"
        );
        drop(held);
        assert!(turns.0.lock().members.is_empty());
    }
}
