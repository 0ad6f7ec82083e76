//! End of a node: in order, or at once.

use std::{mem, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use spine_storage::log::LogStore;
use tokio::time::{Instant, timeout};

use super::Node;
use crate::{
    raft::{Consensus, TransferError},
    startup::StartError,
    world::home::RaftRuntime,
};

/// Time for a step that has no shorter limit.
const STEP_WITHIN: Duration = Duration::from_mins(1);
/// Time that requests in progress get to be answered by default.
const REQUESTS_WITHIN: Duration = Duration::from_secs(5);
/// Bytes of state that a slow machine writes and verifies in a millisecond.
const CHECKPOINT_BYTES_PER_MS: u128 = 16 << 10;

/// Time limits of a stop in order. No acknowledged write depends on any of the steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopLimits {
    /// Time for another server to take over leadership.
    pub hand_over: Duration,
    /// Time for the requests in progress to be answered.
    pub requests: Duration,
    /// Time from the beginning of the stop within which the last checkpoint must be written. None is begun
    /// for a state that is too large for that. A checkpoint that is late keeps the directory locked, as after
    /// [`Node::halt`]. `None`: the stop waits for it.
    pub checkpoint: Option<Duration>,
}

impl Node {
    /// Stops the node in order: hands leadership over, answers requests in progress, writes a checkpoint if
    /// that is worth it, and closes the log. A stop that is cancelled goes on in the background.
    ///
    /// # Errors
    /// The log could not be closed in order. Acknowledged writes are durable all the same.
    pub fn stop(self) -> BoxFuture<'static, Result<(), StartError>> {
        self.stop_within(StopLimits { hand_over: STEP_WITHIN, requests: REQUESTS_WITHIN, checkpoint: None })
    }

    /// Stops the node like [`stop`](Self::stop), within these limits.
    ///
    /// # Errors
    /// The same as for [`stop`](Self::stop).
    pub fn stop_within(mut self, limits: StopLimits) -> BoxFuture<'static, Result<(), StartError>> {
        async move { mem::take(&mut self.main_runtime).end(self.end(limits).boxed()).await }.boxed()
    }

    /// Hands leadership over before a stop, if this node leads, and logs the result. A transfer that takes
    /// longer than `within` goes on in the background.
    pub async fn step_down(&self, within: Duration) {
        match timeout(within, self.hand_over()).await {
            Ok(Ok(leader)) => tracing::info!(leader = leader.name, "another node leads now"),
            Ok(Err(TransferError::NotLeader | TransferError::Alone)) => {}
            Ok(Err(error)) => tracing::info!(%error, "leadership was not handed over"),
            Err(_) => tracing::info!("no other server has taken over leadership yet"),
        }
    }

    async fn end(mut self, limits: StopLimits) -> Result<(), StartError> {
        let began = Instant::now();
        drop(self.tasks.announcing.take());
        // Requests still arrive meanwhile. Those that are not proposed yet are forwarded to the next leader.
        self.step_down(limits.hand_over).await;
        self.shared.registry.close();
        // Without a majority, not even the leader's own entries are committed. That is no news.
        let answered = timeout(limits.requests, self.submitting.finished()).await;
        if answered.is_err() && self.consensus.hears_cluster() {
            tracing::warn!("requests in progress were not answered in time");
        }
        let left = limits.checkpoint.map(|within| within.saturating_sub(began.elapsed()));
        let state_bytes = u128::from(self.consensus.applied().borrow().state.bytes());
        if left.is_none_or(|left| state_bytes < left.as_millis() * CHECKPOINT_BYTES_PER_MS) {
            let _ = self.stop_keeping.send(());
            if timeout(left.unwrap_or(STEP_WITHIN), self.keeping.finished()).await.is_err() {
                tracing::info!(
                    "the last checkpoint was not written in time; nothing is lost, because the log holds the same"
                );
            }
        }
        // openraft logs an error for each request that still waits when it ends.
        drop((self.tasks, self.read_tasks, self.submitting, self.keeping, self.port));
        close(&self.consensus, self.raft_runtime, self.log).await
    }

    /// Stops the node at once, as a crash would: no more requests are answered, and no checkpoint is begun.
    /// Unlike after a crash, the directory can be used again when this returns. If a checkpoint is being
    /// written, the directory is free only after that write. A write can't be aborted, so this doesn't wait
    /// for it. The next start does, for a few seconds.
    ///
    /// # Errors
    /// The same as for [`stop`](Self::stop).
    pub async fn halt(mut self) -> Result<(), StartError> {
        mem::take(&mut self.main_runtime).end(self.end_at_once().boxed()).await
    }

    async fn end_at_once(self) -> Result<(), StartError> {
        drop((self.tasks, self.read_tasks));
        self.submitting.end().await;
        self.keeping.end().await;
        drop((self.port, self.shared));
        close(&self.consensus, self.raft_runtime, self.log).await
    }
}

async fn close(
    consensus: &Consensus,
    raft_runtime: RaftRuntime,
    log: Arc<dyn LogStore>,
) -> Result<(), StartError> {
    consensus.stop().await;
    let home = raft_runtime.home();
    raft_runtime.end().await;
    let closed = home.blocking(move || log.close()).await;
    closed.map_err(|error| StartError::Io { what: "closing the log", source: error })?.map_err(Into::into)
}
