//! Raft service: handles the Raft requests of other servers.
//!
//! openraft seeds its random numbers for each task that it spawns. A handler runs in a task of hyper, which
//! has no seed. openraft would panic there when it spawns a task or draws a number. So each handler runs in a
//! scope with a new seed.

use std::{collections::VecDeque, fmt, future::Future, sync::Arc};

use futures::{
    StreamExt, future,
    stream::{self, BoxStream},
};
use openraft::{
    Raft,
    async_runtime::watch::WatchReceiver,
    raft::{AppendEntriesRequest, AppendResult},
    rt::deterministic_rng::DeterministicRng,
};
use openraft_rt_tokio::TokioRuntime;
use parking_lot::Mutex;
use prost::Message;
use spine_proto::internal::v1::{self as proto, raft_server};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc, oneshot},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, codec::CompressionEncoding};

use super::{
    confirm::CONFIRM_KEY,
    failover::OpenAppendStream,
    gate::{self, Gate},
    leadership::LeaderContact,
    read_index::Submitted,
    rpc,
    snapshot::SnapshotReceiver,
    state_machine::StateMachine,
    types::{RaftVote, Types},
    wire::Malformed,
};
use crate::{
    limits,
    metrics_sink::{NodeMetrics, RaftEvent},
    startup::identity::Identity,
    world::rng::Rng,
};

/// Raft service of a node, for its peer port.
pub type RaftService = raft_server::RaftServer<RaftHandler>;

/// Handler of Raft requests. Clones share their state.
#[derive(Clone)]
pub struct RaftHandler(Arc<ServiceContext>);

pub(super) struct ServiceContext {
    pub(super) raft: Raft<Types, StateMachine>,
    pub(super) identity: Identity,
    pub(super) gate: Arc<dyn Gate>,
    pub(super) contact: Arc<LeaderContact>,
    pub(super) submitted: Arc<Submitted>,
    pub(super) rng: Arc<dyn Rng>,
    pub(super) metrics: Arc<dyn NodeMetrics>,
    /// Receiver of snapshots.
    pub(super) snapshot_receiver: Arc<SnapshotReceiver>,
    /// Main runtime of the node, on which snapshots are received.
    pub(super) main: Handle,
}

impl fmt::Debug for RaftHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RaftHandler").field(&self.0.identity).finish()
    }
}

/// Creates the Raft service.
pub(super) fn service(context: ServiceContext) -> RaftService {
    raft_server::RaftServer::new(RaftHandler(Arc::new(context)))
        .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
        .accept_compressed(CompressionEncoding::Gzip)
}

impl RaftHandler {
    /// Returns openraft. Every call to it must run in [`scoped`](Self::scoped).
    pub(super) fn raft(&self) -> &Raft<Types, StateMachine> {
        &self.0.raft
    }

    /// Runs a future that calls openraft, in a scope with a new seed.
    pub(super) async fn scoped<T>(&self, work: impl Future<Output = T>) -> T {
        DeterministicRng::<TokioRuntime>::scope(self.0.rng.bits(), work).await
    }

    pub(super) fn admit(&self, header: Option<&proto::Header>) -> Result<(), Status> {
        gate::admit(self.0.identity, &*self.0.gate, header)
    }

    /// Last vote of this node that is durable.
    fn own_vote(&self) -> RaftVote {
        self.0.raft.server_metrics().borrow_watched().vote
    }

    /// Handles a heartbeat. openraft's response may wait for a flush, for example behind the first entries of
    /// a term. A leader that only asks whether it is still the leader needn't wait for that. So it gets its
    /// response as soon as openraft has accepted it, unless openraft has another response by then.
    async fn append_heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, Status> {
        let vote = request.vote;
        let matching = request.prev_log_id;
        let raft = &self.0.raft;
        // The order matters: the vote must be read after openraft has received the heartbeat.
        let appended = std::pin::pin!(raft.append_entries(request));
        let looked = std::pin::pin!(async {
            // `with_raft_state` would log an error for each heartbeat that the leader has given up.
            let (sender, current) = oneshot::channel();
            let look = raft.external_request(move |state| {
                let _ = sender.send(*state.vote_ref());
            });
            look.await.ok()?;
            current.await.ok()
        });
        let answer = match future::select(appended, looked).await {
            future::Either::Right((Some(current), _)) if current == vote => return Ok(Ok(matching)),
            future::Either::Right((_, appended)) => appended.await,
            future::Either::Left((answer, _)) => answer,
        };
        answer.map_err(ended)
    }

