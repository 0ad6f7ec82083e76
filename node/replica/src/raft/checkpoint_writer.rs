//! Writes checkpoints: when one is due, on request, and at a graceful stop.

use std::{sync::Arc, time::Duration};

use spine_core::{State, snapshot};
use spine_registry::memory::Budget;
use spine_storage::{
    checkpoint::{CheckpointError, Generation},
    log::LogStore,
};
use tokio::sync::{mpsc, oneshot};

use super::{
    Applied, Consensus,
    checkpoint::{Checkpoints, LOGGED_AT_STOP, Loaded, RowCheck},
    checkpoint_schedule::CheckpointSchedule,
    snapshot::Spool,
    types::SnapshotMeta,
};
use crate::{
    metrics_sink::NodeMetrics,
    startup::identity::Identity,
    world::{RaftHome, clock::Clock},
};

/// Interval between two checks whether a checkpoint is due.
const DUE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed checkpoint.
const FAILURE_DELAY: Duration = Duration::from_secs(30);

/// Request to write a checkpoint: the channel for its log position.
pub type CheckpointRequest = oneshot::Sender<Result<u64, Arc<str>>>;

/// State received from another node, to be written as a checkpoint.
pub struct ReceivedState {
    pub(super) meta: SnapshotMeta,
    pub(super) header: snapshot::Header,
    /// Chunks of the state, not verified yet.
    pub(super) spool: Spool,
    /// Channel for the result, sent once the state is durable or has failed to become so. The state can be
    /// loaded from these checkpoints then.
    pub(super) done: oneshot::Sender<Result<Checkpoints, Arc<str>>>,
}

/// Position of the newest checkpoint in the log.
#[derive(Clone, Copy, Debug)]
pub struct NewestCheckpoint {
    /// Length of the log's stream at the time of the checkpoint, in bytes.
    stream_bytes: u64,
    /// The same for the checkpoint before it. After a start that is unknown, and `stream_bytes` is used,
    /// which is no less.
    older_stream_bytes: u64,
    /// Log index of the checkpoint. 0 for generation 0.
    position: u64,
    /// Size of its state in bytes. Unknown for a received one.
    state_bytes: Option<u64>,
}

impl NewestCheckpoint {
    /// Position of the checkpoint that was loaded.
    pub fn of(loaded: &Loaded) -> Self {
        Self {
            stream_bytes: loaded.stream_bytes,
            older_stream_bytes: loaded.stream_bytes,
            position: loaded.applied.position.map_or(0, |position| position.index),
            state_bytes: Some(loaded.applied.state.bytes()),
        }
    }
}

/// Writes the checkpoints of a node, one at a time.
pub struct CheckpointWriter {
    /// Provides the state, and is informed of new checkpoints.
    pub consensus: Arc<Consensus>,
    /// Storage for the checkpoints.
    pub checkpoints: Checkpoints,
    /// Identity of this node.
    pub identity: Identity,
    /// Log that the checkpoints replace.
    pub log: Arc<dyn LogStore>,
    /// Newest checkpoint.
    pub newest: NewestCheckpoint,
    /// Requests for a checkpoint.
    pub requests: mpsc::Receiver<CheckpointRequest>,
    /// States received from other nodes.
    pub received: mpsc::Receiver<ReceivedState>,
    /// Maximum bytes of log that are kept for lagging members, besides the log that the checkpoints need.
    pub kept_for_members: u64,
    /// Clock for the duration of a checkpoint, and for delays.
    pub clock: Arc<dyn Clock>,
    /// Metrics of the checkpoints.
    pub metrics: Arc<dyn NodeMetrics>,
    /// Counts the state that is being written.
    pub memory: Budget,
    /// Runs blocking disk operations.
    pub home: RaftHome,
}

impl CheckpointWriter {
    /// Runs until `stop` receives a message. Then it writes a last checkpoint, if enough was logged. If the
    /// other end of `stop` is dropped instead, the node has ended, and no checkpoint is begun any more.
    pub async fn run(mut self, mut stop: oneshot::Receiver<()>) {
        let mut due_check = self.consensus.every(DUE_CHECK_INTERVAL);
        let mut schedule = CheckpointSchedule::new(self.identity.node);
        let mut not_before = Duration::ZERO;
        let is_orderly = loop {
            tokio::select! {
                biased;
                stop = &mut stop => break stop.is_ok(),
                Some(done) = self.requests.recv() => {
                    let _ = done.send(self.write().await);
                }
                Some(received) = self.received.recv() => self.write_received(received).await,
                _ = due_check.tick() => {
                    self.consensus.drop_expired_snapshots();
                    let due = schedule.check(self.logged(), self.loaded_bytes());
                    if due && self.clock.monotonic() >= not_before && self.write().await.is_err() {
                        not_before = self.clock.monotonic() + FAILURE_DELAY;
                    }
                }
            }
        };
        if is_orderly && self.logged() > LOGGED_AT_STOP {
            // A failure is already logged. The log still has all entries.
            let _ = self.write().await;
        }
    }

