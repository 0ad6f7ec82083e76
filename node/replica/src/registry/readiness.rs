//! Readiness of this node. It serves if it has caught up, has a leader or leads with a majority, its disk
//! accepts writes, and it applies entries.
//!
//! A node whose disk is stuck would make every client wait: as a leader for a majority to which it can't
//! count itself, as a follower for entries that it can't apply. So would one whose apply loop is stuck.
//!
//! A pause of this node's own process says nothing about the leader or the disk, so its time doesn't count.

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
    condition::{PeerStatus, decide::STUCK},
    raft::{self, Consensus, Leader, ReadError},
};

/// Interval between two checks of a node that is ready. It takes seconds to become unready.
const READY_LOOK_EVERY: Duration = Duration::from_millis(200);
/// Interval between two checks of a node that isn't ready.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Longest time between two checks of a node that runs. For the rest of a longer time it was paused.
const RUNNING_GAP_MAX: Duration = Duration::from_millis(500);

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
                    self.applied.wait_for(|applied| applied.serves(index)).await.ok()?;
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
        let unready_after = self.consensus.timing().unready_after();
        let mut troubles = Troubles::default();
        let mut checked = Instant::now();
        let mut looks = self.consensus.every(READY_LOOK_EVERY);
        loop {
            tokio::select! {
                biased;
                changed = self.leader_watch.changed() => changed.ok()?,
                _ = looks.tick() => {}
            }
            let obstacle = self.condition.obstacle();
            let hears_cluster = self.consensus.hears_cluster();
            // Measured last, so that it includes a pause that has caused what was seen.
            let now = Instant::now();
            troubles.record(Check { after: now - checked, hears_cluster, has_obstacle: obstacle.is_some() });
            checked = now;
            if troubles.is_stuck() {
                return obstacle;
            }
            if troubles.silence >= unready_after {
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

/// Result of one check.
#[derive(Clone, Copy)]
struct Check {
    /// Time since the check before it.
    after: Duration,
    hears_cluster: bool,
    has_obstacle: bool,
}

/// Troubles of a node, measured in the time for which it has run.
#[derive(Default)]
struct Troubles {
    /// Time without contact to the cluster.
    silence: Duration,
    has_obstacle: bool,
    /// Time for which an obstacle doesn't count. A write that a pause has interrupted only seems to be stuck.
    excused: Duration,
}

impl Troubles {
    fn record(&mut self, check: Check) {
        let ran = check.after.min(RUNNING_GAP_MAX);
        self.silence = if check.hears_cluster { Duration::ZERO } else { self.silence + ran };
        self.excused = self.excused.saturating_sub(ran);
        if !self.has_obstacle {
            let paused = check.after.saturating_sub(ran);
            self.excused = self.excused.max(paused.min(STUCK));
        }
        self.has_obstacle = check.has_obstacle;
    }

    fn is_stuck(&self) -> bool {
        self.has_obstacle && self.excused.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CUT_OFF: Check = Check { after: LOOK_EVERY, hears_cluster: false, has_obstacle: false };
    const STUCK_WRITE: Check = Check { after: LOOK_EVERY, hears_cluster: true, has_obstacle: true };
    const PAUSE: Duration = Duration::from_mins(1);

    #[test]
    fn silence_counts_only_while_the_node_runs() {
        let mut troubles = Troubles::default();
        troubles.record(Check { after: PAUSE, ..CUT_OFF });
        assert_eq!(troubles.silence, RUNNING_GAP_MAX);
        (0..60).for_each(|_| troubles.record(CUT_OFF));
        assert_eq!(troubles.silence, RUNNING_GAP_MAX + LOOK_EVERY * 60);
        troubles.record(Check { hears_cluster: true, ..CUT_OFF });
        assert_eq!(troubles.silence, Duration::ZERO);
    }

    #[test]
    fn a_write_that_a_pause_has_interrupted_gets_its_time_again() {
        let mut troubles = Troubles::default();
        troubles.record(STUCK_WRITE);
        assert!(troubles.is_stuck(), "without a pause it counts at once");

        let mut troubles = Troubles::default();
        troubles.record(Check { after: PAUSE, ..STUCK_WRITE });
        let mut ran = Duration::ZERO;
        while !troubles.is_stuck() {
            // Further pauses don't excuse it for ever.
            troubles.record(Check { after: PAUSE, ..STUCK_WRITE });
            ran += RUNNING_GAP_MAX;
        }
        assert_eq!(ran, STUCK);
    }
}
