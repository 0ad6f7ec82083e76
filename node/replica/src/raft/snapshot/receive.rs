//! Receives a snapshot from a leader. It is decompressed on the node's main runtime, so Raft's thread only
//! forwards its bytes.

use std::{fmt, io, pin::pin, sync::Arc, time::Duration};

use openraft::raft::{AppendEntriesRequest, AppendError};
use spine_core::snapshot;
use spine_proto::internal::v1::{self as proto, snapshot_answer::Answer, snapshot_part::Part};
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tonic::{Status, Streaming};

use super::{SnapshotData, Spool, SpoolDirectory};
use crate::{
    metrics_sink::NodeMetrics,
    raft::{
        checkpoint_writer::ReceivedState,
        rpc,
        server::{RaftHandler, ended, malformed},
        types::{RaftVote, SnapshotMeta, Types},
        wire::{Malformed, message_stored_membership},
    },
    world::RaftHome,
};

/// Time after which a silent sender counts as disconnected.
const SENDER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a partly received snapshot is kept for the next attempt.
const PARTIAL_TIMEOUT: Duration = Duration::from_mins(1);
/// Interval between two progress reports to the sender.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Receiver of snapshots. Keeps a partly received one, and has a complete one written as a checkpoint.
pub(in crate::raft) struct SnapshotReceiver {
    /// Locked from the start of a transfer until its state is installed, so that the newest checkpoint is the
    /// one to install. A second sender waits until the first has finished or is silent.
    partial: Mutex<Option<PartialSnapshot>>,
    directory: SpoolDirectory,
    home: RaftHome,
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
    spool: Spool,
    chunks: u64,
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
    pub(in crate::raft) fn new(
        writer: mpsc::Sender<ReceivedState>,
        directory: SpoolDirectory,
        home: RaftHome,
        metrics: Arc<dyn NodeMetrics>,
    ) -> Self {
        Self { partial: Mutex::new(None), directory, home, writer, metrics }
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
        let mut partial = timeout(SENDER_TIMEOUT, self.partial.lock())
            .await
            .map_err(|_| Status::unavailable("this server is receiving another snapshot"))?;
        if let Some(vote) = prepare(server, &announced).await? {
            return Ok(vote);
        }
        self.metrics.install_begun();
        let spool = self.collect(&mut partial, &announced, parts, answers).await?;
        let mut installing = pin!(self.install(server, announced, spool));
        let mut progress = interval(PROGRESS_INTERVAL);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                result = &mut installing => return result,
                _ = progress.tick() => {
                    let _ = answers.try_send(Ok(answer_message(Answer::Received(0))));
                }
            }
        }
    }

    /// Receives the chunks. Resumes a partly received snapshot if it is the same one.
    async fn collect(
        &self,
        partial: &mut Option<PartialSnapshot>,
        announced: &Announced,
        parts: &mut Streaming<proto::SnapshotPart>,
        answers: &SnapshotAnswers,
    ) -> Result<Spool, Status> {
        let Announced { meta, header, .. } = announced;
        partial.take_if(|partial| partial.meta != *meta || partial.header != *header);
        let begun = if let Some(begun) = partial.take() {
            begun
        } else {
            header.check_known().map_err(|error| Status::failed_precondition(error.to_string()))?;
            let directory = self.directory.clone();
            let spool = self.on_disk(move || directory.create()).await?;
            PartialSnapshot { meta: meta.clone(), header: *header, spool, chunks: 0, touched: Instant::now() }
        };
        report_progress(answers, partial.insert(begun).chunks).await?;
        let mut reported_at = Instant::now();
        loop {
            let part = next(parts).await?;
            // Only an interruption leaves it for the next attempt.
            let mut begun = partial.take().expect("each round puts it back");
            let chunk = match part {
                Part::Start(_) => return Err(malformed(Malformed("second start of a snapshot"))),
                Part::End(chunks) if chunks == begun.chunks => return Ok(begun.spool),
                Part::End(_) => return Err(malformed(Malformed("number of chunks"))),
                Part::Chunk(chunk) => chunk,
            };
            let chunks = begun.chunks + u64::from(!chunk.is_empty());
            let spool = begun.spool;
            begun.spool = self.on_disk(move || spool.append(&chunk)).await?;
            *partial = Some(PartialSnapshot { chunks, touched: Instant::now(), ..begun });
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                report_progress(answers, chunks).await?;
            }
        }
    }

    async fn on_disk(
        &self,
        work: impl FnOnce() -> io::Result<Spool> + Send + 'static,
    ) -> Result<Spool, Status> {
        let done = self.home.blocking(work).await.flatten();
        done.map_err(|error| Status::internal(format!("the snapshot can't be written to the disk: {error}")))
    }

    /// Has the chunks written as a checkpoint, and then has openraft install that.
    async fn install(
        &self,
        server: &RaftHandler,
        announced: Announced,
        spool: Spool,
    ) -> Result<proto::Vote, Status> {
        let Announced { vote, meta, header } = announced;
        let (bytes, (done, written)) = (spool.bytes(), oneshot::channel());
        let gone = || Status::unavailable("this server is stopping");
        self.writer
            .send(ReceivedState { meta: meta.clone(), header, spool, done })
            .await
            .map_err(|_| gone())?;
        let checkpoints = written.await.map_err(|_| gone())?.map_err(|reason| Status::internal(&*reason))?;
        tracing::info!(index = %header.index, bytes, "a snapshot has come and is durable");
        let snapshot = openraft::Snapshot { meta, snapshot: SnapshotData::Received(checkpoints) };
        let install = Box::pin(server.raft().install_full_snapshot(vote, snapshot));
        let response = server.scoped(install).await.map_err(ended)?;
        Ok(crate::raft::wire::vote_message(&response.vote))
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
