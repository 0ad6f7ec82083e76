//! Receives a snapshot from a leader. It is decoded and built on the node's main runtime, so Raft's thread
//! only forwards its bytes.

use std::{fmt, sync::Arc, time::Duration};

use openraft::raft::{AppendEntriesRequest, AppendError};
use spine_core::{State, snapshot};
use spine_proto::internal::v1::{self as proto, snapshot_answer::Answer, snapshot_part::Part};
use tokio::{
    sync::{Mutex, MutexGuard, mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tonic::{Status, Streaming};

use super::SnapshotData;
use crate::{
    metrics_sink::NodeMetrics,
    raft::{
        checkpoint_writer::ReceivedState,
        rpc,
        server::{RaftHandler, ended, malformed},
        state_machine::Applied,
        types::{RaftVote, SnapshotMeta, Types},
        wire::{Malformed, message_stored_membership},
    },
};

/// Time after which a silent sender counts as disconnected.
const SENDER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a partly received snapshot is kept for the next attempt.
const PARTIAL_TIMEOUT: Duration = Duration::from_mins(1);
/// Interval between two progress reports to the sender.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Receiver of snapshots. Keeps a partly received one, and has a complete one written as a checkpoint.
pub(in crate::raft) struct SnapshotReceiver {
    /// Locked during a transfer, so that only one runs at a time. A second sender waits until the first has
    /// finished or is silent.
    partial: Mutex<Option<PartialSnapshot>>,
    /// Queue of states to be written as checkpoints.
    writer: mpsc::Sender<ReceivedState>,
    metrics: Arc<dyn NodeMetrics>,
}

impl fmt::Debug for SnapshotReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SnapshotReceiver")
    }
}

/// Partly received snapshot.
struct PartialSnapshot {
    meta: SnapshotMeta,
    header: snapshot::Header,
    restore: snapshot::Restore,
    chunks: u64,
    /// Uncompressed bytes of these chunks.
    bytes: u64,
    touched: Instant,
}

/// First message of a snapshot transfer, decoded.
struct Announced {
    vote: RaftVote,
    meta: SnapshotMeta,
    header: snapshot::Header,
}

type SnapshotAnswers = mpsc::Sender<Result<proto::SnapshotAnswer, Status>>;

impl SnapshotReceiver {
    pub(in crate::raft) fn new(writer: mpsc::Sender<ReceivedState>, metrics: Arc<dyn NodeMetrics>) -> Self {
        Self { partial: Mutex::new(None), writer, metrics }
    }

    /// Receives and installs a snapshot, and reports the progress to the sender.
    pub(in crate::raft) async fn receive(
        self: Arc<Self>,
        server: RaftHandler,
        mut parts: Streaming<proto::SnapshotPart>,
        answers: SnapshotAnswers,
    ) {
        let done = match Box::pin(self.try_receive(&server, &mut parts, &answers)).await {
            Ok(vote) => Ok(answer_message(Answer::Done(vote))),
            Err(status) => {
                tracing::warn!(reason = status.message(), "receiving a snapshot failed");
                Err(status)
            }
        };
        let _ = answers.send(done).await;
    }

    async fn try_receive(
        &self,
        server: &RaftHandler,
        parts: &mut Streaming<proto::SnapshotPart>,
        answers: &SnapshotAnswers,
    ) -> Result<proto::Vote, Status> {
        let Part::Start(start) = next(parts).await? else {
            return Err(malformed(Malformed("start of a snapshot")));
        };
        server.admit(start.header.as_ref())?;
        let announced = Announced::of(start)?;
        if let Some(vote) = prepare(server, &announced).await? {
            return Ok(vote);
        }
        let mut partial = timeout(SENDER_TIMEOUT, self.partial.lock())
            .await
            .map_err(|_| Status::unavailable("this server is receiving another snapshot"))?;
        self.metrics.install_begun();
        let (state, bytes) = collect(&mut partial, &announced, parts, answers).await?;
        // Nobody can go on with it any more, and it is large.
        drop(partial);
        let Announced { vote, meta, .. } = announced;
        self.write(&meta, &state, answers).await?;
        tracing::info!(index = %state.index(), bytes, "a snapshot has come and is durable");
        let snapshot = openraft::Snapshot { meta, snapshot: SnapshotData(state.into()) };
        let install = Box::pin(server.raft().install_full_snapshot(vote, snapshot));
        let installed = server.scoped(install).await;
        let response = installed.map_err(ended)?;
        Ok(crate::raft::wire::vote_message(&response.vote))
    }

    /// Has the state written as a checkpoint, and sends progress reports meanwhile.
    async fn write(
        &self,
        meta: &SnapshotMeta,
        state: &State,
        answers: &SnapshotAnswers,
    ) -> Result<(), Status> {
        let (done, mut written) = oneshot::channel();
        let received = ReceivedState {
            applied: Applied {
                position: meta.last_log_id,
                membership: Arc::new(meta.last_membership.clone()),
                state: state.clone(),
            },
            done,
        };
        let gone = || Status::unavailable("this server is stopping");
        self.writer.send(received).await.map_err(|_| gone())?;
        let mut progress = interval(PROGRESS_INTERVAL);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                result = &mut written => {
                    let result = result.map_err(|_| gone())?;
                    return result.map_err(|reason| Status::internal(&*reason));
                }
                _ = progress.tick() => {
                    let _ = answers.try_send(Ok(answer_message(Answer::Received(0))));
                }
            }
        }
    }

    /// Drops a partly received snapshot if its transfer wasn't resumed in time. To be called regularly.
    pub(in crate::raft) fn drop_expired(&self) {
        // While it is locked, a transfer is using it.
        if let Ok(mut partial) = self.partial.try_lock() {
            partial.take_if(|partial| partial.touched.elapsed() >= PARTIAL_TIMEOUT);
        }
    }
}

