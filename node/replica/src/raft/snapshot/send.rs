//! Sends a snapshot to a follower. It is encoded and compressed on the node's main runtime, so Raft's thread
//! only waits.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{SinkExt, channel::mpsc};
use spine_core::{State, snapshot};
use spine_proto::internal::v1::{self as proto, snapshot_answer::Answer, snapshot_part::Part};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tonic::codec::CompressionEncoding;

use super::{KeptState, SnapshotOffers};
use crate::{
    peer::Lane,
    raft::{
        network::{PeerCallError, PeerClient},
        rpc,
        types::{RaftVote, SnapshotMeta},
        wire::{position_message, stored_membership_message, vote_message},
    },
};

/// Time limit for any progress. The whole transfer has no limit.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two checks for progress, and longest pause between two parts.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of encoded parts that wait for the connection.
const PARTS_QUEUED_MAX: usize = 4;

type Parts = mpsc::Sender<proto::SnapshotPart>;

/// Sends a state, and waits until the follower has installed it. Returns the follower's vote.
pub(in crate::raft) async fn send(
    peer_client: PeerClient,
    vote: RaftVote,
    meta: SnapshotMeta,
    kept: Arc<KeptState>,
    offers: Arc<SnapshotOffers>,
) -> Result<RaftVote, PeerCallError> {
    let state = &kept.applied.state;
    let (link, client) = peer_client.client(Lane::Snapshot);
    let mut client = client.send_compressed(CompressionEncoding::Gzip);
    let start = proto::SnapshotStart {
        header: Some(peer_client.header()),
        vote: Some(vote_message(&vote)),
        last_log_id: meta.last_log_id.as_ref().map(position_message),
        last_membership: Some(stored_membership_message(&meta.last_membership)),
        state_header: snapshot::Header::of(state).encode().into(),
    };
    let (mut parts, sent) = mpsc::channel(PARTS_QUEUED_MAX);
    let _ = parts.send(part(Part::Start(start))).await;
    let result = async {
        let timed_out = |_| PeerCallError::Timeout(PROGRESS_TIMEOUT);
        let answers = timeout(PROGRESS_TIMEOUT, client.install_snapshot(sent));
        let mut answers = answers.await.map_err(timed_out)??.into_inner();
        let first = timeout(PROGRESS_TIMEOUT, answers.message())
            .await
            .map_err(timed_out)??;
        match answer(first)? {
            Answer::Done(vote) => rpc::required_vote(Some(vote)).map_err(PeerCallError::from),
            Answer::Received(chunks) => {
                offers.in_use();
                tracing::info!(to = peer_client.peer.name, index = %state.index(), chunks, "a snapshot is sent");
                exchange(state, chunks, parts, answers, &offers).await
            }
        }
    }
    .await;
    offers.transfer_ended(&kept, result.is_ok());
    if result.is_err() {
        peer_client.network.links.discard(&link);
    }
    result
}

/// Sends the chunks from `begin` on, and reads the follower's progress meanwhile.
async fn exchange(
    state: &State,
    begin: u64,
    parts: Parts,
    mut answers: tonic::Streaming<proto::SnapshotAnswer>,
    offers: &SnapshotOffers,
) -> Result<RaftVote, PeerCallError> {
    let mut sending = pin!(send_chunks(state, begin, parts));
    let mut sent = false;
    let mut progress_check = interval(PROGRESS_CHECK_INTERVAL);
    progress_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut heard = Instant::now();
    loop {
        tokio::select! {
            biased;
            said = answers.message() => match answer(said?)? {
                Answer::Received(_) => {
                    heard = Instant::now();
                    offers.in_use();
                }
                Answer::Done(vote) => return Ok(rpc::required_vote(Some(vote))?),
            },
            // It ends early if the connection breaks. The responses contain the reason.
            () = &mut sending, if !sent => sent = true,
            _ = progress_check.tick() => {
                if heard.elapsed() > PROGRESS_TIMEOUT {
                    return Err(PeerCallError::Timeout(PROGRESS_TIMEOUT));
                }
            }
        }
    }
}

async fn send_chunks(state: &State, begin: u64, mut parts: Parts) {
    let mut number = 0;
    let mut said = Instant::now();
    for chunk in snapshot::chunks(state) {
        number += 1;
        let chunk = if number > begin {
            chunk
        } else if said.elapsed() >= PROGRESS_CHECK_INTERVAL {
            // Skipping the chunks that the follower has takes time as well. Without empty parts it would time
            // out.
            Vec::new()
        } else {
            tokio::task::yield_now().await;
            continue;
        };
        said = Instant::now();
        if parts.send(part(Part::Chunk(chunk.into()))).await.is_err() {
            return;
        }
    }
    let _ = parts.send(part(Part::End(number))).await;
}

fn part(part: Part) -> proto::SnapshotPart {
    proto::SnapshotPart { part: Some(part) }
}

fn answer(message: Option<proto::SnapshotAnswer>) -> Result<Answer, PeerCallError> {
    message
        .and_then(|message| message.answer)
        .ok_or(PeerCallError::Malformed(crate::raft::wire::Malformed("answer to a snapshot")))
}
