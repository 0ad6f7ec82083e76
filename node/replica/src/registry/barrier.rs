//! Read indexes, shared between readers. All readers that arrive while a round is in progress get their index
//! from the next one. On a follower, a round is one call to the leader, which shares its own rounds among all
//! callers.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{
        mpsc::{self, error::TrySendError},
        oneshot, watch,
    },
    time::{Instant, sleep, timeout_at},
};

use super::gather::{Gathering, WaitLimits};
use crate::{
    forward::LeaderClient,
    limits::READERS_WAITING_MAX,
    raft::{Confirmer, Consensus, Leader, ReadError},
    tasks::Task,
};

/// Timeout of a follower's round. Readers that still wait take part in the next one.
const ROUND_WITHIN: Duration = Duration::from_secs(1);

/// Time without readers after which a leader ends its streams to the voters, whose pings cost an idle cluster
/// processor time.
const STREAMS_KEPT: Duration = Duration::from_secs(5);

type IndexSender = oneshot::Sender<Result<u64, ReadError>>;

/// Provides read indexes.
#[derive(Clone, Debug)]
pub(super) struct ReadBarrier {
    waiting: mpsc::Sender<IndexSender>,
}

/// Task that gets one read index after the other.
pub(super) struct ReadRounds {
    pub(super) node: u64,
    pub(super) consensus: Arc<Consensus>,
    pub(super) leader_client: Arc<dyn LeaderClient>,
}

impl ReadBarrier {
    /// Starts the task. It also ends when the last clone of the barrier is dropped.
    pub(super) fn start(rounds: ReadRounds) -> (Self, Task) {
        let (waiting, readers) = mpsc::channel(READERS_WAITING_MAX);
        (Self { waiting }, Task::spawn(rounds.run(readers)))
    }

    /// Log index that a linearizable read which begins now must have applied; `None` if too many readers
    /// wait.
    pub(super) async fn read_index(&self) -> Option<Result<u64, ReadError>> {
        let (sender, receiver) = oneshot::channel();
        match self.waiting.try_send(sender) {
            Ok(()) => Some(receiver.await.unwrap_or(Err(ReadError::Ended))),
            Err(TrySendError::Closed(_)) => Some(Err(ReadError::Ended)),
            Err(TrySendError::Full(_)) => None,
        }
    }
}

impl ReadRounds {
    async fn run(self, mut readers: mpsc::Receiver<IndexSender>) {
        let mut leader_watch = self.consensus.leader();
        let mut waiting = Vec::new();
        let mut gathering = Gathering::new(WaitLimits::READS);
        let mut confirmer = Confirmer::new();
        loop {
            let arrived = tokio::select! {
                biased;
                arrived = readers.recv_many(&mut waiting, READERS_WAITING_MAX) => arrived,
                () = sleep(STREAMS_KEPT), if confirmer.has_streams() => {
                    confirmer.close_streams();
                    continue;
                }
            };
            if arrived == 0 {
                return;
            }
            while let Some(due) = gathering.due(waiting.len(), Instant::now()) {
                let room = READERS_WAITING_MAX - waiting.len();
                if timeout_at(due.at, readers.recv_many(&mut waiting, room)).await == Ok(0) {
                    break;
                }
            }
            gathering.sent(waiting.len());
            let index = self.round(&mut confirmer, &mut leader_watch).await;
            gathering.answered(waiting.len(), readers.len(), Instant::now());
            for sender in waiting.drain(..) {
                let _ = sender.send(index.clone());
            }
        }
    }

    async fn round(
        &self,
        confirmer: &mut Confirmer,
        leader_watch: &mut watch::Receiver<Option<Leader>>,
    ) -> Result<u64, ReadError> {
        let leader = leader_watch.borrow_and_update().clone().ok_or(ReadError::NotLeader)?;
        if leader.id == self.node {
            return confirmer.read_index(&self.consensus).await;
        }
        tokio::select! {
            biased;
            index = self.leader_client.read_index(&leader, ROUND_WITHIN) => index,
            // A new leader is asked at once, whatever delays the answer of the old one.
            changed = leader_watch.changed() => Err(match changed {
                Ok(()) => ReadError::NotLeader,
                Err(_) => ReadError::Ended,
            }),
        }
    }
}

/// Number of readers that may wait for a round.
pub(super) const WAITING_READERS_MAX: u64 = READERS_WAITING_MAX as u64;