    fn logged(&self) -> u64 {
        self.log.state().stream_bytes.saturating_sub(self.newest.stream_bytes)
    }

    /// Size of the state against which the log is weighed: that of the newest checkpoint, unless it has shrunk since.
    /// A state that grows with each write would always stay ahead of its log.
    fn loaded_bytes(&self) -> u64 {
        let present = self.consensus.applied().borrow().state.bytes();
        self.newest.state_bytes.map_or(present, |bytes| bytes.min(present))
    }

    /// Writes a checkpoint of the applied state, and purges the log before it. Returns its log position.
    async fn write(&mut self) -> Result<u64, Arc<str>> {
        // Reads the length of the stream first. Entries that arrive meanwhile count toward the next
        // checkpoint.
        let stream_bytes = self.log.state().stream_bytes;
        let applied = self.consensus.applied().borrow().clone();
        let position = applied.position.map_or(0, |position| position.index);
        // A state received from another node may be written already, but not published yet. No older state
        // may be written after it.
        if position <= self.newest.position {
            return Ok(self.newest.position);
        }
        // A state keeps all rows in memory that have changed since. openraft only needs the position.
        let without_state = Box::new(Applied { state: State::new(), ..applied.clone() });
        let (identity, held) = (self.identity, self.memory.keep(&applied.state));
        let state_bytes = applied.state.bytes();
        let write = move |checkpoints: &Checkpoints| {
            let _held = held;
            checkpoints.write(&identity, &applied, stream_bytes)
        };
        let covered = Box::pin(self.write_timed(position, stream_bytes, Some(state_bytes), write)).await?;
        let reported = self.consensus.checkpointed(&without_state, covered, self.exceeds_log_limit());
        reported.await.map_err(|error| Arc::from(error.to_string()))?;
        Ok(position)
    }

    /// Writes a received state as the newest checkpoint.
    async fn write_received(&mut self, ReceivedState { meta, header, spool, done }: ReceivedState) {
        let position = meta.last_log_id.map_or(0, |position| position.index);
        // Another leader may have sent entries during the transfer. Then openraft ignores the snapshot, and the
        // log after it may be purged already.
        let result = if self.consensus.applied().borrow().reaches(position) {
            Ok(None)
        } else {
            let (identity, stream_bytes) = (self.identity, self.log.state().stream_bytes);
            let write = move |checkpoints: &Checkpoints| {
                checkpoints.write_chunks(
                    &identity,
                    &meta,
                    header,
                    &mut spool.chunks(),
                    RowCheck::Decode,
                    stream_bytes,
                    &|_, _| {},
                )
            };
            self.write_timed(position, stream_bytes, None, write).await
        };
        let _ = done.send(result.map(|_| self.checkpoints.clone()));
    }

    /// Has `write` write the checkpoint at `position`, and records its duration. Returns the last log index that
    /// may be purged then.
    async fn write_timed(
        &mut self,
        position: u64,
        stream_bytes: u64,
        state_bytes: Option<u64>,
        write: impl FnOnce(&Checkpoints) -> Result<Generation, CheckpointError> + Send + 'static,
    ) -> Result<Option<u64>, Arc<str>> {
        let began = self.clock.monotonic();
        let result = self.write_checkpoint(position, stream_bytes, state_bytes, write).await;
        let took = self.clock.monotonic().saturating_sub(began);
        match &result {
            Ok(_) => {
                self.metrics.checkpointed(took);
                tracing::info!(position, took_ms = took.as_millis(), "checkpoint written");
            }
            Err(reason) => {
                self.metrics.checkpoint_failed();
                tracing::error!(reason = &**reason, "no checkpoint was written; the log is kept");
            }
        }
        result
    }

    async fn write_checkpoint(
        &mut self,
        position: u64,
        stream_bytes: u64,
        state_bytes: Option<u64>,
        write: impl FnOnce(&Checkpoints) -> Result<Generation, CheckpointError> + Send + 'static,
    ) -> Result<Option<u64>, Arc<str>> {
        let why = |error: &dyn std::fmt::Display| Arc::from(error.to_string());
        let checkpoints = self.checkpoints.clone();
        let write = move || Ok::<_, CheckpointError>((write(&checkpoints)?, checkpoints.log_covered()?));
        let written = self.home.blocking(write).await.map_err(|error| why(&error))?;
        let (generation, covered) = written.map_err(|error| why(&error))?;
        tracing::debug!(generation = generation.0, position, covered, "checkpoint verified");
        self.newest = NewestCheckpoint {
            stream_bytes,
            older_stream_bytes: self.newest.stream_bytes,
            position,
            state_bytes,
        };
        Ok(covered)
    }

    /// Returns true if more log is kept for lagging members than the limit allows.
    fn exceeds_log_limit(&self) -> bool {
        let log = self.log.state();
        let needed = log.stream_bytes.saturating_sub(self.newest.older_stream_bytes);
        log.kept_bytes.saturating_sub(needed) > self.kept_for_members
    }
}
