//! Readiness of this node. It serves if it has caught up, has a leader or leads with a majority, its disk
//! accepts writes, and it applies entries.
//!
//! A node whose disk is stuck would make every client wait: as a leader for a majority to which it can't
//! count itself, as a follower for entries that it can't apply. So would one whose apply loop is stuck.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::barrier::ReadBarrier;
use crate::{
    condition::PeerStatus,
    raft::{self, Consensus, Leader, ReadError},
};

/// Interval between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Keeps `ready` and `caught_up` up to date.
pub(super) struct Readiness {
    pub(super) consensus: Arc<Consensus>,
    pub(super) barrier: ReadBarrier,
    pub(super) leader_watch: watch::Receiver<Option<Leader>>,
    pub(super) condition: Arc<PeerStatus>,
    pub(super) applied: watch::Receiver<raft::Applied>,
    /// Set while this node has applied what a leader had committed after its start, and there is a leader
    /// with a majority.
    pub(super) ready: watch::Sender<bool>,
    /// Set once this node has applied what a leader had committed after its start. From then on it never
    /// shows less than it did before the start.
    pub(super) caught_up: Arc<AtomicBool>,
}

impl Readiness {
    /// Checks until the node ends.
    pub(super) async fn run(mut self) {
        while self.catch_up().await.is_some() {
            self.caught_up.store(true, Ordering::Release);
            self.ready.send_replace(true);
            tracing::info!("this node is ready");
            let Some(why) = self.wait_until_unready().await else {
                return;
            };
            tracing::warn!("{why}: this node is not ready");
            self.ready.send_replace(false);
        }
    }

    /// Waits until this node has applied a read index that was requested after this call; `None` once the
    /// node ends.
    async fn catch_up(&mut self) -> Option<()> {
        loop {
            while self.condition.obstacle().is_some() {
                self.wait_for_next_check().await?;
            }
            match self.barrier.read_index().await {
                Some(Err(ReadError::Ended)) => return None,
                Some(Ok(index)) => {
                    self.applied.wait_for(|applied| applied.reaches(index)).await.ok()?;
                    return Some(());
                }
                Some(Err(ReadError::NotLeader | ReadError::NoQuorum)) | None => {
                    self.wait_for_next_check().await?;
                }
            }
        }
    }

    /// Waits until this node can't serve, and returns the reason; `None` once the node ends.
    async fn wait_until_unready(&mut self) -> Option<String> {
        let mut heard = Instant::now();
        let unready_after = self.consensus.timing().unready_after();
        loop {
            self.wait_for_next_check().await?;
            if let Some(obstacle) = self.condition.obstacle() {
                return Some(obstacle);
            }
            if self.consensus.hears_cluster() {
                heard = Instant::now();
            } else if heard.elapsed() >= unready_after {
                return Some(format!("no leader, or no majority, has answered for {unready_after:?}"));
            }
        }
    }

    /// Waits until the next check is due, or the leader changes; `None` once the node ends.
    async fn wait_for_next_check(&mut self) -> Option<()> {
        match timeout(LOOK_EVERY, self.leader_watch.changed()).await {
            Ok(changed) => changed.ok(),
            Err(_) => Some(()),
        }
    }
}