    /// Passes append requests to openraft and returns its responses.
    fn append_stream(self, requests: Streaming<proto::AppendRequest>) -> AppendResponses {
        let pending = Arc::new(PendingRequests::new());
        let taken = pending.clone();
        let server = self.clone();
        let requests = requests
            .enumerate()
            .then(move |(number, message)| server.clone().take_append(taken.clone(), number == 0, message))
            // The first error ends the stream, and is sent as the last response.
            .scan(pending.clone(), |pending, request| {
                future::ready(request.map_err(|status| *pending.failure.lock() = Some(status)).ok())
            });
        let answered = pending.clone();
        let open = OpenAppendStream(self.0.contact.clone());
        let answers = self.0.raft.stream_append(requests).map(move |answer| {
            let answer = answer.map_err(ended)?;
            let said = answered.pop();
            if let (Ok(_), Some(PendingRequest { term, time_ms, .. })) = (&answer, said) {
                open.contact().record_leader(term, time_ms);
            }
            let commit_may_wait = open.contact().commit_may_wait();
            Ok(proto::AppendResponse { commit_may_wait, ..rpc::appended_message(&answer) })
        });
        let last = stream::once(async move { pending.failure.lock().take() });
        answers.chain(last.filter_map(|failure| future::ready(failure.map(Err)))).boxed()
    }

    /// Responds to a leader that asks whether this node knows a later term: see [`super::confirm`].
    fn confirm_stream(self, requests: Streaming<proto::AppendRequest>) -> AppendResponses {
        let confirm = move |(number, message): (usize, Result<proto::AppendRequest, Status>)| {
            let message = message?;
            if number == 0 {
                self.admit(message.header.as_ref())?;
            }
            let request = rpc::message_append(message).map_err(malformed)?;
            if self.0.submitted.term() > request.vote.leader_id.term {
                return Err(Status::failed_precondition("this server knows a later term"));
            }
            Ok(rpc::appended_message(&Ok(None)))
        };
        requests.enumerate().map(confirm).boxed()
    }

    /// Decodes an append request, and waits until there is room for it.
    async fn take_append(
        self,
        pending: Arc<PendingRequests>,
        first: bool,
        message: Result<proto::AppendRequest, Status>,
    ) -> Result<AppendEntriesRequest<Types>, Status> {
        let message = message?;
        let bytes = message.encoded_len();
        self.0.metrics.raft(RaftEvent::Received(bytes));
        if first {
            self.admit(message.header.as_ref())?;
        }
        let time_ms = message.cluster_time_ms;
        let request = rpc::message_append(message).map_err(malformed)?;
        let term = request.vote.leader_id.term;
        pending.push(PendingRequest { term, time_ms, bytes }).await;
        Ok(request)
    }
}

/// Maximum number of responses of a snapshot stream that wait for the connection.
const SNAPSHOT_ANSWERS: usize = 4;

type AppendResponses = BoxStream<'static, Result<proto::AppendResponse, Status>>;

/// Append requests of a stream that have no response yet. openraft limits their number, but not their bytes.
#[derive(Debug)]
struct PendingRequests {
    requests: Mutex<VecDeque<PendingRequest>>,
    /// Bytes that further requests may have.
    room: Semaphore,
    /// Error that ended the stream.
    failure: Mutex<Option<Status>>,
}

#[derive(Debug)]
struct PendingRequest {
    /// Term of the leader.
    term: u64,
    /// Cluster time of the leader.
    time_ms: u64,
    bytes: usize,
}

impl PendingRequests {
    fn new() -> Self {
        let room = Semaphore::new(limits::PEER_UNANSWERED_BYTES_MAX);
        Self { requests: Mutex::default(), room, failure: Mutex::default() }
    }