impl Announced {
    fn of(start: proto::SnapshotStart) -> Result<Self, Status> {
        let position = rpc::position(start.last_log_id).map_err(malformed)?;
        let position = position.ok_or_else(|| malformed(Malformed("position of a snapshot")))?;
        let membership = start.last_membership.unwrap_or_default();
        let header = snapshot::Header::decode(&start.state_header);
        Ok(Self {
            vote: rpc::required_vote(start.vote).map_err(malformed)?,
            meta: SnapshotMeta {
                last_log_id: Some(position),
                last_membership: message_stored_membership(membership).map_err(malformed)?,
            },
            header: header.map_err(|error| Status::invalid_argument(error.to_string()))?,
        })
    }
}

/// Passes an empty append request at the snapshot's position to openraft, before the transfer. This makes the
/// leader's vote durable, and removes entries that conflict with the leader's log at that position. So a
/// crash after the checkpoint is written leaves no contradiction. Returns a vote if the snapshot isn't
/// needed, because the sender isn't the leader any more, or because the log already reaches that position.
async fn prepare(server: &RaftHandler, announced: &Announced) -> Result<Option<proto::Vote>, Status> {
    let request = AppendEntriesRequest::<Types> {
        vote: announced.vote,
        prev_log_id: announced.meta.last_log_id,
        entries: Vec::new(),
        leader_commit: None,
    };
    let answer = server.scoped(server.raft().append_entries(request)).await.map_err(ended)?;
    Ok(match answer {
        Err(AppendError::Conflict { .. }) => None,
        Ok(_) => Some(crate::raft::wire::vote_message(&announced.vote)),
        Err(AppendError::HigherVote(vote)) => Some(crate::raft::wire::vote_message(&vote)),
    })
}

/// Receives the chunks. Resumes a partly received snapshot if it is the same one. Returns the state, and the
/// bytes of its chunks.
async fn collect(
    partial: &mut MutexGuard<'_, Option<PartialSnapshot>>,
    announced: &Announced,
    parts: &mut Streaming<proto::SnapshotPart>,
    answers: &SnapshotAnswers,
) -> Result<(State, u64), Status> {
    let same =
        |partial: &PartialSnapshot| partial.meta == announced.meta && partial.header == announced.header;
    if !partial.as_ref().is_some_and(same) {
        **partial = Some(PartialSnapshot::begin(announced)?);
    }
    let begun = partial.as_mut().expect("it is there now");
    report_progress(answers, begun.chunks).await?;
    let mut reported_at = Instant::now();
    loop {
        match next(parts).await? {
            Part::Start(_) => return Err(malformed(Malformed("second start of a snapshot"))),
            Part::Chunk(chunk) => {
                if let Err(error) = begun.restore.push(&chunk) {
                    **partial = None;
                    return Err(Status::data_loss(error.to_string()));
                }
                begun.chunks += u64::from(!chunk.is_empty());
                begun.bytes += chunk.len() as u64;
                begun.touched = Instant::now();
                if reported_at.elapsed() >= PROGRESS_INTERVAL {
                    reported_at = Instant::now();
                    report_progress(answers, begun.chunks).await?;
                }
            }
            Part::End(chunks) => {
                let whole = partial.take().expect("it was there until now");
                if chunks != whole.chunks {
                    return Err(malformed(Malformed("number of chunks")));
                }
                let bytes = whole.bytes;
                let state = whole.restore.finish();
                return state
                    .map(|state| (state, bytes))
                    .map_err(|error| Status::data_loss(error.to_string()));
            }
        }
    }
}

impl PartialSnapshot {
    fn begin(announced: &Announced) -> Result<Self, Status> {
        let restore = snapshot::Restore::new(announced.header);
        Ok(Self {
            meta: announced.meta.clone(),
            header: announced.header,
            restore: restore.map_err(|error| Status::failed_precondition(error.to_string()))?,
            chunks: 0,
            bytes: 0,
            touched: Instant::now(),
        })
    }
}

async fn next(parts: &mut Streaming<proto::SnapshotPart>) -> Result<Part, Status> {
    let part = timeout(SENDER_TIMEOUT, parts.message());
    let part = part.await.map_err(|_| Status::deadline_exceeded("the sender of a snapshot timed out"))??;
    part.and_then(|part| part.part)
        .ok_or_else(|| Status::data_loss("the transfer of a snapshot was interrupted"))
}

async fn report_progress(answers: &SnapshotAnswers, chunks: u64) -> Result<(), Status> {
    let sent = answers.send(Ok(answer_message(Answer::Received(chunks)))).await;
    sent.map_err(|_| Status::cancelled("the sender of a snapshot has disconnected"))
}

fn answer_message(answer: Answer) -> proto::SnapshotAnswer {
    proto::SnapshotAnswer { answer: Some(answer) }
}