    async fn push(&self, mut request: PendingRequest) {
        request.bytes = request.bytes.min(limits::PEER_UNANSWERED_BYTES_MAX);
        let bytes = u32::try_from(request.bytes).expect("the limit is a few megabytes");
        self.room.acquire_many(bytes).await.expect("the semaphore is never closed").forget();
        self.requests.lock().push_back(request);
    }

    fn pop(&self) -> Option<PendingRequest> {
        self.requests.lock().pop_front().inspect(|request| self.room.add_permits(request.bytes))
    }
}

#[tonic::async_trait]
impl raft_server::Raft for RaftHandler {
    type AppendStream = AppendResponses;
    type InstallSnapshotStream = ReceiverStream<Result<proto::SnapshotAnswer, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<AppendResponses>, Status> {
        // Sends the response headers now. A leader that had to wait for them until the first response would
        // wait forever.
        let server = self.clone();
        if request.metadata().contains_key(CONFIRM_KEY) {
            return Ok(Response::new(server.confirm_stream(request.into_inner())));
        }
        let answers = self.scoped(async move { server.append_stream(request.into_inner()) }).await;
        Ok(Response::new(answers))
    }

    async fn heartbeat(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Result<Response<proto::AppendResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.header.as_ref())?;
        let time_ms = message.cluster_time_ms;
        let request = rpc::message_append(message).map_err(malformed)?;
        if !request.entries.is_empty() {
            return Err(Status::invalid_argument("a heartbeat with entries"));
        }
        let term = request.vote.leader_id.term;
        let answer = self.scoped(self.append_heartbeat(request)).await?;
        if answer.is_ok() {
            self.0.contact.record_leader(term, time_ms);
        }
        Ok(Response::new(rpc::appended_message(&answer)))
    }

    async fn vote(
        &self,
        request: Request<proto::VoteRequest>,
    ) -> Result<Response<proto::VoteResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.header.as_ref())?;
        let request = rpc::message_vote_request(&message, self.own_vote()).map_err(malformed)?;
        let answer = self.scoped(self.0.raft.vote(request)).await.map_err(ended)?;
        Ok(Response::new(rpc::vote_response_message(&answer)))
    }

    async fn pre_vote(
        &self,
        request: Request<proto::VoteRequest>,
    ) -> Result<Response<proto::VoteResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.header.as_ref())?;
        let request = rpc::message_vote_request(&message, self.own_vote()).map_err(malformed)?;
        let answer = self.scoped(self.0.raft.pre_vote(request)).await.map_err(ended)?;
        Ok(Response::new(rpc::vote_response_message(&answer)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotPart>>,
    ) -> Result<Response<Self::InstallSnapshotStream>, Status> {
        let (answers, responses) = mpsc::channel(SNAPSHOT_ANSWERS);
        let snapshot_receiver = self.0.snapshot_receiver.clone();
        // The task ends when the sender has disconnected or stays silent.
        self.0.main.spawn(snapshot_receiver.receive(self.clone(), request.into_inner(), answers));
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> Result<Response<proto::TransferLeaderResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.header.as_ref())?;
        let request = rpc::message_transfer(&message).map_err(malformed)?;
        let transfer = self.0.raft.handle_transfer_leader(request);
        let answer = self.scoped(transfer).await.map_err(ended)?;
        Ok(Response::new(rpc::transferred_message(&answer)))
    }
}

/// Status for a request that can't be decoded.
pub(super) fn malformed(error: Malformed) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Status for a request after Raft has ended.
pub(super) fn ended(error: impl std::error::Error) -> Status {
    Status::unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_beyond_the_unanswered_bytes_waits_for_a_response() {
        let pending = PendingRequests::new();
        let push = |bytes| pending.push(PendingRequest { term: 1, time_ms: 0, bytes });
        push(limits::PEER_UNANSWERED_BYTES_MAX).await;
        let mut next = Box::pin(push(1));
        assert!(next.as_mut().now_or_never().is_none());
        pending.pop().unwrap();
        assert!(next.now_or_never().is_some());
    }
}
